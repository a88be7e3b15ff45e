//! `dlock jobs`: shows how each job stands, those that need attention first.

use crate::cli::args;
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{ExitError, ExitStatus};
use crate::store::OpenMode;
use crate::view::job_state;
use crate::view::jobs::{self, Search};
use crate::view::scan::Reader;

/// Lists the jobs. Their states do not change the exit code.
pub(super) fn jobs(args: &args::Jobs, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let grace = job_state::grace(args.list.grace.as_deref())?;
    let patterns = config::patterns(&args.list.keys)?;
    let store = connect::open(settings, OpenMode::Look)?;
    let reader = Reader::new(settings, &*store).with_side_leases();
    let reader = if args.html { reader.with_host_groups() } else { reader };
    let search = Search::new(reader, &patterns, grace);
    let gaps = if args.html {
        jobs::print_page(&search)?
    } else if args.list.json {
        jobs::print_json(&search)?
    } else {
        jobs::print_table(&search)?
    };
    gaps.missing().map_or(Ok(()), Err)?;
    Ok(ExitStatus::OK)
}
