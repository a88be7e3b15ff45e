//! Pauses: for a time, keys are not granted, although their present holders may finish.
//!
//! A paused key has one more holder without levels, like a key that is cooling. So versions of dlock that do not know
//! pauses keep out, too. The record of [`Key::pauses`] has such a holder for each pause that is in force. It is there for
//! the keys that have no record yet: the first client that is granted such a key finds the pause there.

use std::time::Duration;

use super::fields::Unknown;
use super::{
    Clock, Event, EventKind, Fence, Holder, Key, LeaseId, LevelId, Mode, OwnerInfo, Record, Released, Timestamp,
};

/// A request to grant no key that matches a pattern.
#[derive(Clone, Debug, PartialEq)]
pub struct Pause {
    /// The id of the pause, which is the same in all records.
    pub lease: LeaseId,
    /// When the pause began. It serves as the fence of the additional holder, which has to be the same on all nodes.
    pub since: Timestamp,
    /// The keys that are paused. `*` stands for any text.
    pub pattern: String,
    /// The remaining duration of the pause.
    pub left: Duration,
    /// The user who paused the keys.
    pub info: OwnerInfo,
}

impl Record {
    /// Keeps the key from being granted during the pause. If it is paused already, this changes the end and the user.
    ///
    /// `instead_of` is a level that was granted the key by mistake, because its client did not know of the pause.
    pub fn pause(&mut self, clock: &dyn Clock, pause: &Pause, instead_of: Option<LevelId>) {
        self.prune(clock, None);
        let now = clock.now();
        if let Some(level) = instead_of {
            self.take_back(level);
            let leaves_no_event =
                self.hold(level).is_some_and(|holder| holder.ending.is_none() && self.is_last_event(holder));
            let is_freed = self.remove_level(now, level, None, true) == Released::Freed;
            if let Some(event) = self.events.back_mut().filter(|_| is_freed && !leaves_no_event) {
                event.withdrawn = true;
            }
        }
        let until = Some(now.after(pause.left));
        let known = self.holders.iter().position(|holder| holder.lease == pause.lease);
        let at = known.unwrap_or_else(|| {
            let holder = Holder {
                lease: pause.lease,
                mode: Mode::Exclusive,
                levels: Vec::new(),
                fence: Fence(pause.since.micros()),
                granted_at: now,
                asked_at: now,
                hold_until: until,
                attended: false,
                revoked: false,
                info: pause.info.clone(),
                pause: Some(pause.pattern.clone()),
                ending: None,
                slot: None,
                sequence_before: None,
                entered: false,
                unknown: Unknown::new(),
            };
            // Redis has the holders in the order of their fences.
            let at = self.holders.partition_point(|other| other.fence <= holder.fence);
            self.holders.insert(at, holder);
            at
        });
        let holder = &mut self.holders[at];
        holder.hold_until = until;
        // A client that found the pause in the list may repeat it.
        if known.is_none() || holder.info != pause.info {
            holder.info = pause.info.clone();
            let event = holder.event(EventKind::Paused, now, pause.left, None);
            self.push_intervention(event);
        }
        self.pauses_seen = true;
        self.offer(now);
    }

    /// Returns whether a pause may include the key although this record does not say so.
    pub(crate) fn may_miss_pauses(&self) -> bool {
        !self.pauses_seen && self.key != Key::pauses()
    }

    /// Returns the last time that a pause was begun, changed or ended for this key.
    pub(crate) fn last_intervention(&self, pause: LeaseId) -> Option<&Event> {
        let short = pause.short();
        self.interventions.iter().rfind(|event| event.lease == short)
    }

    /// Returns whether the key was taken out of a pause.
    pub(crate) fn was_resumed(&self, pause: LeaseId) -> bool {
        self.last_intervention(pause).is_some_and(|event| event.kind == EventKind::Resumed)
    }

    /// Returns the additional holders of a paused key, one for each pause.
    pub fn pauses(&self) -> impl Iterator<Item = &Holder> {
        self.holders.iter().filter(|holder| holder.pause.is_some())
    }
}

impl Holder {
    /// Returns the pause that this holder stands for, as it applies at the time `now`.
    pub(crate) fn as_pause(&self, now: Timestamp) -> Option<Pause> {
        Some(Pause {
            lease: self.lease,
            since: Timestamp::from_micros(self.fence.0),
            pattern: self.pause.clone()?,
            left: self.hold_until?.since(now),
            info: self.info.clone(),
        })
    }
}

/// Returns whether a pattern describes a key. `*` stands for any text, and all other characters for themselves.
#[must_use]
pub fn matches(pattern: &str, key: &Key) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = parts.next().and_then(|first| key.as_str().strip_prefix(first)) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::matches;
    use crate::model::Key;

    #[test]
    fn a_star_stands_for_any_text() {
        let key = Key::parse("nightly/report/é").expect("a key");
        for pattern in ["*", "nightly/*", "*é", "n*/*", "nightly/report/é", "*report*", "**", "nightly/report/é*"] {
            assert!(matches(pattern, &key), "{pattern}");
        }
        for pattern in ["nightly", "nightly/", "*report", "*/é/*", "nightly/report/é*é", "Nightly/*", "?*", ""] {
            assert!(!matches(pattern, &key), "{pattern}");
        }
    }
}
