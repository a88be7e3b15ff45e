//! A value for each of the last hours and days, in UTC. `src/store/redis/lock.lua` writes the same text.

use std::iter;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::Timestamp;

/// The cell of a period about which nothing is known. Before other text, it says that this may be incomplete.
pub(super) const UNKNOWN: &str = "?";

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

/// The cells of the last hours and days.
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
