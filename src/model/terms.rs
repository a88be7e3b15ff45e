//! The terms of a request: its build number, the name of its owner, and its rights in the queue.

use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::fields::Unknown;
use super::owner::Build;
use super::participants::{Holder, Waiter};
use super::{AcquireRequest, LevelId, Timestamp};

/// How the terms begin in JSON. Quotes in strings are escaped, so no text of a user looks like this.
pub(super) const TERMS_START: &str = r#""terms":{"#;

/// What a request demands besides its mode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a stored field")]
pub struct Terms {
    /// The number of the build. A request is refused if a higher one waits for the key, or has got it.
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "write_digits",
        deserialize_with = "read_digits"
    )]
    pub(crate) sequence: Option<u64>,
    /// Whether the build still needs another key. Its number then counts only from a re-entry without this term.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) tentative: bool,
    /// The name of the owner. No two holders of a key have the same one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<String>,
    /// The ttl in milliseconds of a lease that belongs to its owner, and not to one run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_ms: Option<u64>,
    /// Whether the request queues ahead of all that lack this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) first: bool,
    /// Whether the request passes a pause, and the waiters that the pause keeps out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ignore_pause: bool,
    /// Whether the request goes first in the queue, and asks the holders to stop. It has `first`, too, for older versions.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) replace: bool,
    /// The time from which holders are not replaced; see [`Record::is_for_time_before`](super::Record::is_for_time_before).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) spares_since: Option<Timestamp>,
    /// Whether the request is that of a nested run, which takes turns with the runs that are not around it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) nested: bool,
    /// The levels around a nested run. It enters the lease of an owner only while one of them is there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) inside: Vec<LevelId>,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

/// Writes a number as text, since the script of Redis would round it.
#[expect(clippy::ref_option, reason = "serde passes a reference")]
fn write_digits<S: Serializer>(number: &Option<u64>, serializer: S) -> Result<S::Ok, S::Error> {
    number.map(|number| number.to_string()).serialize(serializer)
}

fn read_digits<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    String::deserialize(deserializer)?.parse().map(Some).map_err(de::Error::custom)
}

impl Terms {
    /// Returns whether the request has no terms, not even those of a newer version.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the ttl of a lease that belongs to its owner.
    pub(crate) fn ttl(&self) -> Option<Duration> {
        self.ttl_ms.map(Duration::from_millis)
    }

    /// Returns the build number that counts for the key once the request is granted.
    pub(crate) fn counted_sequence(&self) -> Option<u64> {
        self.sequence.filter(|_| !self.tentative)
    }

    /// Returns whether a re-entry with these terms is that of a run into the lease of its owner.
    pub(crate) const fn is_step(&self) -> bool {
        self.owner.is_some() && self.ttl_ms.is_none()
    }

    /// Returns whether a re-entry with these terms starts a command.
    pub(crate) const fn is_inner_run(&self) -> bool {
        self.nested || self.is_step()
    }

    /// Returns the rank of a waiter while the key is paused. A lower rank stands further ahead.
    pub(super) const fn rank_in_pause(&self) -> u8 {
        match (self.ignore_pause, self.first) {
            (true, true) => 0,
            (true, false) => 1,
            (false, _) => 2,
        }
    }
}

impl AcquireRequest {
    /// Returns the terms of the request.
    pub(crate) const fn terms(&self) -> &Terms {
        &self.info.terms
    }
}

impl Waiter {
    /// Returns whether the waiter has any terms. Such a waiter stays in the record, however long the queue is.
    pub(crate) fn has_terms(&self) -> bool {
        self.info.may_contain(TERMS_START) && !self.info.terms.is_empty()
    }

    /// Returns the terms of the waiter. Most waiters have none, and their `info` is not parsed for that.
    pub(crate) fn terms(&self) -> &Terms {
        static NONE: LazyLock<Terms> = LazyLock::new(Terms::default);
        if self.info.may_contain(TERMS_START) { &self.info.terms } else { &NONE }
    }
}

impl Holder {
    /// Returns the terms of the holder.
    pub(crate) const fn terms(&self) -> &Terms {
        &self.info.terms
    }

    /// Returns the build that uses the lease: that of the step inside, or else the one that has acquired it.
    pub(super) fn build(&self) -> Option<Build> {
        match self.steps().find_map(|step| step.sequence) {
            Some(number) => Some(Build { main: None, number }),
            None => self.info.build(),
        }
    }

    /// Returns whether a keeper holds this lease for a script.
    pub(crate) const fn has_keeper(&self) -> bool {
        self.info.has_keeper
    }

    /// Returns whether this lease belongs to `owner`, who has not given it up. Runs with that name may enter it.
    pub(crate) fn belongs_to(&self, owner: &str) -> bool {
        let terms = self.terms();
        terms.owner.as_deref() == Some(owner) && terms.ttl_ms.is_some() && self.has_first_level() && !self.revoked
    }

    /// Returns whether a request with these terms may enter this lease, if it fits.
    pub(super) fn is_open_to(&self, terms: &Terms) -> bool {
        if self.is_cooling() || self.revoked {
            return false;
        }
        // The lease of an owner outlasts the step that has started a nested run.
        let needs_step = self.terms().ttl_ms.is_some() && !terms.inside.is_empty();
        let is_inside = !needs_step || self.levels.iter().any(|level| terms.inside.contains(&level.id));
        is_inside && terms.owner.as_deref().is_none_or(|owner| self.belongs_to(owner))
    }

    /// Returns whether this holder keeps out a request with these terms in any mode.
    pub(crate) fn excludes(&self, terms: &Terms) -> bool {
        if self.pause.is_some() {
            return !terms.ignore_pause;
        }
        terms.replace && self.revoked || terms.owner.is_some() && self.terms().owner == terms.owner
    }
}
