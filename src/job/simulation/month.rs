//! Generates a month in the life of a job: its two schedules, its hosts, and what goes wrong.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::dice::Dice;
use super::times::{DAY, EPOCH, MAX_SKEW, MINUTE, Times, calendars, extent};
use crate::model::{Limits, Timestamp};

/// A month of a job.
pub(super) struct Month {
    pub(super) span: Range<Timestamp>,
    pub(super) old: Times,
    pub(super) new: Times,
    pub(super) limits: Limits,
    pub(super) hosts: Vec<Host>,
    pub(super) pauses: Vec<Range<Timestamp>>,
    /// Whether all hosts are up, and try the job at least every ten minutes. It fails only in a hiccup, or on one broken host.
    pub(super) is_calm: bool,
    /// For how long after each scheduled time the job fails at once.
    pub(super) hiccup: Duration,
}

/// A host with a crontab.
#[derive(Debug)]
pub(super) struct Host {
    /// How often cron starts dlock.
    pub(super) tick: Duration,
    /// How long that takes.
    pub(super) delay: Duration,
    /// By how many microseconds its clock is ahead of the store's.
    pub(super) ahead: i64,
    /// Whether the job always fails there.
    pub(super) is_broken: bool,
    pub(super) outage: Range<Timestamp>,
    /// When it gets the new schedule.
    pub(super) change: Timestamp,
}

impl Month {
    pub(super) fn generate(dice: &mut Dice) -> Self {
        let (old, new) = calendars(dice);
        let change = EPOCH.after(dice.up_to(DAY * 365));
        let start = change.before(extent(&old, change, DAY * (16 + dice.below(20))));
        let last_change = change.after(extent(&old, change, DAY * 3).min(extent(&new, change, DAY * 3)) / 2);
        let span = start..last_change.after(extent(&new, change, DAY * (16 + dice.below(20))));
        let is_calm = dice.one_in(3);
        let changes = if dice.one_in(2) { change..change } else { change..last_change };
        let mut hosts: Vec<_> = (0..=dice.below(5)).map(|_| Host::generate(dice, &span, &changes, is_calm)).collect();
        let pause_count = if is_calm { 0 } else { dice.below(3) };
        let pauses = (0..pause_count).map(|_| part_of(dice, &span)).collect();
        let limits = Limits {
            attempts: dice.pick(&[None, Some(1), Some(2), Some(3), Some(3)]),
            start_within_ms: dice
                .pick(&[None, Some(30), Some(60), Some(180), Some(180)])
                .map(|minutes| minutes * 60_000),
        };
        let bears_hiccup = limits.attempts.is_none_or(|limit| limit > 1 && limits.start_within_ms.is_some());
        let [old, new] = [old, new].map(|calendar| Times::of(calendar, &span));
        // Summer time can bring two times so close that no tick follows the hiccup of the first.
        let has_ticks = |schedule: &Times| schedule.times.windows(2).all(|pair| pair[1].since(pair[0]) > MINUTE * 10);
        let hiccup = if bears_hiccup && dice.one_in(2) && has_ticks(&old) && has_ticks(&new) {
            Duration::from_secs(40)
        } else {
            Duration::ZERO
        };
        if is_calm && hiccup.is_zero() && limits.attempts != Some(1) && hosts.len() > 1 {
            hosts[0].is_broken = true;
            // A broken host could use all attempts if it had a schedule of its own, or more ticks than the others.
            hosts[0].change = hosts[1].change;
            hosts[0].tick = hosts.iter().map(|host| host.tick).max().unwrap_or_default();
        }
        Self { span, old, new, limits, hosts, pauses, is_calm, hiccup }
    }

    /// Returns the times at which the first and the last host get the new schedule.
    pub(super) fn transition(&self) -> Range<Timestamp> {
        let changes = || self.hosts.iter().map(|host| host.change);
        changes().min().unwrap_or_default()..changes().max().unwrap_or_default()
    }

    pub(super) fn format(&self, time: Timestamp) -> String {
        self.old.calendar.format(time)
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Times { calendar, .. } in [&self.old, &self.new] {
            writeln!(f, "'{}' in {}", calendar.expression(), calendar.zone())?;
        }
        let range = |range: &Range<Timestamp>| format!("{} to {}", self.format(range.start), self.format(range.end));
        writeln!(f, "{}, {:?}, hiccup of {:?}", range(&self.span), self.limits, self.hiccup)?;
        for Host { tick, is_broken, outage, change, .. } in &self.hosts {
            let change = self.format(*change);
            writeln!(f, "host: tick {tick:?}, broken {is_broken}, down {}, changes at {change}", range(outage))?;
        }
        self.pauses.iter().try_for_each(|pause| writeln!(f, "paused {}", range(pause)))
    }
}

impl Host {
    fn generate(dice: &mut Dice, span: &Range<Timestamp>, changes: &Range<Timestamp>, is_calm: bool) -> Self {
        let ticks: &[u32] = if is_calm { &[1, 5, 10, 10] } else { &[1, 5, 10, 10, 15, 60] };
        let skew = u32::try_from(MAX_SKEW.as_micros()).expect("it is short");
        let has_outage = !is_calm && dice.one_in(3);
        Self {
            tick: MINUTE * dice.pick(ticks),
            delay: dice.up_to(Duration::from_secs(3)),
            ahead: i64::from(dice.below(2 * skew)) - i64::from(skew),
            is_broken: !is_calm && dice.one_in(5),
            outage: if has_outage { part_of(dice, span) } else { span.end..span.end },
            change: changes.start.after(dice.up_to(changes.end.since(changes.start))),
        }
    }
}

/// Returns up to a fifth of `span`.
fn part_of(dice: &mut Dice, span: &Range<Timestamp>) -> Range<Timestamp> {
    let length = span.end.since(span.start);
    let start = span.start.after(dice.up_to(length));
    start..start.after(dice.up_to(length / 5))
}
