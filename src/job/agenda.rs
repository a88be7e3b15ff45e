//! When the loop of `dlock cron` asks for a job. Whether the job then starts is decided by its run, as for any other line.
//!
//! The loop first looks at the record of the job. It starts a run only if that look finds work, and learns from both.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::backlog::Backlog;
use super::change::Coverage;
use super::registration::Registration;
use super::{Calendar, Cause, Check, Clocks, Decision, JobState, Line, Memory, Rule, Stage, Timetable, Verdict};
use crate::model::{Fence, MAX_AHEAD, Mark, Occurrence, Record, Schedule, Timestamp};

const MINUTE: Duration = Duration::from_secs(60);

/// The time after a look or a run that has got no answer.
const RETRY: Duration = Duration::from_secs(15);

/// How long a host that has passed its turn waits for another host to take it. That host may be gone.
const TURN: Duration = Duration::from_secs(5);

/// The shortest time between two looks at an attempt of another host. It is well within [`TURN`].
const SHORTEST_INTERVAL: Duration = Duration::from_secs(2);

/// What a loop remembers of one job. All times are those of its host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Agenda {
    /// When the loop got this schedule.
    loaded_at: Timestamp,
    /// The last reading of the clock.
    now: Timestamp,
    /// The latest scheduled time. The next look is for this time.
    latest: Option<Occurrence>,
    /// The last attempt or success that the loop has seen. It outlasts a clock that is set back and forth.
    seen: Option<Seen>,
    /// The last attempt that the loop has found gone. A clock that is set back may return to its time after a later attempt.
    lost: Option<Seen>,
    /// The scheduled time of the last finding.
    looked_for: Option<Timestamp>,
    /// The last scheduled time for which the loop has stopped asking.
    given_up: Option<Timestamp>,
    /// When to look at the record. It is `None` once the job is done, or no start is possible.
    next_look: Option<Timestamp>,
}

/// An attempt or a success for a scheduled time. The order of the fields decides which of two the loop keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Seen {
    time: Timestamp,
    /// Whether the loop has found it gone. A later attempt of another host does not undo that.
    is_lost: bool,
    fence: Fence,
}

/// What a look or a run has found out about a scheduled time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    time: Timestamp,
    /// The time after it, in the schedule of the run.
    next: Timestamp,
    /// The fence of the last attempt or success for that time.
    attempt: Option<Fence>,
    /// What the record should have had, and has lost.
    lost: Option<Seen>,
    /// The time of the store.
    store_time: Timestamp,
    /// How long the host waits if it passes its turn.
    turn: Duration,
    next_look: Option<Timestamp>,
}

/// The result of a look at a record. The caller carries it out.
pub(crate) struct Look {
    pub(crate) finding: Finding,
    /// Whether to start a run. The caller makes the writes of the look first.
    pub(crate) asks: bool,
    pub(crate) schedule: Option<Schedule>,
    /// The mark by which the host asks for its turn, or dates the death of a holder.
    pub(crate) mark: Option<Mark>,
    pub(crate) notice: Option<Notice>,
}

/// Why the loop gives up a scheduled time that may have no success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// The store has lost an attempt or a success that the loop has seen.
    Lost(Timestamp),
    /// The window has closed, or the next time has come, without an attempt.
    Missed(Timestamp),
}

impl Agenda {
    /// Returns the agenda of a schedule that is loaded `now`. Its first look stores the schedule.
    pub(crate) const fn new(now: Timestamp) -> Self {
        Self {
            loaded_at: now,
            now,
            latest: None,
            seen: None,
            lost: None,
            looked_for: None,
            given_up: None,
            next_look: Some(now),
        }
    }

