//! `dlock fence`: prints the fencing token of a key.

use crate::cli::args;
use crate::config;
use crate::config::settings::Settings;
use crate::exit::{ExitError, ExitStatus};
use crate::model::Fence;
use crate::store::OpenMode;

/// Prints the current fencing token of a key.
pub(super) fn fence(fence: &args::Fence, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let key = config::key(&fence.key)?;
    let store = super::open(settings, OpenMode::Look)?;
    let record = super::retry(settings, &*store, || store.inspect_head(&key))?;
    let fence = record.map_or(Fence::default(), |record| record.fence);
    super::print(&format!("{fence}\n"))?;
    Ok(ExitStatus::OK)
}
