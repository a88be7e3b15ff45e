//! Plays the hosts of a month. They take the steps of `dlock run -n` on one record, and carry out each decision.

use std::collections::BTreeMap;
use std::time::Duration;

use super::dice::Dice;
use super::month::Month;
use super::run::{self, Ending, Outcome, Store};
use super::times::{HOUR, MINUTE};
use crate::job::{JobState, Line};
use crate::model::{CommandExit, LeaseId, Record, Timestamp};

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

/// The hosts and their record.
pub(super) struct Fleet<'a> {
    month: &'a Month,
    dice: Dice,
    store: Store,
    /// The events by their moments and their numbers.
    events: BTreeMap<(Timestamp, u128), Event>,
    last_number: u128,
    log: Log,
}

impl<'a> Fleet<'a> {
    /// Plays all events of a month.
    pub(super) fn live_through(month: &'a Month, dice: Dice) -> Log {
        let now = month.span.start;
        let mut fleet =
            Self { month, dice, store: Store::new(now), events: BTreeMap::new(), last_number: 0, log: Log::default() };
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
                Event::Pause(left) => fleet.store.pause(left),
                Event::Look => fleet.log.looks.push((moment, fleet.store.record.clone())),
            }
        }
        fleet.advance(fleet.store.now.max(month.span.end).after(HOUR * 2));
        fleet.log
    }

    fn plan(&mut self, moment: Timestamp, event: Event) {
        self.last_number += 1;
        self.events.insert((moment, self.last_number), event);
    }

    /// Plans the first tick of a host that is not before `from` by its clock, and not in its outage.
    fn plan_tick(&mut self, number: usize, from: Timestamp) {
        let host = &self.month.hosts[number];
        let from = if host.outage.contains(&from) { host.outage.end } else { from };
        let tick = Timestamp::from_micros(from.micros().next_multiple_of(host.tick.as_secs() * 1_000_000));
        if tick < self.month.span.end {
            self.plan(tick.after(host.delay).moved(-host.ahead).max(self.store.now), Event::Tick(number));
        }
    }

    /// Lets the time pass, and asks `dlock overdue`.
    fn advance(&mut self, moment: Timestamp) {
        self.store.advance(moment);
        let job = JobState::of(&self.store.record, moment);
        if job.is_overdue() {
            self.log.alarms.push((moment, job.due().expect("no clock is far ahead")));
        }
    }

    /// Runs the line of a host, and plans its next tick.
    ///
    /// Most ticks would only repeat the one before them. So a host sleeps through most of those.
    fn tick(&mut self, number: usize, lines: &[Line; 2]) {
        let host = &self.month.hosts[number];
        let own_time = self.store.now.moved(host.ahead);
        let is_new = own_time >= host.change;
        self.log.known_since[usize::from(is_new)].get_or_insert(self.store.now);
        self.log.changed_at = is_new.then(|| self.log.changed_at.unwrap_or(self.store.now));
        let line = &lines[usize::from(is_new)];
        let predicted = self.store.dry_run(line, host.ahead);
        let attempts = self.log.attempts.len();
        let is_settled = self.run(number, line);
        let started = self.log.attempts.get(attempts).zip(self.store.record.starts.as_ref());
        if predicted != started.map(|(attempt, starts)| (attempt.time, starts.count)) {
            self.log.surprise.get_or_insert(self.store.now);
        }
        let times = if is_new { &self.month.new.times } else { &self.month.old.times };
        let position = times.partition_point(|time| *time <= own_time);
        let next = times.get(position).copied().unwrap_or(self.month.span.end);
        let next = if is_new { next } else { next.min(host.change) };
        let sleep = match is_settled {
            true if self.dice.one_in(8) => self.dice.up_to(next.since(own_time)),
            true => Duration::MAX,
            false if self.month.is_calm => Duration::ZERO,
            false => self.dice.up_to(own_time.since(times[position.saturating_sub(1)]) * 3),
        };
        self.plan_tick(number, own_time.after(sleep).min(next).max(own_time.just_after()));
    }

    /// Takes the steps of a run until its command starts.
    ///
    /// Returns whether all runs with this line will be skipped until its next scheduled time.
    fn run(&mut self, host: usize, line: &Line) -> bool {
        let ahead = self.month.hosts[host].ahead;
        let (duration, code) = self.fate(host);
        let Outcome { occurrence, result, .. } = self.store.run(line, ahead, duration + MINUTE / 2, None);
        let occurrence = occurrence.expect("no clock is far ahead");
        let attempt = self.log.attempts.len();
        let (lease, missed_since) = match result {
            Ending::Started { lease, passes_over, .. } => (lease, passes_over),
            Ending::Done | Ending::Exhausted => {
                let is_done = matches!(result, Ending::Done);
                self.log.omissions.push(Omission { time: occurrence.time, is_done, after: attempt });
                return true;
            }
            Ending::Late => return true,
            Ending::Passed | Ending::Deferred => return false,
        };
        let started = self.store.now.moved(ahead);
        self.log.attempts.push(Attempt { host, time: occurrence.time, started, succeeded: None, missed_since });
        if let Some(code) = code {
            self.plan(self.store.now.after(duration), Event::End { attempt, lease, exit: run::exit(code, occurrence) });
        }
        code == Some(0) && self.month.is_calm
    }

    /// Returns how long the command would run, and its exit code. Without one, its host dies.
    fn fate(&mut self, number: usize) -> (Duration, Option<i32>) {
        const AT_ONCE: Duration = Duration::from_millis(10);
        let host = &self.month.hosts[number];
        let own_time = self.store.now.moved(host.ahead);
        let times = if own_time >= host.change { &self.month.new.times } else { &self.month.old.times };
        let is_in_hiccup = times.iter().any(|time| *time <= own_time && own_time.since(*time) < self.month.hiccup);
        // A calm month has one hiccup for each run. An edit can move its retry to the beginning of a further one.
        let has_had_hiccup = self.month.is_calm
            && self
                .log
                .attempts
                .last()
                .is_some_and(|last| last.succeeded.is_none() && own_time.since(last.started) > MINUTE);
        if is_in_hiccup && !has_had_hiccup || host.is_broken {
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
            self.log.attempts[attempt].succeeded = Some(self.store.now);
        }
        self.store.record.release(&self.store.now, lease, Some(exit));
    }
}

/// Returns the old and the new line of a host.
fn lines(month: &Month, host: usize) -> [Line; 2] {
    [&month.old, &month.new].map(|times| run::line(format!("host{host}"), &times.calendar, month.limits))
}
