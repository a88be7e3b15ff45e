//! What `dlock pause` and `dlock resume` share: finds the keys that a pause includes, changes many of them at once, and tells which
//! jobs have lost a scheduled time.

use std::collections::BTreeMap;

use crate::codes::log_warn;
use crate::config::settings::Settings;
use crate::connect::change_each;
use crate::job::JobState;
use crate::model::{EventKind, Key, LeaseId, Record, RefusedRun, SkipReason, Timestamp, matches};
use crate::store::{Inspected, Scope, Store, StoreError};
use crate::view::job_state::CATCH_UP;
use crate::view::key_filter::KeyFilter;
use crate::view::messages::{MAX_NAMES, names, quote};
use crate::view::scan::{Reader, Scan};

/// The keys of a pause.
pub(super) struct Selected {
    pub(super) keys: Vec<(Key, Result<KeyState, StoreError>)>,
    /// The error of a part of the store that did not answer, whose keys are missing.
    unseen: Option<StoreError>,
}

/// What a record tells of its pauses.
pub(super) struct KeyState {
    /// See [`Record::may_miss_pauses`].
    pub(super) may_miss_pauses: bool,
    pub(super) was_held: bool,
    pub(super) concern: Option<Concern>,
    /// The ids and the patterns of the pauses.
    pub(super) pauses: Vec<(LeaseId, String)>,
}

impl Selected {
    /// Returns whether one of the keys may have been held, or is needed by a job.
    pub(super) fn has_used_key(&self) -> bool {
        let is_unused = |state: &KeyState| !state.was_held && state.concern.is_none();
        self.unseen.is_some() || !self.keys.iter().all(|(_, state)| state.as_ref().is_ok_and(is_unused))
    }
}

/// Reads the keys with a record that the pattern describes. A pattern without `*` is always a key itself.
///
/// # Errors
/// [`StoreError`] if no part of the store answers.
pub(super) fn select(reader: Reader, pattern: &str) -> Result<Selected, StoreError> {
    if let Some(key) = Key::parse(pattern).ok().filter(|_| !pattern.contains('*')) {
        let records = reader.retry(|| reader.store.inspect_all(std::slice::from_ref(&key)))?;
        return Ok(Selected { keys: [key].into_iter().zip(records).map(state_of).collect(), unseen: None });
    }
    let is_wanted = |key: &Key| matches(pattern, key) && *key != Key::pauses() && !key.is_hidden();
    let (mut scan, mut keys) = (Scan::new(reader, Scope::All, &is_wanted), Vec::new());
    while let Some(batch) = scan.next_batch()? {
        keys.extend(batch.into_iter().map(state_of));
    }
    Ok(Selected { keys, unseen: scan.unseen.take() })
}

fn state_of((key, read): (Key, Inspected)) -> (Key, Result<KeyState, StoreError>) {
    let state = read.map(|record| {
        let record = record.unwrap_or_else(|| Record::new(key.clone()));
        let pauses = record.holders.iter().filter_map(|holder| Some((holder.lease, holder.pause.clone()?))).collect();
        KeyState {
            may_miss_pauses: record.may_miss_pauses(),
            was_held: !record.fence.is_none(),
            concern: Concern::of(&record),
            pauses,
        }
    });
    (key, state)
}

/// Changes all keys of a pause; see [`change_each`]. `change` gets the state as it was read, or `None` if that has failed.
///
/// # Errors
/// The first [`StoreError`], also if keys are missing from the list.
pub(super) fn change_all(
    settings: &Settings,
    store: &dyn Store,
    selected: &Selected,
    change: impl Fn(&Key, Option<&KeyState>) -> Result<(), StoreError> + Sync,
) -> Result<(), StoreError> {
    let results = change_each(settings, store, &selected.keys, &|key, state| change(key, state.as_ref().ok()));
    all(selected.unseen.clone().map(Err).into_iter().chain(results))
}

/// Waits for all results, and returns the first error.
pub(super) fn all(results: impl Iterator<Item = Result<(), StoreError>>) -> Result<(), StoreError> {
    results.fold(Ok(()), Result::and)
}

// Tells which jobs have lost a scheduled time to a pause that has ended.

/// How a key concerns jobs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Concern {
    /// It is the key of a job.
    Job,
    /// Its pause has kept out a job that needs it for `--also`.
    Resource,
}

impl Concern {
    pub(super) fn of(record: &Record) -> Option<Self> {
        let is_of_job = |run: &RefusedRun| run.skip_reason() == SkipReason::Paused && run.info.job_of.is_some();
        if record.refused_runs().iter().any(is_of_job) {
            return Some(Self::Resource);
        }
        record.schedule.as_ref().map(|_| Self::Job)
    }
}

/// Names the jobs that have lost a time to the pauses of these `resumed` keys.
pub(super) fn report_lost_times(reader: Reader, resumed: &BTreeMap<Key, Concern>) {
    if resumed.is_empty() {
        return;
    }
    // A key keeps only the last runs that it has refused, so only a list finds all jobs that need it.
    let filter = if resumed.values().any(|concern| *concern == Concern::Resource) {
        KeyFilter::Matching(vec!["*".into()])
    } else {
        KeyFilter::Named(resumed.keys().cloned().collect())
    };
    let if_lost = |record: Record| {
        let job = JobState::of(&record, reader.store.now());
        let has_lost = job.has_lost_time_since(start_of_pause(&record, resumed)?);
        has_lost.then(|| (record.key.clone(), job.missed_window().is_some()))
    };
    let jobs = match filter.fold(reader, Scope::Jobs, if_lost) {
        Ok(found) => found.records,
        Err(error) => return log_warn!(Advice, "cannot tell which jobs have lost a time: {error}"),
    };
    let [waiting, starting] = [true, false].map(|waits| -> Vec<Key> {
        jobs.iter().filter(|(_, has_to_wait)| *has_to_wait == waits).map(|(key, _)| key.clone()).collect()
    });
    if !starting.is_empty() {
        log_warn!(LeftOut, "these jobs have lost a time, and may start now for their latest one: {}", names(&starting));
    }
    if !waiting.is_empty() {
        log_warn!(LeftOut, "these jobs have lost a time, and do not start before their next one: {}", names(&waiting));
        let keys: Vec<String> = waiting.iter().take(MAX_NAMES).map(|key| quote(key.as_str())).collect();
        log_warn!(Advice, "to run one now, {CATCH_UP}; to give the times up, run: dlock dismiss {}", keys.join(" "));
    }
}

/// Returns since when the pause of a `resumed` key has kept the job of a record out, unless its own key is still paused.
fn start_of_pause(record: &Record, resumed: &BTreeMap<Key, Concern>) -> Option<Timestamp> {
    if record.pauses().next().is_some() {
        return None;
    }
    if resumed.contains_key(&record.key) {
        // The fence of a pause is its beginning.
        let end = record.interventions.iter().rfind(|event| event.kind == EventKind::Resumed)?;
        return Some(Timestamp::from_micros(end.fence.0));
    }
    // The record shows the pause of a key of `--also` only by the runs that it has refused.
    let is_resumed = |run: &&RefusedRun| run.info.busy_key.as_ref().is_some_and(|key| resumed.contains_key(key));
    let refused = record.refused_runs().iter().filter(|run| run.skip_reason() == SkipReason::Paused);
    let last = refused.filter(is_resumed).map(|run| run.at).max()?;
    JobState::of(record, last).due().filter(|due| *due <= last)
}
