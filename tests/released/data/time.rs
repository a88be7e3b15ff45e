//! Moves the times in a dump to the present, so that its age does not matter.
//!
//! A pause and a success count for at most 30 days, and a waiter for seconds. Only digits change, and no text changes its
//! length.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

/// The number of digits of a timestamp in microseconds, until the year 2286.
const DIGITS: usize = 16;

/// The length of a time with milliseconds, as dlock prints it.
const MILLIS_LENGTH: usize = "2000-01-01T00:00:00.000Z".len();

/// The time that a slow machine may need for a test. Waiters and running holders in a dump live longer by this time.
pub(super) const RESPITE: Duration = Duration::from_secs(3600);

/// No event in a dump is later than its last request by this time, and nothing that lives ends sooner.
const LAST_EVENT: Duration = Duration::from_secs(5);

/// No event is older than a dump by this time, apart from the runs of a month.
const FIRST_EVENT: Duration = Duration::from_secs(DAY);

/// The month of a key begins at most this long before a dump. Smaller numbers are no timestamps, but durations, for example.
const FIRST_RUN_OF_MONTH: Duration = Duration::from_secs(40 * DAY);

/// The lengths of the periods in which a key counts its runs, in seconds.
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

/// A function that moves a time. It returns `None` for a number that is no time.
type Move<'a> = &'a dyn Fn(Duration) -> Option<Duration>;

/// Changes a dump as if it had just been taken. Fencing tokens are timestamps, so they change, too.
pub(super) fn move_to_present(data: &mut Value) {
    let keys = data["told"]["status"]["keys"].as_array().expect("the status lists keys");
    let clients = keys.iter().flat_map(|key| [&key["holders"], &key["queue"]]).filter_map(Value::as_array).flatten();
    let requests = clients.filter_map(|client| humantime::parse_rfc3339(client["since"].as_str()?).ok());
    let taken = since_epoch(requests.max().expect("a key was held"));
    // Whole seconds keep the fractions that the released binary has printed.
    let [then, now] = [taken + LAST_EVENT, since_epoch(SystemTime::now())].map(|time| time.as_secs());
    let first_event = Duration::from_secs(then).saturating_sub(FIRST_EVENT);
    let moved_by_days = |time: Duration| {
        let days = |seconds: u64| Duration::from_secs(seconds / DAY * DAY);
        (time + days(now)).saturating_sub(days(then))
    };
    let moved_in_general = |time: Duration| {
        let Some(since_first) = time.checked_sub(first_event) else {
            // The runs of a month keep their times of day, so that each run stays in its period.
            return (time + FIRST_RUN_OF_MONTH > taken).then(|| moved_by_days(time));
        };
        let ends_soon = (taken + LAST_EVENT..taken + RESPITE).contains(&time);
        let respite = if ends_soon { RESPITE } else { Duration::ZERO };
        Some(Duration::from_secs(now).saturating_sub(FIRST_EVENT) + since_first + respite)
    };
    let moved = |time: Duration| {
        // All other jobs in a dump are due once a year: at its start, or a minute before.
        for lead in [Duration::ZERO, Duration::from_secs(60)] {
            if let Some(years) = [-1, 0, 1].into_iter().find(|years| time + lead == new_year(taken, *years)) {
                return new_year(Duration::from_secs(now), years).checked_sub(lead);
            }
        }
        moved_in_general(time)
    };
    replace_times(data, &moved);
    // The last period of a key may not have ended yet.
    replace_periods(data, &|last_second| moved_in_general(last_second.min(taken)));
}

/// Changes the content of a store as if it had been written this many days earlier.
pub(super) fn make_older(kept: &mut Value, days: u64) {
    let first_run = since_epoch(SystemTime::now()).saturating_sub(FIRST_RUN_OF_MONTH);
    let moved = |time: Duration| (time > first_run).then(|| time.saturating_sub(Duration::from_secs(days * DAY)));
    replace_times(kept, &moved);
    replace_periods(kept, &moved);
}

