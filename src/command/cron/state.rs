//! What the loop knows about each job, and what it keeps of that when the file changes.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use super::jobs::{Job, Jobs};
use super::outage::Kind;
use crate::clock::BootInstant;
use crate::codes::log_warn;
use crate::job::{Agenda, Finding, Timetable};
use crate::model::{HostTime, Key};

/// What the loop knows about a job.
pub(super) struct State {
    /// Its place among the jobs.
    pub(super) index: usize,
    pub(super) agenda: Agenda,
    /// The look for which the probe has yet to answer.
    pub(super) awaited: Option<Awaited>,
    /// Whether its next look is due at once.
    pub(super) is_hurried: bool,
    /// Whether its attempt has ended, and it has yet to ask again.
    pub(super) has_just_ended: bool,
    /// When to start a run, if the probe has found it due.
    pub(super) start_at: Option<BootInstant>,
    /// What its last look has found.
    pub(super) look: Option<Finding>,
    /// The kind of error of its last look or run.
    pub(super) trouble: Option<Kind>,
    /// When the store has last done all that the job needed.
    pub(super) worked_at: Option<BootInstant>,
}

/// The kind of a look that has no answer yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaited {
    Look,
    /// It is only for the alarm, and the job is not due.
    LookAhead,
}

impl State {
    pub(super) const fn new(index: usize, agenda: Agenda) -> Self {
        Self {
            index,
            agenda,
            awaited: None,
            is_hurried: false,
            has_just_ended: false,
            start_at: None,
            look: None,
            trouble: None,
            worked_at: None,
        }
    }

    /// Returns the state after a reload that has replaced the `old` line of the job.
    fn reloaded(mut self, old: &Timetable, new: &Timetable, now: HostTime) -> Self {
        if !old.calendar.is_identical(&new.calendar, now.reading()) {
            return Self::new(self.index, self.agenda.with_new_schedule(now));
        }
        if old.limits != new.limits {
            self.awaited = None;
            self.agenda.look_at(now);
        }
        self
    }

    /// Notes the end of an attempt of this loop.
    pub(super) const fn note_result(&mut self, job: &Job, has_succeeded: bool) {
        // No other host could go first.
        if !job.is_per_host {
            self.agenda.note_result(has_succeeded);
        }
    }
}

/// Returns the states of the `new` jobs. A job keeps its state if its schedule is the same as among the `old` ones.
pub(super) fn carry_over(
    mut states: BTreeMap<Key, State>,
    old: &Jobs,
    new: &Jobs,
    now: HostTime,
) -> BTreeMap<Key, State> {
    let mut kept = BTreeMap::new();
    for (index, job) in new.all.iter().enumerate() {
        let state = match states.remove(&job.key) {
            Some(known) => State { index, ..known }.reloaded(old.all[known.index].timetable(), job.timetable(), now),
            None => State::new(index, Agenda::of_added_line(now)),
        };
        kept.insert(job.key.clone(), state);
    }
    for key in states.keys() {
        log_warn!(
            JobRemoved,
            "'{key}' is no longer in the crontab; once no host has it, run 'dlock forget' for it, or it will be overdue"
        );
    }
    kept
}

/// Plans a look for the jobs that are hurried, and for those whose attempts have ended. No probe must be running.
///
/// `asking` has the jobs whose runs have not started their commands yet. Such a run may still have found the old obstacle.
pub(super) fn plan_early_looks(states: &mut BTreeMap<Key, State>, jobs: &Jobs, asking: &BTreeSet<&Key>, now: HostTime) {
    let has_run = |key: &Key, state: &State| state.start_at.is_some() || asking.contains(key);
    let mut on_their_way = Vec::new();
    for (key, state) in states.iter_mut() {
        if !has_run(key, state) && mem::take(&mut state.is_hurried) {
            state.agenda.hurry(now);
        }
        if has_run(key, state) || state.agenda.is_about_to_look(now) {
            on_their_way.push(&jobs.all[state.index]);
        }
    }
    for (_, state) in states.iter_mut().filter(|(key, state)| state.has_just_ended && !has_run(key, state)) {
        let job = &jobs.all[state.index];
        // The jobs that have waited for its keys go first.
        if !on_their_way.iter().any(|other| other.competes_with(job)) {
            state.has_just_ended = false;
            state.agenda.ask_again(&job.timetable().calendar, now);
        }
    }
}
