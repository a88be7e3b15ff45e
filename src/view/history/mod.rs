//! `dlock history`: shows who held keys, for how long, and how each hold ended.

mod activity;
mod axis;
mod daily;
mod earlier;
mod holds;
mod list;
mod summary;
mod timeline;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use self::daily::Daily;
pub(crate) use self::holds::outcome_of;
use self::holds::{HoldHistory, holds};
use super::json::{Item, SCHEMA, report_with};
use super::key_filter::{Gaps, KeyFilter, ReadResult};
use super::picture::Style;
use super::scan::Reader;
use super::{job_state, messages};
use crate::cli::args;
use crate::codes::log_warn;
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::JobState;
use crate::model::{Dismissal, Fence, Key, MAX_EVENTS, Record, RefusedRun, Timestamp};
use crate::output::{self, Stream, Terminal};
use crate::store::{Cx, OpenMode, Scope, StoreError};

/// How far a timeline reaches back without `--since`.
const TIMELINE_SPAN: Duration = Duration::from_hours(24);

/// What has happened to a key in the time that the user has asked for.
struct Past<'a> {
    record: &'a Record,
    job: JobState<'a>,
    /// When that time begins.
    start: Timestamp,
    /// The holds that reach into that time, by their fences and leases.
    holds: BTreeMap<(Fence, String), HoldHistory<'a>>,
    refused: Vec<&'a RefusedRun>,
    dismissals: Vec<&'a Dismissal>,
    /// The time of the oldest event, if the store has dropped others of that time.
    cut_at: Option<Timestamp>,
}

impl<'a> Past<'a> {
    fn of(job: JobState<'a>, start: Timestamp) -> Self {
        let JobState { record, now, .. } = job;
        let mut holds = holds(record);
        holds.retain(|_, hold| hold.cooled_at(now).unwrap_or_else(|| hold.until(now)) >= start);
        let refused = record.refused_runs().iter().filter(|run| run.at >= start).collect();
        let dismissals = record.dismissals().into_iter().flat_map(|dismissed| &dismissed.history);
        let dismissals = dismissals.filter(|dismissal| dismissal.at >= start).collect();
        let cut_at = record.history_is_cut_at().filter(|oldest| *oldest > start);
        Self { record, job, start, holds, refused, dismissals, cut_at }
    }

    fn is_empty(&self) -> bool {
        self.holds.is_empty() && self.refused.is_empty() && self.dismissals.is_empty()
    }
}

/// The keys and the time that the user has asked for.
struct Query<'a> {
    reader: Reader<'a>,
    names: &'a [Key],
    span: Option<Duration>,
    /// The store's time before the first record was read, if it is known.
    began_at: Timestamp,
    grace: Duration,
    /// Whether a job counts even if it did not run. That is what a timeline has to show.
    shows_idle_jobs: bool,
    /// Whether the user has named one key, and no pattern.
    is_single: bool,
}

