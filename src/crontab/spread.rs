//! Chooses the values for `~` in a schedule. The choice depends only on the key, and must never change.

use sha2::{Digest as _, Sha256};

/// The fields that may have `~`, with their highest values.
const FIELDS: [(&str, u32); 2] = [("minute", 59), ("hour", 23)];

/// Returns a schedule with a value in place of each `~`, `LOW~HIGH` and `LOW~HIGH/STEP`.
///
/// Anything else stays, also an invalid range.
pub(crate) fn resolve(schedule: &str, key: &str) -> String {
    let mut fields: Vec<String> = schedule.split(' ').map(String::from).collect();
    for (field, (name, max)) in fields.iter_mut().zip(FIELDS).filter(|(field, _)| field.contains('~')) {
        let [a, b, c, d, ..] = <[u8; 32]>::from(Sha256::digest(format!("{name} {key}")));
        let hash = u32::from_be_bytes([a, b, c, d]);
        let parts = field.split(',').map(|part| choose(part, max, hash).unwrap_or_else(|| part.into()));
        *field = parts.collect::<Vec<_>>().join(",");
    }
    fields.join(" ")
}

/// Returns `None` unless the `part` of a list is a valid range with `~`.
fn choose(part: &str, max: u32, hash: u32) -> Option<String> {
    let (range, step) = match part.split_once('/') {
        Some((range, step)) => (range, Some(step.parse::<u32>().ok().filter(|step| (1..=max + 1).contains(step))?)),
        None => (part, None),
    };
    let (low, high) = range.split_once('~')?;
    let number = |text: &str, default| if text.is_empty() { Some(default) } else { text.parse().ok() };
    let low = number(low, 0)?;
    let high = number(high, max).filter(|high| (low..=max).contains(high))?;
    let count = high - low + 1;
    Some(match step {
        Some(step) => format!("{}-{high}/{step}", low + hash % step.min(count)),
        None => (low + hash % count).to_string(),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::resolve;

    #[test]
    fn the_values_are_the_same_in_all_versions() {
        for (schedule, key, resolved) in [
            ("~ 3 * * *", "backup", "45 3 * * *"),
            ("~ ~ * * 1", "rotate@web1", "0 23 * * 1"),
            ("~29,30~ 1~5 * * *", "sync", "18,48 1 * * *"),
            ("~/15 * * * *", "sync", "3-59/15 * * * *"),
        ] {
            assert_eq!(resolve(schedule, key), resolved);
        }
    }

    #[test]
    fn the_keys_use_all_values_of_a_range_and_no_other() {
        let minute = |number| resolve("10~19 * * * *", &format!("job@web{number}"));
        let expected: BTreeSet<_> = (10..20).map(|minute| format!("{minute} * * * *")).collect();
        assert_eq!((0..200).map(minute).collect::<BTreeSet<_>>(), expected);
    }

    #[test]
    fn an_invalid_range_stays_for_the_error() {
        for schedule in ["30~10 * * * *", "0~60 * * * *", "0 ~24 * * *", "~/0 * * * *", "~~ * * * *", "0 0 ~ * *"] {
            assert_eq!(resolve(schedule, "k"), schedule);
        }
    }
}
