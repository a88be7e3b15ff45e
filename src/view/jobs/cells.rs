//! What the table and the page of `dlock jobs` both show of a job: its days, and short forms of times and hosts.

use std::time::Duration;

use super::Job;
use crate::job::{Month, Standing};
use crate::model::{Counts, Period, Timestamp, Unit};
use crate::view::messages;
use crate::view::picture::Activity;

const DAY: Duration = Duration::from_hours(24);

/// A day of a job, in UTC.
pub(super) struct Day {
    pub(super) activity: Activity,
    pub(super) counts: Counts,
}

/// Returns the last `count` days of a job up to that of `now`, oldest first. `month` is that of the job.
pub(super) fn last_days(job: &Job, month: &Month, count: usize, now: Timestamp) -> Vec<Day> {
    let day = |day: Period| {
        let counts = month.counts(day);
        let activity = match Activity::of_period(counts, month.missed(day, 1)) {
            Activity::Idle | Activity::Held if job.state.skips().any(|run| day.span().contains(&run.at)) => {
                Activity::Refused
            }
            activity => activity,
        };
        Day { activity, counts }
    };
    let mut days: Vec<_> = Unit::Day.last(count, now).map(day).collect();
    if let Some(today) = days.last_mut().filter(|_| job.state.present_run().is_some()) {
        today.activity = Activity::Running.max(today.activity);
    }
    days
}

pub(super) const fn word(standing: Standing) -> &'static str {
    match standing {
        Standing::Overdue => "overdue",
        Standing::Failed => "failed",
        Standing::Skipped => "skipped",
        Standing::Paused => "paused",
        Standing::Due => "due",
        Standing::Running => "running",
        Standing::Dismissed => "dismissed",
        Standing::New => "new",
        Standing::Ok => "ok",
    }
}

/// Returns the activity whose colour a state has.
pub(super) const fn colour_of(standing: Standing) -> Activity {
    match standing {
        Standing::Overdue | Standing::Failed => Activity::Failed,
        Standing::Paused => Activity::Paused,
        Standing::Skipped => Activity::Refused,
        Standing::Due => Activity::Waiting,
        Standing::Running => Activity::Running,
        Standing::Dismissed | Standing::New => Activity::Idle,
        Standing::Ok => Activity::Succeeded,
    }
}

/// Formats a time by the local clock: as `03:00` today, as `Thu 03:00` within six days, and else as `12-31` or `2027-12`.
pub(super) fn short_time(time: Timestamp, now: Timestamp, today: &str) -> String {
    let text = messages::local_time(time);
    let date = &text[.."2027-12-31".len()];
    let clock = &text["2027-12-31 ".len().."2027-12-31 03:00".len()];
    if today.starts_with(date) {
        clock.into()
    } else if time.distance(now) < DAY * 6
        && let Ok(date) = date.parse::<jiff::civil::Date>()
    {
        format!("{} {clock}", date.strftime("%a"))
    } else if time.distance(now) < DAY * 360 {
        date["2027-".len()..].into()
    } else {
        date[.."2027-12".len()].into()
    }
}

/// Returns the name of a host without its domain.
pub(super) fn short_host(host: &str) -> &str {
    match host.split_once('.') {
        Some((name, _)) if name.contains(char::is_alphabetic) => name,
        _ => host,
    }
}

/// Formats a duration in at most five characters, such as `300ms`, `11s`, `4m` or `2h05`.
pub(super) fn short_span(span: Duration) -> String {
    match span.as_secs() {
        0 => format!("{}ms", span.as_millis()),
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7200 => format!("{}m", seconds / 60),
        seconds @ ..172_800 => format!("{}h{:02}", seconds / 3600, seconds / 60 % 60),
        seconds => format!("{}d", seconds / 86_400),
    }
}
