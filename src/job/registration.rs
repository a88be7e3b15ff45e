//! Computes the schedule that a run or a loop stores. This is where a change of the schedule is decided.
//!
//! The result is two timestamps: since when the job is `due`, and `from` which time on the schedule counts. They follow from
//! the last runs and from what the line claims, so the number of edits does not matter.

use super::backlog::{Backlog, missed_under};
use super::change::Coverage;
use super::{Calendar, Check, JobState, OnBusy, Sent, Source, Stage, Timetable};
use crate::model::{CrontabTerms, EarlierSchedule, FirstTime, MAX_AHEAD, Occurrence, RefusedRun, Schedule, Timestamp};

/// A line beside the record of its job.
#[derive(Clone, Copy)]
pub(super) struct Registration<'a> {
    check: Check<'a>,
    job: JobState<'a>,
    timetable: &'a Timetable,
    coverage: Coverage,
    /// Whether the record has a schedule with other times than the line.
    pub(super) is_change: bool,
}

/// What a line says about the past of its job.
#[derive(Clone, Copy)]
struct Claim {
    /// The first time of the line that counts even if the record does not know it.
    first: Timestamp,
    /// The time at which the job was due according to the record, if that has passed and the line accepts it.
    known_due: Option<Timestamp>,
    present: Timestamp,
}

impl<'a> Registration<'a> {
    pub(super) fn new(check: Check<'a>, timetable: &'a Timetable, coverage: Coverage) -> Self {
        let job = check.job();
        let is_change = job.schedule().is_some_and(|stored| !timetable.calendar.equals(stored));
        Self { check, job, timetable, coverage, is_change }
    }

    /// Returns the schedule of a run. Its `latest` time counts while the window is open.
    pub(super) fn with_latest_time(self, latest: Occurrence, present: Timestamp) -> Schedule {
        let known_due = match self.inherited_due() {
            Some(due) if self.has_passed(due, present) => Some(due),
            // The line has moved this time of an earlier schedule into the past.
            Some(due) if due.since(latest.time) < latest.next.since(due) => Some(latest.time),
            _ => None,
        };
        let claim = Claim { first: self.timetable.limits.first_possible(latest, present), known_due, present };
        self.schedule(claim, self.continued_from(claim.first))
    }

    /// Returns the schedule of a loop that has got its line after the latest time, or of a host with a wrong clock.
    ///
    /// A past time counts only if the record says so already.
    pub(super) fn with_future_times(self, present: Timestamp) -> Option<Schedule> {
        let claim = self.claim_after(present)?;
        Some(self.schedule(claim, self.continued_from(claim.first)))
    }

    /// Returns the schedule of a line that a reload has added at this moment.
    pub(super) fn of_added_line(self, added_at: Timestamp) -> Option<Schedule> {
        let mut claim = self.claim_after(added_at)?;
        claim.known_due = claim.known_due.and(self.job.first_undismissed()).filter(|due| self.was_wanted_at(*due));
        Some(self.schedule(claim, claim.first.max(self.first_after(self.coverage.latest()))))
    }

    /// Returns whether a `schedule` tells anything that the record does not. A loop then writes nothing for most jobs.
    pub(super) fn is_news(self, schedule: &Schedule) -> bool {
        let Some(stored) = self.job.schedule() else { return true };
        self.is_change
            || stored.limits != schedule.limits
            || stored.crontab != schedule.crontab
            || stored.is_by_hand() != schedule.is_by_hand()
            || self.job.is_far_ahead(stored.at)
            || self.job.backlog() != Some(Backlog::of_new(schedule))
    }

    /// Returns whether a host still had the line when the job was `due`: it has asked for the key, or sent an alarm.
    fn was_wanted_at(self, due: Timestamp) -> bool {
        let is_tried = self.job.open_starts().is_some_and(|starts| starts.time >= due);
        let is_kept_out = |run: &RefusedRun| run.info.is_scheduled && run.is_setback() && run.at >= due;
        let has_asked = self.job.record.refused_runs().iter().any(is_kept_out);
        is_tried || has_asked || self.job.running_attempt().is_some() || Sent::of(self.job).time >= due
    }

    fn claim_after(self, present: Timestamp) -> Option<Claim> {
        // A trial by hand does not show that the job was meant to run.
        let is_by_hand = self.job.schedule().is_some_and(Schedule::is_by_hand);
        let known_due = self.inherited_due().filter(|due| !is_by_hand && self.has_passed(*due, present));
        Some(Claim { first: self.timetable.calendar.next_after(present)?, known_due, present })
    }

    /// Returns since when the record has the job as due.
    fn inherited_due(self) -> Option<Timestamp> {
        // Dismissed times stay until a run has counted them as missed. But a change keeps only one old time, which must be due.
        if self.is_change { self.job.first_undismissed() } else { self.job.first_open() }
    }

    fn has_passed(self, time: Timestamp, present: Timestamp) -> bool {
        // A clock that is ahead must not keep a time that the change has removed before it came.
        time <= self.job.now || time <= present && !self.is_change
    }

    /// Returns the oldest time without a success.
    fn due(self, Claim { first, known_due, .. }: Claim) -> Timestamp {
        let after_success = self.first_after(self.coverage.success);
        let Some(known) = known_due else { return first.max(after_success) };
        // A rarer schedule excuses a failure only if the success covers the new time that is nearest to the failed time.
        if self.job.open_starts().is_some() && self.timetable.calendar.nearest(known) >= after_success {
            return known;
        }
        // The job has missed a time of this schedule as well. It stays due since the time that it really had.
        if after_success < first {
            return known.min(first);
        }
        after_success
    }

