//! Draws a timeline: the labels of the axis, a line for each key, and a legend.

use std::collections::BTreeSet;
use std::ops::Range;

use super::axis::Axis;
use super::earlier::Earlier;
use super::{Past, activity, summary};
use crate::command::view::messages;
use crate::command::view::picture::Style;
use crate::job::{Missed, Month};
use crate::model::Timestamp;
use crate::output::{self, ShownKey, Terminal, width};

/// The blanks between the key, the columns and the summary.
const GAP: &str = "  ";

/// The width that long keys leave to the columns and the summary.
const LEAST_REST: usize = 30;

/// Returns the timeline of these keys. The end of `time` is the present of the store.
pub(super) fn draw(pasts: &[Past], time: Range<Timestamp>, terminal: Option<Terminal>) -> String {
    let style = Style::of(terminal).with_keys(pasts.iter().map(|past| &past.record.key));
    let now = time.end;
    let keys: Vec<String> = pasts.iter().map(|past| output::escape(past.record.key.as_str())).collect();
    let missed: Vec<Option<Missed>> = pasts.iter().map(|past| Month::of(past.job).exactly_missed()).collect();
    let rows = 0..pasts.len();
    let earlier: Vec<Earlier> = rows.clone().map(|row| Earlier::of(pasts[row].job, missed[row].as_ref())).collect();
    let facts_of = |row: usize| {
        let first_miss = missed[row].as_ref().and_then(|missed| missed.first_from(time.start));
        summary::facts(&pasts[row], first_miss, &earlier[row], &time)
    };
    let facts: Vec<Vec<String>> = rows.map(facts_of).collect();
    let widest_key = style.width.saturating_sub(LEAST_REST).max(style.width * 3 / 10);
    let key_width = keys.iter().map(|key| width(key)).max().unwrap_or(0).min(widest_key);
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    let keys = output::fit_keys(&keys, key_width, style.width, style.cut_mark());
    let room = style.width.saturating_sub(key_width + 2 * GAP.len());
    // The axis has only round units, so the summaries get what it leaves over.
    let longest = facts.iter().map(|facts| width(&facts.join(", "))).max().unwrap_or(0);
    let axis = Axis::new(&time, room - longest.min(room * 2 / 5));
    let summary_width = room.saturating_sub(axis.columns);

    let mut lines = vec![format!("{:key_width$}{GAP}{}", "", axis.labels(room + GAP.len()))];
    let mut used = BTreeSet::new();
    for (row, (past, ShownKey { above, cell: key })) in pasts.iter().zip(keys).enumerate() {
        let columns = activity::columns(past, missed[row].as_ref(), &earlier[row], &axis, now);
        used.extend(columns.iter().copied());
        lines.extend(above);
        let blanks = " ".repeat(key_width.saturating_sub(width(&key)));
        lines.push(format!(
            "{key}{blanks}{GAP}{}{GAP}{}",
            style.paint(&columns),
            style.fit(&facts[row], summary_width)
        ));
    }
    lines.push(String::new());
    let mut note =
        format!("From {} to now; a column is {}.", messages::local_time(axis.start_of(0)), messages::span(axis.unit()));
    if earlier.iter().any(|earlier| !earlier.total_since(time.start).is_empty()) {
        note += " Older runs fill the hour or the day in which they ended.";
    }
    lines.extend(style.legend(&used, &note));
    lines.iter().map(|line| line.trim_end().to_owned() + "\n").collect()
}
