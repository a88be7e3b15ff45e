//! Decides whether the command of a job with a schedule starts, and stores what later runs and `dlock overdue` need.

use std::time::{Duration, SystemTime};

use super::acquire;
use super::job_marks::Marks;
use super::job_warnings::Warnings;
use super::report::Reason;
use super::turn::Turn;
use super::verdict::Verdict;
use crate::codes::{log_error, log_info, log_warn};
use crate::command::view::job_state::ending_words;
use crate::command::view::json::millis;
use crate::command::view::messages;
use crate::config::{AcquireOptions, RunPlan, ScheduleOptions};
use crate::exit::{Code, ExitError};
use crate::holder::{self, Lease};
use crate::job::{Calendar, JobState, MAX_AHEAD, MAX_SHIFT};
use crate::model::{Fence, Holder, JobNote, Limits, Occurrence, Record, Schedule, Starts, Timestamp};
use crate::store::{Store, StoreError};

/// How many scheduled times without a success a run counts at most. It does that while it holds the key.
const MAX_PASSED_OVER: usize = 10_000;

/// The state of a run with a schedule.
pub(super) struct ScheduledJob {
    calendar: Calendar,
    limits: Limits,
    warnings: Warnings,
    /// The scheduled time that the run is for.
    occurrence: Option<Occurrence>,
    /// The start that the holder is about to record.
    start: Option<Start>,
    /// The schedule that this run has stored.
    stored: Option<Schedule>,
    /// Whether the user was told of wrong clocks and other schedules.
    has_warned: bool,
    /// The oldest time without a success, if a record has shown it beyond the limits that were stored then.
    lost_time: Option<Timestamp>,
    /// The limits that this run has found in the store. They differ from its own if a user allows more by hand.
    earlier_limits: Option<Limits>,
    /// Whether the record tells why a run for the scheduled time did not get the key.
    has_setback: bool,
}

/// A start of the command.
struct Start {
    /// The starts with this one. Its fence and its `--max-run` are still missing.
    starts: Starts,
    /// The oldest time without a success, if this is the first run to pass over it.
    passes_over: Option<Timestamp>,
}

/// What a run has done about the key when it asks for a verdict.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// It has not requested the key yet.
    Early,
    /// It has not got the key.
    Refused,
    Holding,
}

/// The time of this host and that of the store, at the same moment.
#[derive(Clone, Copy)]
struct Clocks {
    host: Timestamp,
    store: Timestamp,
}

