//! Proposes a time zone for a name that is unknown. A name that only looks alike may be hours off.

use jiff::tz;

use super::spelling::nearest;

/// The length of the longest abbreviation, such as `CEST`. One letter tells `IST` from `EST`.
const LONGEST_ABBREVIATION: usize = 4;

/// Returns the end of the error about the unknown zone `name`.
pub(super) fn hint(name: &str) -> String {
    let hint = if name.contains(|letter: char| letter.is_ascii_digit()) { for_offset(name) } else { for_place(name) };
    hint.unwrap_or_else(|| "use a name such as 'Europe/Berlin' or 'UTC'".into())
}

/// Returns a warning if a zone of `TZ` or `CRON_TZ` looks like an offset. POSIX gives it the opposite sign.
pub(super) fn reversed_rule(name: &str) -> Option<String> {
    let hours = hours_ahead(name).filter(|hours| *hours != 0)?;
    Some(format!(
        "the time zone '{name}' is {:+03}:00, because POSIX reverses the sign; use a name such as 'Europe/Berlin'",
        -hours
    ))
}

fn for_place(name: &str) -> Option<String> {
    let known: Vec<String> = tz::db().available().map(|known| known.to_string()).collect();
    let places = || known.iter().map(String::as_str).filter(|known| !known.contains("GMT+") && !known.contains("GMT-"));
    let is_city = |known: &&str| known.rsplit('/').next().is_some_and(|city| city.eq_ignore_ascii_case(name));
    let similar = || nearest(name, places()).filter(|_| name.len() > LONGEST_ABBREVIATION);
    places().find(is_city).or_else(similar).map(|known| format!("did you mean '{known}'?"))
}

/// Proposes the zone that always has an offset. Such zones exist for whole hours, and their names have the opposite sign.
fn for_offset(name: &str) -> Option<String> {
    let hours = hours_ahead(name)?;
    if hours == 0 {
        return Some("did you mean 'UTC'?".into());
    }
    let zone = format!("Etc/GMT{:+}", -hours);
    tz::db().get(&zone).ok()?;
    Some(format!(
        "did you mean '{zone}'? It is {hours:+03}:00 all year, because such names have the opposite sign; \
         for daylight saving time, use a name such as 'Europe/Berlin'"
    ))
}

/// Parses an offset such as `GMT+2`, `UTC-05:00` or `+0200`. Returns `None` unless it is a whole number of hours.
fn hours_ahead(name: &str) -> Option<i16> {
    let text = name.to_ascii_uppercase().replace(' ', "").replace('\u{2212}', "-");
    let (base, digits) = text.split_once(['+', '-'])?;
    if !["", "GMT", "UTC", "UT"].contains(&base) {
        return None;
    }
    let hours = digits.strip_suffix(":00").or_else(|| digits.strip_suffix("00").filter(|hours| !hours.is_empty()));
    let hours = i16::from(hours.unwrap_or(digits).parse::<u8>().ok()?);
    Some(if text.contains('-') { -hours } else { hours })
}
