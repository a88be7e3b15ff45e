//! One look of the loop of `dlock cron` at the record of a job: whether it starts a run, and what it writes.
//!
//! Whether the command then starts is decided by that run, as for any other line.

use std::time::Duration;

use super::backlog::{Backlog, OpenTimes};
use super::finding::{HeadStart, Seen, interval_during_attempt};
use super::registration::Registration;
use super::{
    Agenda, Calendar, Cause, Check, Clocks, Decision, Finding, JobState, Line, Memory, Rule, Stage, Timetable, Verdict,
};
use crate::model::{HostTime, Mark, Occurrence, Record, Schedule, Timestamp};

/// How much of the window a head start leaves for a look, the random delay and the run.
const TIME_TO_START: Duration = Duration::from_secs(4);

const MINUTE: Duration = Duration::from_secs(60);

/// The result of a look at a record. The caller carries it out.
pub(crate) struct Look {
    pub(crate) finding: Finding,
    /// Whether to start a run. The caller makes the writes of the look first.
    pub(crate) asks: bool,
    /// The last moment at which that run has enough time to start.
    pub(crate) ask_by: HostTime,
    /// When the loop had planned to look, if that run comes earlier because the last run has ended.
    planned: Option<HostTime>,
    /// Whether it starts no run only because the other hosts go first.
    pub(crate) gives_head_start: bool,
    pub(crate) schedule: Option<Schedule>,
    /// The mark by which the host asks for its turn, or dates the death of a holder.
    pub(crate) mark: Option<Mark>,
    pub(crate) notices: Vec<Notice>,
    /// The first time still to come for which the command may start.
    pub(crate) next_run: Option<Timestamp>,
}

impl Look {
    /// Returns the scheduled time that the look is for.
    pub(super) const fn time(&self) -> Timestamp {
        self.finding.occurrence.time
    }

    /// Drops a run that comes earlier than planned if `others_wait` for its keys. A slow job would keep them out for ever.
    pub(crate) fn give_way_if(&mut self, others_wait: impl FnOnce() -> bool) {
        if self.planned.is_some() && others_wait() {
            self.asks = false;
            self.finding.next_look = self.planned;
        }
    }
}

/// Why a scheduled time gets no run. The loop logs it.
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

/// All that one look knows.
struct Situation<'a> {
    agenda: Agenda,
    check: Check<'a>,
    job: JobState<'a>,
    timetable: &'a Timetable,
    /// The latest scheduled time, by the clock of this host.
    time: Timestamp,
    /// What a run would decide now, and what it would find.
    decision: Decision<'a>,
    finding: Finding,
    registration: Registration<'a>,
}

impl Agenda {
    /// Decides what to do about the `record` of a job. Returns `None` if the `line` has no scheduled time yet.
    ///
    /// The first case that applies has the answer. `simulation/looks.rs` has examples of each case.
    pub(crate) fn look(self, line: &Line, record: &Record, clocks: Clocks) -> Option<Look> {
        let situation = Situation::new(self, line, record, clocks)?;
        let cases = [
            Situation::clock_is_far_ahead,
            Situation::attempt_is_lost,
            Situation::line_was_added,
            Situation::time_is_older_than_line,
            Situation::time_is_settled,
            Situation::retry_has_to_wait,
            Situation::own_failure_has_kept_others_out,
            Situation::job_has_failed_here,
        ];
        Some(cases.iter().find_map(|case| case(&situation)).unwrap_or_else(|| situation.ask(situation.finding)))
    }
}

