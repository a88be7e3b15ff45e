//! `dlock fence`: prints the fencing token of a key.

use crate::cli::args;
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{ExitError, ExitStatus};
use crate::model::Fence;
use crate::output;
use crate::store::OpenMode;

/// Prints the current fencing token of a key.
pub(super) fn fence(fence: &args::Fence, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let key = config::key(&fence.key)?;
    let store = connect::open(settings, OpenMode::Look)?;
    let record = connect::retry(settings, &*store, || store.inspect_head(&key))?;
    let fence = record.map_or(Fence::default(), |record| record.fence);
    output::print(&format!("{fence}\n"))?;
    Ok(ExitStatus::OK)
}
