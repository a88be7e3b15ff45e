//! `dlock metrics`: prints metrics of all keys for a monitoring system.

use crate::cli::args;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{ExitError, ExitStatus};
use crate::store::OpenMode;
use crate::view::key_filter::KeyFilter;
use crate::view::scan::Reader;
use crate::view::{job_state, metrics};

/// Prints the metrics of all keys.
pub(super) fn metrics(args: &args::Metrics, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let grace = job_state::grace(args.grace.as_deref())?;
    let filter = KeyFilter::Every { prefix: args.prefix.clone().unwrap_or_default(), free: true };
    let store = connect::open(settings, OpenMode::Look)?;
    metrics::print(Reader::new(settings, &*store), &filter, grace)?;
    Ok(ExitStatus::OK)
}
