//! `dlock overdue`: lists the jobs that have not succeeded for a scheduled time.

use std::io::{self, IsTerminal};

use serde_json::{Value, json};

use super::mix_ups;
use crate::cli::args;
use crate::codes::{log_error, log_warn};
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::JobState;
use crate::model::{Record, matches};
use crate::output::{self, Stream, Terminal};
use crate::store::{OpenMode, Scope};
use crate::view::job_state::{self, CATCH_UP};
use crate::view::json::SCHEMA;
use crate::view::key_filter::{KeyFilter, ReadResult};
use crate::view::messages;
use crate::view::overdue::{job_json, table};
use crate::view::scan::Reader;

/// Lists the overdue jobs. Returns code 1 if there is one or if a name matches no job, and 0 only if all records could be read.
pub(super) fn overdue(overdue: &args::Overdue, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let grace = job_state::grace(overdue.grace.as_deref())?;
    let patterns = if overdue.keys.is_empty() { vec!["*".into()] } else { config::patterns(&overdue.keys)? };
    mix_ups::demand_key(settings, &patterns, "job", |record| record.schedule.is_some())?;
    let store = connect::open(settings, OpenMode::Look)?;
    let filter = KeyFilter::Matching(patterns.clone());
    let if_job = |record: Record| record.schedule.is_some().then_some(record);
    let ReadResult { records: jobs, gaps } =
        filter.fold(Reader::new(settings, &*store).with_side_leases(), Scope::Jobs, if_job)?;
    let now = store.now();
    // The job may be among the records that could not be read.
    let keys = || jobs.iter().map(|job| &job.key).chain(gaps.unreadable.keys());
    let is_unknown = |pattern: &&String| gaps.unseen.is_none() && !keys().any(|key| matches(pattern, key));
    let mut unknown: Vec<&String> = patterns.iter().filter(is_unknown).collect();
    // Without names, a store without jobs is no alarm.
    if overdue.keys.is_empty() && !unknown.is_empty() {
        unknown.clear();
        messages::report_nothing(&format!("no key has a schedule in {}", store.describe()));
    }
    for pattern in &unknown {
        let causes = "check the name and the store, and that a host tries the job";
        log_error!(NothingToShow, "no key '{pattern}' has a schedule in {}; {causes}", store.describe());
    }
    for job in &jobs {
        messages::report_ignored_success(job, now);
    }
    let states = jobs.iter().map(|job| JobState::of(job, now).with_grace(grace));
    let late: Vec<JobState> = states.filter(|job| job.lacks_success()).collect();
    if overdue.json {
        let jobs: Vec<Value> = late.iter().copied().map(job_json).collect();
        let report = json!({ "schema": SCHEMA, "store": store.identity(), "jobs": jobs, "unknown": unknown });
        output::print_json(&report)?;
    } else if !late.is_empty() {
        output::print(&table(&late).render(Terminal::of(Stream::Stdout)))?;
        if io::stderr().is_terminal() {
            log_warn!(Advice, "to run a job now so that it counts, {CATCH_UP}");
        }
    }
    let is_alarm = !late.is_empty() || !unknown.is_empty();
    let unreadable = gaps.unreadable.values().next().copied();
    gaps.missing().map_or(Ok(()), Err)?;
    if unreadable.is_some() {
        log_error!(UnreadableRecord, "jobs may be missing here, because records cannot be read; run 'dlock doctor'");
    }
    Ok(if is_alarm { ExitStatus::Code(1) } else { unreadable.map_or(ExitStatus::OK, |kind| Code::from(kind).into()) })
}