    /// Returns when to look at the record next. At the latest, that is the next scheduled time.
    pub(crate) fn next_look(&mut self, calendar: &Calendar, now: Timestamp) -> Option<Timestamp> {
        // A clock that is set back may open a window again, and must not delay a planned look.
        if now < self.now {
            self.loaded_at = self.loaded_at.min(now);
            self.next_look = Some(now);
        }
        self.now = now;
        if !self.latest.is_some_and(|latest| (latest.time..latest.next).contains(&now)) {
            self.latest = calendar.occurrence_at(now);
            self.next_look = Some(now);
        }
        let next_time = self.latest?.next;
        Some(self.next_look.map_or(next_time, |at| at.min(next_time)))
    }

    /// Plans a look for this moment, also if the job was settled.
    pub(crate) const fn look_at(&mut self, moment: Timestamp) {
        self.next_look = Some(moment);
    }

    /// Plans a look for the next minute. That holds if the look that begins `now` finds nothing out.
    pub(crate) fn postpone(&mut self, now: Timestamp) {
        self.look_at(next_minute(now));
    }

    /// Plans a look for `now` unless the job is settled, because what has kept it out may be gone.
    pub(crate) fn hurry(&mut self, now: Timestamp) {
        self.next_look = self.next_look.map(|at| at.min(now));
    }

    /// Plans a look soon, because the store was unreachable or the run has died. A job of each minute may still start.
    pub(crate) fn retry(&mut self, now: Timestamp) {
        self.look_at(now.after(RETRY).min(next_minute(now)));
    }

    /// Remembers a finding. It plans the next look only if it is about the latest scheduled time.
    pub(crate) fn learn(&mut self, finding: Finding, calendar: &Calendar, now: Timestamp) {
        self.next_look(calendar, now);
        let attempt = finding.attempt.map(|fence| Seen { time: finding.time, is_lost: false, fence });
        self.forget_future(finding.store_time);
        self.seen = self.seen.max(attempt).max(finding.lost);
        self.lost = finding.lost.or(self.lost);
        self.given_up = finding.next_look.map_or(Some(finding.time), |_| self.given_up);
        self.looked_for = Some(finding.time);
        if self.latest.is_some_and(|latest| latest.time == finding.time) {
            self.next_look = finding.next_look;
        }
        // A run that began before an edit may have stored the old schedule again, or its old next time.
        if !calendar.has(Occurrence { time: finding.time, next: finding.next }) {
            self.next_look.get_or_insert(now);
        }
    }

    /// Forgets an attempt that the store ignores now, because a clock was far ahead then.
    ///
    /// That attempt has replaced all that was known about the present time. So the job counts as just loaded.
    fn forget_future(&mut self, store_time: Timestamp) {
        if self.seen.take_if(|seen| seen.time.since(store_time) > MAX_AHEAD).is_some() {
            (self.loaded_at, self.lost) = (self.now, None);
        }
    }

    /// Returns the scheduled time before `time` if it is the first of a row without an attempt, and was open until its end.
    ///
    /// Such a time has had no look after its window.
    fn passed_over(
        &self,
        job: JobState,
        timetable: &Timetable,
        coverage: Coverage,
        time: Timestamp,
    ) -> Option<Timestamp> {
        let before = |time: Timestamp| Some(timetable.calendar.occurrence_at(time.just_before())?.time);
        let previous = before(time).filter(|previous| *previous > self.loaded_at && self.looked_for != Some(time))?;
        if timetable.limits.is_closed(previous, time.before(MINUTE)) || attempt_for(job, coverage, previous).is_some() {
            return None;
        }
        let is_first = |earlier| earlier <= self.loaded_at || attempt_for(job, coverage, earlier).is_some();
        // A store that has lost its data says nothing about that time.
        (job.schedule().is_some() && before(previous).is_none_or(is_first)).then_some(previous)
    }

