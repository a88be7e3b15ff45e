//! Generates a month of a job in a file of `dlock cron`: its edits, its hosts, and what goes wrong.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::dice::Dice;
use super::times::{DAY, EPOCH, EUROPE, HOUR, MAX_SKEW, MINUTE, SECOND, Times, ZONES, calendar, calendars, extent};
use crate::job::{AlarmRule, Calendar, GRACE};
use crate::model::{Limits, Timestamp};

/// The largest step of a clock.
const MAX_STEP: Duration = Duration::from_hours(3);

/// The changes of the clocks in Europe, in hours after [`EPOCH`].
const CLOCK_CHANGES: [u32; 2] = [86 * 24 + 1, 303 * 24 + 1];

const FREQUENT: [&str; 6] = ["* * * * *", "* * * * *", "*/5 * * * *", "*/5 * * * *", "2-59/5 * * * *", "*/15 * * * *"];

/// A month of a job. Moments are those of the store.
pub(super) struct Month {
    pub(super) span: Range<Timestamp>,
    /// The first schedule, and the schedule after each edit.
    pub(super) schedules: Vec<Times>,
    /// The moments around which the edits of the schedule begin.
    edits: Vec<Timestamp>,
    /// The old and the new limits.
    pub(super) limits: [Limits; 2],
    pub(super) retry_after: Duration,
    pub(super) alarm: AlarmRule,
    /// No attempt takes that long.
    pub(super) max_run: Option<Duration>,
    /// For each host, whether the job always fails there.
    pub(super) is_broken: Vec<bool>,
    /// The host on which cron starts an ordinary line in place of a loop.
    pub(super) ordinary: Option<usize>,
    /// What happens to the hosts, in order.
    pub(super) incidents: Vec<Incident>,
    pub(super) outages: Vec<Range<Timestamp>>,
    /// When the store loses its data, in order.
    pub(super) losses: Vec<Timestamp>,
    pub(super) pauses: Vec<Range<Timestamp>>,
    /// When a run without a schedule wants to hold the key.
    pub(super) holds: Vec<Range<Timestamp>>,
    /// Whether the job may also fail or take long on a host that is not broken.
    pub(super) is_flaky: bool,
}

/// A change on one host.
#[derive(Clone, Copy)]
pub(super) struct Incident {
    pub(super) at: Timestamp,
    pub(super) host: usize,
    pub(super) change: Change,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Start {
        has_new_name: bool,
    },
    /// The loop gets TERM or KILL. Its runs go on in both cases.
    Stop,
    /// The host dies with its runs.
    Die,
    NewSchedule,
    NewLimits,
    /// The clock is set, and is then this many microseconds ahead of the store's.
    Clock(i64),
}

impl Month {
    pub(super) fn generate(dice: &mut Dice) -> Self {
        let has_clock_change = dice.one_in(3);
        let [old, new, last] = schedules(dice, has_clock_change);
        let edit = if has_clock_change { HOUR * dice.pick(&CLOCK_CHANGES) } else { dice.up_to(DAY * 365) };
        let edit = EPOCH.after(edit).before(dice.up_to(MINUTE * 10));
        let rollout = extent(&old, edit, DAY * 3).min(extent(&new, edit, DAY * 3)) / 2;
        let mut span = edit.before(extent(&old, edit, DAY * 16))..edit.after(rollout + extent(&new, edit, DAY * 16));
        let mut edits = vec![edit];
        let mut calendars = vec![old, new];
        if dice.one_in(2) {
            let second = edit.after(dice.up_to(span.end.since(edit) / 4));
            span.end = span.end.min(second.after(rollout + extent(&last, second, DAY * 16)));
            edits.push(second);
            calendars.push(last);
        }
        let loops = 1 + dice.below(5) as usize;
        let ordinary = dice.one_in(5).then_some(loops);
        let hosts = loops + usize::from(ordinary.is_some());
        let mut month = Self {
            schedules: calendars.into_iter().map(|calendar| times_around(calendar, &span)).collect(),
            edits,
            span,
            limits: [limits(dice), limits(dice)],
            retry_after: SECOND * dice.pick(&[60, 60, 60, 10, 300]),
            alarm: AlarmRule { grace: GRACE, after: Duration::ZERO, has_recovery: true },
            max_run: None,
            is_broken: (0..hosts).map(|_| dice.one_in(6)).collect(),
            ordinary,
            incidents: Vec::new(),
            outages: Vec::new(),
            losses: Vec::new(),
            pauses: Vec::new(),
            holds: Vec::new(),
            is_flaky: !dice.one_in(3),
        };
        month.add_edits(dice, rollout);
        let has_steps = dice.one_in(2);
        for host in 0..hosts {
            month.add_clock(dice, host, has_steps);
            month.add_lives(dice, host);
        }
        month.incidents.sort_by_key(|incident| incident.at);
        month.add_faults_of_store(dice);
        month.alarm.grace = dice.pick(&[GRACE, GRACE, MINUTE * 2, MINUTE * 20, HOUR * 5]);
        // A copy of the dice leaves the attempts as they are in the months that have shown faults.
        let mut dice = dice.clone();
        month.alarm.after = MINUTE * dice.pick(&[0, 0, 0, 10, 180]);
        month.max_run = dice.one_in(3).then_some(HOUR * 2);
        month
    }