    /// Returns the time of the open attempt if that counts for this `time`.
    ///
    /// The job is due for that attempt, so a dismissal of the attempt settles the moved time, too.
    fn before_move(self, time: Timestamp) -> Timestamp {
        match self.job.open_starts() {
            Some(starts) if self.coverage.starts == Some(time) => starts.time,
            _ => time,
        }
    }

    /// Returns from which time on the line counts: from its `first` time, or from an earlier time that counts already.
    ///
    /// The times that the last runs count for are left out.
    fn continued_from(self, first: Timestamp) -> Timestamp {
        let after_runs = self.first_after(self.coverage.latest());
        match self.job.backlog() {
            Some(stored) if !self.is_change => {
                // This host may have had the line before the host that has stored it.
                let from = stored.from.min(first.max(after_runs));
                // A host with another schedule may have started the job while this schedule was stored.
                from.max(self.first_after(self.coverage.of_other_schedule))
            }
            _ => self.shared_time_before(first).unwrap_or(first).max(after_runs),
        }
    }

    /// Returns the time of the line before `first`, if the stored schedule has it, too, and it needs a success.
    fn shared_time_before(self, first: Timestamp) -> Option<Timestamp> {
        let backlog = self.job.backlog()?;
        let time = self.timetable.calendar.last_before(first)?;
        let is_shared = Calendar::of(self.job.schedule()?)?.first_from(time) == Some(time);
        (is_shared && backlog.has(time)).then_some(time)
    }

    /// Returns the first time of the line after a `covered` time. Without a run, that is the earliest possible time.
    fn first_after(self, covered: Option<Timestamp>) -> Timestamp {
        covered.and_then(|time| self.timetable.calendar.next_after(time)).unwrap_or_default()
    }

    /// Returns the schedule to store. It is the stored one unless something has changed, so that most runs write nothing.
    fn schedule(self, claim: Claim, from: Timestamp) -> Schedule {
        let Self { job, check: Check { line, .. }, timetable: Timetable { calendar, limits }, .. } = self;
        let mut due = self.before_move(self.due(claim));
        // A host whose clock is far behind makes an earlier time due only when it starts the job for that time.
        if !self.is_change && job.now.since(claim.present) > MAX_AHEAD && self.check.stage != Stage::Holding {
            due = due.max(job.first_open().unwrap_or_default());
        }
        let from = calendar.first_from(from.max(due)).unwrap_or(due);
        // A line that does not wait is a pasted line of a crontab.
        let is_pasted = line.is_catch_up || line.is_typed && line.on_busy == OnBusy::GiveUp;
        let is_by_hand = is_pasted && job.schedule().is_none_or(Schedule::is_by_hand);
        let schedule = Schedule {
            expression: calendar.expression().into(),
            zone: calendar.zone().into(),
            utc_offset: calendar.utc_offset(job.now),
            due,
            from: Some(FirstTime { time: from, at: job.now }),
            at: job.now,
            host: line.info.host.clone(),
            by_hand_at: is_by_hand.then_some(job.now),
            earlier: self.earlier(due, claim.first.min(claim.present).min(job.now)),
            limits: *limits,
            crontab: self.crontab_terms(),
            unknown: job.schedule().map_or_default(|stored| stored.unknown.clone()),
        };
        match job.schedule() {
            Some(stored) if stored.due == due && stored.counts_from() == Some(from) && !self.is_news(&schedule) => {
                stored.clone()
            }
            _ => schedule,
        }
    }

    /// Returns the stored terms of the loops, with those of the line if a loop has it.
    fn crontab_terms(self) -> Option<Box<CrontabTerms>> {
        let stored = self.job.schedule().and_then(|stored| stored.crontab.clone());
        let Source::Loop { directory, grace, overlaps } = &self.check.line.source else { return stored };
        let mut terms = stored.unwrap_or_default();
        terms.zone = self.timetable.calendar.zone().into();
        terms.grace_ms = grace.map(|grace| grace.as_millis().try_into().unwrap_or(u64::MAX));
        terms.overlaps = *overlaps;
        if let Some(path) = directory {
            terms.note_directory(&self.check.line.info.host, path);
        }
        Some(terms)
    }

    /// Returns the schedule that the job had `until` the change.
    fn earlier(self, due: Timestamp, until: Timestamp) -> Option<Box<EarlierSchedule>> {
        let stored = self.job.schedule()?;
        if !self.is_change {
            return stored.earlier.clone();
        }
        // The job has had no success since before another change.
        if let Some(mut earlier) = stored.earlier.clone().filter(|earlier| missed_under(self.job, earlier).is_some()) {
            earlier.until = earlier.until.max(until);
            return Some(earlier);
        }
        let Schedule { expression, zone, utc_offset, .. } = stored.clone();
        let calendar = Calendar::of(stored)?;
        let last = calendar.occurrence_at(self.job.now)?;
        let mut first = self.job.first_undismissed().unwrap_or(last.next);
        // If the new schedule has missed no time, the line may have been changed long ago, and cron starts it only now.
        if first != due && due >= until {
            first = calendar.first_from(first.max(until))?;
        }
        // Dismissed times are not due, but were missed.
        let first = self.job.first_open().filter(|time| self.job.is_dismissed(*time)).unwrap_or(first);
        Some(Box::new(EarlierSchedule { expression, zone, utc_offset, first, last, until }))
    }
}