fn host_time() -> Timestamp {
    Timestamp::default().after(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

impl ScheduledJob {
    pub(super) fn new(ScheduleOptions { calendar, limits }: ScheduleOptions, warnings: Warnings) -> Self {
        Self {
            calendar,
            limits,
            warnings,
            occurrence: None,
            start: None,
            stored: None,
            has_warned: false,
            lost_time: None,
            earlier_limits: None,
            has_setback: false,
        }
    }

    /// Returns the scheduled time that the last verdict was for, and its text.
    pub(super) fn occurrence(&self) -> Option<(Occurrence, String)> {
        self.occurrence.map(|occurrence| (occurrence, self.calendar.format(occurrence.time)))
    }

    /// Returns the number of the attempt that the holder is about to start, from 1.
    pub(super) fn attempt(&self) -> Option<u32> {
        self.start.as_ref().map(|start| start.starts.count)
    }

    /// Returns whether a note of this refusal would replace the reason why the job has missed its window.
    pub(super) fn would_hide_cause(&self, reason: Reason) -> bool {
        matches!(reason, Reason::Late) && self.has_setback
    }

    /// Stores the schedule, and decides whether the command is to start for the latest scheduled time.
    pub(super) fn verdict(
        &mut self,
        options: &AcquireOptions,
        record: Option<Record>,
        store: &dyn Store,
        stage: Stage,
    ) -> Result<Verdict, StoreError> {
        // A store may tell its time only together with a record.
        let store_time = if record.is_some() { store.now() } else { store.ask_clock()? };
        let clocks = Clocks { host: host_time(), store: store_time };
        let record = record.unwrap_or_else(|| Record::new(options.key.clone()));
        if JobState::of(&record, clocks.store).is_beyond_limits() {
            self.lost_time = JobState::of(&record, clocks.store).due();
        }
        self.earlier_limits.get_or_insert(record.schedule.as_ref().map_or(self.limits, |stored| stored.limits));
        let own = self.calendar.occurrence_at(clocks.host);
        self.occurrence = own.filter(|own| own.time.since(clocks.store) <= MAX_AHEAD);
        // The alarm has to know the job even if the only host that tries it has a wrong clock.
        let present = if self.occurrence.is_some() { clocks.host } else { clocks.store };
        let latest = self.occurrence.or_else(|| self.calendar.occurrence_at(clocks.store));
        if let Some(latest) = latest {
            let due = self.due(&record, latest, Clocks { host: present, ..clocks });
            let schedule = self.schedule(&record, due, &options.info.host, clocks.store);
            if self.stored.as_ref() != Some(&schedule) || record.schedule.as_deref() != self.stored.as_ref() {
                store.set_schedule(&options.key, &schedule)?;
                self.stored = Some(schedule);
            }
        }
        let marks = Marks { record: &record, store };
        if !std::mem::replace(&mut self.has_warned, true) {
            self.report_conflicts(marks, latest, clocks);
        }
        let key = &options.key;
        let Some(occurrence) = self.occurrence else {
            acquire::note_refusal(options, store, "clock", None);
            let message = format!("cannot run '{key}' by its schedule: {}", self.describe(clocks));
            return Ok(Verdict::Failed(ExitError::new(Code::Config, message)));
        };
        if let Some(done) = self.verdict_after_success(marks, options, occurrence, clocks.store) {
            return Ok(done);
        }
        Ok(self.verdict_without_success(marks, options, occurrence, clocks.store, stage))
    }

    /// Returns the verdict if the job has succeeded for `occurrence`.
    fn verdict_after_success(
        &self,
        marks: Marks,
        options: &AcquireOptions,
        occurrence: Occurrence,
        now: Timestamp,
    ) -> Option<Verdict> {
        let (success, done) = JobState::of(marks.record, now).success().map(|it| (it.end, it.occurrence))?;
        let counted = self.calendar.counts_for(done.time);
        if counted < occurrence.time {
            return None;
        }
        let key = &options.key;
        let time = self.calendar.format(done.time);
        let next = self.calendar.format(self.calendar.next_after(counted).unwrap_or(done.next));
        self.warnings.report(marks, &options.info, success, &time);
        let message = format!("'{key}' has succeeded for {time}, on {}; the next run is due at {next}", success.info);
        Some(Verdict::Done { success: Box::new(success.clone()), message })
    }

    /// Returns whether this run may start the command of a job that is due.
    fn verdict_without_success(
        &mut self,
        marks: Marks,
        options: &AcquireOptions,
        occurrence: Occurrence,
        now: Timestamp,
        stage: Stage,
    ) -> Verdict {
        let record = marks.record;
        let mut setbacks = record.refused_runs().iter().filter(|run| run.info.is_scheduled() && run.is_setback());
        self.has_setback = setbacks.any(|run| run.at >= occurrence.time);
        let carries_over = self.limits.attempts.is_some();
        let turn = Turn { marks, host: &options.info.host, since: occurrence.time, carries_over };
        // An attempt that goes on may still succeed, and a run that waits for it wants to know that.
        let is_open =
            stage != Stage::Holding && JobState::of(record, now).running_attempt().is_some_and(Holder::has_first_level);
        if let Some(limit) = self.exhausted(options, record, occurrence, now).or_else(|| self.too_late(options)) {
            turn.ask();
            return if is_open { Verdict::Due } else { limit };
        }
        if is_open || stage == Stage::Refused {
            turn.ask();
            return Verdict::Due;
        }
        // Another host can only use the turn if it gets the key.
        let could_start = stage == Stage::Holding || record.is_free();
        if could_start && self.others_may_start(record, occurrence, now) && turn.passes() {
            let key = &options.key;
            let message = format!("'{key}' has failed on this host while another one asked for it; that one goes next");
            return Verdict::LeftOut { reason: Reason::Turn, message };
        }
        if stage == Stage::Holding {
            self.start = Some(self.next_start(record, occurrence, now));
        }
        Verdict::Due
    }

    /// Returns whether the limits of the other hosts allow another start.
    fn others_may_start(&self, record: &Record, occurrence: Occurrence, now: Timestamp) -> bool {
        let limits = self.earlier_limits.unwrap_or(self.limits);
        let count = self.present_starts(record, occurrence, now).map_or(0, |starts| starts.count);
        limits.attempts.is_none_or(|limit| count < limit)
            && limits.start_within().is_none_or(|window| host_time().since(occurrence.time) <= window)
    }

    /// Returns the verdict if `--attempts` allows no further start.
    fn exhausted(
        &self,
        options: &AcquireOptions,
        record: &Record,
        occurrence: Occurrence,
        now: Timestamp,
    ) -> Option<Verdict> {
        let (limit, starts) = (self.limits.attempts?, self.present_starts(record, occurrence, now)?);
        let (key, time) = (&record.key, self.calendar.format(occurrence.time));
        let message = if self.calendar.counts_for(starts.time) >= occurrence.next {
            // Only the starts for the latest time are known.
            format!("'{key}' has had an attempt for a later time than {time}")
        } else if starts.count >= limit {
            let attempts = messages::count(starts.count.into(), "attempt");
            let failure = JobState::of(record, now)
                .last_failure()
                .map(|end| format!(" ({} on {})", ending_words(end), end.info.host));
            let remedy = match self.too_late(options) {
                Some(_) => "to make up for it, leave out '--attempts' and '--start-within'",
                None => "to allow more, raise '--attempts' or use 'dlock forget'",
            };
            format!("'{key}' has had {attempts} for {time} without a success{}; {remedy}", failure.unwrap_or_default())
        } else {
            return None;
        };
        Some(Verdict::LeftOut { reason: Reason::Attempts, message })
    }

    /// Returns the verdict if `--start-within` allows no start any more.
    pub(super) fn too_late(&self, options: &AcquireOptions) -> Option<Verdict> {
        let (window, occurrence) = (self.limits.start_within()?, self.occurrence?);
        if host_time().since(occurrence.time) <= window {
            return None;
        }
        let [time, next] = [occurrence.time, occurrence.next].map(|time| self.calendar.format(time));
        let (key, window) = (&options.key, messages::span(window));
        let message = format!("'{key}' had to start within {window} after {time}; the next run is due at {next}");
        Some(Verdict::LeftOut { reason: Reason::Late, message })
    }

    /// Returns the starts, unless they were for an earlier time than `occurrence`.
    fn present_starts<'a>(&self, record: &'a Record, occurrence: Occurrence, now: Timestamp) -> Option<&'a Starts> {
        JobState::of(record, now).starts().filter(|starts| self.calendar.counts_for(starts.time) >= occurrence.time)
    }

    /// Returns the start that follows those in the record.
    fn next_start(&self, record: &Record, occurrence: Occurrence, now: Timestamp) -> Start {
        let programs = self.warnings.programs();
        let was_overdue = JobState::of(record, now).open_starts().is_some_and(|starts| starts.was_overdue)
            || self.lost_time.is_some() && self.lost_time == JobState::of(record, now).due();
        if let Some(starts) = self.present_starts(record, occurrence, now) {
            let starts = Starts { count: starts.count.saturating_add(1), programs, was_overdue, ..starts.clone() };
            return Start { starts, passes_over: None };
        }
        let oldest = self.stored.as_ref().map(|schedule| self.calendar.counts_for(schedule.due));
        let times = std::iter::successors(oldest, |time| self.calendar.next_after(*time));
        let passed_over = times.take_while(|time| *time < occurrence.time).take(MAX_PASSED_OVER).count() as u64;
        let counted = JobState::of(record, now).open_starts().map_or(0, |starts| starts.passed_over);
        let missed = JobState::of(record, now).starts().map_or(0, |starts| starts.missed);
        let starts = Starts {
            time: occurrence.time,
            count: 1,
            fence: Fence::default(),
            max_run_ms: None,
            programs,
            passed_over,
            missed: missed.saturating_add(passed_over.saturating_sub(counted)),
            was_overdue,
            unknown: record.starts.as_ref().map(|starts| starts.unknown.clone()).unwrap_or_default(),
        };
        Start { starts, passes_over: oldest.filter(|_| passed_over > 0) }
    }

    /// Records the attempt of the holder. Returns `false` if it has lost the key.
    pub(super) fn record_start(&mut self, plan: &RunPlan, lease: &Lease) -> Result<bool, StoreError> {
        let Some(Start { starts, passes_over }) = &mut self.start else { return Ok(true) };
        starts.fence = lease.fence();
        starts.max_run_ms = plan.policy.max_run.map(millis);
        let note = JobNote::Start { level: lease.level(), starts: starts.clone() };
        let key = lease.key().clone();
        let attempt = move |store: &dyn Store, within| store.note_job(&key, &note, within);
        let holds = holder::send_briefly(lease.store(), lease.ttl(), plan.terms.limits.store, attempt)?;
        if let Some(oldest) = passes_over.filter(|_| holds) {
            let at_least = if starts.passed_over == MAX_PASSED_OVER as u64 { "at least " } else { "" };
            let times = messages::count(starts.passed_over, "scheduled time");
            let (key, oldest) = (lease.key(), self.calendar.format(oldest));
            log_error!(
                Retry,
                "'{key}' has missed {at_least}{times}: it has had no success since it was due at {oldest}"
            );
        }
        Ok(holds)
    }

    /// Takes the recorded attempt back, because its command does not start. If that fails, the attempt stays used.
    pub(super) fn take_back_start(&self, store: &dyn Store, lease: &Lease) {
        let Some(Start { starts, .. }) = &self.start else { return };
        let note =
            JobNote::Start { level: lease.level(), starts: Starts { count: starts.count - 1, ..starts.clone() } };
        if let Err(error) = store.note_job(lease.key(), &note, Duration::from_millis(500)) {
            log_info!(NotNotified, "cannot take back the attempt of '{}': {error}", lease.key());
        }
    }

    /// Returns the oldest time without a success.
    ///
    /// A time does not count if the store knew neither it nor an earlier one while it could still have had a run.
    fn due(&self, record: &Record, latest: Occurrence, clocks: Clocks) -> Timestamp {
        let is_closed = self.limits.start_within().is_some_and(|window| clocks.host.since(latest.time) > window);
        let first_possible = if is_closed { latest.next } else { latest.time };
        let known = JobState::of(record, clocks.store).due().and_then(|known| {
            if known <= clocks.host.max(clocks.store) {
                return Some(known);
            }
            // A time that has not come yet may be one of an earlier schedule. This one may have moved it into the past.
            let distance = known.since(latest.time);
            (distance <= MAX_SHIFT && distance < latest.next.since(known)).then_some(latest.time)
        });
        let success = JobState::of(record, clocks.store).success().map(|it| (it.end, it.occurrence));
        let not_before = success.and_then(|(_, done)| self.calendar.next_after(self.calendar.counts_for(done.time)));
        let not_before = not_before.unwrap_or_default();
        // A schedule that only moves a time does not excuse a failure for it.
        if let Some(failed) = known.filter(|_| JobState::of(record, clocks.store).open_starts().is_some())
            && self.calendar.counts_for(failed) >= not_before
        {
            return failed;
        }
        known.map_or(first_possible, |known| known.min(first_possible)).max(not_before)
    }

    /// Returns the schedule to store. It is the stored one unless something has changed, so that most attempts write nothing.
    fn schedule(&self, record: &Record, due: Timestamp, host: &str, now: Timestamp) -> Schedule {
        let is_current = |stored: &&Schedule| {
            (stored.due, stored.limits, JobState::of(record, now).due()) == (due, self.limits, Some(due))
                && stored.at.since(now) <= MAX_AHEAD
                && self.calendar.equals(stored)
        };
        record.schedule.as_deref().filter(is_current).cloned().unwrap_or_else(|| Schedule {
            expression: self.calendar.expression().into(),
            zone: self.calendar.zone().into(),
            utc_offset: self.calendar.utc_offset(now),
            due,
            at: now,
            host: host.into(),
            limits: self.limits,
            unknown: record.schedule.as_ref().map(|stored| stored.unknown.clone()).unwrap_or_default(),
        })
    }

    /// Reports what may make the job run at other times than the user expects.
    fn report_conflicts(&self, marks: Marks, latest: Option<Occurrence>, clocks: Clocks) {
        let (record, calendar) = (marks.record, &self.calendar);
        let (key, expression, zone) = (&record.key, calendar.expression(), calendar.zone());
        if let Some(other) = record.schedule.as_ref().filter(|stored| !calendar.equals(stored))
            && latest.is_none_or(|latest| marks.is_news(&format!("schedule {expression} {zone}"), latest.time.micros()))
        {
            log_error!(
                OtherSchedule,
                "'{key}' has the schedule '{expression}' in {zone} here, but had '{}' in {} on {}; use the same on all hosts",
                other.expression,
                other.zone,
                other.host
            );
        }
        messages::report_ignored_success(record, clocks.store);
        if self.occurrence.is_some() && clocks.host.since(clocks.store).max(clocks.store.since(clocks.host)) > MAX_AHEAD
        {
            log_warn!(ClockOff, "'{key}' may run at the wrong time: {}", self.describe(clocks));
        }
    }

    /// Returns both times and what to do about their difference.
    fn describe(&self, clocks: Clocks) -> String {
        let [host, store] = [clocks.host, clocks.store].map(|time| self.calendar.format(time));
        format!("the clock of this host shows {host}, and that of the store {store}; correct the wrong one")
    }
}
