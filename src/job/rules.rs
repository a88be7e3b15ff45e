//! The rules of `--schedule` and `--once-per`: whether a run starts the command of its job.

use std::time::Duration;

use super::backlog::{Backlog, OpenTimes};
use super::change::{Coverage, covers};
use super::registration::Registration;
use super::turn::Turn;
use super::{
    Calendar, Cause, Check, Decision, JobState, Late, Memory, OnBusy, Replacement, Rule, Source, Stage, Start,
    Timetable, Verdict, Writes, missed, warnings,
};
use crate::model::{
    EarlierSchedule, Event, EventKind, Fence, Holder, HostTime, Key, MAX_AHEAD, MarkName, Occurrence, Record,
    RefusedRun, SkipReason, Starts, Timestamp,
};

/// How many scheduled times without a success a run counts at most. It does that while it holds the key.
pub(crate) const MAX_PASSED_OVER: usize = 10_000;

/// For how long after its start a failed attempt keeps out other hosts. That is less than the shortest tick of cron.
const FAILURE_HOLD: Duration = Duration::from_secs(50);

/// The end of a window, in which cron may not start dlock again.
const LAST_TICK: Duration = Duration::from_mins(10);

impl<'a> Check<'a> {
    /// Returns whether the run goes on, and what it has to write and to print.
    pub(crate) fn decide(self) -> Decision<'a> {
        match &self.line.rule {
            Rule::Within(length) => decide_within(self, *length),
            Rule::Scheduled(timetable) => decide_scheduled(self, timetable),
        }
    }

    /// Returns how a run would end whose first check this is, if no other run came between. Nothing has to be written.
    ///
    /// The verdict is [`Verdict::Due`] if the run does not get its keys, or starts without a scheduled time.
    pub(crate) fn predict(self, gets_keys: bool) -> Decision<'a> {
        let mut decision = self.decide();
        if gets_keys && matches!(decision.verdict, Verdict::Due) && decision.writes.pass.is_none() {
            let holding = Self { stage: Stage::Holding, is_first: false, memory: decision.memory, ..self }.decide();
            decision = Decision { warnings: decision.warnings, ..holding };
        }
        if decision.writes.pass.is_some() {
            decision.verdict = Verdict::Skipped(Cause::Turn);
        }
        decision
    }
}

/// Decides about a run with `--once-per`, which is skipped if a run of the key has succeeded within `period`.
fn decide_within(check: Check, period: Duration) -> Decision {
    let mut decision = Decision {
        verdict: Verdict::Due,
        occurrence: None,
        coverage: Coverage::default(),
        replacement: Replacement::All,
        writes: Writes::default(),
        warnings: Vec::new(),
        memory: check.memory,
    };
    let Some(success) = check.record.last_success() else { return decision };
    let now = check.clocks.store;
    let ago = now.since(success.at);
    // Clocks of whole seconds may disagree by one.
    let is_over = ago >= period + check.clocks.grain * 2;
    let is_of_wrong_clock = success.at.since(now) >= period;
    if !is_over && !is_of_wrong_clock {
        decision.verdict = Verdict::Skipped(Cause::DoneWithin { success, ago, left: period.saturating_sub(ago) });
        // Any command counts as this kind of job, so the command gets no warning.
        decision.warnings.extend(warnings::emptied_file(check, success));
    }
    decision
}

