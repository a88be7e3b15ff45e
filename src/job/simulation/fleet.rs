//! Plays the hosts of a month. They take the steps of `dlock run -n` on one record, and carry out each decision.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use super::month::{Dice, HOUR, MINUTE, Month};
use crate::job::{Cause, Check, Clocks, JobState, Line, Memory, OnBusy, Rule, Stage, Start, Timetable, Verdict};
use crate::model::{
    AcquireRequest, AcquireResult, CommandExit, Decision, Details, ExitDetails, JobNote, Key, LeaseId, Mode,
    Occurrence, OwnerInfo, Pause, Record, RefusedRun, SkipReason, Starts, Timestamp, WaitMode,
};

/// What has happened in a month. Moments are those of the store.
#[derive(Default)]
pub(super) struct Log {
    pub(super) attempts: Vec<Attempt>,
    /// The runs that were skipped for the successes or the attempts of other runs.
    pub(super) omissions: Vec<Omission>,
    /// The moments at which the job was overdue, each with the time since which it was due.
    pub(super) alarms: Vec<(Timestamp, Timestamp)>,
    /// The first moments at which a run with the old and with the new schedule has reached the store.
    pub(super) known_since: [Option<Timestamp>; 2],
    /// The first moment at which a run with the new schedule has followed the last one with the old schedule.
    pub(super) changed_at: Option<Timestamp>,
    /// The record as a user has seen it at some moments.
    pub(super) looks: Vec<(Timestamp, Record)>,
    /// The first moment at which a run has not done what its dry run said.
    pub(super) surprise: Option<Timestamp>,
}

/// A start of the command.
pub(super) struct Attempt {
    pub(super) host: usize,
    /// The scheduled time.
    pub(super) time: Timestamp,
    /// The moment of the start, by the clock of the host.
    pub(super) started: Timestamp,
    /// The moment of the success, if there was one.
    pub(super) succeeded: Option<Timestamp>,
    /// The oldest time that the run has reported as missed.
    pub(super) missed_since: Option<Timestamp>,
}

/// A run that was skipped.
pub(super) struct Omission {
    pub(super) time: Timestamp,
    pub(super) is_done: bool,
    /// The number of attempts before it.
    pub(super) after: usize,
}

impl Log {
    /// Returns the attempts around a scheduled time.
    pub(super) fn describe(&self, month: &Month, around: Timestamp) -> String {
        let line = |attempt: &Attempt| {
            let result = if attempt.succeeded.is_some() { "succeeds" } else { "fails" };
            let [started, time] = [attempt.started, attempt.time].map(|time| month.format(time));
            format!("{started}: host {} {result} for {time}", attempt.host)
        };
        let first = self.attempts.partition_point(|attempt| attempt.started < around).saturating_sub(6);
        self.attempts.iter().skip(first).take(14).map(line).collect::<Vec<_>>().join("\n")
    }
}

/// What happens at a moment.
enum Event {
    /// cron starts dlock on this host.
    Tick(usize),
    /// The command of this attempt ends.
    End {
        attempt: usize,
        lease: LeaseId,
        exit: CommandExit,
    },
    Pause(Duration),
    /// A user looks at the job.
    Look,
}

/// How a check has ended.
enum Checked {
    Due,
    Start(Occurrence, Box<Start>),
    /// The run is skipped, and so will be all runs with its line until its next scheduled time.
    Settled,
    /// The run is skipped, and a later one may start.
    Deferred,
}

/// The hosts and their record.
pub(super) struct Fleet<'a> {
    month: &'a Month,
    dice: Dice,
    record: Record,
    now: Timestamp,
    /// The events by their moments and their numbers.
    events: BTreeMap<(Timestamp, u128), Event>,
    last_number: u128,
    log: Log,
}

impl<'a> Fleet<'a> {
    /// Plays all events of a month.
    pub(super) fn live_through(month: &'a Month, dice: Dice) -> Log {
        let record = Record::new(Key::parse("job").expect("a key"));
        let now = month.span.start;
        let mut fleet = Self { month, dice, record, now, events: BTreeMap::new(), last_number: 0, log: Log::default() };
        for pause in &month.pauses {
            fleet.plan(pause.start, Event::Pause(pause.end.since(pause.start)));
        }
        let changed = month.transition().end;
        for moment in [changed.after(fleet.dice.up_to(month.span.end.since(changed) / 4)), month.span.end] {
            fleet.plan(moment, Event::Look);
        }
        for host in 0..month.hosts.len() {
            fleet.plan_tick(host, now);
        }
        let lines: Vec<[Line; 2]> = (0..month.hosts.len()).map(|host| lines(month, host)).collect();
        while let Some(((moment, _), event)) = fleet.events.pop_first() {
            fleet.advance(moment);
            match event {
                Event::Tick(host) => fleet.tick(host, &lines[host]),
                Event::End { attempt, lease, exit } => fleet.end(attempt, lease, exit),
                Event::Pause(left) => fleet.pause(left),
                Event::Look => fleet.log.looks.push((moment, fleet.record.clone())),
            }
        }
        fleet.advance(fleet.now.max(month.span.end).after(HOUR * 2));
        fleet.log
    }