    /// Decides what to do about the `record` of a job. Returns `None` if the `line` has no scheduled time yet.
    pub(crate) fn look(mut self, line: &Line, record: &Record, clocks: Clocks) -> Option<Look> {
        let Rule::Scheduled(timetable) = &line.rule else { return None };
        self.next_look(&timetable.calendar, clocks.host);
        let latest @ Occurrence { time, .. } = self.latest?;
        let check = Check { line, record, clocks, stage: Stage::Early, is_first: false, memory: Memory::default() };
        let job = check.job();
        let decision = check.decide();
        let coverage = decision.coverage;
        let registration = Registration::new(check, timetable, coverage);
        let Some(finding) = Finding::of(check, &decision) else {
            // A run reports the wrong clock. It would make the past time due if it had to store the schedule.
            let schedule = registration.with_future_times(clocks.store)?;
            let schedule = Some(schedule).filter(|schedule| registration.is_news(schedule));
            let finding = Finding::of_wrong_clock(timetable, latest, clocks);
            return Some(Look { finding, asks: finding.next_look.is_some(), schedule, mark: None, notice: None });
        };

        self.forget_future(clocks.store);
        let lost = self.seen.filter(|seen| seen.time >= time && (seen.is_lost || Some(seen.fence) > last_attempt(job)));
        let lost = lost.or(self.lost.filter(|lost| lost.time == time));
        if lost.is_some() || time <= self.loaded_at {
            let schedule = registration.with_future_times(clocks.host)?;
            if lost.is_some() || !is_open(job, coverage, &schedule, time) {
                let forgotten = record.forgotten.map(|forgotten| forgotten.fence);
                let is_news_of_loss = lost.is_some_and(|lost| !lost.is_lost && Some(lost.fence) > forgotten);
                let notice = is_news_of_loss.then_some(Notice::Lost(time));
                let lost = lost.map(|lost| Seen { is_lost: true, ..lost });
                let settled = Finding { lost, next_look: None, ..finding };
                let schedule = Some(schedule).filter(|schedule| registration.is_news(schedule));
                return Some(Look { finding: settled, asks: false, schedule, mark: None, notice });
            }
        }
        let is_missed = finding.next_look.is_none() && finding.attempt.is_none() && self.given_up != Some(time);
        let missed = if is_missed { Some(time) } else { self.passed_over(job, timetable, coverage, time) };
        // A user who has paused the job knows why it does not start.
        let notice = missed.filter(|_| record.pauses().next().is_none()).map(Notice::Missed);
        if finding.next_look.is_some() && matches!(decision.verdict, Verdict::Due) && !is_running(job, finding) {
            return Some(Look { finding, asks: true, schedule: None, mark: None, notice });
        }
        let schedule = decision.writes.schedule.filter(|schedule| registration.is_news(schedule));
        Some(Look { finding, asks: false, schedule, mark: decision.writes.ask.or(decision.writes.death), notice })
    }
}

impl Finding {
    /// Returns what a `check` has found. Returns `None` if the run has no scheduled time.
    pub(crate) fn of(check: Check, decision: &Decision) -> Option<Self> {
        let Rule::Scheduled(timetable) = &check.line.rule else { return None };
        let limits = timetable.limits;
        let coverage = decision.coverage;
        let Occurrence { time, next } = decision.occurrence?;
        let job = check.job();
        let now = check.clocks.host;
        let starts = job.starts().filter(|_| coverage.starts >= Some(time));
        let attempt = attempt_for(job, coverage, time);
        let is_over = limits.are_used_up(starts.map_or(0, |starts| starts.count)) || limits.is_closed(time, now);
        let next_look = match decision.verdict {
            Verdict::Skipped(Cause::JustFailed { left, .. }) => Some(now.after(left).min(next_minute(now))),
            Verdict::Skipped(_) => None,
            _ if is_over => None,
            // A run that has the key may yet give it back without an attempt, because its loop is ending.
            _ if attempt.is_none() && job.running_attempt().is_some_and(|run| Some(run.fence) > last_attempt(job)) => {
                Some(now.after(SHORTEST_INTERVAL.max(now.since(time))).min(next_minute(now)))
            }
            // The host has to learn of a failure before the next attempt may start, or it could not take its turn.
            _ if attempt.is_some() || job.running_attempt().is_some() => {
                let interval = check.line.retry_after.unwrap_or(MINUTE).max(SHORTEST_INTERVAL);
                Some(now.after(interval).min(next_minute(now)))
            }
            _ => Some(next_minute(now)),
        };
        Some(Self { time, next, attempt, lost: None, store_time: job.now, turn: turn(check), next_look })
    }

