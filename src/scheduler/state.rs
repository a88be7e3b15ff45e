//! What the loop knows about each job, and what it keeps of that when the file changes.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use super::jobs::{Job, Jobs};
use super::outage::FaultKind;
use super::probe::Question;
use crate::codes::log_warn;
use crate::job::{Agenda, Finding, Poller, Timetable};
use crate::model::{HostTime, Key};
use crate::os::clock::BootInstant;

pub(super) type JobTable = BTreeMap<Key, JobProgress>;

/// What the loop knows about a job.
pub(super) struct JobProgress {
    /// Its place among the jobs.
    pub(super) index: usize,
    pub(super) agenda: Agenda,
    pub(super) poller: Poller,
    /// The look for which the probe has yet to answer.
    pub(super) awaited: Option<Awaited>,
    /// Whether its next look is due at once.
    pub(super) is_hurried: bool,
    /// Whether its attempt has ended, and it has yet to ask again.
    pub(super) has_just_ended: bool,
    /// Whether its last look has asked for a run, which waits for its place.
    pub(super) asks: bool,
    /// What its last look has found.
    pub(super) look: Option<Finding>,
    /// The kind of error of its last look or run.
    pub(super) fault: Option<FaultKind>,
    /// When the store has last done all that the job needed.
    pub(super) worked_at: Option<BootInstant>,
}

/// The kind of a look that has no answer yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaited {
    Look,
    /// It is only a poll, and no first alarm depends on it.
    IdlePoll,
}

impl JobProgress {
    pub(super) fn new(index: usize, job: &Job, agenda: Agenda, now: HostTime) -> Self {
        Self {
            index,
            agenda,
            poller: Poller::new(job.timetable(), job.alarm_rule(), now),
            awaited: None,
            is_hurried: false,
            has_just_ended: false,
            asks: false,
            look: None,
            fault: None,
            worked_at: None,
        }
    }

    /// Returns the state after a reload that has replaced the `old` line of the job.
    fn reloaded(mut self, old: &Job, new: &Job, now: HostTime) -> Self {
        let Timetable { calendar, limits } = old.timetable();
        if !calendar.is_identical(&new.timetable().calendar, now.reading()) {
            return Self { poller: self.poller, ..Self::new(self.index, new, self.agenda.with_new_schedule(now), now) };
        }
        if *limits != new.timetable().limits || old.line.source != new.line.source {
            self.awaited = None;
            self.agenda.look_at(now);
        }
        if old.alarm_rule() != new.alarm_rule() {
            self.poller.hurry();
        }
        self
    }

    /// Returns the question for a probe that begins `now`, or else when the job needs one.
    ///
    /// Without `may_poll_idly`, the job gets no idle poll.
    pub(super) fn question<'a>(
        &mut self,
        job: &'a Job,
        may_poll_idly: bool,
        now: HostTime,
    ) -> Result<Question<'a>, Option<HostTime>> {
        let had_fault = self.fault.is_some();
        if had_fault {
            self.agenda.keep_looking(now);
        }
        let is_urgent = job.alarm.is_some() && self.poller.awaits_result(now);
        let look = self.agenda.next_look(&job.timetable().calendar, now);
        // After an error, only a whole look shows that the store works. The agenda plans it.
        let poll = (!had_fault && (is_urgent || may_poll_idly)).then(|| self.poller.next_poll(now));
        let next = look.into_iter().chain(poll).min();
        if next.is_none_or(|next| next > now) {
            return Err(next);
        }
        // A poll must not start a job early.
        let agenda = look.filter(|look| *look <= now).map(|_| {
            self.agenda.postpone(now);
            self.agenda
        });
        self.awaited = Some(if is_urgent || agenda.is_some() { Awaited::Look } else { Awaited::IdlePoll });
        Ok(Question { job, agenda, poller: self.poller.begin(job.alarm.is_some(), now), had_fault })
    }

    /// Drops the run that the last look has asked for. A further look leaves the marks of a host that has come too late.
    pub(super) const fn look_again(&mut self) {
        self.asks = false;
        self.is_hurried = true;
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
pub(super) fn carry_over(mut states: JobTable, old: &Jobs, new: &Jobs, now: HostTime) -> JobTable {
    let mut kept = BTreeMap::new();
    for (index, job) in new.all.iter().enumerate() {
        let state = match states.remove(&job.key) {
            Some(known) => JobProgress { index, ..known }.reloaded(&old.all[known.index], job, now),
            None => JobProgress::new(index, job, Agenda::of_added_line(now), now),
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

/// Plans a look for the jobs that are hurried, and for those whose attempts have ended. No probe must be reading.
///
/// `asking` has the due jobs that have not started their commands yet. Such a run may still have found the old obstacle.
pub(super) fn plan_early_looks(states: &mut JobTable, jobs: &Jobs, asking: &BTreeSet<&Key>, now: HostTime) {
    let has_run = |key: &Key, state: &JobProgress| state.asks || asking.contains(key);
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
