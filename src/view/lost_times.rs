//! Tells which jobs have lost a scheduled time to a pause that has ended.

use std::collections::BTreeMap;

use super::job_state::CATCH_UP;
use super::key_filter::KeyFilter;
use super::messages::{MAX_NAMES, names, quote};
use super::scan::Reader;
use crate::codes::log_warn;
use crate::job::JobState;
use crate::model::{EventKind, Key, Record, RefusedRun, SkipReason, Timestamp};
use crate::store::Scope;

/// How a key concerns jobs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Concern {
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
pub(crate) fn report(reader: Reader, resumed: &BTreeMap<Key, Concern>) {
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
