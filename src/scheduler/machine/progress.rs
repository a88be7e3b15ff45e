//! What the loop knows about each job, and what it keeps of that when the file changes.

use std::collections::BTreeMap;
use std::mem;

use super::stage::Stage;
use crate::job::{Agenda, Poller, Timetable, ZoneChoice};
use crate::model::{HostTime, Key};
use crate::os::clock::BootInstant;
use crate::scheduler::fault::FaultKind;
use crate::scheduler::inspection::Question;
use crate::scheduler::jobs::{Job, Jobs};

pub(super) type JobTable = BTreeMap<Key, JobProgress>;

/// What the loop knows about a job.
pub(super) struct JobProgress {
    /// Its place among the jobs.
    pub(super) index: usize,
    pub(super) stage: Stage,
    pub(super) agenda: Agenda,
    pub(super) poller: Poller,
    /// Whether its next look is due as soon as it rests.
    pub(super) is_hurried: bool,
    /// Whether its attempt has ended, and it has yet to ask again.
    pub(super) has_just_ended: bool,
    /// See [`ZoneChoice::is_new`].
    pub(super) has_new_zone: bool,
    /// The kind of error of its last look or run.
    pub(super) fault: Option<FaultKind>,
    /// When the store has last done all that the job needed.
    pub(super) worked_at: Option<BootInstant>,
}

/// What a loop may ask the store for.
#[derive(Clone, Copy)]
pub(super) struct Allowed {
    pub(super) looks: bool,
    /// An idle poll is one on which no first alarm depends.
    pub(super) idle_polls: bool,
}

impl JobProgress {
    pub(super) fn new(index: usize, job: &Job, agenda: Agenda, now: HostTime) -> Self {
        Self {
            index,
            stage: Stage::Resting,
            agenda,
            poller: Poller::new(job.timetable(), job.alarm_rule(), now),
            is_hurried: false,
            has_just_ended: false,
            has_new_zone: true,
            fault: None,
            worked_at: None,
        }
    }

    /// Returns the progress of a line that a reload has added. The line takes the zone that the `old` ones follow.
    pub(super) fn of_added_line(index: usize, job: &mut Job, old: &Jobs, now: HostTime) -> Self {
        let name = |job: &Job| job.own_zone.as_ref().map(|zone| zone.name.clone());
        let own = name(job);
        if own.is_some() {
            job.follow(old.all.iter().filter(|other| name(other) == own).find_map(Job::followed_zone));
        }
        Self { has_new_zone: false, ..Self::new(index, job, Agenda::of_added_line(now), now) }
    }

    /// Follows a reload that has replaced the `old` line of the job. Returns whether a look at the old line is outdated.
    pub(super) fn reload(&mut self, old: &Job, new: &mut Job, now: HostTime) -> bool {
        if old.own_zone.as_ref().map(|zone| &zone.name) == new.own_zone.as_ref().map(|zone| &zone.name) {
            new.follow(old.followed_zone());
        } else {
            self.has_new_zone = true;
        }
        let Timetable { calendar, limits } = old.timetable();
        if old.alarm_rule() != new.alarm_rule() || *limits != new.timetable().limits {
            self.poller.change_rule();
        }
        if !calendar.is_identical(&new.timetable().calendar, now.reading()) {
            self.begin_anew(now);
        } else if *limits != new.timetable().limits || old.line.source != new.line.source {
            self.agenda.look_at(now);
        } else {
            return false;
        }
        true
    }

    /// Forgets what the loop has planned by the old schedule of the job.
    pub(super) fn begin_anew(&mut self, now: HostTime) {
        self.agenda = self.agenda.with_new_schedule(now);
        self.has_just_ended = false;
    }

    /// Returns whether a first alarm depends on the next poll of the `job`.
    pub(super) fn needs_poll(&self, job: &Job, now: HostTime) -> bool {
        job.alarm.is_some() && self.poller.awaits_result(now)
    }

    /// Returns the question for a probe that begins `now`, or else when the job needs one.
    pub(super) fn question(
        &mut self,
        job: &Job,
        allowed: Allowed,
        now: HostTime,
    ) -> Result<Question, Option<HostTime>> {
        let had_fault = self.fault.is_some();
        if had_fault {
            self.agenda.keep_looking(now);
        }
        let may_look = allowed.looks && self.stage.is_resting();
        let look = self.agenda.next_look(&job.timetable().calendar, now).filter(|_| may_look);
        // After an error, only a whole look shows that the store works. The agenda plans it.
        let may_poll = !(had_fault && may_look) && (allowed.idle_polls || self.needs_poll(job, now));
        let next = look.into_iter().chain(may_poll.then(|| self.poller.next_poll(now))).min();
        if next.is_none_or(|next| next > now) {
            return Err(next);
        }
        // A poll must not start a job early.
        let agenda = look.filter(|look| *look <= now).map(|_| {
            self.agenda.postpone(now);
            self.agenda
        });
        let zone = job.own_zone.clone().map(|own| ZoneChoice { own, is_new: self.has_new_zone && allowed.looks });
        Ok(Question { index: self.index, agenda, poller: self.poller.begin(job.alarm.is_some(), now), had_fault, zone })
    }

    /// Notes the end of an attempt of this loop.
    pub(super) const fn note_result(&mut self, job: &Job, has_succeeded: bool) {
        // No other host could go first.
        if job.per_host.is_none() {
            self.agenda.note_result(has_succeeded);
        }
    }
}

/// Plans a look for the resting jobs that are hurried, and for those whose attempts have ended. No probe must be reading.
///
/// A job that does not rest may still find the old obstacle, so it stays hurried.
pub(super) fn plan_early_looks(states: &mut JobTable, jobs: &Jobs, now: HostTime) {
    let mut on_their_way = Vec::new();
    for state in states.values_mut() {
        if state.stage.is_resting() && mem::take(&mut state.is_hurried) {
            state.agenda.hurry(now);
        }
        if !state.stage.is_resting() || state.agenda.is_about_to_look(now) {
            on_their_way.push(&jobs.all[state.index]);
        }
    }
    for state in states.values_mut().filter(|state| state.has_just_ended && state.stage.is_resting()) {
        let job = &jobs.all[state.index];
        // The jobs that have waited for its keys go first.
        if !on_their_way.iter().any(|other| other.competes_with(job)) {
            state.has_just_ended = false;
            state.agenda.ask_again(&job.timetable().calendar, now);
        }
    }
}
