//! Draws a timeline: the labels of the axis, a line for each key, and a legend.

use std::collections::BTreeSet;
use std::ops::Range;

use super::activity::Track;
use super::axis::Axis;
use super::earlier::Earlier;
use super::{Past, summary};
use crate::job::Month;
use crate::model::{Key, Timestamp};
use crate::output::{self, ShownKey, Terminal, width};
use crate::view::messages;
use crate::view::picture::Style;

/// The blanks between the key, the columns and the summary.
const GAP: &str = "  ";

/// The width that long keys leave to the columns and the summary.
const LEAST_REST: usize = 30;

/// The line of a key. How it is drawn depends on all other lines.
pub(super) struct Row {
    key: Key,
    track: Track,
    facts: Vec<String>,
    /// Whether it has runs of which the store knows only the hour or the day.
    has_earlier_runs: bool,
}

impl Row {
    pub(super) fn of(past: &Past) -> Self {
        let missed = Month::of(past.job).exactly_missed();
        let earlier = Earlier::of(past.job, missed.as_ref());
        let first_miss = missed.as_ref().and_then(|missed| missed.first_from(past.start));
        Self {
            key: past.record.key.clone(),
            facts: summary::facts(past, first_miss, &earlier, &(past.start..past.job.now)),
            has_earlier_runs: !earlier.total_since(past.start).is_empty(),
            track: Track::of(past, missed, &earlier),
        }
    }
}

/// Returns the lines of the timeline. The end of `time` is the present of the store.
pub(super) fn draw(rows: &[Row], time: Range<Timestamp>, terminal: Option<Terminal>) -> impl Iterator<Item = String> {
    let style = Style::of(terminal).with_keys(rows.iter().map(|row| &row.key));
    let keys: Vec<String> = rows.iter().map(|row| output::escape(row.key.as_str())).collect();
    let widest_key = style.width.saturating_sub(LEAST_REST).max(style.width * 3 / 10);
    let key_width = keys.iter().map(|key| width(key)).max().unwrap_or(0).min(widest_key);
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    let keys = output::fit_keys(&keys, key_width, style.width, style.cut_mark());
    let room = style.width.saturating_sub(key_width + 2 * GAP.len());
    // The axis has only round units, so the summaries get what it leaves over.
    let longest = rows.iter().map(|row| width(&row.facts.join(", "))).max().unwrap_or(0);
    let axis = Axis::new(&time, room - longest.min(room * 2 / 5));
    let summary_width = room.saturating_sub(axis.columns);

    let mut lines = vec![format!("{:key_width$}{GAP}{}", "", axis.labels(room + GAP.len()))];
    let mut used = BTreeSet::new();
    for (row, ShownKey { above, cell: key }) in rows.iter().zip(keys) {
        let columns = row.track.columns(&axis, time.end);
        used.extend(columns.iter().copied());
        lines.extend(above);
        let blanks = " ".repeat(key_width.saturating_sub(width(&key)));
        lines.push(format!("{key}{blanks}{GAP}{}{GAP}{}", style.paint(&columns), style.fit(&row.facts, summary_width)));
    }
    lines.push(String::new());
    let mut note =
        format!("From {} to now; a column is {}.", messages::local_time(axis.start_of(0)), messages::span(axis.unit()));
    if rows.iter().any(|row| row.has_earlier_runs) {
        note += " Older runs fill the hour or the day in which they ended.";
    }
    lines.extend(style.legend(&used, &note));
    lines.into_iter().map(|line| line.trim_end().to_owned() + "\n")
}
