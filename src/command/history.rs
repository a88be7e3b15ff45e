//! `dlock history`: shows who held keys, for how long, and how each hold ended.

use std::time::Duration;

use crate::cli::args;
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::model::Timestamp;
use crate::output::{Stream, Terminal};
use crate::store::{Cx, OpenMode};
use crate::view::history::Query;
use crate::view::job_state;
use crate::view::scan::Reader;

/// How far a timeline reaches back without `--since`.
const TIMELINE_SPAN: Duration = Duration::from_hours(24);

/// Prints the holds that the store still remembers. Returns code 0 only if all records could be read.
pub(super) fn history(history: &args::History, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let names = config::keys(&history.keys)?;
    let span = match &history.since {
        Some(text) => Some(config::parse_duration("--since", text)?),
        None => history.timeline.then_some(TIMELINE_SPAN),
    };
    let grace = job_state::grace(history.grace.as_deref())?;
    let store = connect::open(settings, OpenMode::Look)?;
    let reader = Reader::new(settings, &*store).with_side_leases();
    let shows_idle_jobs = history.timeline || history.daily;
    let mut began_at = store.now();
    if began_at == Timestamp::default() && history.timeline {
        // A store may tell its time only together with a record.
        began_at = connect::retry(settings, &*store, || store.clock(Cx::default()))?;
    }
    let is_single = matches!(&names[..], [name] if !name.is_pattern());
    let query = Query { reader, names: &names, span, began_at, grace, shows_idle_jobs, is_single };
    let terminal = Terminal::of(Stream::Stdout);
    let gaps = if history.json {
        query.print_json(history.daily)?
    } else if history.daily {
        query.print_days(terminal)?
    } else if history.timeline {
        query.print_timeline(terminal)?
    } else {
        query.print_list(terminal)?
    };
    let unreadable = gaps.unreadable.values().next().copied();
    gaps.missing().map_or(Ok(()), Err)?;
    Ok(unreadable.map_or(ExitStatus::OK, |kind| Code::from(kind).into()))
}