/// Decides whether a run with a schedule starts the command for the latest scheduled time.
fn decide_scheduled<'a>(check: Check<'a>, timetable: &'a Timetable) -> Decision<'a> {
    let job = check.job();
    let calendar = &timetable.calendar;
    let memory = remember(check, timetable);
    let coverage = Coverage::of(job, calendar);
    let registration = Registration::new(check, timetable, coverage);
    let own = calendar.occurrence_at(check.clocks.host.reading()).filter(|own| !job.is_far_ahead(own.time));
    let own = own.map(|own| moved_failure(check, calendar, coverage, own).unwrap_or(own));
    // The alarm has to know the job even if the only host that tries it has a wrong clock.
    let present = if own.is_some() { check.clocks.host.reading() } else { check.clocks.store };
    let latest = own.or_else(|| calendar.occurrence_at(present));
    let schedule = match job.schedule() {
        // A run that cannot start has no reason to make a past time due that `dlock cron` has left out.
        Some(stored) if own.is_none() && !stored.is_by_hand() && !registration.is_change => {
            registration.with_future_times(present)
        }
        _ => latest.map(|latest| registration.with_latest_time(latest, present)),
    };
    let mut decision = Decision {
        verdict: Verdict::WrongClock,
        occurrence: own,
        coverage,
        replacement: Replacement::Nothing,
        writes: Writes::default(),
        warnings: Vec::new(),
        memory,
    };
    let mut next_run = None;
    if let (Some(occurrence), Some(schedule)) = (own, &schedule) {
        let run = ScheduledRun {
            check: Check { memory, ..check },
            timetable,
            occurrence,
            coverage,
            backlog: Backlog::of_new(schedule),
            earlier: schedule.earlier.clone(),
        };
        decision.verdict = run.verdict(&mut decision.writes);
        decision.replacement = run.replacement();
        next_run = Some(run.next_run(&decision.verdict));
    }
    if check.is_first {
        decision.warnings.extend(warnings::other_schedule(check, calendar, latest, next_run));
        decision.warnings.extend(warnings::ignored_success(check));
        decision.warnings.extend(own.and(warnings::clock_off(check)));
    }
    if let Verdict::Skipped(Cause::Done { success, .. }) = decision.verdict {
        decision.warnings.extend(warnings::other_command(check, success));
        decision.warnings.extend(warnings::emptied_file(check, success.end));
    }
    if let (Verdict::Skipped(Cause::Late(late)), Some(occurrence)) = (&decision.verdict, own) {
        decision.warnings.extend(warnings::window_not_met(check, *late, occurrence, &mut decision.writes));
    }
    if spares_stored_schedule(check, calendar, &decision.verdict) {
        return decision;
    }
    // The first write also tells the store to keep the record, which an older version may have changed.
    decision.writes.schedule = schedule.filter(|schedule| check.is_first || job.schedule() != Some(schedule));
    decision
}

/// Returns the time of a failed attempt for `--catch-up`, if a change has moved it from after the `latest` time into the future.
fn moved_failure(check: Check, calendar: &Calendar, coverage: Coverage, latest: Occurrence) -> Option<Occurrence> {
    if !check.line.is_catch_up {
        return None;
    }
    let starts = check
        .job()
        .open_starts()
        .filter(|starts| latest.time < starts.time && check.clocks.host.has_reached(starts.time))?;
    Some(Occurrence { time: starts.time, next: calendar.next_after(coverage.starts?)? })
}

/// Returns whether this is a run by hand, which must not replace what the crontabs have stored.
fn spares_stored_schedule(check: Check, calendar: &Calendar, verdict: &Verdict) -> bool {
    // No loop may ever get the job that a user has tried, and its schedule would make it overdue.
    let Some(stored) = check.job().schedule() else { return check.line.source == Source::ByHand };
    // A user tries the line of the crontab in a shell with another zone, and adds `--catch-up` next.
    let is_pasted =
        check.line.is_watched && stored.expression == calendar.expression() && stored.zone != calendar.zone();
    check.line.is_catch_up || is_pasted && !matches!(verdict, Verdict::Start(_))
}

/// Returns the memory of the run with what this record shows.
fn remember(check: Check, timetable: &Timetable) -> Memory {
    let job = check.job();
    let stored_limits = job.schedule().map_or(timetable.limits, |stored| stored.limits);
    Memory {
        limits: check.memory.limits.or(Some(stored_limits)),
        lost_time: latest_due(job).filter(|due| job.is_beyond_limits(*due)).or(check.memory.lost_time),
        ..check.memory
    }
}

/// Returns when the job is due with the longest grace. A run does not know which grace a view or an alarm will use.
fn latest_due(job: JobState) -> Option<Timestamp> {
    job.with_grace(Duration::MAX).due()
}

