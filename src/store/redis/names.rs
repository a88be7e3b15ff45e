//! The names under which a server stores the data of dlock, and their slots in a cluster.
//!
//! Each name belongs to one slot, and each slot to one server at a time. Source: "Redis cluster specification".

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::RedisStore;
use crate::model::Key;

/// The characters of a key that are percent-encoded in names.
///
/// A cluster hashes the part of a name between braces, so that part must contain none.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'{').add(b'}').add(b'%');

/// The number of slots. A slot is the lower 14 bits of a CRC.
pub(super) const SLOTS: u16 = 1 << LETTER_CHANGES.len();

/// The slot of `@@@@`, and the change of the letters for each bit of the slot.
///
/// A tag has four letters from `@` to `O`. Each of them encodes four bits, the first letter the highest ones. A CRC is
/// linear: each of its bits is the XOR of some bits of the text, and the other way around.
const BASE_SLOT: u16 = 0x3639;
const LETTER_CHANGES: [u16; 14] =
    [0x1AFA, 0x06ED, 0x277B, 0x110C, 0x2A91, 0x39C0, 0x1F63, 0x277F, 0x1104, 0x2208, 0x1BEA, 0x04CD, 0x233B, 0x198C];

impl RedisStore {
    /// Returns the name under which the server stores a part of a key's data.
    pub(super) fn part_name(&self, key: &Key, part: &str) -> String {
        format!("{}:{{{}}}:{part}", self.address.prefix, tag(key))
    }

    /// Returns the slot that has all of a key's data.
    pub(super) fn slot(&self, key: &Key) -> u16 {
        if self.router.cluster().is_some() { slot_of(&tag(key)) } else { 0 }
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

    /// Returns the name of the hash in which a server notes its present life. `home` is its lowest slot.
    pub(super) fn server_name(&self, home: u16) -> String {
        self.slot_part_name(home, "server")
    }

    /// Returns the name of a part that all keys of a slot share.
    fn slot_part_name(&self, slot: u16, part: &str) -> String {
        if self.router.cluster().is_some() {
            format!("{}:{part}:{{{}}}", self.address.prefix, tag_of_slot(slot))
        } else {
            format!("{}:{part}", self.address.prefix)
        }
    }

    /// Returns the name of the hash in which a node of a ring stores the node list.
    pub(super) fn ring_name(&self) -> String {
        format!("{}:ring", self.address.prefix)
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

/// Returns the slot of a tag, the text between the braces of a name. It comes from the tag's CRC-16/XMODEM.
fn slot_of(tag: &str) -> u16 {
    let step = |crc: u16, byte: u8| {
        (0..8).fold(crc ^ u16::from(byte) << 8, |crc, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 })
    };
    tag.bytes().fold(0, step) % SLOTS
}

/// Returns a tag that belongs to a slot.
fn tag_of_slot(slot: u16) -> String {
    let changes = LETTER_CHANGES.iter().enumerate().filter(|(bit, _)| (slot ^ BASE_SLOT) >> bit & 1 == 1);
    let letters = changes.fold(0, |letters, (_, change)| letters ^ change);
    [12, 8, 4, 0].iter().filter_map(|place| char::from_u32(u32::from('@') + u32::from(letters >> place & 15))).collect()
}

#[cfg(test)]
mod tests {
    use super::{SLOTS, slot_of, tag_of_slot};

    #[test]
    fn slots_match_the_specification() {
        // The specification's test vector is 0x31C3 for "123456789". The others are replies of CLUSTER KEYSLOT.
        for (text, slot) in [("123456789", 0x31C3), ("foo", 12_182), ("user1000", 3_443), ("", 0)] {
            assert_eq!(slot_of(text), slot % SLOTS, "{text}");
        }
    }

    #[test]
    fn every_slot_has_a_tag() {
        for slot in 0..SLOTS {
            let tag = tag_of_slot(slot);
            assert_eq!(slot_of(&tag), slot, "{tag}");
            assert!(tag.len() == 4 && tag.bytes().all(|byte| (b'@'..=b'O').contains(&byte)), "{tag}");
        }
    }
}
