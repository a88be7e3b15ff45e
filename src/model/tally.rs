//! The month of a key: how many runs have ended in each of the last hours and days, and how.
//!
//! The end of a lease changes it in the same write. Versions before 0.5.0 keep it, but count nothing. So it has the number of
//! the leases that had ended at its last change, and a difference to the record's own number marks a time as partly known.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::periods::{Period, Periods, UNKNOWN, Unit};
use super::{CommandExit, Event, EventKind, Fence, Forgotten, OwnerInfo, Record, RunResult, Timestamp};

/// The number of failures that are kept.
const MAX_FAILURES: usize = 3;

/// The leases that have ended in a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) ok: u64,
    pub(crate) failed: u64,
    pub(crate) lost: u64,
    pub(crate) held: u64,
    /// The duration of the longest good run.
    pub(crate) longest_ms: u64,
    /// Whether further leases may have ended.
    pub(crate) is_partial: bool,
}

/// A run that has failed or was lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) fence: Fence,
    /// When it has ended.
    pub(crate) at: Timestamp,
    /// How long it has held the key.
    micros: u64,
    pub(crate) host: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exit: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) signal: Option<i32>,
}

/// The counts of a key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// The fence of the first lease that was counted.
    pub(crate) fence: Fence,
    /// The number of leases that had ended at the last change.
    ended: u64,
    /// The number of all runs that have failed or were lost.
    pub(crate) failed: u64,
    periods: Periods,
    /// The last of these runs, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) failures: Vec<Failure>,
    #[serde(flatten)]
    unknown: Unknown,
}

impl Failure {
    /// Returns the end of the run, as far as this tells it.
    pub(crate) fn to_event(&self) -> Event {
        let Self { fence, at, micros, exit, signal, .. } = *self;
        let ending =
            exit.or(signal).map(|_| CommandExit { exit, signal, stopped: exit == Some(0), ..CommandExit::default() });
        Event {
            at,
            kind: if ending.is_some() { EventKind::Released } else { EventKind::Expired },
            lease: String::new(),
            fence,
            info: OwnerInfo { host: self.host.clone(), ..OwnerInfo::default() },
            micros,
            ending,
            by: None,
            withdrawn: false,
            secondary: false,
            unknown: Unknown::new(),
        }
    }
}

impl Counts {
    pub(crate) const UNKNOWN: Self = Self { ok: 0, failed: 0, lost: 0, held: 0, longest_ms: 0, is_partial: true };

    fn parse(cell: &str) -> Self {
        let mut numbers = cell.trim_start_matches(UNKNOWN).split(',');
        let [ok, failed, lost, held, longest_ms] = [(); 5].map(|()| numbers.next().unwrap_or("").parse().unwrap_or(0));
        Self { ok, failed, lost, held, longest_ms, is_partial: cell.starts_with(UNKNOWN) }
    }

    /// Counts the end of a lease.
    fn add(&mut self, end: &Event) {
        let count = match end.result() {
            Some(RunResult::Ok) => {
                self.longest_ms = self.longest_ms.max(end.micros / 1000);
                &mut self.ok
            }
            Some(RunResult::Failed) => &mut self.failed,
            Some(RunResult::Lost) => &mut self.lost,
            Some(RunResult::Held) => &mut self.held,
            None => return,
        };
        *count = count.saturating_add(1);
    }

    /// Combines each number with that of `other`. The result is partial if these counts are.
    pub(crate) fn combine(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            ok: combine(self.ok, other.ok),
            failed: combine(self.failed, other.failed),
            lost: combine(self.lost, other.lost),
            held: combine(self.held, other.held),
            longest_ms: self.longest_ms.max(other.longest_ms),
            is_partial: self.is_partial,
        }
    }

    pub(crate) fn is_empty(self) -> bool {
        [self.ok, self.failed, self.lost, self.held] == [0; 4]
    }
}

