//! Describes holders, waiters and durations in messages.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::codes::{MessageCode, log_error};
use crate::config::Origin;
use crate::config::settings::Settings;
use crate::holder::wait::TakenKey;
use crate::job::JobState;
use crate::model::{Holder, Key, OwnerInfo, Record, RefusedRun, SkipReason, Terms, Timestamp};
use crate::os::sys;
use crate::output::{Stream, Terminal, truncate, width};
use crate::store::Store;

/// How many keys of a pool a message describes.
const SHOWN: usize = 5;

/// How many jobs a message names.
pub(crate) const MAX_NAMES: usize = 100;

/// Formats a duration in seconds, or in milliseconds if it is shorter than a second.
pub(crate) fn span(span: Duration) -> String {
    let rounded = if span < Duration::from_secs(1) {
        Duration::from_millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
    } else {
        Duration::from_secs(span.as_secs())
    };
    humantime::format_duration(rounded).to_string()
}

/// Returns the names of jobs, in quotes.
pub(crate) fn names(keys: &[Key]) -> String {
    let mut names: Vec<String> = keys.iter().take(MAX_NAMES).map(|key| format!("'{key}'")).collect();
    if keys.len() > MAX_NAMES {
        names.push(format!("and {} more", keys.len() - MAX_NAMES));
    }
    names.join(", ")
}

/// Returns a word as a shell would read it.
pub(crate) fn quote(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_| word.into(), String::from)
}

/// Returns a number with its noun, say `1 attempt` or `3 attempts`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Converts a timestamp. A time that RFC 3339 cannot express becomes the last one that it can.
pub(super) fn system_time(stamp: Timestamp) -> SystemTime {
    // The last second of the year 9999.
    let latest = Duration::from_secs(253_402_300_799);
    UNIX_EPOCH + Duration::from_micros(stamp.micros()).min(latest)
}

/// Formats a time for people: in local time, with its offset from UTC, say `2026-12-17 18:59:56+01`.
pub(crate) fn local_time(stamp: Timestamp) -> String {
    let utc = system_time(stamp);
    let seconds = utc.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let offset = sys::utc_offset(i64::try_from(seconds).unwrap_or_default());
    let distance = Duration::from_secs(offset.unsigned_abs());
    let local = if offset < 0 { utc.checked_sub(distance) } else { utc.checked_add(distance) };
    let time = humantime::format_rfc3339_seconds(local.unwrap_or(utc)).to_string().replace('T', " ");
    let minutes = distance.as_secs() / 60;
    let sign = if offset < 0 { '-' } else { '+' };
    let part = if minutes.is_multiple_of(60) { String::new() } else { format!(":{:02}", minutes % 60) };
    format!("{}{sign}{:02}{part}", time.trim_end_matches('Z'), minutes / 60)
}

/// Returns who holds `key`, as the start of a sentence. `now` is the time of the store.
pub(crate) fn taken(key: &Key, holders: &[Holder], waiting: usize, now: Timestamp) -> String {
    if let Some(paused) = paused(holders, now) {
        return format!("'{key}' is {paused}");
    }
    let Some(first) = holders.first() else {
        if waiting == 0 {
            return format!("'{key}' is taken");
        }
        return format!("'{key}' has {}", count(waiting as u64, "earlier waiter"));
    };
    if first.is_cooling() {
        let left = first.hold_until.map_or(Duration::ZERO, |until| until.since(now));
        return format!(
            "'{key}' stays taken for {} more because of --min-hold, last held by {}",
            span(left),
            first.info
        );
    }
    let others = others(holders);
    let since = span(now.since(first.granted_at));
    let terms = terms(&first.info).map_or_else(String::new, |terms| format!(" [{terms}]"));
    if first.info.runs_on.is_some() {
        return format!("the command of '{key}' has run on as {}{others} for {since}", first.info.with_note());
    }
    format!("'{key}' is held by {}{terms}{others} for {since}", first.info.with_note())
}

/// Returns who holds the keys of a pool, as part of a sentence.
pub(crate) fn all_taken(keys: &[TakenKey]) -> String {
    let mut parts: Vec<String> =
        keys.iter().take(SHOWN).map(|it| taken(&it.key, &it.holders, it.waiting, it.now)).collect();
    if keys.len() > SHOWN {
        parts.push(format!("{} more are taken", keys.len() - SHOWN));
    }
    parts.join("; ")
}

