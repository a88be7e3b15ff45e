//! Divides the time of a timeline into columns, and labels them in local time.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use crate::model::Timestamp;
use crate::os::sys;
use crate::view::messages;

const MINUTE: u64 = 60;
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

/// The seconds that a column may stand for, besides whole days. Each divides a day.
#[rustfmt::skip]
const UNITS: [u64; 26] = [
    1, 2, 3, 5, 10, 15, 20, 30,
    MINUTE, 90, 2 * MINUTE, 3 * MINUTE, 5 * MINUTE, 10 * MINUTE, 15 * MINUTE, 20 * MINUTE, 30 * MINUTE, 40 * MINUTE,
    HOUR, 90 * MINUTE, 2 * HOUR, 3 * HOUR, 4 * HOUR, 6 * HOUR, 8 * HOUR, 12 * HOUR,
];

/// The seconds from one label to the next, besides whole days.
#[rustfmt::skip]
const STEPS: [u64; 14] = [
    10, 30, MINUTE, 2 * MINUTE, 5 * MINUTE, 10 * MINUTE, 15 * MINUTE, 30 * MINUTE,
    HOUR, 2 * HOUR, 3 * HOUR, 4 * HOUR, 6 * HOUR, 12 * HOUR,
];

/// The columns of a timeline. They are equally long, and the last one has the present.
pub(super) struct Axis {
    /// The start of the first column, in seconds since the epoch.
    start: u64,
    /// The length of a column in seconds.
    unit: u64,
    pub(super) columns: usize,
}

impl Axis {
    /// Returns the finest axis for `time` that has at most `room` columns, and at least two.
    pub(super) fn new(time: &Range<Timestamp>, room: usize) -> Self {
        let (first, last) = (seconds(time.start), seconds(time.end));
        let local = local_seconds(last);
        let with_unit = |unit: u64| {
            // Columns begin at round times of the local clock.
            let last_start = last.saturating_sub(local % unit);
            let before = last_start.saturating_sub(first).div_ceil(unit).min(last_start / unit);
            Self { start: last_start - before * unit, unit, columns: usize::try_from(before + 1).unwrap_or(usize::MAX) }
        };
        let mut axes = UNITS.into_iter().chain(whole_days()).map(with_unit);
        axes.find(|axis| axis.columns <= room.max(2)).unwrap_or_else(|| with_unit(last.max(1)))
    }

    pub(super) const fn unit(&self) -> Duration {
        Duration::from_secs(self.unit)
    }

    /// Returns when a column begins.
    pub(super) fn start_of(&self, column: usize) -> Timestamp {
        Timestamp::default().after(Duration::from_secs(self.start + self.unit * column as u64))
    }

    /// Returns the column of a time. Earlier and later times count for the first and the last one.
    pub(super) fn column(&self, time: Timestamp) -> usize {
        let column = seconds(time).saturating_sub(self.start) / self.unit;
        usize::try_from(column).unwrap_or(usize::MAX).min(self.columns - 1)
    }

    /// Returns the columns that a span of time touches. There are none if it has ended before the first one.
    pub(super) fn touched(&self, time: &RangeInclusive<Timestamp>) -> Range<usize> {
        if *time.end() < self.start_of(0) {
            return 0..0;
        }
        let last = self.column(*time.end());
        self.column(*time.start()).min(last)..last + 1
    }

    /// Returns the line of labels, of at most `room` characters. A bar marks the column in which the time of a label begins.
    pub(super) fn labels(&self, room: usize) -> String {
        let has_room = |step: &u64| {
            let width = if *step < MINUTE { "|00:00:00 ".len() } else { "|00:00  ".len() };
            step.is_multiple_of(self.unit) && step / self.unit >= width as u64
        };
        let step = STEPS.into_iter().chain(whole_days()).find(has_room).unwrap_or(DAY);
        let has_dates = self.unit * self.columns as u64 > DAY * 3 / 2;
        let mut line = String::new();
        for column in 0..self.columns {
            // A change of the clock may move a round time into the column.
            let start = self.start + self.unit * column as u64;
            let into_step = local_seconds(start + self.unit - 1) % step;
            if into_step >= self.unit {
                continue;
            }
            let time = messages::local_time(self.start_of(column + 1).before(Duration::from_secs(into_step + 1)));
            let label = match step {
                ..MINUTE => time.get(11..19),
                MINUTE..DAY if !has_dates || time.get(11..16) != Some("00:00") => time.get(11..16),
                _ => time.get(5..10),
            };
            let label = label.unwrap_or_default();
            if (line.is_empty() || line.len() < column) && column + label.len() < room {
                line = format!("{line:column$}|{label}");
            }
        }
        line
    }
}

fn whole_days() -> impl Iterator<Item = u64> {
    (1..100_000).map(|days| days * DAY)
}

fn seconds(time: Timestamp) -> u64 {
    time.micros() / 1_000_000
}

/// Returns the seconds since the epoch by the local clock.
fn local_seconds(utc: u64) -> u64 {
    utc.saturating_add_signed(sys::utc_offset(i64::try_from(utc).unwrap_or_default()))
}
