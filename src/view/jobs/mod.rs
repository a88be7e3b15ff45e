//! `dlock jobs`: shows how each job stands, those that need attention first.

mod cells;
mod page;
mod table;

use std::cell::OnceCell;
use std::time::Duration;

use serde_json::{Value, json};

use self::cells::word;
use self::table::Layout;
use super::json::{Item, SCHEMA, add_ran_on, millis, report_with, time};
use super::key_filter::{Gaps, KeyFilter, ReadResult};
use super::scan::Reader;
use super::{host_groups, job_state, messages};
use crate::cli::args;
use crate::codes::log_warn;
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{ExitError, ExitStatus};
use crate::holder::host_time;
use crate::job::{HostGroup, JobState, Standing};
use crate::model::{Event, Key, Record, Timestamp, matches};
use crate::output::{self, Stream, Terminal};
use crate::store::{OpenMode, Scope, StoreError};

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

/// The time of the store when its first record was read. All rows count their days from it, however long the list takes.
struct Today {
    now: Timestamp,
    /// The same time by [`messages::local_time`].
    local: String,
}

/// The search for the jobs.
struct Search<'a> {
    reader: Reader<'a>,
    patterns: &'a [String],
    grace: Duration,
    today: OnceCell<Today>,
}

/// What a view has made of each job, those that need attention first.
struct Found<R> {
    rows: Vec<(Standing, R)>,
    /// The groups of hosts, if the reader yields them.
    groups: Vec<HostGroup>,
    gaps: Gaps,
    /// The patterns that match no job.
    unmatched: Vec<String>,
}

/// Lists the jobs. Their states do not change the exit code.
pub(crate) fn jobs(args: &args::Jobs, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let grace = job_state::grace(args.list.grace.as_deref())?;
    let patterns = config::patterns(&args.list.keys)?;
    let store = connect::open(settings, OpenMode::Look)?;
    let reader = Reader::new(settings, &*store);
    let reader = if args.html { reader.with_host_groups() } else { reader };
    let search = Search { reader, patterns: &patterns, grace, today: OnceCell::new() };
    let gaps = if args.html {
        page::print(&search)?
    } else if args.list.json {
        let Found { rows, gaps, .. } = search.read(|job| Item::new(&job.json()), drop)?;
        let report = json!({ "schema": SCHEMA, "store": store.identity() });
        output::print_parts(report_with(report, "jobs", rows.into_iter().map(|(_, item)| item)))?;
        gaps
    } else {
        let layout = Layout::of(Terminal::of(Stream::Stdout));
        let Found { rows, gaps, .. } = search.read(|job| layout.row(job, search.today()), drop)?;
        if !rows.is_empty() {
            output::print_parts(layout.draw(rows))?;
        } else if patterns.is_empty() {
            messages::report_nothing(&format!("no key has a schedule or a finished run in {}", store.describe()));
        }
        gaps
    };
    gaps.missing().map_or(Ok(()), Err)?;
    Ok(ExitStatus::OK)
}

impl Search<'_> {
    /// Makes a row of each job as its record comes. `rest` then gets each record, also of the keys that are no jobs.
    fn read<R>(&self, mut to_row: impl FnMut(&Job) -> R, mut rest: impl FnMut(Record)) -> Result<Found<R>, StoreError> {
        let store = self.reader.store;
        let filter =
            KeyFilter::Matching(if self.patterns.is_empty() { vec!["*".into()] } else { self.patterns.into() });
        let mut unmatched = self.patterns.to_vec();
        let mut groups = Vec::new();
        let ReadResult { records: mut rows, gaps } = filter.fold(self.reader, Scope::All, |record| {
            if record.key.is_of_hosts() {
                groups.extend(host_groups::selected(&record, &filter, store.now()));
                return None;
            }
            let row = Job::of(&record, store.now(), self.grace).map(|job| (job.standing, to_row(&job)));
            unmatched.retain(|pattern| row.is_none() || !matches(pattern, &record.key));
            rest(record);
            row
        })?;
        rows.sort_by_cached_key(|(standing, _)| *standing);
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        for pattern in &unmatched {
            log_warn!(NothingToShow, "no key '{pattern}' has a schedule or a finished run in {}", store.describe());
        }
        Ok(Found { rows, groups, gaps, unmatched })
    }

    fn today(&self) -> &Today {
        self.today.get_or_init(|| {
            // A server may tell its time only together with a record.
            let now = Some(self.reader.store.now()).filter(|now| *now != Timestamp::default());
            let now = now.unwrap_or_else(|| host_time().reading());
            Today { now, local: messages::local_time(now) }
        })
    }
}

impl Today {
    fn short_time(&self, time: Timestamp) -> String {
        cells::short_time(time, self.now, &self.local)
    }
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

    fn json(&self) -> Value {
        let run = self.run.as_ref();
        let ending = run.and_then(|run| run.end.as_ref()?.ending.as_ref());
        let schedule = self.state.schedule();
        let mut object = json!({
            "key": self.key.as_str(),
            "state": word(self.standing),
            "started": run.map(|run| time(run.began)),
            "host": run.map(|run| &run.host),
            "took_ms": run.and_then(|run| run.took).map(millis),
            "exit": ending.and_then(|ending| ending.exit),
            "signal": ending.and_then(|ending| ending.signal),
            "next": self.state.next_time().map(time),
            "schedule": schedule.map(|schedule| &schedule.expression),
            "time_zone": schedule.map(|schedule| &schedule.zone),
        });
        add_ran_on(&mut object, ending);
        object
    }
}
