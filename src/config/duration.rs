//! Parses durations like `30s` or `1h 30m` from options and config files.

use std::time::Duration;

use crate::codes::log_warn;
use crate::exit::ExitError;

/// The longest duration that is accepted.
const MAX_DURATION: Duration = Duration::from_hours(100 * 365 * 24);

/// The shortest ttl. A heartbeat interval must be longer than the pauses of a loaded machine.
const MIN_TTL: Duration = Duration::from_millis(500);

/// The longest time of `--once-per`. Redis keeps free keys for so long.
pub(crate) const MAX_PERIOD: Duration = Duration::from_hours(30 * 24);

/// Parses a duration: either the format of humantime, or a plain number of seconds.
///
/// # Errors
/// An [`ExitError`] with code 64 that names `option`.
pub(crate) fn parse_duration(option: &str, text: &str) -> Result<Duration, ExitError> {
    parse(option, text).map_err(ExitError::usage)
}

/// Parses the duration of the option or setting `name`. The error names it, too.
fn parse(name: &str, text: &str) -> Result<Duration, String> {
    if text.contains("://") {
        return Err(format!(
            "{name} must be a span of time like '30s' or '1h 30m', not a URL; use --store to name a store"
        ));
    }
    let invalid = |why: &str| format!("{name} '{text}' is not a span of time like '30s' or '1h 30m': {why}");
    let trimmed = text.trim();
    let is_number = !trimmed.is_empty() && trimmed.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let duration = if is_number {
        let seconds = trimmed.parse::<f64>().map_err(|_| invalid("it is not a number"))?;
        Duration::try_from_secs_f64(seconds).map_err(|_| invalid("it is too long"))?
    } else if trimmed.starts_with('-') {
        return Err(invalid("it is negative"));
    } else {
        // Case does not matter, except for 'M', which means months.
        let duration = humantime::parse_duration(trimmed)
            .or_else(|error| humantime::parse_duration(&trimmed.to_lowercase()).map_err(|_| error));
        duration.map_err(|error| invalid(&error.to_string()))?
    };
    if duration > MAX_DURATION {
        return Err(invalid("it is longer than a hundred years"));
    }
    if let Some(ambiguity) = ambiguity(trimmed, duration) {
        log_warn!(AmbiguousDuration, "{name} '{trimmed}' is {ambiguity}");
    }
    Ok(duration)
}

/// Returns how dlock reads a duration if the user may have meant another one.
fn ambiguity(text: &str, duration: Duration) -> Option<String> {
    let shown = humantime::format_duration(duration);
    let months = text.match_indices('M').find_map(|(index, _)| {
        let is_unit = !text[index + 1..].starts_with(|next: char| next.is_alphabetic());
        let before = text[..index].trim_end();
        let digits = before.len() - before.trim_end_matches(|c: char| c.is_ascii_digit()).len();
        (is_unit && digits > 0).then(|| &before[before.len() - digits..])
    });
    if let Some(count) = months {
        return Some(format!("{count} months; {count} minutes are '{count}m'"));
    }
    // Some countries write a thousand as 1.000.
    let grouped = text.split_once('.').is_some_and(|(whole, part)| {
        !whole.is_empty()
            && !whole.starts_with('0')
            && whole.len() < 4
            && part.len() == 3
            && part.bytes().all(|byte| byte.is_ascii_digit())
    });
    grouped.then(|| format!("{shown}, and not {} seconds", text.replace('.', "")))
}

/// Returns whether a limit for a job is a plain number of seconds that is probably meant in minutes or hours.
pub(super) fn lacks_unit(text: &str) -> bool {
    let duration = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    // Zero is the same in each unit, and an ambiguous number has its own warning.
    let duration = duration.filter(|duration| !duration.is_zero());
    duration.is_some_and(|duration| duration < Duration::from_secs(60) && ambiguity(text, duration).is_none())
}

/// Parses a duration that must be longer than zero.
pub(crate) fn positive(name: &str, text: &str) -> Result<Duration, String> {
    let duration = parse(name, text)?;
    if duration.is_zero() { Err(format!("{name} must be more than 0")) } else { Ok(duration) }
}

/// Parses a ttl and checks its minimum.
pub(super) fn parse_ttl(name: &str, text: &str) -> Result<Duration, String> {
    let ttl = positive(name, text)?;
    if ttl < MIN_TTL { Err(format!("{name} must be at least 500ms")) } else { Ok(ttl) }
}

/// Parses the time of `--once-per`.
pub(super) fn parse_period(name: &str, text: &str) -> Result<Duration, String> {
    let period = positive(name, text)?;
    if period > MAX_PERIOD {
        Err(format!("{name} must be at most 30d, because stores forget free keys after that time"))
    } else {
        Ok(period)
    }
}

#[cfg(test)]
mod tests {
    use super::{ambiguity, parse_duration};
    use std::time::Duration;

    #[test]
    fn a_span_is_read_as_humantime_reads_it_or_as_seconds() {
        let read = |text| parse_duration("--wait", text).ok();
        assert_eq!(read("0"), Some(Duration::ZERO));
        assert_eq!(read("1.5"), Some(Duration::from_millis(1500)));
        assert_eq!(read("1h 30m"), Some(Duration::from_mins(90)));
        assert_eq!(read("5 Min"), Some(Duration::from_secs(300)));
        assert_eq!(read("30S"), Some(Duration::from_secs(30)));
        assert_eq!(read(" 30 "), Some(Duration::from_secs(30)));
        for text in
            ["", "-1", "-1s", "1.2.3", ".", "1e9", "nan", "inf", "99999999999999999999999", "101years", "5 parsecs"]
        {
            assert_eq!(read(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_span_that_may_be_a_mistake_is_doubted() {
        let ambiguity = |text: &str| ambiguity(text, parse_duration("--ttl", text).expect(text));
        assert_eq!(ambiguity("5M").as_deref(), Some("5 months; 5 minutes are '5m'"));
        assert_eq!(ambiguity("1h 10 M").as_deref(), Some("10 months; 10 minutes are '10m'"));
        assert_eq!(ambiguity("0.500"), None);
        assert_eq!(ambiguity("3.600").as_deref(), Some("3s 600ms, and not 3600 seconds"));
        for text in ["5m", "5 Min", "5 Months", "3.6", "3.6000", "1.5", "0.25"] {
            assert_eq!(ambiguity(text), None, "{text}");
        }
    }
}