    /// Returns the finding of a host whose clock is far ahead. Its runs report that until the window closes.
    fn of_wrong_clock(timetable: &Timetable, Occurrence { time, next }: Occurrence, clocks: Clocks) -> Self {
        let is_closed = timetable.limits.is_closed(time, clocks.host);
        Self {
            time,
            next,
            attempt: None,
            lost: None,
            store_time: clocks.store,
            turn: TURN,
            next_look: (!is_closed).then(|| next_minute(clocks.host)),
        }
    }

    /// Returns a finding that demands a new look, if this one has an earlier time or attempt than the last `look`.
    ///
    /// The store has then lost the record, or the clock was set back. The run must neither start nor store its schedule, which would
    /// make a past time due.
    pub(crate) fn behind(self, look: Self, now: Timestamp) -> Option<Self> {
        ((self.time, self.attempt) < (look.time, look.attempt)).then(|| self.failed(now))
    }

    /// Returns the finding of a run that has passed its turn `now`.
    pub(crate) fn passed(self, now: Timestamp) -> Self {
        Self { next_look: Some(now.after(self.turn)), ..self }
    }

    /// Returns the finding of a run that has recorded an attempt with this `fence`. It holds unless the attempt fails.
    pub(crate) const fn started(self, fence: Fence) -> Self {
        Self { attempt: Some(fence), next_look: None, ..self }
    }

    /// Returns the finding of a run that has failed `now`. The record tells whether there will be another attempt.
    pub(crate) const fn failed(self, now: Timestamp) -> Self {
        Self { next_look: Some(now), ..self }
    }
}

/// Returns how long a host waits after it has passed its turn.
fn turn(check: Check) -> Duration {
    // If the attempt of the other host fails too, this host has to ask before the next one may start.
    let turn = (check.line.retry_after.unwrap_or(MINUTE) * 2 / 3).clamp(SHORTEST_INTERVAL, TURN);
    // If two hosts have passed, the one without the last failure asks again first.
    let has_failed_here = check.job().last_failure().is_some_and(|failure| failure.info.host == check.line.info.host);
    if has_failed_here { turn } else { turn * 3 / 5 }
}

/// Returns the fence of the last attempt or success for any time.
fn last_attempt(job: JobState) -> Option<Fence> {
    job.starts().map(|starts| starts.fence).max(job.success().map(|success| success.end.fence))
}

/// Returns the fence of the last attempt or success that counts for this time or a later one.
fn attempt_for(job: JobState, coverage: Coverage, time: Timestamp) -> Option<Fence> {
    let starts = job.starts().filter(|_| coverage.starts >= Some(time));
    let success = job.success().filter(|_| coverage.success >= Some(time));
    starts.map(|starts| starts.fence).max(success.map(|success| success.end.fence))
}

/// Returns whether the attempt in a finding still holds the key.
fn is_running(job: JobState, finding: Finding) -> bool {
    job.running_attempt().is_some_and(|holder| Some(holder.fence) == finding.attempt)
}

/// Returns whether the job was due at this `time`, by the schedule that it had then. `schedule` is the one to store now.
fn is_open(job: JobState, coverage: Coverage, schedule: &Schedule, time: Timestamp) -> bool {
    if Backlog::of_new(schedule).has(time) {
        return true;
    }
    let Some(starts) = job.open_starts().filter(|_| coverage.starts == Some(time)) else { return false };
    let was_moved_in_time = schedule.earlier.as_ref().is_none_or(|earlier| earlier.until <= time);
    schedule.due <= time && (starts.time == time || was_moved_in_time)
}

/// Returns the start of the first minute after `now`.
fn next_minute(now: Timestamp) -> Timestamp {
    Timestamp::from_micros(now.micros() - now.micros() % (MINUTE.as_secs() * 1_000_000)).after(MINUTE)
}
