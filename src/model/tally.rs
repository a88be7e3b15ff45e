//! The month of a key: how many runs have ended in each of the last hours and days, and how.
//!
//! The end of a lease changes it in the same write. Versions before 0.5.0 keep it, but count nothing. So it has the number of
//! the leases that had ended at its last change, and a difference to the record's own number marks a time as partly known.

use std::ops::Range;
use std::{fmt, iter};

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::{CommandExit, Event, EventKind, Fence, OwnerInfo, RunResult, Timestamp};

/// The cell of a period about which nothing is known. Before other text, it says that this may be incomplete.
pub(super) const UNKNOWN: &str = "?";

/// The number of failures that are kept.
pub(super) const MAX_FAILURES: usize = 3;

/// The length of a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Hour,
    Day,
}

/// An hour or a day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    unit: Unit,
    /// The number of such periods between the epoch and its start.
    number: u64,
}

/// A cell for each of the last hours and days, in UTC. `src/store/redis/lock.lua` writes the same text.
///
/// A row is the number of its newest period, and then each cell after a semicolon, newest first. It stays text, because each
/// run changes only one cell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Periods {
    hours: String,
    days: String,
}

impl Unit {
    pub(crate) const ALL: [Self; 2] = [Self::Hour, Self::Day];

    /// Returns how many periods a row has.
    pub(crate) const fn kept(self) -> usize {
        match self {
            Self::Hour => 48,
            Self::Day => 35,
        }
    }

    const fn micros(self) -> u64 {
        match self {
            Self::Hour => 3_600_000_000,
            Self::Day => 86_400_000_000,
        }
    }

    pub(crate) const fn period_at(self, time: Timestamp) -> Period {
        Period { unit: self, number: time.micros() / self.micros() }
    }

    /// Returns the last `count` periods up to that of `now`, oldest first.
    pub(crate) fn last(self, count: usize, now: Timestamp) -> impl Iterator<Item = Period> {
        let end = self.period_at(now).number + 1;
        (end.saturating_sub(count as u64)..end).map(move |number| Period { unit: self, number })
    }
}

impl Period {
    pub(crate) const fn start(self) -> Timestamp {
        Timestamp::from_micros(self.number.saturating_mul(self.unit.micros()))
    }

    pub(crate) const fn span(self) -> Range<Timestamp> {
        self.start()..Self { number: self.number.saturating_add(1), ..self }.start()
    }
}

impl Periods {
    /// Returns rows that end at `time`, with the same text in each cell.
    pub(crate) fn new(time: Timestamp, cell: &str) -> Self {
        let [hours, days] = Unit::ALL.map(|unit| new_row(unit.period_at(time), cell));
        Self { hours, days }
    }

    /// Returns the number of the newest period of a row, and its cells.
    fn row(&self, unit: Unit) -> (u64, &str) {
        let row = if unit == Unit::Hour { &self.hours } else { &self.days };
        let (newest, cells) = row.split_once(';').unwrap_or_default();
        (newest.parse().unwrap_or_default(), cells)
    }

    const fn row_mut(&mut self, unit: Unit) -> &mut String {
        match unit {
            Unit::Hour => &mut self.hours,
            Unit::Day => &mut self.days,
        }
    }

    pub(super) fn newest(&self, unit: Unit) -> Period {
        Period { unit, number: self.row(unit).0 }
    }

    /// Returns the cell of a period. It is empty after the end of the row, and unknown before its start.
    pub(crate) fn get(&self, period: Period) -> &str {
        let (newest, cells) = self.row(period.unit);
        let Some(age) = newest.checked_sub(period.number) else { return "" };
        cells.split(';').nth(age.try_into().unwrap_or(usize::MAX)).unwrap_or(UNKNOWN)
    }

