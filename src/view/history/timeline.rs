//! Draws a timeline: the labels of the axis, a line for each key, and a legend.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use super::activity::{Earlier, Track, past_waits};
use super::axis::Axis;
use super::holds::{HoldHistory, Past};
use crate::job::Month;
use crate::model::{Key, Timestamp};
use crate::output::{self, ShownKey, Terminal, width};
use crate::view::messages;
use crate::view::picture::{Activity, Style};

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
            facts: facts(past, first_miss, &earlier, &(past.start..past.job.now)),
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

// Says in a few words how a key stands, for the end of its line in a timeline.

/// The distance up to which the time of day is enough.
const NEAR: Duration = Duration::from_hours(24);

/// Returns the facts about a key, the most important one first.
///
/// `missed` is the first scheduled time without a success in the `span`, as far as the events tell.
pub(super) fn facts(past: &Past, missed: Option<Timestamp>, earlier: &Earlier, span: &Range<Timestamp>) -> Vec<String> {
    let now = span.end;
    let record = past.record;
    let mut facts = Vec::new();
    let job = past.job;
    let is_overdue = job.is_overdue();
    if is_overdue {
        facts.push(job.due().map_or_else(|| "overdue".into(), |due| format!("overdue since {}", time(due, now))));
    }
    if let Some(dismissal) = past.dismissals.last().filter(|_| !is_overdue) {
        facts.push(format!("dismissed {}", time(dismissal.at, now)));
    }
    if let Some(end) = record.pauses().filter_map(|pause| pause.hold_until).max() {
        facts.push(format!("paused until {}", time(end, now)));
    }
    let mut runs: Vec<&HoldHistory> = past.holds.values().collect();
    runs.retain(|run| !matches!(Activity::of(run), Activity::Paused | Activity::Idle));
    // With several holders, one that has begun earlier may end later.
    runs.sort_by_key(|run| (Activity::of(run) == Activity::Running, run.until(now)));
    let last = runs.pop();
    let lacks_success = is_overdue || job.is_dismissed_after(job.last_run().as_ref());
    facts.extend(last.and_then(|run| last_run(run, lacks_success)));
    if let Some(starts) = job.starts().filter(|starts| starts.count > 1 && last.is_some()) {
        facts.push(format!("attempt {}", starts.count));
    }
    if let Some(start) = earlier.first_miss_since(span.start).filter(|_| !is_overdue) {
        facts.push(format!("missed after {}", time(start, now)));
    } else if let Some(first) = missed.filter(|_| !is_overdue) {
        facts.push(format!("first miss {}", time(first, now)));
    }
    if !record.queue.is_empty() {
        facts.push(format!("{} waiting", record.queue.len()));
    }
    if let Some(run) = past.refused.iter().rfind(|run| run.is_setback()) {
        facts.push(format!("skipped on {}", run.info.host));
    }
    let waits: Vec<Duration> = past_waits(past).map(|wait| wait.end().since(*wait.start())).collect();
    if let Some(longest) = waits.iter().max() {
        let up_to = if waits.len() > 1 { "up to " } else { "" };
        facts.push(format!("{} waited {up_to}{}", waits.len(), rounded(*longest)));
    }
    let earlier = earlier.total_since(span.start);
    for (activity, earlier, word) in
        [(Activity::Failed, earlier.failed, "failed"), (Activity::Lost, earlier.lost, "lost")]
    {
        let count = earlier.saturating_add(runs.iter().filter(|run| Activity::of(run) == activity).count() as u64);
        if count > 0 {
            facts.push(format!("{count} {word} before"));
        }
    }
    if facts.is_empty() {
        facts.push("no known run".into());
    }
    facts
}

/// Returns how and where the last run has ended, say `exit 3 on web2`.
fn last_run(run: &HoldHistory, lacks_success: bool) -> Option<String> {
    let outcome = run.outcome();
    // The table tells who has stopped a run.
    let short = outcome.split(" by ").next()?.split(',').next()?.trim_end_matches(" at once");
    let how = match Activity::of(run) {
        // This was no success of the job, and may be what has kept it out.
        Activity::Succeeded if lacks_success && !run.info()?.is_scheduled => return None,
        Activity::Succeeded if lacks_success => "last ok",
        Activity::Succeeded => "ok",
        Activity::Running => "running",
        _ => short,
    };
    Some(format!("{how} on {}", run.info()?.host))
}

/// Formats a time by the local clock: as `02:00` within a day of `now`, and else as `12-31`.
fn time(time: Timestamp, now: Timestamp) -> String {
    let is_near = time.distance(now) < NEAR;
    messages::local_time(time).get(if is_near { 11..16 } else { 5..10 }).unwrap_or_default().to_owned()
}

/// Formats a duration, to the nearest minute if it is long.
fn rounded(span: Duration) -> String {
    let seconds = span.as_secs();
    messages::span(Duration::from_secs(if seconds < 600 { seconds } else { (seconds + 30) / 60 * 60 }))
}
