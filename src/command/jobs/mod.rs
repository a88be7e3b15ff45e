//! `dlock jobs`: shows how each job stands, those in trouble first.

mod cells;
mod page;
mod table;

use std::time::Duration;

use serde_json::{Value, json};

use self::page::Page;
use super::view::json::{SCHEMA, millis, time};
use super::view::key_filter::KeyFilter;
use super::view::{job_state, messages, paused_keys};
use crate::cli::args;
use crate::codes::log_warn;
use crate::config::settings::Settings;
use crate::exit::{ExitError, ExitStatus};
use crate::holder::host_time;
use crate::job::{JobState, Standing};
use crate::model::{Event, Key, Record, Timestamp, matches};
use crate::output::{self, Stream, Terminal};
use crate::store::OpenMode;

/// A key with a schedule, or with a run that has finished or was skipped.
struct Job<'a> {
    key: &'a Key,
    state: JobState<'a>,
    standing: Standing,
    run: Option<Run>,
}

/// The run that holds the key, or else the last one.
struct Run {
    began: Timestamp,
    host: String,
    took: Option<Duration>,
    /// `None` while the run goes on.
    end: Option<Event>,
}

/// Lists the jobs. Their states do not change the exit code.
pub(super) fn jobs(args: &args::Jobs, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let grace = job_state::grace(args.list.grace.as_deref())?;
    let patterns = paused_keys::patterns(&args.list.keys)?;
    let store = super::open(settings, OpenMode::Look)?;
    let filter = KeyFilter::Matching(if patterns.is_empty() { vec!["*".into()] } else { patterns.clone() });
    let found = super::retry(settings, &*store, || filter.read(&*store))?;
    let now = store.now();
    let mut jobs: Vec<Job> = found.records.iter().filter_map(|record| Job::of(record, now, grace)).collect();
    jobs.sort_by_cached_key(|job| job.standing);
    let unmatched: Vec<&String> =
        patterns.iter().filter(|pattern| !jobs.iter().any(|job| matches(pattern, job.key))).collect();
    for pattern in &unmatched {
        log_warn!(NothingToShow, "no key '{pattern}' has a schedule or a finished run in {}", store.describe());
    }
    if args.html {
        // A server may tell its time only together with a record.
        let now = if now == Timestamp::default() { host_time() } else { now };
        let today = messages::local_time(now);
        let page = Page { jobs: &jobs, found: &found, patterns: &patterns, unmatched: &unmatched, now, today };
        super::print(&page.draw())?;
    } else if args.list.json {
        let mut report = json!({ "schema": SCHEMA, "store": store.identity() });
        report["jobs"] = jobs.iter().map(Job::json).collect();
        super::print(&format!("{}\n", output::escape_json(&format!("{report:#}"))))?;
    } else if !jobs.is_empty() {
        super::print(&table::draw(&jobs, now, Terminal::of(Stream::Stdout)))?;
    } else if patterns.is_empty() {
        messages::report_nothing(&format!("no key has a schedule or a finished run in {}", store.describe()));
    }
    found.missing().map_or(Ok(()), Err)?;
    Ok(ExitStatus::OK)
}

impl<'a> Job<'a> {
    fn of(record: &'a Record, now: Timestamp, grace: Duration) -> Option<Self> {
        let state = JobState::of(record, now).with_grace(grace);
        let last_run = state.last_run();
        if state.schedule().is_none() && last_run.is_none() && state.last_skip(None).is_none() {
            return None;
        }
        let standing = state.standing(last_run.as_ref());
        let run = match state.present_run() {
            Some(holder) => {
                let began = holder.granted_at;
                Some(Run { began, host: holder.info.host.clone(), took: Some(now.since(began)), end: None })
            }
            None => last_run.map(|end| Run {
                began: end.began(),
                host: end.info.host.clone(),
                took: end.duration_of_run(),
                end: Some(end),
            }),
        };
        Some(Self { key: &record.key, state, standing, run })
    }

    const fn word(&self) -> &'static str {
        match self.standing {
            Standing::Overdue => "overdue",
            Standing::Failed => "failed",
            Standing::Skipped => "skipped",
            Standing::Paused => "paused",
            Standing::Due => "due",
            Standing::Running => "running",
            Standing::New => "new",
            Standing::Ok => "ok",
        }
    }

    fn json(&self) -> Value {
        let run = self.run.as_ref();
        let ending = run.and_then(|run| run.end.as_ref()?.ending.as_ref());
        let schedule = self.state.schedule();
        json!({
            "key": self.key.as_str(),
            "state": self.word(),
            "started": run.map(|run| time(run.began)),
            "host": run.map(|run| &run.host),
            "took_ms": run.and_then(|run| run.took).map(millis),
            "exit": ending.and_then(|ending| ending.exit),
            "signal": ending.and_then(|ending| ending.signal),
            "next": self.state.next_time().map(time),
            "schedule": schedule.map(|schedule| &schedule.expression),
            "time_zone": schedule.map(|schedule| &schedule.zone),
        })
    }
}
