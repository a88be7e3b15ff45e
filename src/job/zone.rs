//! The time zone of a schedule.

use std::sync::OnceLock;

use jiff::tz::{self, TimeZone};

/// Tells whether the file of the zone with a name may be read.
static MAY_READ: OnceLock<fn(&str) -> bool> = OnceLock::new();

/// A time zone with the name that users see.
///
/// Do not compare `rules` with `==`. That links a table of all zones, whose 1,200 relocations slow down each start of dlock.
#[derive(Clone, Debug)]
pub(crate) struct Zone {
    pub(crate) name: String,
    pub(crate) rules: TimeZone,
}

impl Zone {
    /// Makes each zone that does not pass this check unknown. A stored schedule can name any zone.
    pub(crate) fn check_files_with(may_read: fn(&str) -> bool) {
        MAY_READ.get_or_init(|| may_read);
    }

    /// Returns the zone with this name, or `None` if this machine does not have it.
    pub(crate) fn named(name: &str) -> Option<Self> {
        // UTC needs no file.
        let is_utc = ["UTC", "Etc/UTC"].iter().any(|utc| utc.eq_ignore_ascii_case(name));
        if !is_utc && MAY_READ.get().is_some_and(|may_read| !may_read(name)) {
            return None;
        }
        let rules =
            if is_utc { TimeZone::UTC } else { TimeZone::get(name).ok().filter(|rules| !rules.is_unknown())? };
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
