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

use serde_json::{Value, json};

use self::daily::Daily;
use self::holds::{HoldHistory, holds};
use super::view::json::SCHEMA;
use super::view::key_filter::KeyFilter;
use super::view::picture::Style;
use super::view::{job_state, messages};
use crate::cli::args;
use crate::codes::log_warn;
use crate::config;
use crate::config::settings::Settings;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::JobState;
use crate::model::{Fence, Key, MAX_EVENTS, Record, RefusedRun, Timestamp};
use crate::output::{self, Stream, Terminal};
use crate::store::{OpenMode, Store};

/// How far a timeline reaches back without `--since`.
const TIMELINE_SPAN: Duration = Duration::from_secs(24 * 3600);

/// What has happened to a key in the time that the user has asked for.
struct Past<'a> {
    record: &'a Record,
    job: JobState<'a>,
    /// The holds that reach into that time, by their fences and leases.
    holds: BTreeMap<(Fence, String), HoldHistory<'a>>,
    refused: Vec<&'a RefusedRun>,
    /// The time of the oldest event, if the store has dropped others of that time.
    cut_at: Option<Timestamp>,
}

impl<'a> Past<'a> {
    fn of(job: JobState<'a>, start: Timestamp) -> Self {
        let JobState { record, now, .. } = job;
        let mut holds = holds(record);
        holds.retain(|_, hold| hold.cooled_at(now).unwrap_or_else(|| hold.until(now)) >= start);
        let refused = record.refused_runs().iter().filter(|run| run.at >= start).collect();
        Self { record, job, holds, refused, cut_at: record.history_is_cut_at().filter(|oldest| *oldest > start) }
    }

    fn is_empty(&self) -> bool {
        self.holds.is_empty() && self.refused.is_empty()
    }
}

/// Prints the holds that the store still remembers. Returns code 0 only if all records could be read.
pub(super) fn history(history: &args::History, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let names: Vec<Key> = history.keys.iter().map(|key| config::key(key)).collect::<Result<_, _>>()?;
    let span = match &history.since {
        Some(text) => Some(config::parse_duration("--since", text)?),
        None => history.timeline.then_some(TIMELINE_SPAN),
    };
    let grace = job_state::grace(history.grace.as_deref())?;
    let store = super::open(settings, OpenMode::Look)?;
    let mut found = super::retry(settings, &*store, || filter(&names).read(&*store))?;
    found.records.retain(|record| is_key(record, &names));
    let mut now = store.now();
    if now == Timestamp::default() && history.timeline {
        // A store may tell its time only together with a record.
        now = super::retry(settings, &*store, || store.ask_clock())?;
    }
    let start = span.map_or(Timestamp::default(), |span| now.before(span));
    let is_single = matches!((&names[..], &found.records[..]), ([name], [record]) if record.key == *name);
    let mut pasts: Vec<Past> =
        found.records.iter().map(|record| Past::of(JobState::of(record, now).with_grace(grace), start)).collect();
    // A job that did not run is what a timeline has to show.
    let is_job = |past: &Past| (history.timeline || history.daily) && past.record.schedule.is_some();
    pasts.retain(|past| !past.is_empty() || names.contains(&past.record.key) || is_job(past));
    let terminal = Terminal::of(Stream::Stdout);
    if history.json {
        let object = |past: &Past| {
            if history.daily {
                Daily::of(past.job, start).json(store.identity())
            } else {
                list::json(past, store.identity())
            }
        };
        let mut keys: Vec<Value> = pasts.iter().map(object).collect();
        let single = if is_single { keys.pop() } else { None };
        let report = single.unwrap_or_else(|| json!({ "schema": SCHEMA, "store": store.identity(), "keys": keys }));
        super::print(&format!("{}\n", output::escape_json(&format!("{report:#}"))))?;
    } else if history.daily {
        let all = pasts.iter().map(|past| Daily::of(past.job, start)).filter(|days| !days.is_empty());
        let tables: Vec<String> = all.map(|days| days.text(&Style::of(terminal), is_single)).collect();
        if tables.is_empty() {
            report_nothing(&names, is_single, span, &*store);
        }
        super::print(&tables.join("\n"))?;
    } else if history.timeline && !pasts.is_empty() {
        super::print(&timeline::draw(&pasts, start..now, terminal))?;
    } else if pasts.iter().all(Past::is_empty) {
        report_nothing(&names, is_single, span, &*store);
    } else {
        let table = if is_single { list::table_of_one(&pasts[0], now) } else { list::table_of_all(&pasts, now) };
        super::print(&table.render(terminal))?;
        report_cut(&pasts);
    }
    let unreadable = found.unreadable.values().next().copied();
    found.missing().map_or(Ok(()), Err)?;
    Ok(unreadable.map_or(ExitStatus::OK, |kind| Code::from(kind).into()))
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

/// Tells the user if the list lacks runs that the store has dropped.
fn report_cut(pasts: &[Past]) {
    if let Some(oldest) = pasts.iter().filter_map(|past| past.cut_at).max() {
        log_warn!(
            HistoryCut,
            "this list is cut: older runs before {} are missing, because a key keeps only its last {MAX_EVENTS} events; \
             '--daily' and '--timeline' show a month",
            messages::local_time(oldest)
        );
    }
}

fn report_nothing(names: &[Key], is_single: bool, span: Option<Duration>, store: &dyn Store) {
    let store = store.describe();
    let keys = if names.is_empty() { String::new() } else { format!(" named {}", messages::any_of(names)) };
    messages::report_nothing(&match span {
        Some(span) => format!("no key{keys} was held in {store} in the last {}", messages::span(span)),
        None if is_single => {
            format!("'{}' was never held in {store}, or its history has expired", names[0])
        }
        None => format!("no key{keys} was ever held in {store}, or its history has expired"),
    });
}