/// Returns the keys of a pool as part of a sentence.
pub(crate) fn any_of(keys: &[Key]) -> String {
    let mut names: Vec<String> = keys.iter().take(SHOWN).map(|key| format!("'{key}'")).collect();
    if keys.len() > SHOWN {
        names.push(format!("{} more", keys.len() - SHOWN));
    }
    names.join(" or ")
}

/// Returns the terms of a request, say `owner pr-7, build 12, first`. Returns `None` if it has none.
fn terms(info: &OwnerInfo) -> Option<String> {
    let Terms { sequence, owner, first, ignore_pause, .. } = info.terms.clone();
    let parts = [
        owner.map(|owner| format!("owner {owner}")),
        sequence.map(|number| format!("build {number}")),
        first.then(|| "first".into()),
        ignore_pause.then(|| "ignores pauses".into()),
    ];
    Some(parts.into_iter().flatten().collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty())
}

/// Returns the cell of a table for the note of a request. Its terms come first.
pub(crate) fn note(info: &OwnerInfo) -> Option<String> {
    match (terms(info), &info.note) {
        (Some(terms), Some(note)) => Some(format!("[{terms}] {note}")),
        (Some(terms), None) => Some(format!("[{terms}]")),
        (None, note) => note.clone(),
    }
}

/// Returns the state of a holder in a table, say `exclusive` or `cooling`.
pub(crate) fn hold_state(hold: &Holder) -> String {
    match (hold.is_cooling(), hold.revoked) {
        _ if hold.info.is_unfinished_pause => "partly paused".into(),
        _ if hold.pause.is_some() => "paused".into(),
        (true, _) => "cooling".into(),
        (_, true) => "revoked".into(),
        _ if hold.info.runs_on.is_some() => "runs on".into(),
        _ => hold.mode.to_string(),
    }
}

/// Returns until when and why a key is paused, as part of a sentence. Returns `None` if it is not paused.
fn paused(holders: &[Holder], now: Timestamp) -> Option<String> {
    let pause = holders.iter().filter(|holder| holder.pause.is_some()).max_by_key(|holder| holder.hold_until)?;
    let left = span(pause.hold_until.map_or(Duration::ZERO, |until| until.since(now)));
    Some(format!("paused for {left} more, by {}", pause.info.with_note()))
}

/// The state of a wait for a key.
pub(crate) struct Wait<'a> {
    /// The key, or those of a pool.
    pub keys: &'a [Key],
    pub waited: Duration,
    /// The number of waiters before this one, if it is known.
    pub ahead: Option<usize>,
}

impl Wait<'_> {
    /// Returns how long dlock has waited, and the place in the queue. `key` says whether to name the key.
    pub(crate) fn describe(&self, key: bool) -> String {
        let waited =
            if self.waited < Duration::from_secs(1) { String::new() } else { format!(" {}", span(self.waited)) };
        let key = if key { format!(" for {}", any_of(self.keys)) } else { String::new() };
        match self.ahead {
            None => format!("waiting{waited}{key}"),
            Some(0) => format!("waiting{waited}{key}, next in line"),
            Some(ahead) => format!("waiting{waited}{key}, {ahead} ahead"),
        }
    }

    /// Returns who holds the key and how the wait goes on, in at most `room` columns if possible.
    ///
    /// Who holds the key comes first, so that it is the last part to be cut. `now` is the time of the store.
    pub(crate) fn describe_with_holders(&self, holders: &[Holder], now: Timestamp, room: usize) -> String {
        let (long, short) = (self.describe(true), self.describe(false));
        if let Some(paused) = paused(holders, now) {
            return fitting([format!("{paused}; {long}"), format!("{paused}; {short}"), paused], room);
        }
        let Some(first) = holders.first() else { return long };
        let OwnerInfo { note, program, .. } = &first.info;
        if first.is_cooling() {
            let left = span(first.hold_until.map_or(Duration::ZERO, |until| until.since(now)));
            let taken = format!("stays taken for {left} more because of --min-hold, last held by {}", first.info);
            return fitting([format!("{taken}; {long}"), format!("{taken}; {short}"), taken], room);
        }
        let who = format!("held by {}", first.info);
        let (since, others) = (span(now.since(first.granted_at)), others(holders));
        let program = program.as_ref().map_or_else(String::new, |program| format!(" {program}"));
        let quoted = note.as_ref().map_or_else(String::new, |note| format!(" '{note}'"));
        // What remains for the note once all else is left out.
        let rest = room.saturating_sub(width(&who) + width(&others) + width(&short) + width("; ''") + 1);
        let cut =
            note.as_ref().filter(|_| rest > 3).map_or_else(String::new, |note| format!(" '{}'", truncate(note, rest)));
        let lines = [
            format!("{who}{program}{quoted}{others} for {since}; {long}"),
            format!("{who}{quoted}{others} for {since}; {short}"),
            format!("{who}{quoted}{others}; {short}"),
            format!("{who}{cut}{others}; {short}"),
            who,
        ];
        fitting(lines, room)
    }
}