impl fmt::Display for Counts {
    /// Formats the cell of a period.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { ok, failed, lost, held, longest_ms, is_partial } = *self;
        f.write_str(if is_partial { UNKNOWN } else { "" })?;
        if self.is_empty() { Ok(()) } else { write!(f, "{ok},{failed},{lost},{held},{longest_ms}") }
    }
}

impl Tally {
    pub(crate) fn counts(&self, period: Period) -> Counts {
        Counts::parse(self.periods.get(period))
    }

    /// Marks the periods from the last change to `time` as partly known.
    fn mark_gap(&mut self, time: Timestamp) {
        for period in Unit::ALL.map(|unit| [self.periods.newest(unit), unit.period_at(time)]).concat() {
            let counts = Counts { is_partial: true, ..self.counts(period) };
            self.periods.set(period, &counts.to_string(), UNKNOWN);
        }
    }

    fn add(&mut self, end: &Event) {
        for period in Unit::ALL.map(|unit| unit.period_at(end.at)) {
            let mut counts = self.counts(period);
            counts.add(end);
            self.periods.set(period, &counts.to_string(), "");
        }
        if let Some(RunResult::Failed | RunResult::Lost) = end.result() {
            let CommandExit { exit, signal, .. } = end.ending.clone().unwrap_or_default();
            self.failed = self.failed.saturating_add(1);
            self.failures.push(Failure {
                fence: end.fence,
                at: end.at,
                micros: end.micros,
                host: end.info.host.clone(),
                exit,
                signal,
            });
            self.failures.drain(..self.failures.len().saturating_sub(MAX_FAILURES));
        }
    }
}

impl Record {
    fn ended_leases(&self) -> u64 {
        let held = self.holders.iter().filter(|holder| !holder.is_cooling()).count();
        self.counters.grants.saturating_sub(held as u64)
    }

    /// Returns the stored tally, unless it is damaged or forgotten.
    fn valid_tally(&self) -> Option<&Tally> {
        self.tally.as_deref().filter(|tally| !tally.fence.is_none() && !self.has_forgotten(tally.fence))
    }