/// Prints the holds that the store still remembers. Returns code 0 only if all records could be read.
pub(crate) fn history(history: &args::History, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let names = config::keys(&history.keys)?;
    let span = match &history.since {
        Some(text) => Some(config::parse_duration("--since", text)?),
        None => history.timeline.then_some(TIMELINE_SPAN),
    };
    let grace = job_state::grace(history.grace.as_deref())?;
    let store = connect::open(settings, OpenMode::Look)?;
    let reader = Reader::new(settings, &*store);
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

impl Query<'_> {
    /// Passes the past of each key to `keep` as its record comes. Returns the results in the order of the keys.
    fn read<T>(&self, mut keep: impl FnMut(&Past) -> Option<T>) -> Result<ReadResult<T>, StoreError> {
        filter(self.names).fold(self.reader, Scope::All, |record| {
            if !is_key(&record, self.names) {
                return None;
            }
            let is_named = self.names.contains(&record.key) && !record.key.is_pattern();
            let now = self.now();
            let past = Past::of(JobState::of(&record, now).with_grace(self.grace), self.start(now));
            let is_shown = !past.is_empty() || is_named || self.shows_idle_jobs && record.schedule.is_some();
            if is_shown { keep(&past) } else { None }
        })
    }

    fn now(&self) -> Timestamp {
        self.reader.store.now().max(self.began_at)
    }

    fn start(&self, now: Timestamp) -> Timestamp {
        self.span.map_or(Timestamp::default(), |span| now.before(span))
    }

    fn print_json(&self, is_daily: bool) -> Result<Gaps, ExitError> {
        let store = self.reader.store.identity();
        let mut single = None;
        let ReadResult { records: keys, gaps } = self.read(|past| {
            let object = if is_daily { Daily::of(past.job, past.start).json(store) } else { list::json(past, store) };
            let item = Item::new(&object);
            single = self.is_single.then_some(object);
            Some(item)
        })?;
        match single {
            Some(report) => output::print_json(&report)?,
            None => output::print_parts(report_with(json!({ "schema": SCHEMA, "store": store }), "keys", keys))?,
        }
        Ok(gaps)
    }

    fn print_days(&self, terminal: Option<Terminal>) -> Result<Gaps, ExitError> {
        let style = Style::of(terminal);
        let ReadResult { records: tables, gaps } = self.read(|past| {
            let days = Daily::of(past.job, past.start);
            (!days.is_empty()).then(|| days.text(&style, self.is_single))
        })?;
        if tables.is_empty() {
            self.report_nothing();
        }
        output::print_parts(tables.iter().flat_map(|table| ["\n", table]).skip(1))?;
        Ok(gaps)
    }

    fn print_timeline(&self, terminal: Option<Terminal>) -> Result<Gaps, ExitError> {
        let ReadResult { records: rows, gaps } = self.read(|past| Some(timeline::Row::of(past)))?;
        let now = self.now();
        if rows.is_empty() {
            self.report_nothing();
        } else {
            output::print_parts(timeline::draw(&rows, self.start(now)..now, terminal))?;
        }
        Ok(gaps)
    }

    fn print_list(&self, terminal: Option<Terminal>) -> Result<Gaps, ExitError> {
        let mut cut_at = None;
        let ReadResult { records: keys, gaps } = self.read(|past| {
            cut_at = cut_at.max(past.cut_at);
            (!past.is_empty()).then(|| (past.record.key.clone(), list::rows(past)))
        })?;
        if keys.is_empty() {
            self.report_nothing();
            return Ok(gaps);
        }
        let table = if self.is_single { list::table_of_one(keys) } else { list::table_of_all(keys) };
        output::print(&table.render(terminal))?;
        if let Some(oldest) = cut_at {
            log_warn!(
                HistoryCut,
                "this list is cut: older runs before {} are missing, because a key keeps only its last {MAX_EVENTS} \
                 events; '--daily' and '--timeline' show a month",
                messages::local_time(oldest)
            );
        }
        Ok(gaps)
    }

    fn report_nothing(&self) {
        let (store, names) = (self.reader.store.describe(), self.names);
        let keys = if names.is_empty() { String::new() } else { format!(" named {}", messages::any_of(names)) };
        messages::report_nothing(&match self.span {
            Some(span) => format!("no key{keys} was held in {store} in the last {}", messages::span(span)),
            None if self.is_single => {
                format!("'{}' was never held in {store}, or its history has expired", names[0])
            }
            None => format!("no key{keys} was ever held in {store}, or its history has expired"),
        });
    }
}

fn filter(names: &[Key]) -> KeyFilter {
    let mut unique = names.to_vec();
    unique.sort_unstable();
    unique.dedup();
    match names {
        [] => KeyFilter::Every { prefix: String::new(), free: true },
        _ if names.iter().any(Key::is_pattern) => KeyFilter::NamedOrMatching { names: unique, free: true },
        _ => KeyFilter::Named(unique),
    }
}

/// Returns whether a record is that of a key. The filter also returns the list of pauses, and empty ones for patterns.
fn is_key(record: &Record, names: &[Key]) -> bool {
    if record.key.is_pattern() {
        return record.fence != Fence::default();
    }
    record.key != Key::pauses() || names.contains(&record.key)
}
