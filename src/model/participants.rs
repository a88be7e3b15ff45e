//! The holders and the waiters in a record. The rules for the format in `record.rs` apply to them, too.

use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::owner::{Build, TERMS_START};
use super::{CommandExit, Event, EventKind, Fence, Lazy, LeaseId, LevelId, Mode, OwnerInfo, Terms, Ticket, Timestamp};

/// A lease that holds a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Holder {
    /// The lease id.
    pub lease: LeaseId,
    /// How the key is held.
    pub mode: Mode,
    /// The levels of re-entry that have not ended.
    pub levels: Vec<Level>,
    /// The fencing token of the lease.
    pub fence: Fence,
    /// When the key was granted.
    pub granted_at: Timestamp,
    /// When the holder requested the key.
    pub asked_at: Timestamp,
    /// The end of the minimum hold time. The key stays taken until then, even if the holder releases it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold_until: Option<Timestamp>,
    /// Whether a `dlock run` watches this lease and can be told to stop its command.
    pub attended: bool,
    /// Whether the holder was asked to release the lease.
    pub revoked: bool,
    /// The process and the user that hold the lease.
    pub info: OwnerInfo,
    /// The pattern of the keys that are paused, if this is no lease but a pause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<String>,
    /// How the outermost run has ended, while nested ones go on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ending: Option<CommandExit>,
    /// The number of its slot, from 1. Older versions assign none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) slot: Option<u32>,
    /// The build number of the key before a grant to a build, or before its last step. It applies again if the grant is taken back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sequence_before: Option<u64>,
    /// Whether the lease is attended only because a run is inside.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) entered: bool,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

/// One level of re-entry into a lease.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Level {
    /// The id of the level.
    pub id: LevelId,
    /// Its ticket.
    pub ticket: Ticket,
    /// When the level expires unless it is renewed. `None` if the store itself sees whether the holder is alive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// The run that has entered the lease of its owner with this level. Older versions note none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) step: Option<Box<Step>>,
    /// The run that has entered the lease with this level. Version 0.7.0 notes none, nor does a quorum when it restores a level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) run: Option<Box<InnerRun>>,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

/// A run inside the lease of its owner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Step {
    /// Its own fencing token.
    pub(crate) fence: Fence,
    /// See [`OwnerInfo::process`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) process: Option<String>,
    /// Its build number. On Redis the stored name decides the type, and that in [`Terms`] is text.
    #[serde(rename = "build_number", default, skip_serializing_if = "Option::is_none")]
    pub(super) sequence: Option<u64>,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

/// A process that waits for a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Waiter {
    /// The id of the requested lease and of its first level.
    pub lease: LeaseId,
    /// The requested mode.
    pub mode: Mode,
    /// Its ticket.
    pub ticket: Ticket,
    /// When the waiter requested the key.
    pub asked_at: Timestamp,
    /// When the waiter expires unless it sends another liveness signal. `None` if the store itself sees whether it is
    /// alive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// Since when the waiter could have taken the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offered_at: Option<Timestamp>,
    /// The process and the user that wait.
    pub info: Lazy<OwnerInfo>,
    /// Whether the waiter needs no usual notification of its turn. The meaning depends on the store:
    ///
    /// - etcd: the waiter reads the record from the offer of the key, so an offer to it may contain the record.
    /// - PostgreSQL: the waiter polls the record while a very long queue moves quickly, so it needs no notification then.
    ///
    /// Other stores do not set it. Version 0.7.0 reads both meanings under this name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_offer: bool,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

impl Level {
    pub(super) fn new(id: LevelId, ticket: Ticket, until: Option<Timestamp>) -> Self {
        Self { id, ticket, until, step: None, run: None, unknown: Unknown::new() }
    }

    pub(super) fn is_shared(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.shared)
    }
}

impl Holder {
    /// Returns whether the holder has released the key, which stays taken until [`Holder::hold_until`].
    #[must_use]
    pub fn is_cooling(&self) -> bool {
        self.levels.is_empty()
    }

    /// Returns whether the client that has acquired the lease has neither released it nor let it expire.
    pub(crate) fn has_first_level(&self) -> bool {
        self.levels.iter().any(|level| level.id == self.lease)
    }

    /// Returns whether the lease has its first level and no other.
    pub(crate) fn is_unentered(&self) -> bool {
        self.levels.len() == 1 && self.has_first_level()
    }

    /// Returns whether a `dlock run` has acquired this lease.
    pub(crate) fn is_of_run(&self) -> bool {
        self.attended && !self.entered && !self.has_keeper()
    }

    /// Returns whether the client that has acquired the lease has released it, while runs inside go on.
    pub(crate) const fn was_released(&self) -> bool {
        self.ending.is_some()
    }

    /// Returns the runs that have entered the lease for its owner: one, or none.
    pub(crate) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.levels.iter().filter_map(|level| level.step.as_deref())
    }

    /// Removes levels. When the last run leaves the lease of a script, an unlock that has waited for it takes effect.
    ///
    /// Returns whether a step has ended. That raises the fence, like the end of a lease.
    pub(super) fn retain_levels(&mut self, stays: impl FnMut(&Level) -> bool) -> bool {
        let steps = self.steps().count();
        self.levels.retain(stays);
        if self.entered && self.levels.iter().all(|level| level.id == self.lease) {
            (self.attended, self.entered) = (false, false);
            if self.revoked {
                self.levels.clear();
            }
        }
        self.steps().count() < steps
    }

    /// Returns when the lease ends unless it is renewed.
    ///
    /// Returns `None` if the store itself sees whether the holder of one of its levels is alive.
    #[must_use]
    pub fn ends_at(&self) -> Option<Timestamp> {
        // The level of an owner whose lease is revoked ends with the last run inside.
        let levels = self.levels.iter().filter(|level| !(self.entered && self.revoked && level.id == self.lease));
        let last = levels.map(|level| level.until).try_fold(None, |last, until| until.map(|u| last.max(Some(u))));
        // The minimum hold time does not apply to a revoked lease: the next waiter gets the key at once.
        last.map_or_default(|last| last.max(self.hold_until.filter(|_| !self.revoked)))
    }

    pub(super) fn event(
        &self,
        kind: EventKind,
        at: Timestamp,
        duration: Duration,
        ending: Option<CommandExit>,
    ) -> Event {
        Event {
            at,
            kind,
            lease: self.lease.short(),
            fence: self.fence,
            info: self.info.without_process(),
            micros: u64::try_from(duration.as_micros()).unwrap_or(u64::MAX),
            ending,
            by: None,
            withdrawn: false,
            secondary: false,
            unknown: Unknown::new(),
        }
    }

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

/// A run that has entered a lease.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct InnerRun {
    /// Its process and its terms.
    pub(crate) info: OwnerInfo,
    /// Whether other shared runs may be inside beside it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) shared: bool,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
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
