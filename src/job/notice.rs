//! Finds the scheduled times that get no run, so that the loop of `dlock cron` can log them.

use std::time::Duration;

use super::look::Situation;
use super::open_times::OpenTimes;
use super::{Calendar, Cause, Verdict};
use crate::model::{Schedule, Timestamp};

const MINUTE: Duration = Duration::from_secs(60);

/// Why a scheduled time gets no run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// The store has lost an attempt or a success that the loop has seen.
    Lost(Timestamp),
    /// The window has closed, or the next time has come, without an attempt.
    Missed(Timestamp),
    /// The time had passed when the line was changed or added.
    BeforeEdit(Timestamp),
    /// The same for all times from `first` to `last`.
    WithoutLine {
        first: Timestamp,
        last: Timestamp,
    },
    /// The time was waiting for its start, and the changed line does not have it.
    Removed(Timestamp),
    Moved(Move),
}

/// The time of the last run, and the time of the present schedule that this run counts for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) from: Timestamp,
    pub(crate) to: Timestamp,
}

impl Situation<'_> {
    /// Returns the first time still to come for which the command may start.
    pub(super) fn next_run(&self) -> Option<Timestamp> {
        let settled = self.settled_run().map_or_default(|run| run.to);
        self.timetable.calendar.next_after(settled.max(self.check.clocks.host.reading()))
    }

    /// Returns a small move that costs the job a start, unless the loop has logged it.
    pub(super) fn moved_time(&self) -> Option<Move> {
        let run = self.settled_run()?;
        let is_over = run.to < self.time || self.timetable.limits.is_closed(run.to, self.check.clocks.host.reading());
        if run.from == run.to || is_over || self.agenda.left_out == Some(run.to) {
            return None;
        }
        Some(run)
    }

    /// Returns the last run that allows no further start. Without a move, both of its times are the same.
    fn settled_run(&self) -> Option<Move> {
        let coverage = self.decision.coverage;
        if let Some(starts) = self.job.open_starts()
            && coverage.starts > coverage.success
            && (self.timetable.limits.are_used_up(starts.count) || self.job.is_dismissed(starts.time))
        {
            return Some(Move { from: starts.time, to: coverage.starts? });
        }
        Some(Move { from: self.job.success()?.occurrence.time, to: coverage.success? })
    }

    /// Returns the notice for the last time before the loop got the line, unless a run or a user has settled that time.
    pub(super) fn time_before_edit(&self) -> Option<Notice> {
        let time = self.timetable.calendar.occurrence_at(self.agenda.loaded_at.reading())?.time;
        if self.decision.coverage.latest() >= Some(time) || self.job.is_dismissed(time) {
            return None;
        }
        Some(Notice::BeforeEdit(time))
    }

    /// Returns the notice for the latest time of the stored schedule, if it could still get its first attempt there, but not here.
    pub(super) fn removed_time(&self) -> Option<Notice> {
        let stored = self.job.schedule()?;
        let time = Calendar::of(stored)?.occurrence_at(self.job.now)?.time;
        let is_waiting = self.job.backlog()?.has(time)
            && !self.job.is_dismissed(time)
            && !stored.limits.is_closed(time, self.job.now)
            && self.job.starts().is_none_or(|starts| starts.time < time);
        if !is_waiting || self.timetable.calendar.first_from(time) == Some(time) {
            return None;
        }
        Some(Notice::Removed(time))
    }

    /// Returns the notice for the times that the `schedule` of an added line drops.
    pub(super) fn times_without_line(&self, schedule: &Schedule) -> Option<Notice> {
        let Notice::BeforeEdit(last) = self.time_before_edit()? else { return None };
        let start = self.job.first_undismissed()?.max(self.decision.coverage.latest().unwrap_or_default().just_after());
        let first = self.timetable.calendar.times_in(start..last.just_after()).find(|time| *time != schedule.due)?;
        Some(if first == last { Notice::BeforeEdit(last) } else { Notice::WithoutLine { first, last } })
    }

    /// Returns the notice for a time that was due, and can no longer get its first attempt.
    pub(super) fn missed_time(&self) -> Option<Notice> {
        // A user who has paused or dismissed the job knows why it does not start.
        let is_dismissed = matches!(self.decision.verdict, Verdict::Skipped(Cause::Dismissed { .. }));
        if is_dismissed || self.job.record.pauses().next().is_some() || self.finding.attempt.is_some() {
            return None;
        }
        if self.finding.next_look.is_none() && self.agenda.given_up != Some(self.time) {
            return Some(Notice::Missed(self.time));
        }
        self.passed_over().map(Notice::Missed)
    }

    /// Returns the previous time if it is the first of a row without an attempt, and was open until its end.
    ///
    /// Such a time has had no look after its window.
    fn passed_over(&self) -> Option<Timestamp> {
        if self.agenda.looked_for == Some(self.time) {
            return None;
        }
        let previous = self.timetable.calendar.last_before(self.time)?;
        let settled = self.decision.coverage.latest().max(self.job.dismissed_until()).unwrap_or_default();
        let known_until = settled.max(self.agenda.loaded_at.reading());
        if previous <= known_until || self.timetable.limits.is_closed(previous, self.time.before(MINUTE)) {
            return None;
        }
        let first_untried = OpenTimes::stored(self.job)?.times_in(known_until.just_after()..self.time).next()?;
        (first_untried == previous).then_some(previous)
    }
}