    /// Returns a moment of the month. Most are near a scheduled time, where they have an effect.
    fn moment(&self, dice: &mut Dice) -> Timestamp {
        let any = self.span.start.after(dice.up_to(self.span.end.since(self.span.start)));
        self.near(dice, any).clamp(self.span.start, self.span.end)
    }

    /// Returns a moment around the scheduled time before `moment`, or else `moment` itself.
    fn near(&self, dice: &mut Dice, moment: Timestamp) -> Timestamp {
        let schedule = self.edits.partition_point(|edit| *edit <= moment);
        let time = self.schedules[schedule].latest(moment);
        let reach = dice.pick(&[SECOND * 4, MINUTE * 2, MINUTE * 12]);
        if dice.one_in(5) { moment } else { time.before(reach / 4).after(dice.up_to(reach)) }
    }

    /// Returns a span of seconds, minutes or hours.
    fn episode(&self, dice: &mut Dice) -> Range<Timestamp> {
        let longest = dice
            .pick(&[MINUTE, MINUTE * 3, MINUTE * 8, MINUTE * 15, HOUR * 2])
            .min(self.span.end.since(self.span.start) / 5);
        let start = self.moment(dice);
        start..start.after(SECOND + dice.up_to(longest))
    }

    /// Adds the edits of the schedule, and perhaps an edit of the limits. `longest` limits the time of a rollout.
    fn add_edits(&mut self, dice: &mut Dice, longest: Duration) {
        let rollout = dice.pick(&[Duration::ZERO, MINUTE, longest]);
        let mut first = self.span.start;
        for edit in self.edits.clone() {
            first = self.near(dice, edit).clamp(edit.before(longest), edit.after(longest)).max(first);
            self.add_edit(dice, Change::NewSchedule, first, rollout);
        }
        if dice.one_in(2) {
            let first = if dice.one_in(3) { first } else { self.moment(dice) };
            self.add_edit(dice, Change::NewLimits, first, rollout);
        }
    }

    fn add_edit(&mut self, dice: &mut Dice, change: Change, first: Timestamp, rollout: Duration) {
        for host in 0..self.is_broken.len() {
            self.incidents.push(Incident { at: first.after(dice.up_to(rollout)), host, change });
        }
    }

    /// Gives a host its skew, and the steps by which its clock goes wrong and is set right again.
    fn add_clock(&mut self, dice: &mut Dice, host: usize, has_steps: bool) {
        let mut offset = |most: Duration| {
            let micros = i64::try_from(dice.up_to(most).as_micros()).expect("it is short");
            Change::Clock(if dice.one_in(2) { micros } else { -micros })
        };
        let skew = offset(MAX_SKEW);
        let steps = [SECOND * 30, MINUTE * 10, MAX_STEP].map(offset);
        self.incidents.push(Incident { at: self.span.start, host, change: skew });
        for step in steps {
            if has_steps && dice.one_in(2) {
                let mut episode = self.episode(dice);
                if dice.one_in(6) {
                    episode = self.span.start..self.span.start.after(episode.end.since(episode.start));
                }
                self.incidents.push(Incident { at: episode.start, host, change: step });
                self.incidents.push(Incident { at: episode.end, host, change: skew });
            }
        }
    }