/// A run for one scheduled time.
struct ScheduledRun<'a> {
    check: Check<'a>,
    timetable: &'a Timetable,
    occurrence: Occurrence,
    coverage: Coverage,
    /// What the schedule of this run says.
    backlog: Backlog,
    earlier: Option<Box<EarlierSchedule>>,
}

impl<'a> ScheduledRun<'a> {
    /// Returns the verdict, and adds the marks of the turn to `writes`.
    fn verdict(&self, writes: &mut Writes) -> Verdict<'a> {
        if let Some(done) = self.done() {
            return Verdict::Skipped(done);
        }
        let Check { record, stage, .. } = self.check;
        if self.check.line.is_catch_up {
            if stage != Stage::Holding {
                return Verdict::Due;
            }
            writes.excuse = warnings::excuse_other_command(self.check);
            return Verdict::Start(Box::new(Start { deadline: None, ..self.start() }));
        }
        if let Some(dismissed) = self.dismissed() {
            return Verdict::Skipped(dismissed);
        }
        let carries_over = self.timetable.limits.attempts.is_some();
        let turn = Turn { check: self.check, since: self.occurrence.time, carries_over };
        // An attempt that goes on may still succeed, and a run that waits for it wants to know that.
        if stage != Stage::Holding && self.check.job().running_attempt().is_some_and(Holder::has_first_level) {
            writes.ask = turn.ask();
            return Verdict::Due;
        }
        if let Some(limit) = self.exhausted().or_else(|| self.late()).or_else(|| self.may_be_lost()) {
            writes.ask = turn.ask();
            return Verdict::Skipped(limit);
        }
        if stage == Stage::Refused {
            writes.ask = turn.ask();
            return Verdict::Due;
        }
        if let Some(cause) = self.just_failed() {
            let death = self.check.job().last_failure().filter(|end| end.kind == EventKind::Expired);
            writes.death = death.and_then(|end| self.check.new_mark(MarkName::Died, end.fence.0));
            writes.ask = turn.ask();
            return Verdict::Skipped(cause);
        }
        let may_pass = match stage {
            // The run that this one has displaced may be the only other one.
            Stage::Holding => self.check.line.on_busy != OnBusy::Replace,
            // Another host can only use the turn if it gets the key.
            _ => record.is_free(),
        };
        if may_pass && self.others_may_start() {
            writes.pass = turn.pass();
        }
        if stage == Stage::Holding { Verdict::Start(Box::new(self.start())) } else { Verdict::Due }
    }

    /// Returns the cause if a success counts for this time.
    fn done(&self) -> Option<Cause<'a>> {
        let calendar = &self.timetable.calendar;
        let success = self.check.job().success()?;
        let counted = self.coverage.success?;
        if counted < self.occurrence.time {
            return None;
        }
        Some(Cause::Done { success, next: calendar.next_after(counted).unwrap_or(success.occurrence.next) })
    }

    /// Returns the cause if a user has given up this time.
    fn dismissed(&self) -> Option<Cause<'a>> {
        let job = self.check.job();
        if !job.is_dismissed(self.original_time()) {
            return None;
        }
        Some(Cause::Dismissed { by: &job.last_dismissal()?.by })
    }

    /// Returns the time of this run, or the time of an earlier schedule whose attempts count for it.
    fn original_time(&self) -> Timestamp {
        let own = self.occurrence.time;
        self.present_starts().map_or(own, |starts| starts.time.min(own))
    }

    /// Returns the cause if `--attempts` allows no further start.
    fn exhausted(&self) -> Option<Cause<'a>> {
        let limit = self.timetable.limits.attempts?;
        let starts = self.present_starts()?;
        // A host with a more frequent schedule may have gone on, and replaced the number of the attempts for this time.
        let is_replaced = !covers(self.occurrence, starts.time, Some(starts));
        if is_replaced || self.coverage.starts >= Some(self.occurrence.next) {
            return Some(Cause::LaterAttempt);
        }
        if starts.count < limit {
            return None;
        }
        let failure = self.check.job().last_failure();
        Some(Cause::Exhausted { count: starts.count, failure })
    }

    /// Returns the cause if the store may have lost the only attempt for this time.
    fn may_be_lost(&self) -> Option<Cause<'a>> {
        let lost_before = self.check.memory.lost_before;
        if lost_before <= self.occurrence.time {
            return None;
        }
        let is_report = |run: &RefusedRun| run.at >= lost_before && run.reason == SkipReason::Attempts.name();
        Some(Cause::MayBeLost { is_reported: self.check.record.refused_runs().iter().any(is_report) })
    }

    /// Returns the cause if `--start-within` allows no start any more.
    fn late(&self) -> Option<Cause<'a>> {
        let (deadline, late) = self.deadline()?;
        (self.check.clocks.host > deadline).then_some(Cause::Late(late))
    }

    /// Returns the end of the window of `--start-within`, and the cause after it.
    fn deadline(&self) -> Option<(HostTime, Late)> {
        let window = self.timetable.limits.start_within()?;
        let mut refused = self.check.record.refused_runs().iter().filter(|run| run.at >= self.occurrence.time);
        let is_explained = refused.any(|run| run.info.is_scheduled && run.is_setback());
        Some((HostTime::showing(self.occurrence.time).after(window), Late { window, is_explained }))
    }

    /// Returns the cause if a failed attempt for this time keeps the run out, as if it still ran.
    fn just_failed(&self) -> Option<Cause<'a>> {
        let Check { line, clocks, .. } = self.check;
        let failure = self.check.job().last_failure()?;
        if self.present_starts()?.fence != failure.fence {
            return None;
        }
        // The clock of the store may have been set back, so both cases take a distance.
        let left = match line.retry_after {
            Some(Duration::ZERO) => Duration::ZERO,
            Some(delay) => (delay + clocks.grain).saturating_sub(clocks.store.distance(failure.at)),
            None => self.default_hold(failure)?.saturating_sub(clocks.store.distance(failure.began())),
        };
        (!left.is_zero()).then_some(Cause::JustFailed { failure, left })
    }

    /// Returns for how long after its start a `failure` keeps out a run without `--retry-after`.
    ///
    /// cron starts dlock on all hosts at once. If the job fails at once, too, they would use all its attempts in a second.
    fn default_hold(&self, failure: &Event) -> Option<Duration> {
        let Check { line, clocks, .. } = self.check;
        let (deadline, _) = self.deadline()?;
        let has_later_tick = deadline.min(HostTime::showing(self.occurrence.next)).since(clocks.host) > LAST_TICK;
        if line.on_busy != OnBusy::GiveUp || self.timetable.limits.attempts.is_none() || !has_later_tick {
            return None;
        }
        (failure.info.host != line.info.host).then_some(FAILURE_HOLD)
    }

    /// Returns whether the limits of the other hosts allow another start.
    fn others_may_start(&self) -> bool {
        let limits = self.check.memory.limits.unwrap_or(self.timetable.limits);
        let count = self.present_starts().map_or(0, |starts| starts.count);
        !limits.are_used_up(count) && !limits.is_closed(self.occurrence.time, self.check.clocks.host.reading())
    }

    /// Returns the starts, unless they were for an earlier time.
    fn present_starts(&self) -> Option<&'a Starts> {
        if self.coverage.starts? < self.occurrence.time {
            return None;
        }
        self.check.job().open_starts()
    }

    /// Returns the attempt that follows those in the record.
    fn start(&self) -> Start {
        let Check { line, memory, .. } = self.check;
        let job = self.check.job();
        let mut start = match self.present_starts().filter(|starts| starts.time >= self.occurrence.time) {
            Some(starts) => Start {
                starts: Starts { missed_times: missed::counted(job), ..starts.clone() },
                passes_over: None,
                deadline: None,
            },
            None => self.before_first_start(),
        };
        let is_lost = memory.lost_time.is_some() && memory.lost_time == latest_due(job);
        start.starts.was_overdue = is_lost || job.due_starts().is_some_and(|starts| starts.was_overdue);
        start.starts.count = start.starts.count.saturating_add(1);
        start.starts.programs = line.programs;
        start.starts.max_run_ms = line.max_run.map(|limit| limit.as_millis().try_into().unwrap_or(u64::MAX));
        start.deadline = self.deadline();
        start
    }

    /// Returns the starts for a time that has had none, with the times that the job has missed before it.
    fn before_first_start(&self) -> Start {
        let calendar = &self.timetable.calendar;
        let job = self.check.job();
        let open = OpenTimes::new(job, calendar.clone(), self.backlog, self.earlier.as_deref());
        let end = open.end_before(self.occurrence.time);
        // An earlier attempt has counted the times before its own, by the schedule that the job had then.
        let counted = job.open_starts().filter(|starts| starts.time >= open.first);
        let count_from = |start| open.times_in(start..end).take(MAX_PASSED_OVER).count() as u64;
        let newly_missed = count_from(counted.map_or(open.first, |starts| open.end_before(starts.time)));
        // The run reports only the times that were due. A user has dismissed the others, or given up their schedule.
        let due = self.backlog.first.max(job.dismissed_until().unwrap_or_default().just_after());
        let passed_over = match counted {
            Some(starts) if starts.time >= due => {
                starts.passed_over.saturating_add(newly_missed).min(MAX_PASSED_OVER as u64)
            }
            _ => count_from(due),
        };
        let missed_before = job.starts().map_or(0, |starts| starts.missed);
        let starts = Starts {
            time: self.occurrence.time,
            between: Some(calendar.neighbours(self.occurrence)),
            // The attempts for a time that has moved here are used.
            count: self.present_starts().map_or(0, |starts| starts.count),
            fence: Fence::default(),
            max_run_ms: None,
            programs: None,
            passed_over,
            missed: missed_before.saturating_add(newly_missed),
            missed_times: missed::count(job, &open, end),
            was_overdue: false,
            unknown: self.check.record.starts.as_ref().map_or_default(|starts| starts.unknown.clone()),
        };
        Start { starts, passes_over: open.times_in(due..end).next(), deadline: None }
    }

    fn replacement(&self) -> Replacement {
        if self.late().is_some() {
            return Replacement::Nothing;
        }
        Replacement::Before(self.original_time())
    }

    /// Returns the scheduled time for which the command starts next, according to the `verdict`.
    fn next_run(&self, verdict: &Verdict) -> Timestamp {
        let Timetable { calendar, limits } = self.timetable;
        let first = match verdict {
            Verdict::Skipped(Cause::Done { next, .. }) => *next,
            _ if self.dismissed().or_else(|| self.exhausted()).or_else(|| self.late()).is_some() => {
                self.occurrence.next
            }
            _ => self.occurrence.time,
        };
        let used_up = self
            .present_starts()
            .filter(|starts| limits.are_used_up(starts.count) || self.check.job().is_dismissed(starts.time));
        let after_starts = used_up.and(self.coverage.starts).and_then(|time| calendar.next_after(time));
        first.max(after_starts.unwrap_or_default())
    }
}

/// Returns the time from which a scheduled run with `--replace` spares holders, if it takes a key of `--also` first.
///
/// The store only sees the record of that further key, which does not tell for which time the job runs. So the run stops only
/// the holders that its `records` show.
///
/// `main` is the key of the job, and `time` the first scheduled time whose attempt it must not stop.
pub(crate) fn spares_since_at_further_key(records: &[Record], main: &Key, time: Timestamp) -> Timestamp {
    let holders = || records.iter().flat_map(|record| &record.holders).filter(|holder| holder.pause.is_none());
    let after_last = holders().map(|holder| holder.asked_at.just_after()).max().unwrap_or_default();
    let job = records.iter().find(|record| record.key == *main);
    let attempt = job.and_then(|job| job.holders.iter().find(|holder| holder.info.is_scheduled));
    // No host may run the job for a time that is further ahead of the store.
    let is_on_its_way =
        |holder: &Holder| holder.info.job_of.as_ref() == Some(main) && time.since(holder.asked_at) <= MAX_AHEAD;
    match job.zip(attempt) {
        Some((job, attempt)) if job.is_for_time_before(attempt, time) => after_last,
        None if !holders().any(is_on_its_way) => after_last.min(time),
        _ => Timestamp::default(),
    }
}