    fn plan(&mut self, moment: Timestamp, event: Event) {
        self.last_number += 1;
        self.events.insert((moment, self.last_number), event);
    }

    fn new_lease(&mut self) -> LeaseId {
        self.last_number += 1;
        LeaseId::new(self.last_number.to_le_bytes())
    }

    /// Plans the first tick of a host that is not before `from` by its clock, and not in its outage.
    fn plan_tick(&mut self, number: usize, from: Timestamp) {
        let host = &self.month.hosts[number];
        let from = if host.outage.contains(&from) { host.outage.end } else { from };
        let tick = Timestamp::from_micros(from.micros().next_multiple_of(host.tick.as_secs() * 1_000_000));
        if tick < self.month.span.end {
            self.plan(tick.after(host.delay).moved(-host.ahead).max(self.now), Event::Tick(number));
        }
    }

    /// Lets the time pass, and asks `dlock overdue`.
    fn advance(&mut self, moment: Timestamp) {
        self.now = moment;
        let empty = Record::new(self.record.key.clone());
        self.record = mem::replace(&mut self.record, empty).seen(&moment);
        let job = JobState::of(&self.record, moment);
        if job.is_overdue() {
            self.log.alarms.push((moment, job.due().expect("no clock is far ahead")));
        }
    }

    fn pause(&mut self, left: Duration) {
        let lease = self.new_lease();
        let pause = Pause { lease, since: self.now, pattern: "job".into(), left, info: OwnerInfo::default() };
        self.record.pause(&self.now, &pause, None);
    }

    /// Runs the line of a host, and plans its next tick.
    ///
    /// Most ticks would only repeat the one before them. So a host sleeps through most of those.
    fn tick(&mut self, number: usize, lines: &[Line; 2]) {
        let host = &self.month.hosts[number];
        let own_time = self.now.moved(host.ahead);
        let is_new = own_time >= host.change;
        self.log.known_since[usize::from(is_new)].get_or_insert(self.now);
        self.log.changed_at = is_new.then(|| self.log.changed_at.unwrap_or(self.now));
        let line = &lines[usize::from(is_new)];
        let foreseen = self.dry_run(number, line);
        let attempts = self.log.attempts.len();
        let checked = self.run(number, line);
        let started = self.log.attempts.get(attempts).zip(self.record.starts.as_ref());
        if foreseen != started.map(|(attempt, starts)| (attempt.time, starts.count)) {
            self.log.surprise.get_or_insert(self.now);
        }
        let times = if is_new { &self.month.new.times } else { &self.month.old.times };
        let position = times.partition_point(|time| *time <= own_time);
        let next = times.get(position).copied().unwrap_or(self.month.span.end);
        let next = if is_new { next } else { next.min(host.change) };
        let sleep = match checked {
            Checked::Settled if self.dice.one_in(8) => self.dice.up_to(next.since(own_time)),
            Checked::Settled => Duration::MAX,
            _ if self.month.is_calm => Duration::ZERO,
            _ => self.dice.up_to(own_time.since(times[position.saturating_sub(1)]) * 3),
        };
        self.plan_tick(number, own_time.after(sleep).min(next).max(own_time.moved(1)));
    }

    fn clocks(&self, host: usize) -> Clocks {
        Clocks { host: self.now.moved(self.month.hosts[host].ahead), store: self.now, grain: Duration::ZERO }
    }

    /// Returns the scheduled time and the number of the attempt that `--dry-run` announces, if it announces one.
    fn dry_run(&mut self, host: usize, line: &Line) -> Option<(Timestamp, u32)> {
        let request = request(self.new_lease(), line, MINUTE);
        let gets_key = matches!(self.record.foresee(&request), Decision::Granted(..));
        let clocks = self.clocks(host);
        let check = Check {
            line,
            record: &self.record,
            clocks,
            stage: Stage::Early,
            is_first: true,
            memory: Memory::default(),
        };
        let decision = check.predict(gets_key);
        let Verdict::Start(start) = decision.verdict else { return None };
        Some((decision.occurrence?.time, start.starts.count))
    }

