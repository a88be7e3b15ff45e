//! The state of a job: how its last attempt has ended, whether it is overdue, and what a user has dismissed.
//!
//! A dismissed time is not due, and gets no start. It still counts as missed.

use std::ops::Range;
use std::time::Duration;

use super::Calendar;
use crate::model::{
    Dismissal, Dismissed, Event, EventKind, Fence, Holder, MAX_AHEAD, MarkName, Occurrence, OwnerInfo, Record,
    RefusedRun, RunResult, Schedule, SkipReason, Starts, Timestamp,
};

/// How long after its scheduled time a job may take to succeed, unless the user gives another time.
pub(crate) const GRACE: Duration = Duration::from_secs(3600);

/// For how long two commands may share a name. An edit takes some time to reach all hosts.
const CONFLICT_AFTER: Duration = Duration::from_hours(24);

/// How often a loop notes that such a conflict goes on.
pub(super) const CONFLICT_STEP: Duration = Duration::from_hours(1);

/// The job of a key at one moment.
#[derive(Clone, Copy)]
pub(crate) struct JobState<'a> {
    pub(crate) record: &'a Record,
    /// The time of the store.
    pub(crate) now: Timestamp,
    /// How long after its scheduled time the job may take to succeed.
    pub(super) grace: Duration,
}

/// A success of a scheduled run.
#[derive(Clone, Copy)]
pub(crate) struct Success<'a> {
    /// The release of the run.
    pub(crate) end: &'a Event,
    /// The scheduled time that the run was for.
    pub(crate) occurrence: Occurrence,
}