/// The cases. Each returns `None` unless it applies.
impl Situation<'_> {
    /// Starts a run only to report the wrong clock. That run would make the past time due if it had to store the schedule.
    fn clock_is_far_ahead(&self) -> Option<Look> {
        if !matches!(self.decision.verdict, Verdict::WrongClock) {
            return None;
        }
        let schedule = self.registration.with_future_times(self.job.now);
        Some(Look { asks: self.finding.next_look.is_some(), ..self.store(schedule, self.finding, None) })
    }

    /// Gives up a time whose attempt the loop has seen, and the store no longer has. The job may have done its work.
    fn attempt_is_lost(&self) -> Option<Look> {
        let is_gone = |seen: Seen| seen.is_lost || Some(seen.fence) > self.job.last_started_fence();
        let lost = match (self.agenda.seen, self.agenda.lost) {
            (Some(seen), _) if seen.time >= self.time && is_gone(seen) => seen,
            (_, Some(lost)) if lost.time == self.time => lost,
            _ => return None,
        };
        let is_forgotten = self.job.record.has_forgotten(lost.fence);
        let notice = if lost.is_lost || is_forgotten { None } else { Some(Notice::Lost(self.time)) };
        let finding = Finding { lost: Some(Seen { is_lost: true, ..lost }), next_look: None, ..self.finding };
        Some(self.store(self.future_schedule(), finding, notice))
    }

    /// Drops the times that have passed while the line was not in the file. The user did not want the job to run then.
    ///
    /// A further look follows at once, because an open attempt may get its retry.
    fn line_was_added(&self) -> Option<Look> {
        let loaded_at = self.agenda.loaded_at;
        if !self.agenda.is_added || !loaded_at.has_reached(self.job.first_open()?) {
            return None;
        }
        let finding = Finding { next_look: Some(self.check.clocks.host), ..self.finding };
        let schedule = self.registration.of_added_line(loaded_at.reading())?;
        let notice = self.times_without_line(&schedule);
        Some(self.store(Some(schedule), finding, notice))
    }

    /// Gives up a time from before the loop had the line, unless the record shows that the job was due then.
    ///
    /// So a restart makes up for a missed time whose window is still open. A new job or a new time starts nothing for
    /// the past.
    fn time_is_older_than_line(&self) -> Option<Look> {
        if !self.agenda.loaded_at.has_reached(self.time) {
            return None;
        }
        let schedule = self.future_schedule()?;
        if Backlog::of_new(&schedule).has(self.time) || self.is_retry(&schedule) {
            return None;
        }
        let notice = if self.registration.is_change { self.time_before_edit() } else { None };
        Some(self.store(Some(schedule), Finding { next_look: None, ..self.finding }, notice))
    }

    /// Stops asking for a time that is done or dismissed, or whose attempts or window allow no start.
    fn time_is_settled(&self) -> Option<Look> {
        self.finding.next_look.is_none().then(|| self.wait(self.finding))
    }

    /// Starts no run while an attempt for this time goes on, or during `--retry-after`. That run would only be skipped.
    fn retry_has_to_wait(&self) -> Option<Look> {
        let is_running = self.job.running_attempt().is_some_and(|holder| Some(holder.fence) == self.finding.attempt);
        (is_running || !matches!(self.decision.verdict, Verdict::Due)).then(|| self.wait(self.finding))
    }

    /// Waits until the other hosts have looked again, if a failed attempt of this loop has kept them from this time.
    ///
    /// A host on which the job hangs would otherwise get one time after the other.
    fn own_failure_has_kept_others_out(&self) -> Option<Look> {
        let ended = self.agenda.early_look?.at;
        let others_look = ended.after(interval_during_attempt(self.check)).min(ended.next_minute());
        if others_look <= self.check.clocks.host
            || self.finding.attempt.is_some()
            || self.decision.writes.pass.is_none()
        {
            return None;
        }
        Some(self.wait(Finding { next_look: Some(others_look), ..self.finding }))
    }

    /// Gives the other hosts a head start, as far as the window allows. This host may be broken.
    fn job_has_failed_here(&self) -> Option<Look> {
        let passes_turn = self.decision.writes.pass.is_some();
        let last = self.agenda.head_start;
        let head_start = match last.and_then(|last| last.continued(self.finding, self.check.clocks)) {
            Some(begun) => begun,
            None if last.is_some_and(|last| last.was_in_vain(self.check, self.time)) => return None,
            None if self.agenda.has_failed => HeadStart::begin(self.check, self.finding, passes_turn),
            None => return None,
        };
        let last_moment = self.last_moment_to_ask();
        if last_moment <= self.check.clocks.host {
            return None;
        }
        let finding = Finding { head_start: Some(head_start), ..self.finding };
        // A run that passes its turn starts nothing. So the host waits only once for both reasons.
        if head_start.until <= self.check.clocks.host || passes_turn {
            return Some(self.ask(finding));
        }
        let next_look = Some(head_start.until.min(last_moment));
        Some(Look { gives_head_start: true, ..self.wait(Finding { next_look, ..finding }) })
    }
}