    /// Takes the steps of a run until its command starts.
    fn run(&mut self, host: usize, line: &Line) -> Checked {
        let mut memory = Memory::default();
        let early = self.check(host, line, Stage::Early, &mut memory);
        if !matches!(early, Checked::Due) {
            return early;
        }
        let lease = self.new_lease();
        let (duration, code) = self.fate(host);
        let request = request(lease, line, duration + MINUTE / 2);
        let AcquireResult::Granted(grant) = self.record.acquire(&self.now, &request) else {
            self.check(host, line, Stage::Refused, &mut memory);
            self.record.note_refusal(&self.now, &RefusedRun::new(SkipReason::Held.name(), &line.info, None));
            return Checked::Deferred;
        };
        let Checked::Start(occurrence, start) = self.check(host, line, Stage::Holding, &mut memory) else {
            self.record.release(&self.now, lease, None);
            return Checked::Deferred;
        };
        let starts = Starts { fence: grant.fence, ..start.starts };
        assert!(self.record.note_job(&self.now, &JobNote::Start { level: lease, starts }));
        let attempt = self.log.attempts.len();
        let started = self.now.moved(self.month.hosts[host].ahead);
        let missed_since = start.passes_over;
        self.log.attempts.push(Attempt { host, time: occurrence.time, started, succeeded: None, missed_since });
        if code.is_some() {
            let mut exit = CommandExit { exit: code, once_per: true, ..CommandExit::default() };
            exit = exit.with_details(ExitDetails { occurrence: Some(occurrence), ..ExitDetails::default() });
            self.plan(self.now.after(duration), Event::End { attempt, lease, exit });
        }
        if code == Some(0) && self.month.is_calm { Checked::Settled } else { Checked::Deferred }
    }

    /// Returns how long the command would run, and its exit code. Without one, its host dies.
    fn fate(&mut self, number: usize) -> (Duration, Option<i32>) {
        const AT_ONCE: Duration = Duration::from_millis(10);
        let host = &self.month.hosts[number];
        let own_time = self.now.moved(host.ahead);
        let times = if own_time >= host.change { &self.month.new.times } else { &self.month.old.times };
        let is_in_hiccup = times.iter().any(|time| *time <= own_time && own_time.since(*time) < self.month.hiccup);
        if is_in_hiccup || host.is_broken {
            return (AT_ONCE, Some(1));
        }
        if self.month.is_calm {
            return (AT_ONCE, Some(0));
        }
        let duration = if self.dice.one_in(2) { AT_ONCE } else { self.dice.up_to(MINUTE * 90) };
        (duration, self.dice.pick(&[Some(0), Some(0), Some(0), Some(0), Some(1), Some(1), None]))
    }

    fn end(&mut self, attempt: usize, lease: LeaseId, exit: CommandExit) {
        if exit.is_success() {
            self.log.attempts[attempt].succeeded = Some(self.now);
        }
        self.record.release(&self.now, lease, Some(exit));
    }

    /// Decides, and carries out the writes.
    fn check(&mut self, host: usize, line: &Line, stage: Stage, memory: &mut Memory) -> Checked {
        let clocks = self.clocks(host);
        let is_first = stage == Stage::Early;
        let decision = Check { line, record: &self.record, clocks, stage, is_first, memory: *memory }.decide();
        *memory = decision.memory;
        let occurrence = decision.occurrence.expect("no clock is far ahead");
        let omission = |is_done| Omission { time: occurrence.time, is_done, after: self.log.attempts.len() };
        let (checked, omission) = match decision.verdict {
            Verdict::Due => (Checked::Due, None),
            Verdict::Start(start) => (Checked::Start(occurrence, start), None),
            Verdict::Skipped(Cause::Done { .. }) => (Checked::Settled, Some(omission(true))),
            Verdict::Skipped(Cause::Exhausted { .. } | Cause::LaterAttempt) => {
                (Checked::Settled, Some(omission(false)))
            }
            Verdict::Skipped(Cause::Late(_)) => (Checked::Settled, None),
            Verdict::Skipped(_) | Verdict::WrongClock => (Checked::Deferred, None),
        };
        self.log.omissions.extend(omission);
        let marks: Vec<_> = decision.warnings.into_iter().filter_map(|warning| warning.once).collect();
        let writes = decision.writes;
        if let Some(schedule) = &writes.schedule {
            self.record.set_schedule(schedule);
        }
        let mut raise = |mark| self.record.note_job(&self.now, &JobNote::Mark(mark));
        for mark in marks.into_iter().chain(writes.late).chain(writes.ask) {
            raise(mark);
        }
        if writes.pass.is_some_and(raise) { Checked::Deferred } else { checked }
    }
}

/// Returns the old and the new line of a host.
fn lines(month: &Month, host: usize) -> [Line; 2] {
    [&month.old, &month.new].map(|times| {
        let info = OwnerInfo { host: format!("host{host}"), ..OwnerInfo::default() };
        let info = info.with_details(&Details { is_scheduled: true, ..Details::default() });
        let rule = Rule::Scheduled(Box::new(Timetable { calendar: times.calendar.clone(), limits: month.limits }));
        Line {
            rule,
            info,
            on_busy: OnBusy::GiveUp,
            is_catch_up: false,
            is_watched: false,
            is_typed: false,
            max_run: None,
            retry_after: None,
            programs: None,
            emptied_file: None,
        }
    })
}

fn request(lease: LeaseId, line: &Line, ttl: Duration) -> AcquireRequest {
    AcquireRequest {
        lease,
        level: lease,
        mode: Mode::Exclusive,
        ttl: Some(ttl),
        patience: WaitMode::None,
        if_fence: None,
        proposal: None,
        min_hold: Duration::ZERO,
        max_reentry: 0,
        attended: true,
        info: line.info.clone(),
    }
}