    /// Returns the tally, in which the time since its last change is partly known if leases have ended without it.
    pub(crate) fn tally(&self) -> Option<Cow<'_, Tally>> {
        let mut tally = Cow::Borrowed(self.valid_tally()?);
        if tally.ended != self.ended_leases() {
            let newest = tally.periods.newest(Unit::Hour).start();
            tally.to_mut().mark_gap(self.last_change().max(newest));
        }
        Some(tally)
    }

    /// Replaces the tally by an empty one, which knows that it has missed no lease since the key was `forgotten`.
    pub(super) fn restart_tally(&mut self, forgotten: Forgotten) {
        let fence = Fence(forgotten.fence.0.saturating_add(1));
        let periods = Periods::new(forgotten.at, "");
        self.tally = Some(Tally { fence, ended: self.ended_leases(), periods, ..Tally::default() }.into());
    }

    /// Returns the leases that have ended in a span, as far as the record still has their events.
    pub(crate) fn counts_in_events(&self, span: &Range<Timestamp>) -> Counts {
        let mut counts = Counts::default();
        for (index, end) in self.events.iter().enumerate().filter(|(_, end)| span.contains(&end.at)) {
            // An unlock of a key that is cooling ends no run.
            if !self.events.range(..index).any(|earlier| earlier.fence == end.fence && earlier.result().is_some()) {
                counts.add(end);
            }
        }
        counts
    }

    /// Counts a lease whose last level has just been removed.
    pub(super) fn count_end(&mut self, end: &Event) {
        let ended = self.ended_leases();
        let before = ended.saturating_sub(1);
        let mut tally = self.valid_tally().cloned().unwrap_or_else(|| {
            let periods = Periods::new(end.at, if before == 0 { "" } else { UNKNOWN });
            Tally { fence: end.fence, ended: before, periods, ..Tally::default() }
        });
        if tally.ended != before {
            tally.mark_gap(end.at);
        }
        tally.add(end);
        self.tally = Some(Tally { ended, ..tally }.into());
    }

    /// Takes the highest counts of the merged events and the `nodes` of a quorum, since each node may have missed runs.
    ///
    /// A node that has missed a release counts that lease as lost. So a loss only counts if a majority may have seen it.
    pub(crate) fn merge_tallies(&mut self, nodes: &[Self], may_be_majority: impl Fn(usize) -> bool) {
        let tallies: Vec<_> = nodes.iter().filter_map(Self::tally).collect();
        let Some(mut merged) = tallies.iter().min_by_key(|tally| tally.fence).map(|tally| Tally::clone(tally)) else {
            self.tally = None;
            return;
        };
        let agreed = |numbers: Vec<u64>| {
            let is_agreed = |number: &&u64| may_be_majority(numbers.iter().filter(|other| other >= number).count());
            numbers.iter().filter(is_agreed).max().or(numbers.iter().min()).copied().unwrap_or_default()
        };
        for unit in Unit::ALL {
            let end = agreed(tallies.iter().map(|tally| tally.periods.newest(unit).start().micros()).collect());
            for period in unit.last(unit.kept(), Timestamp::from_micros(end)) {
                let cells: Vec<Counts> = tallies.iter().map(|tally| tally.counts(period)).collect();
                let mut counts =
                    cells.iter().fold(self.counts_in_events(&period.span()), |all, cell| all.combine(*cell, u64::max));
                counts.lost = agreed(cells.iter().map(|cell| cell.lost).collect());
                counts.is_partial = agreed(cells.iter().map(|cell| cell.is_partial.into()).collect()) > 0;
                if counts != merged.counts(period) || period.start().micros() == end {
                    merged.periods.set(period, &counts.to_string(), "");
                }
            }
        }
        let failures = || tallies.iter().flat_map(|tally| &tally.failures);
        let is_real = |failure: &&Failure| {
            let witnesses = failures().filter(|other| other.fence == failure.fence).count();
            failure.exit.or(failure.signal).is_some() || may_be_majority(witnesses)
        };
        merged.failures = failures().filter(is_real).cloned().collect();
        merged.failures.sort_by_key(|failure| failure.fence);
        merged.failures.dedup_by_key(|failure| failure.fence);
        merged.failures.drain(..merged.failures.len().saturating_sub(MAX_FAILURES));
        merged.failed = agreed(tallies.iter().map(|tally| tally.failed).collect());
        self.tally = Some(Tally { ended: self.ended_leases(), ..merged }.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Counts, Tally};
    use crate::model::{Fence, MissedTimes, Periods, Timestamp, Unit};

    #[test]
    fn a_month_with_a_run_in_each_second_and_long_names_takes_less_than_3_kb() {
        let now = Timestamp::from_micros(1_800_000_000_000_000);
        let periods = Periods::new(now, "");
        let mut missed = MissedTimes { until: now, periods: periods.clone() };
        let mut tally =
            Tally { fence: Fence(now.micros()), ended: 1 << 30, failed: 1 << 29, periods, ..Tally::default() };
        for (unit, seconds) in [(Unit::Hour, 3600), (Unit::Day, 86_400)] {
            let runs = seconds / 2;
            let counts = Counts { ok: runs, failed: runs, lost: 10, held: 0, longest_ms: 600_000, is_partial: true };
            for period in unit.last(unit.kept(), now) {
                tally.periods.set(period, &counts.to_string(), "");
                missed.periods.set(period, &(seconds / 60).to_string(), "");
            }
        }
        let end = json!({
            "at": now, "kind": "released", "lease": "", "fence": now, "micros": 0, "ending": { "exit": 255 },
            "info": { "host": "h".repeat(64), "pid": 1, "user": "u", "note": "n".repeat(1000) },
        });
        for _ in 0..10 {
            tally.add(&serde_json::from_value(end.clone()).expect("an event"));
        }
        let size = json!({ "tally": tally, "missed_times": missed }).to_string().len();
        assert!((2500..3000).contains(&size), "{size}");
    }
}