/// Returns the first line that is at most `room` columns wide, or the last one.
fn fitting<const N: usize>(lines: [String; N], room: usize) -> String {
    let mut lines = lines.into_iter();
    let last = lines.next_back().unwrap_or_default();
    lines.find(|line| width(line) <= room).unwrap_or(last)
}

/// Returns how many other holders there are, as part of a sentence.
fn others(holders: &[Holder]) -> String {
    match holders.len() {
        0 | 1 => String::new(),
        2 => " and one other".into(),
        more => format!(" and {} others", more - 1),
    }
}

/// Returns why a run did not get the key, say `skipped: held by web3 pid 4121 (alice)`.
pub(crate) fn refusal(run: &RefusedRun) -> String {
    let by = run.by.as_deref().map_or_else(|| "another run".into(), OwnerInfo::with_note);
    let why = match run.skip_reason() {
        SkipReason::Held => format!("held by {by}"),
        SkipReason::Cooling => format!("still taken by --min-hold of {by}"),
        SkipReason::Paused => format!("paused by {by}"),
        SkipReason::Waiters => "others were waiting".into(),
        SkipReason::Done => format!("done by {by}"),
        SkipReason::Attempts => "no attempt was left".into(),
        SkipReason::Dismissed => "its time was dismissed".into(),
        SkipReason::Late => "too late to start".into(),
        SkipReason::Turn => "another host had its turn".into(),
        SkipReason::Superseded => "a newer build was ahead".into(),
        SkipReason::Removed => format!("removed from the queue by {by}"),
        SkipReason::Clock => "its clock is wrong".into(),
        // Only a newer version of dlock may store these.
        other @ (SkipReason::Timeout | SkipReason::Other(_)) => other.name().into(),
    };
    let further = run.info.busy_key.as_ref().map(|key| format!(", at the key '{key}'"));
    format!("skipped: {why}{}", further.unwrap_or_default())
}

/// Reports a success that does not count, because its scheduled time is far ahead of the store's time `now`.
pub(crate) fn report_ignored_success(record: &Record, now: Timestamp) {
    let Some(success) = JobState::of(record, now).ignored_success() else { return };
    log_error!(
        ClockOff,
        "ignoring the success of '{}' for {}, because the clock of the store shows {}; check the clock of {}",
        record.key,
        local_time(success.occurrence.time),
        local_time(now),
        success.end.info.host
    );
}

/// Returns the start of a sentence that says that these keys are held.
pub(crate) fn held(keys: &[Key]) -> String {
    const SHOWN: usize = 3;
    let shown: Vec<String> = keys.iter().take(SHOWN).map(|key| format!("'{key}'")).collect();
    let more = keys.len().saturating_sub(SHOWN);
    match (&shown[..], more) {
        ([key], _) => format!("{key} is"),
        (_, 0) => format!("{} are", shown.join(", ")),
        (_, more) => format!("{} and {more} more are", shown.join(", ")),
    }
}

/// Returns the location of the store if it is the default one, because the user may have meant another one.
pub(crate) fn place(settings: &Settings, store: &dyn Store) -> String {
    if settings.store.from == Origin::Default { format!(" in {}", store.describe()) } else { String::new() }
}

/// Reports that there is nothing to show. Another store may be meant.
pub(crate) fn report_nothing(message: &str) {
    report(MessageCode::NothingToShow, message);
}

/// Reports a result. A user at a terminal always sees the message. Elsewhere it needs `-v`.
pub(crate) fn report(code: MessageCode, message: &str) {
    let level = if Terminal::of(Stream::Stdout).is_some() { log::Level::Warn } else { log::Level::Info };
    log::log!(level, code = code; "{message}");
}

#[cfg(test)]
mod tests {
    use super::span;
    use std::time::Duration;

    #[test]
    fn a_span_is_told_in_seconds_or_if_shorter_in_milliseconds() {
        assert_eq!(span(Duration::from_micros(1_999)), "1ms");
        assert_eq!(span(Duration::from_millis(192_999)), "3m 12s");
    }
}