/// Changes the content of a store as if the events of the last hour had happened this many hours earlier.
pub(super) fn make_last_hour_older(kept: &mut Value, hours: u64) {
    let now = since_epoch(SystemTime::now());
    let is_recent = |time: Duration| time.abs_diff(now) < Duration::from_secs(HOUR);
    let moved = |time: Duration| is_recent(time).then(|| time.saturating_sub(Duration::from_secs(hours * HOUR)));
    replace_times(kept, &moved);
    replace_periods(kept, &|last_second| moved(last_second.min(now)));
}

/// Returns the start of the year that comes `years` after that of `time`, in UTC.
fn new_year(time: Duration, years: i16) -> Duration {
    let year: i16 =
        humantime::format_rfc3339(UNIX_EPOCH + time).to_string()[..4].parse().expect("it begins with the year");
    since_epoch(humantime::parse_rfc3339(&format!("{}-01-01T00:00:00Z", year + years)).expect("it is a time"))
}

fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).expect("it is after 1970")
}

/// Replaces all times in a value.
fn replace_times(value: &mut Value, moved: Move<'_>) {
    let micros = |number: u64| u64::try_from(moved(Duration::from_micros(number))?.as_micros()).ok();
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| replace_times(item, moved)),
        Value::Object(fields) => fields.values_mut().for_each(|field| replace_times(field, moved)),
        Value::Number(number) => {
            if let Some(new) = number.as_u64().and_then(micros) {
                *number = new.into();
            }
        }
        Value::String(text) => {
            *text = match humantime::parse_rfc3339(text).ok().map(since_epoch).and_then(moved) {
                // Kubernetes demands six digits of a fraction.
                Some(time) if text.len() > MILLIS_LENGTH => {
                    humantime::format_rfc3339_micros(UNIX_EPOCH + time).to_string()
                }
                Some(time) => humantime::format_rfc3339_millis(UNIX_EPOCH + time).to_string(),
                None => replace_timestamps(text, &micros),
            };
        }
        Value::Null | Value::Bool(_) => {}
    }
}

/// Replaces the words of a text that are timestamps. They may have leading zeros.
fn replace_timestamps(text: &str, micros: &dyn Fn(u64) -> Option<u64>) -> String {
    let is_separator = |character: char| !character.is_ascii_alphanumeric();
    let replace = |part: &str| {
        let word = part.trim_end_matches(is_separator);
        let new = word.parse().ok().filter(|_| word.trim_start_matches('0').len() == DIGITS).and_then(micros);
        new.map_or_else(|| part.to_owned(), |new| format!("{new:0width$}{}", &part[word.len()..], width = word.len()))
    };
    text.split_inclusive(is_separator).map(replace).collect()
}

/// Replaces the dates in a value, and the numbers of the hours and days at which its rows of counts end.
///
/// `moved` gets the last second of such a period.
fn replace_periods(value: &mut Value, moved: Move<'_>) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| replace_periods(item, moved)),
        Value::Object(fields) => fields.values_mut().for_each(|field| replace_periods(field, moved)),
        Value::String(text) => {
            if let Ok(last_second) = humantime::parse_rfc3339(&format!("{text}T23:59:59Z")) {
                let time = moved(since_epoch(last_second)).expect("the date is one of the month");
                *text = humantime::format_rfc3339(UNIX_EPOCH + time).to_string();
                text.truncate("2000-01-01".len());
            } else {
                *text = replace_rows(text, "hours", HOUR, moved);
                *text = replace_rows(text, "days", DAY, moved);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Replaces the number of the period in each row with this name, as in `"days":"20819;…"`. SQL may add backslashes.
fn replace_rows(text: &str, name: &str, seconds: u64, moved: Move<'_>) -> String {
    let replace = |part: &str| {
        let row = part.trim_start_matches(['\\', '"', ':']);
        let (number, cells) = row.split_once(';')?;
        let last_second = Duration::from_secs((number.parse::<u64>().ok()? + 1) * seconds - 1);
        let quotes = &part[..part.len() - row.len()];
        Some(format!("{quotes}{};{cells}", moved(last_second)?.as_secs() / seconds))
    };
    let parts = text.split_inclusive(name);
    parts.map(|part| replace(part).unwrap_or_else(|| part.to_owned())).collect()
}