    /// Replaces the cell of a period. If that is newer than all others, the cells between them get the text `between`.
    pub(crate) fn set(&mut self, period: Period, cell: &str, between: &str) {
        let kept = period.unit.kept();
        if self.row(period.unit).0.saturating_sub(period.number) >= kept as u64 {
            // The row comes from a clock that was far ahead.
            *self.row_mut(period.unit) = new_row(period, UNKNOWN);
        }
        let (newest, cells) = self.row(period.unit);
        let distance = usize::try_from(newest.abs_diff(period.number)).unwrap_or(kept).min(kept);
        let parts: Vec<&str> = if period.number > newest {
            iter::once(cell).chain(iter::repeat_n(between, distance - 1)).chain(cells.split(';')).take(kept).collect()
        } else {
            let parts = cells.splitn(distance + 2, ';').enumerate();
            parts.map(|(age, old)| if age == distance { cell } else { old }).collect()
        };
        *self.row_mut(period.unit) = format!("{};{}", newest.max(period.number), parts.join(";"));
    }
}

fn new_row(newest: Period, cell: &str) -> String {
    newest.number.to_string() + &format!(";{cell}").repeat(newest.unit.kept())
}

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
    pub(super) ended: u64,
    /// The number of all runs that have failed or were lost.
    pub(crate) failed: u64,
    pub(super) periods: Periods,
    /// The last of these runs, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) failures: Vec<Failure>,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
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
    pub(super) fn add(&mut self, end: &Event) {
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
    pub(super) fn mark_gap(&mut self, time: Timestamp) {
        for period in Unit::ALL.map(|unit| [self.periods.newest(unit), unit.period_at(time)]).concat() {
            let counts = Counts { is_partial: true, ..self.counts(period) };
            self.periods.set(period, &counts.to_string(), UNKNOWN);
        }
    }

    /// Returns the tally with a `success` in place of the loss of its lease, if that is among the last failures.
    ///
    /// The number of all failures stays, because it is a counter of Prometheus.
    pub(super) fn amended_by(&self, success: &Event) -> Option<Self> {
        let index = self.failures.iter().position(|failure| failure.to_event().is_amended_by(success))?;
        let mut tally = self.clone();
        let loss = tally.failures.remove(index);
        for period in Unit::ALL.map(|unit| unit.period_at(loss.at)) {
            let mut counts = tally.counts(period);
            // The row may no longer have that period.
            if counts.lost > 0 {
                counts.lost -= 1;
                counts.add(success);
                tally.periods.set(period, &counts.to_string(), "");
            }
        }
        Some(tally)
    }

    /// Returns the tally in which commands that have run on count by their results, and not as successes.
    ///
    /// The `side` tally has those that have ended, and `results` are the last of them. The others were released at the times `running`.
    pub(super) fn with_side_leases(&self, side: &Self, results: &[Event], running: &[Timestamp]) -> Self {
        let mut tally = self.clone();
        for unit in Unit::ALL {
            let newest = self.periods.newest(unit).start().max(side.periods.newest(unit).start());
            let periods: Vec<Period> = unit.last(unit.kept(), newest).collect();
            // The release of a command may lie in an earlier period than its end.
            let mut excess = 0;
            for period in periods.into_iter().rev() {
                let (counts, Counts { failed, lost, .. }) = (tally.counts(period), side.counts(period));
                excess += failed + lost + running.iter().filter(|at| period.span().contains(at)).count() as u64;
                if excess > 0 {
                    let ok = counts.ok.saturating_sub(excess);
                    excess -= counts.ok - ok;
                    let counts = Counts { ok, failed: counts.failed + failed, lost: counts.lost + lost, ..counts };
                    tally.periods.set(period, &counts.to_string(), "");
                }
            }
        }
        tally.failed = tally.failed.saturating_add(side.failed);
        for failure in &side.failures {
            let result = results.iter().find(|result| result.at == failure.at);
            let (fence, micros) = result.map_or((failure.fence, failure.micros), |end| (end.fence, end.micros));
            tally.failures.push(Failure { fence, micros, ..failure.clone() });
        }
        tally.failures.sort_by_key(|failure| failure.at);
        tally.failures.drain(..tally.failures.len().saturating_sub(MAX_FAILURES));
        tally
    }

    pub(super) fn add(&mut self, end: &Event) {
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