impl<'a> Situation<'a> {
    fn new(mut agenda: Agenda, line: &'a Line, record: &'a Record, clocks: Clocks) -> Option<Self> {
        let Rule::Scheduled(timetable) = &line.rule else { return None };
        agenda.next_look(&timetable.calendar, clocks.host);
        agenda.forget_future(clocks.store);
        let latest = agenda.latest?;
        let check = Check { line, record, clocks, stage: Stage::Early, is_first: false, memory: Memory::default() };
        let decision = check.decide();
        let finding =
            Finding::of(check, &decision).unwrap_or_else(|| Finding::of_wrong_clock(timetable.limits, latest, clocks));
        let registration = Registration::new(check, timetable, decision.coverage);
        Some(Self { agenda, check, job: check.job(), timetable, time: latest.time, decision, finding, registration })
    }

    fn future_schedule(&self) -> Option<Schedule> {
        self.registration.with_future_times(self.check.clocks.host.reading())
    }

    /// Returns whether the open attempt is for this time, or a change has moved it here before this time came.
    fn is_retry(&self, schedule: &Schedule) -> bool {
        let Some(starts) = self.job.open_starts() else { return false };
        if self.decision.coverage.starts != Some(self.time) || schedule.due > self.time {
            return false;
        }
        starts.time == self.time || schedule.earlier.as_ref().is_none_or(|earlier| earlier.until <= self.time)
    }

    fn last_moment_to_ask(&self) -> HostTime {
        let Occurrence { time, next } = self.finding.occurrence;
        let end = self.timetable.limits.start_within().map_or(next, |window| time.after(window).min(next));
        HostTime::showing(end.before(TIME_TO_START))
    }

    /// Returns a look that starts a run. That run makes the writes.
    fn ask(&self, finding: Finding) -> Look {
        let planned = self.agenda.early_look.map(|early| early.planned);
        let planned = planned.filter(|planned| self.check.clocks.host < *planned && finding.attempt.is_none());
        let finding = Finding { was_watched: !self.agenda.loaded_at.has_reached(self.time), ..finding };
        Look { asks: true, planned, ..self.store(None, finding, self.missed_time()) }
    }

    /// Returns a look that makes the writes of a skipped run.
    fn wait(&self, finding: Finding) -> Look {
        let writes = &self.decision.writes;
        let mark = writes.ask.as_ref().or(writes.death.as_ref()).cloned();
        Look { mark, ..self.store(writes.schedule.clone(), finding, self.missed_time()) }
    }

    /// Returns a look that only stores a `schedule`, if that is news.
    fn store(&self, schedule: Option<Schedule>, mut finding: Finding, notice: Option<Notice>) -> Look {
        let mut notices = Vec::from_iter(notice);
        if let Some(moved) = self.moved_time() {
            finding.left_out = Some(moved.to);
            notices.push(Notice::Moved(moved));
        }
        let schedule = schedule.filter(|schedule| self.registration.is_news(schedule));
        if schedule.is_some() {
            notices.extend(self.removed_time());
        }
        Look {
            finding,
            asks: false,
            ask_by: self.last_moment_to_ask(),
            planned: None,
            gives_head_start: false,
            schedule,
            mark: None,
            notices,
            next_run: self.next_run(),
        }
    }
}

/// The notices.
impl Situation<'_> {
    /// Returns the first time still to come for which the command may start.
    fn next_run(&self) -> Option<Timestamp> {
        let settled = self.settled_run().map_or_default(|run| run.to);
        self.timetable.calendar.next_after(settled.max(self.check.clocks.host.reading()))
    }

    /// Returns a small move that costs the job a start, unless the loop has logged it.
    fn moved_time(&self) -> Option<Move> {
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
    fn time_before_edit(&self) -> Option<Notice> {
        let time = self.timetable.calendar.occurrence_at(self.agenda.loaded_at.reading())?.time;
        if self.decision.coverage.latest() >= Some(time) || self.job.is_dismissed(time) {
            return None;
        }
        Some(Notice::BeforeEdit(time))
    }

    /// Returns the notice for the latest time of the stored schedule, if it could still get its first attempt there, but not here.
    fn removed_time(&self) -> Option<Notice> {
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
    fn times_without_line(&self, schedule: &Schedule) -> Option<Notice> {
        let Notice::BeforeEdit(last) = self.time_before_edit()? else { return None };
        let start = self.job.first_undismissed()?.max(self.decision.coverage.latest().unwrap_or_default().just_after());
        let first = self.timetable.calendar.times_in(start..last.just_after()).find(|time| *time != schedule.due)?;
        Some(if first == last { Notice::BeforeEdit(last) } else { Notice::WithoutLine { first, last } })
    }

    /// Returns the notice for a time that was due, and can no longer get its first attempt.
    fn missed_time(&self) -> Option<Notice> {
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
