//! Shows the past of keys: as a list, day by day, as a timeline or as JSON.

mod activity;
mod axis;
mod daily;
mod holds;
mod list;
mod timeline;

use std::time::Duration;

use serde_json::json;

use self::daily::Daily;
use self::holds::Past;
pub(crate) use self::holds::outcome_of;
use super::json::{Item, SCHEMA, report_with};
use super::key_filter::{Gaps, KeyFilter, ReadResult};
use super::messages;
use super::picture::Style;
use super::scan::Reader;
use crate::codes::log_warn;
use crate::exit::ExitError;
use crate::job::JobState;
use crate::model::{Fence, Key, MAX_EVENTS, Record, Timestamp};
use crate::output::{self, Terminal};
use crate::store::{Scope, StoreError};

/// The keys and the time that the user has asked for.
pub(crate) struct Query<'a> {
    pub(crate) reader: Reader<'a>,
    pub(crate) names: &'a [Key],
    pub(crate) span: Option<Duration>,
    /// The store's time before the first record was read, if it is known.
    pub(crate) began_at: Timestamp,
    pub(crate) grace: Option<Duration>,
    /// Whether a job counts even if it did not run. That is what a timeline has to show.
    pub(crate) shows_idle_jobs: bool,
    /// Whether the user has named one key, and no pattern.
    pub(crate) is_single: bool,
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

    pub(crate) fn print_json(&self, is_daily: bool) -> Result<Gaps, ExitError> {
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

    pub(crate) fn print_days(&self, terminal: Option<Terminal>) -> Result<Gaps, ExitError> {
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

    pub(crate) fn print_timeline(&self, terminal: Option<Terminal>) -> Result<Gaps, ExitError> {
        let ReadResult { records: rows, gaps } = self.read(|past| Some(timeline::Row::of(past)))?;
        let now = self.now();
        if rows.is_empty() {
            self.report_nothing();
        } else {
            output::print_parts(timeline::draw(&rows, self.start(now)..now, terminal))?;
        }
        Ok(gaps)
    }

    pub(crate) fn print_list(&self, terminal: Option<Terminal>) -> Result<Gaps, ExitError> {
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
