//! The names under which a server stores the data of dlock, and their slots in a cluster.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::{RedisStore, slot};
use crate::model::Key;

/// The characters of a key that are percent-encoded in names.
///
/// A cluster hashes the part of a name between braces, so that part must contain none.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'{').add(b'}').add(b'%');

impl RedisStore {
    /// Returns the name under which the server stores a part of a key's data.
    pub(super) fn part_name(&self, key: &Key, part: &str) -> String {
        format!("{}:{{{}}}:{part}", self.address.prefix, tag(key))
    }

    /// Returns the slot that has all of a key's data.
    pub(super) fn slot(&self, key: &Key) -> u16 {
        if self.router.cluster().is_some() { slot::of(&tag(key)) } else { 0 }
    }

    /// Returns the name of the index of all keys of a slot.
    ///
    /// A script can only use names of one slot, so each slot has its own index.
    pub(super) fn index_name(&self, slot: u16) -> String {
        self.slot_part_name(slot, "index")
    }

    /// Returns the name of the index of the keys of a slot that are held or waited for.
    ///
    /// That index has no TTL, so no server evicts it under a `volatile-*` policy.
    pub(super) fn in_use_name(&self, slot: u16) -> String {
        self.slot_part_name(slot, "in_use")
    }

    /// Returns the name of a part that all keys of a slot share.
    fn slot_part_name(&self, slot: u16, part: &str) -> String {
        if self.router.cluster().is_some() {
            format!("{}:{part}:{{{}}}", self.address.prefix, slot::tag(slot))
        } else {
            format!("{}:{part}", self.address.prefix)
        }
    }

    /// Returns the name of the hash in which a voter stores facts about itself.
    pub(super) fn voter_name(&self) -> String {
        format!("{}:node", self.address.prefix)
    }
}

/// Returns the part of a key's names between the braces.
fn tag(key: &Key) -> String {
    utf8_percent_encode(key.as_str(), ESCAPED).to_string()
}
