//! The time zone of a schedule.

use jiff::tz::{self, TimeZone};

use crate::os::zone_files;

/// A time zone with the name that users see.
#[derive(Clone, Debug)]
pub(crate) struct Zone {
    pub(crate) name: String,
    pub(crate) rules: TimeZone,
}

impl Zone {
    /// Returns the zone with this name, or `None` if this machine does not have it.
    pub(crate) fn named(name: &str) -> Option<Self> {
        // UTC needs no file.
        let is_utc = ["UTC", "Etc/UTC"].iter().any(|utc| utc.eq_ignore_ascii_case(name));
        let rules = if is_utc { TimeZone::UTC } else { zone_files::load(name)? };
        Some(Self { name: rules.iana_name().unwrap_or(name).to_owned(), rules })
    }

    /// Returns the zone with this name, or that of a rule as in `TZ`, such as `JST-9`.
    pub(crate) fn named_or_rule(name: &str) -> Option<Self> {
        Self::named(name).or_else(|| Some(Self { name: name.into(), rules: TimeZone::posix(name).ok()? }))
    }

    /// Returns a zone that is always this many seconds ahead of UTC.
    pub(super) fn fixed(name: &str, utc_offset: i32) -> Option<Self> {
        Some(Self { name: name.into(), rules: TimeZone::fixed(tz::Offset::from_seconds(utc_offset).ok()?) })
    }
}
