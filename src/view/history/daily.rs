//! Lists the days of a key with the numbers of its runs, as a table or as JSON.

use std::time::Duration;

use serde_json::{Value, json};

use crate::job::{JobState, Month};
use crate::model::{Counts, Failure, Key, Period, Timestamp, Unit};
use crate::output::{self, width};
use crate::view::json::{SCHEMA, time};
use crate::view::lease_end::LeaseEnd;
use crate::view::messages;
use crate::view::picture::{Activity, Style};

const TITLES: [&str; 6] = ["DAY (UTC)", "OK", "FAILED", "LOST", "MISSED", "LONGEST"];

/// The most columns of a bar.
const MAX_BAR: usize = 80;

/// A day in UTC.
struct Day {
    date: String,
    counts: Counts,
    /// The number of scheduled times without a success.
    missed: u64,
}

/// The days of a key from its first known run on, and its last failures.
pub(super) struct Daily<'a> {
    key: &'a Key,
    days: Vec<Day>,
    failures: Vec<Failure>,
}

impl<'a> Daily<'a> {
    /// Returns the days from that of `start` to today.
    pub(super) fn of(job: JobState<'a>, start: Timestamp) -> Self {
        let JobState { record, now, .. } = job;
        let month = Month::of(job);
        let start = Unit::Day.period_at(start).start();
        let day = |period: Period| Day {
            date: time(period.start())[.."2027-01-31".len()].to_owned(),
            counts: month.counts(period),
            missed: month.missed(period, u64::MAX),
        };
        let days = Unit::Day.last(Unit::Day.kept(), now).filter(|period| period.start() >= start).map(day);
        let days = days.skip_while(|day| day.counts.is_empty() && day.missed == 0).collect();
        let failures = month.failures().iter().filter(|failure| failure.at >= start).cloned().collect();
        Self { key: &record.key, days, failures }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.days.is_empty()
    }

    pub(super) fn json(&self, store: &str) -> Value {
        let day = |Day { date, counts, missed }: &Day| {
            json!({
                "date": date,
                "ok": counts.ok,
                "failed": counts.failed,
                "lost": counts.lost,
                "missed": missed,
                "longest_ms": (counts.ok > 0).then_some(counts.longest_ms),
                "partial": counts.is_partial,
            })
        };
        let failure = |Failure { at, host, exit, signal, .. }: &Failure| json!({ "at": time(*at), "host": host, "exit": exit, "signal": signal });
        let days: Vec<Value> = self.days.iter().map(day).collect();
        let failures: Vec<Value> = self.failures.iter().map(failure).collect();
        json!({ "schema": SCHEMA, "store": store, "key": self.key.as_str(), "days": days, "failures": failures })
    }

    /// Returns the table and the failures. They follow the key if there are others.
    pub(super) fn text(&self, style: &Style, is_single: bool) -> String {
        let mut lines = if is_single { Vec::new() } else { vec![style.bold(&output::escape(self.key.as_str()))] };
        lines.extend(self.table(style));
        if self.days.iter().any(|day| day.counts.is_partial) {
            lines.push(String::new());
            lines.extend(output::wrap("? Runs of this day may be missing, such as those of dlock 0.4.0.", style.width));
        }
        if !self.failures.is_empty() {
            lines.extend([String::new(), style.bold("LAST FAILURES")]);
        }
        for end in self.failures.iter().map(Failure::to_event) {
            let how = LeaseEnd::of(&end).exit_words().unwrap_or_else(|| "lost".into());
            lines.push(format!("{}  {how} on {}", messages::local_time(end.at), output::escape(&end.info.host)));
        }
        lines.iter().map(|line| line.trim_end().to_owned() + "\n").collect()
    }

    /// Returns a line for each day, with a bar for its longest good run.
    fn table(&self, style: &Style) -> Vec<String> {
        let titles = TITLES.map(String::from);
        let rows: Vec<[String; 6]> = self.days.iter().map(Day::cells).collect();
        let align = |row: &[String; 6]| {
            let cell = |(column, text): (usize, &String)| {
                let width = rows.iter().chain([&titles]).map(|row| width(&row[column])).max().unwrap_or(0);
                if column == 0 { format!("{text:width$}  ") } else { format!("{text:>width$}  ") }
            };
            row.iter().enumerate().map(cell).collect::<String>()
        };
        let header = align(&titles);
        let room = style.width.saturating_sub(width(&header)).min(MAX_BAR);
        let longest = self.days.iter().map(|day| day.counts.longest_ms).max().unwrap_or(0).max(1);
        let mut lines = vec![style.bold(header.trim_end())];
        for (day, row) in self.days.iter().zip(&rows) {
            let length = day.counts.longest_ms.saturating_mul(room as u64).div_ceil(longest);
            let bar = style.paint(&vec![Activity::Succeeded; length.try_into().unwrap_or(room)]);
            lines.push(match Activity::of_period(day.counts, day.missed) {
                worst @ (Activity::Missed | Activity::Failed | Activity::Lost) => style.tint(&align(row), worst) + &bar,
                _ => align(row) + &bar,
            });
        }
        lines
    }
}

impl Day {
    fn cells(&self) -> [String; 6] {
        let Counts { ok, failed, lost, longest_ms, is_partial, .. } = self.counts;
        let date = if is_partial { format!("{} ?", self.date) } else { self.date.clone() };
        let longest = if ok > 0 { messages::span(Duration::from_millis(longest_ms)) } else { "-".into() };
        [date, ok.to_string(), failed.to_string(), lost.to_string(), self.missed.to_string(), longest]
    }
}