/// The last attempt to run a job for its schedule.
pub(crate) enum Attempt<'a> {
    /// The run holds the key.
    Running(&'a Holder),
    /// The run has ended with this event.
    Ended(&'a Event),
    /// The run did not get the key, or was skipped.
    Refused(&'a RefusedRun),
}

impl<'a> JobState<'a> {
    /// Returns the state at the store's time `now`, with the grace that the job has in its crontab.
    pub(crate) fn of(record: &'a Record, now: Timestamp) -> Self {
        let stored = record.schedule.as_ref().and_then(|schedule| schedule.crontab.as_ref()?.grace_ms);
        Self { record, now, grace: stored.map_or(GRACE, Duration::from_millis) }
    }

    /// Returns the state with another grace, if one is given.
    pub(crate) fn with_grace(self, grace: impl Into<Option<Duration>>) -> Self {
        Self { grace: grace.into().unwrap_or(self.grace), ..self }
    }

    pub(crate) fn schedule(self) -> Option<&'a Schedule> {
        self.record.schedule.as_deref()
    }

    /// Returns whether a time is so far ahead of the store's clock that it comes from a wrong clock.
    pub(super) fn is_far_ahead(self, time: Timestamp) -> bool {
        time.since(self.now) > MAX_AHEAD
    }

    /// Returns the last success of a scheduled run, unless it comes from a wrong clock.
    pub(crate) fn success(self) -> Option<Success<'a>> {
        self.stored_success().filter(|success| !self.is_far_ahead(success.occurrence.time))
    }

    /// Returns the last success whose command has ended. [`Self::success`] may be the release of a command that runs on.
    pub(crate) fn finished_success(self) -> Option<Success<'a>> {
        let stored = self.success()?;
        if !stored.end.has_run_on() {
            return Some(stored);
        }
        let end = self.results().into_iter().rfind(|end| end.is_success())?;
        Some(Success { end, occurrence: end.occurrence()? })
    }

    /// Returns the results of the last attempts, in the order of their ends. A command that runs on has none yet.
    pub(crate) fn results(self) -> Vec<&'a Event> {
        let mut ends = self.record.known_events();
        ends.retain(|end| end.ends_attempt() && self.record.side_lease_of(end.fence).is_none());
        // A user may unlock a key that is cooling after the end of its run.
        ends.dedup_by_key(|end| end.fence);
        ends
    }

    /// Returns the last success of a scheduled run if it comes from a wrong clock, and so does not count.
    pub(crate) fn ignored_success(self) -> Option<Success<'a>> {
        self.stored_success().filter(|success| self.is_far_ahead(success.occurrence.time))
    }

    fn stored_success(self) -> Option<Success<'a>> {
        let end = self.record.scheduled_success.as_deref()?;
        Some(Success { end, occurrence: end.occurrence()? })
    }

    /// Returns the starts of the command, unless they are forgotten or come from a wrong clock.
    pub(crate) fn starts(self) -> Option<&'a Starts> {
        let starts = self.record.starts.as_deref()?;
        if self.record.has_forgotten(starts.fence) || self.is_far_ahead(starts.time) {
            return None;
        }
        Some(starts)
    }

    /// Returns the fence of the last attempt or success for any time.
    pub(super) fn last_started_fence(self) -> Option<Fence> {
        self.starts().map(|starts| starts.fence).max(self.success().map(|success| success.end.fence))
    }

    /// Returns how often the command has started for the last time that had a start, unless that time is settled.
    pub(crate) fn attempts(self) -> u32 {
        self.due_starts().map_or(0, |starts| starts.count)
    }

    /// Returns whether the key has a schedule whose oldest time without a success is missed.
    ///
    /// A job is also overdue if that time is unknown, so that a wrong clock cannot silence the alarm.
    pub(crate) fn is_overdue(self) -> bool {
        self.due().map_or_else(|| self.schedule().is_some(), |due| self.has_missed(due))
    }

    /// Returns the last result if it is the failure of a command that has run on, unless it is dismissed.
    ///
    /// The job is not due for that time again. So it gets no further attempt, and only a later success ends the failure, also one of `--again`.
    pub(crate) fn late_failure(self) -> Option<&'a Event> {
        let end = self.record.may_have_side_leases().then(|| self.results().pop())??;
        let time = end.info.runs_on.as_ref()?.occurrence.time;
        let is_repeated =
            |run: &Event| run.at > end.at && run.is_success() && run.info.job_of.as_ref() == Some(&self.record.key);
        (!end.is_success() && !self.is_dismissed(time) && !self.record.events.iter().any(is_repeated)).then_some(end)
    }

    /// Returns whether `dlock overdue` lists the job.
    pub(crate) fn lacks_success(self) -> bool {
        self.is_overdue() || self.late_failure().is_some()
    }

    /// Returns whether a scheduled time without a success has passed by more than the grace.
    ///
    /// A time that can get no success any more needs no grace.
    pub(super) fn has_missed(self, time: Timestamp) -> bool {
        if self.was_beyond_limits(time) {
            return true;
        }
        let is_late = self.now.since(time) > self.grace;
        if self.running_attempt().is_some() {
            return is_late && !self.has_timely_first_attempt();
        }
        is_late || self.is_beyond_limits(time)
    }

    /// Returns whether the job is due at this `time`, and was beyond its limits when its last attempt started.
    pub(super) fn was_beyond_limits(self, time: Timestamp) -> bool {
        let Some(starts) = self.open_starts().filter(|starts| starts.was_overdue && time <= starts.time) else {
            return false;
        };
        self.due() == Some(time) && !self.is_wrongly_overdue(starts, time)
    }

    /// Returns whether the limits of the schedule allow no further start for a time without a success.
    pub(super) fn is_beyond_limits(self, time: Timestamp) -> bool {
        let Some(schedule) = self.schedule().filter(|_| time <= self.now) else { return false };
        let starts = self.open_starts().filter(|starts| time <= starts.time);
        let count = starts.map_or(0, |starts| starts.count);
        schedule.limits.are_used_up(count) || schedule.limits.is_closed(time, self.now)
    }

    /// Returns whether the first attempt since the job was due runs within its `--max-run`.
    fn has_timely_first_attempt(self) -> bool {
        let Some(((holder, max_run), starts)) = self.limited_attempt().zip(self.starts()) else { return false };
        let is_for_due_time = starts.passed_over == 0 || Some(starts.time) <= self.due();
        starts.count == 1 && is_for_due_time && self.now.since(holder.granted_at) <= max_run
    }

    /// Returns the running attempt and its `--max-run`, if it has that limit.
    pub(super) fn limited_attempt(self) -> Option<(&'a Holder, Duration)> {
        let holder = self.running_attempt()?;
        let starts = self.starts().filter(|starts| starts.fence == holder.fence)?;
        Some((holder, Duration::from_millis(starts.max_run_ms?)))
    }

    /// Returns the scheduled run that holds the key. It may have ended while nested runs go on.
    pub(crate) fn running_attempt(self) -> Option<&'a Holder> {
        self.record.holders.iter().find(|holder| holder.info.is_scheduled && !holder.is_cooling())
    }

    /// Returns whether a scheduled run waits for the key.
    pub(crate) fn has_waiter(self) -> bool {
        self.record.queue.iter().any(|waiter| waiter.info.is_scheduled)
    }

    /// Returns the end of the last scheduled run, unless that has succeeded.
    pub(crate) fn last_failure(self) -> Option<&'a Event> {
        let succeeded = self.success().map(|success| success.end.fence);
        self.record.end_of_last_attempt().filter(|end| !end.is_success() && Some(end.fence) > succeeded)
    }

    /// Returns [`Self::last_failure`] unless it is dismissed, or from before the job was due.
    pub(crate) fn due_failure(self) -> Option<&'a Event> {
        let end = self.last_failure().filter(|end| !self.is_dismissed_after(Some(end)))?;
        // The clock of its host may be ahead.
        (self.due()?.since(end.at) <= MAX_AHEAD).then_some(end)
    }

    /// Returns whether the last run has expired, and the job is still due. Its host may yet record a success.
    pub(crate) fn may_have_succeeded(self) -> bool {
        if self.schedule().is_some() {
            return self.due_failure().is_some_and(|end| end.kind == EventKind::Expired);
        }
        self.last_run().is_some_and(|end| end.kind == EventKind::Expired)
    }

    /// Returns the last attempt of a scheduled run.
    pub(crate) fn last_attempt(self) -> Option<Attempt<'a>> {
        let ended = self.record.end_of_last_attempt();
        if let Some(holder) = self.running_attempt().or_else(|| self.record.side_lease_of(ended?.fence)) {
            return Some(Attempt::Running(holder));
        }
        // A run says more than the refusals that it has caused.
        let has_failed = self.last_failure().is_some();
        let is_effect = |run: &RefusedRun| run.skip_reason() == SkipReason::Cooling || has_failed && !run.is_setback();
        let is_later = |run: &RefusedRun| !is_effect(run) && ended.is_none_or(|end| run.at > end.at);
        match self.record.refused_runs().iter().rfind(|run| run.info.is_scheduled && is_later(run)) {
            Some(run) => Some(Attempt::Refused(run)),
            None => ended.map(Attempt::Ended),
        }
    }

    /// Returns the end of the last run that had a command for this key. With a schedule, only scheduled runs count.
    pub(crate) fn last_run(self) -> Option<Event> {
        if self.schedule().is_some() {
            return self.record.attempt.as_deref().cloned();
        }
        let is_run = |end: &Event| end.info.is_of_run() && !matches!(end.result(), None | Some(RunResult::Held));
        let Some(last) = self.record.events.newest_first().find(is_run) else {
            return self.last_run_before_events();
        };
        if last.kind != EventKind::Evicted {
            return Some(last);
        }
        // A user may have unlocked a key that was cooling after the end of its run.
        self.record.events.iter().find(|end| end.fence == last.fence && is_run(end)).cloned()
    }

    /// Returns the last success or failure, if scripts or further keys of `--also` have pushed all runs out of the events.
    fn last_run_before_events(self) -> Option<Event> {
        let record = self.record;
        let failure = record.tally().and_then(|tally| Some(tally.failures.last()?.to_event()));
        let failure = failure.filter(|end| !self.may_be_of_script(end) && Some(end.at) > record.secondary_success);
        failure.into_iter().chain(record.last_success().cloned()).max_by_key(|end| end.at)
    }

    /// Returns the last run of a job without a schedule, if it did not get its keys. `last_run` is [`Self::last_run`].
    pub(crate) fn last_skip(self, last_run: Option<&Event>) -> Option<&'a RefusedRun> {
        // A run that the last one has kept out may note that just after its end, or during its `--min-hold`.
        let is_later = |run: &&RefusedRun| {
            last_run
                .is_none_or(|end| run.at > end.at && !run.by.as_deref().is_some_and(|by| by.is_same_process(&end.info)))
        };
        self.skips().filter(|_| self.schedule().is_none()).filter(is_later).last()
    }

    /// Returns the last runs of the job that were kept from their work, oldest first.
    pub(crate) fn skips(self) -> impl Iterator<Item = &'a RefusedRun> {
        // A newer build does the work of a superseded one.
        let is_skip = |run: &&RefusedRun| run.is_setback() && run.skip_reason() != SkipReason::Superseded;
        self.record.refused_runs().iter().filter(is_skip).filter(|run| run.info.is_of_run())
    }

    /// Returns whether the job has had no attempt since it was due.
    pub(super) fn is_unstarted(self) -> bool {
        self.due_starts().is_none() && self.running_attempt().is_none()
    }

    /// Returns whether a host has tried to run the job since it was due.
    pub(crate) fn is_tried(self) -> bool {
        let was_due = |time: Timestamp| self.due().is_none_or(|due| due <= time);
        match self.last_attempt() {
            Some(Attempt::Running(_)) => true,
            Some(Attempt::Refused(run)) if run.skip_reason() != SkipReason::Done && was_due(run.at) => true,
            _ => {
                self.due_starts().is_some()
                    || self.last_failure().is_some_and(|end| !self.is_dismissed_after(Some(end)))
            }
        }
    }

    /// Returns how the job stands after its [`Self::last_run`].
    pub(crate) fn standing(self, last_run: Option<&Event>) -> Standing {
        let is_dismissed = self.is_dismissed_after(last_run);
        if self.is_overdue() {
            Standing::Overdue
        } else if self.conflict_since().is_some() {
            Standing::Conflict
        } else if self.late_failure().is_some() {
            Standing::Failed
        } else if self.present_run().is_some() {
            Standing::Running
        } else if !is_dismissed && last_run.is_some_and(|end| end.result() != Some(RunResult::Ok)) {
            Standing::Failed
        } else if self.record.pauses().next().is_some() {
            Standing::Paused
        } else if self.last_skip(last_run).is_some() {
            Standing::Skipped
        } else if self.due().is_some_and(|due| due <= self.now) {
            Standing::Due
        } else if is_dismissed {
            Standing::Dismissed
        } else if last_run.is_none() {
            Standing::New
        } else {
            Standing::Ok
        }
    }

    /// Returns the run that holds the key, or whose command runs on. With a schedule, only a scheduled run counts.
    pub(crate) fn present_run(self) -> Option<&'a Holder> {
        if self.schedule().is_some() {
            return self.running_attempt().or_else(|| self.record.side_leases().last());
        }
        self.record.holders.iter().find(|holder| !holder.is_cooling() && holder.info.is_of_run())
    }

    /// Returns since when two crontabs have had the job, if they still have it after a day.
    pub(crate) fn conflict_since(self) -> Option<Timestamp> {
        let span = self.span_of_conflict()?;
        (span.end.since(span.start) >= CONFLICT_AFTER).then_some(span.start)
    }

    /// Returns the first and the last time in a row for which loops have found another command, unless that row has ended.
    pub(super) fn span_of_conflict(self) -> Option<Range<Timestamp>> {
        let time_of = |name| self.record.rank_of(name).map(Timestamp::from_micros);
        let span = time_of(MarkName::ConflictSince)?..time_of(MarkName::ConflictSeen)?;
        // A poll finds only the last attempt, which may be that of its own crontab. So the loops get time for many polls.
        let expected = Calendar::of(self.schedule()?)?.occurrence_at(self.now.before(CONFLICT_STEP * 2))?.time;
        (expected <= span.end.after(CONFLICT_STEP)).then_some(span)
    }

    /// Returns the first scheduled time that is still to come and may get a start.
    pub(crate) fn next_time(self) -> Option<Timestamp> {
        // A retry may come at a moved time, before the schedule counts.
        let schedule = self.schedule()?;
        let may_retry = self.due_starts().is_some_and(|starts| !schedule.limits.are_used_up(starts.count));
        let from = self.backlog().filter(|_| !may_retry).map_or_default(|backlog| backlog.from);
        match self.due() {
            Some(due) if due > self.now => Some(due),
            _ => Calendar::of(schedule)?.first_from(self.now.just_after().max(from)),
        }
    }

    /// Returns the moment up to which users have given up the scheduled times, unless it comes from a wrong clock.
    pub(crate) fn dismissed_until(self) -> Option<Timestamp> {
        let until = self.record.dismissals()?.until;
        (!self.is_far_ahead(until)).then_some(until)
    }

    pub(super) fn is_dismissed(self, time: Timestamp) -> bool {
        Some(time) <= self.dismissed_until()
    }

    pub(crate) fn last_dismissal(self) -> Option<&'a Dismissal> {
        self.record.dismissals()?.history.last()
    }

    /// Returns [`Self::open_starts`] unless their time is dismissed.
    pub(super) fn due_starts(self) -> Option<&'a Starts> {
        self.open_starts().filter(|starts| !self.is_dismissed(starts.time))
    }

    /// Returns whether a dismissal is newer than the `last_run`. A run that it has found at work counts only with a success.
    pub(crate) fn is_dismissed_after(self, last_run: Option<&Event>) -> bool {
        let Some(dismissal) = self.last_dismissal() else { return false };
        match last_run {
            Some(end) if end.is_success() => {
                self.first_open().is_some_and(|time| self.is_dismissed(time)) || end.at < dismissal.at
            }
            Some(end) => end.fence <= dismissal.fence,
            None => true,
        }
    }

    /// Returns what this user has to store to dismiss the job, or `None` if there is nothing to give up.
    pub(crate) fn dismiss(self, by: &OwnerInfo) -> Option<Dismissed> {
        // The clock of the attempt's host may be ahead.
        let until = self.due_starts().map_or(self.now, |starts| starts.time.max(self.now));
        if self.first_undismissed()? > until && self.standing(self.last_run().as_ref()) != Standing::Failed {
            return None;
        }
        Some(self.record.further_dismissal(until, self.now, by))
    }

    /// Returns whether the job may start again before its next time, if its running attempt fails now.
    pub(crate) fn may_start_again(self) -> bool {
        let Some(schedule) = self.schedule() else { return false };
        let Some(latest) = Calendar::of(schedule).and_then(|it| it.occurrence_at(self.now)) else { return false };
        if self.is_dismissed(latest.time) || schedule.limits.is_closed(latest.time, self.now) {
            return false;
        }
        let Some(starts) = self.open_starts() else { return true };
        let has_new_time = latest.time > starts.time && Some(latest.time) >= schedule.counts_from();
        has_new_time || !schedule.limits.are_used_up(starts.count)
    }
}

/// How a job stands. Those that need attention come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    Overdue,
    /// Its last run has failed or was lost.
    Failed,
    /// Two crontabs have different commands under its name.
    Conflict,
    /// It has no schedule, and its last run did not get its keys.
    Skipped,
    Paused,
    /// Its time has come, and it still has its grace.
    Due,
    Running,
    /// A user has given up its last time.
    Dismissed,
    /// It waits for its first time.
    New,
    Ok,
}

impl Standing {
    /// Returns whether the job is not doing its work.
    pub(crate) const fn needs_attention(self) -> bool {
        matches!(self, Self::Overdue | Self::Failed | Self::Conflict | Self::Skipped)
    }
}