    /// Adds the starts and the ends of the loop on a host.
    fn add_lives(&mut self, dice: &mut Dice, host: usize) {
        let first = self.span.start;
        let mut start = if dice.one_in(4) { self.moment(dice) } else { self.near(dice, first).max(first) };
        let mut ends: Vec<_> = (0..dice.below(5)).map(|_| self.episode(dice)).collect();
        ends.sort_by_key(|down| down.start);
        self.incidents.push(Incident { at: start, host, change: Change::Start { has_new_name: false } });
        for down in ends {
            if down.start <= start {
                continue;
            }
            start = if dice.one_in(3) { self.moment(dice).max(down.end) } else { down.end };
            self.incidents.push(Incident { at: down.start, host, change: dice.pick(&[Change::Stop, Change::Die]) });
            self.incidents.push(Incident { at: start, host, change: Change::Start { has_new_name: dice.one_in(3) } });
        }
        self.incidents.push(Incident { at: self.span.end.max(start), host, change: Change::Stop });
    }

    fn add_faults_of_store(&mut self, dice: &mut Dice) {
        self.outages = (0..dice.below(4)).map(|_| self.episode(dice)).collect();
        self.pauses = (0..dice.below(2)).map(|_| self.episode(dice)).collect();
        self.holds = (0..dice.below(2)).map(|_| self.episode(dice)).collect();
        if dice.one_in(2) {
            return;
        }
        self.losses = (0..dice.below(5)).map(|_| self.moment(dice)).collect();
        self.losses.extend(self.outages.iter().filter(|_| dice.one_in(2)).map(|outage| outage.start));
        self.losses.sort();
    }

    /// Returns whether the store is down at any moment of a `span`, including its end.
    pub(super) fn is_down(&self, span: &Range<Timestamp>) -> bool {
        self.outages.iter().any(|outage| outage.start <= span.end && span.start < outage.end)
    }

    /// Returns how often the store has lost its data until `moment`.
    pub(super) fn era(&self, moment: Timestamp) -> usize {
        self.losses.partition_point(|loss| *loss <= moment)
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Times { calendar, .. } in &self.schedules {
            write!(f, "'{}' in {}, ", calendar.expression(), calendar.zone())?;
        }
        let Self { limits, retry_after, alarm, max_run, is_broken, ordinary, .. } = self;
        writeln!(
            f,
            "\n{limits:?}, retry after {retry_after:?}, {alarm:?}, max run {max_run:?}, broken {is_broken:?}, ordinary line on {ordinary:?}"
        )
    }
}

/// Returns a schedule and two edits of it.
fn schedules(dice: &mut Dice, has_clock_change: bool) -> [Calendar; 3] {
    let (old, new) = calendars(dice);
    let (last, _) = calendars(dice);
    let is_frequent = dice.one_in(3);
    let first_zone = if has_clock_change { EUROPE } else { dice.pick(&ZONES) };
    let later_zone = if dice.one_in(3) { dice.pick(&ZONES) } else { first_zone };
    [(old, first_zone), (new, later_zone), (last, later_zone)]
        .map(|(rare, zone)| calendar(if is_frequent { dice.pick(&FREQUENT) } else { rare.expression() }, zone))
}

/// Lists the times that any clock can show in a `span`, with two more on each side.
fn times_around(calendar: Calendar, span: &Range<Timestamp>) -> Times {
    let previous = |time: Timestamp| calendar.occurrence_at(time.just_before()).expect("it has occurred").time;
    let next = |time| calendar.next_after(time).expect("it occurs again");
    let span = previous(previous(span.start.before(MAX_STEP)))..next(next(span.end.after(MAX_STEP * 2)));
    Times::of(calendar, &span)
}

/// Returns the limits of a line. With one attempt, the default window is ten minutes.
fn limits(dice: &mut Dice) -> Limits {
    let attempts = dice.pick(&[1, 1, 2, 3, 3]);
    let default = (attempts == 1).then_some(10);
    let minutes = dice.pick(&[default, default, default, Some(2), Some(30), Some(180)]);
    Limits { attempts: Some(attempts), start_within_ms: minutes.map(|minutes| minutes * 60_000) }
}
