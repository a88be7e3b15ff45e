//! Parses and validates the names of locks.

use std::fmt;

use serde::{Deserialize, Serialize};

const ID_KEYS: [&str; 3] = ["dlock:id", "dlock:id:ring", "dlock:id:quorum"];
const ID_COPY_PREFIX: &str = "dlock:id:";

/// The number of copies of the id in a cluster. With 30 masters, each has one with a chance of 98 %.
#[cfg(feature = "redis")]
const ID_COPIES: usize = 127;
const TRIAL_PREFIX: &str = "dlock:doctor:";

const ALARM_PREFIX: &str = "dlock:alarm:";

/// The key of a group of hosts has the form of the key of an alarm, whose number has no leading zero.
///
/// Version 0.7.0 looks for the loops of a group under this name, so it must stay.
const HOSTS_PREFIX: &str = "dlock:alarm:0";

/// The name of a lock: 1 to 200 bytes of UTF-8 without control characters and without whitespace at either end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Key(String);

/// The reason why a text is not a valid [`Key`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyError {
    /// The text is empty.
    Empty,
    /// The text has this number of bytes, more than [`Key::MAX_BYTES`].
    TooLong(usize),
    /// The text contains a control character.
    Control,
    /// The text begins or ends with whitespace.
    Blank,
}

impl Key {
    /// The maximum length of a key, in bytes of UTF-8.
    pub const MAX_BYTES: usize = 200;

    /// Parses a key that comes from a user or from a store.
    ///
    /// # Errors
    /// [`KeyError`] with the rule that `text` breaks.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        if text.is_empty() {
            return Err(KeyError::Empty);
        }
        if text.len() > Self::MAX_BYTES {
            return Err(KeyError::TooLong(text.len()));
        }
        if text.chars().any(char::is_control) {
            return Err(KeyError::Control);
        }
        if text.trim() != text {
            return Err(KeyError::Blank);
        }
        Ok(Self(text.to_owned()))
    }

    /// Returns whether a user may mean this name as a pattern for other keys.
    pub(crate) fn is_pattern(&self) -> bool {
        self.0.contains('*')
    }

    /// Returns the key whose record lists the pauses that are in force.
    #[must_use]
    pub fn pauses() -> Self {
        Self("dlock:pauses".into())
    }

    /// Returns the key whose record has the id of the store with this `identity`.
    ///
    /// A ring and a quorum have a key of their own, because one of their nodes alone is another store.
    pub(crate) fn store_id(identity: &str) -> Self {
        let is = |kind: &str| identity.split(':').next().is_some_and(|scheme| scheme.ends_with(kind));
        let [plain, ring, quorum] = ID_KEYS;
        let key = if is("+ring") {
            ring
        } else if is("+quorum") {
            quorum
        } else {
            plain
        };
        Self(key.into())
    }

    /// Returns a key on which `dlock doctor` tries a lock.
    pub(crate) fn of_trial(number: usize) -> Self {
        Self(format!("{TRIAL_PREFIX}{number}"))
    }

    /// Returns the key that a host holds while it sends the alarms with this `name`. Two names with one key only take turns.
    pub(crate) fn of_alarm(name: &[u8]) -> Self {
        Self(format!("{ALARM_PREFIX}{}", crc32fast::hash(name)))
    }

    /// Returns the key on which the loops of a group of hosts have their entries.
    pub(crate) fn of_hosts(group: &Self) -> Self {
        Self(format!("{HOSTS_PREFIX}{}", crc32fast::hash(group.0.as_bytes())))
    }

    /// Returns the key on which the commands of a `job` have their side leases. No group of hosts has the further zero.
    pub(crate) fn of_side_leases(job: &Self) -> Self {
        Self(format!("{HOSTS_PREFIX}0{}", crc32fast::hash(job.0.as_bytes())))
    }

    /// Returns whether this is the key of a group of hosts, or of side leases. Its leases exclude no client.
    pub(crate) fn has_only_entries(&self) -> bool {
        self.0.strip_prefix(HOSTS_PREFIX).is_some_and(|rest| rest.parse::<u32>().is_ok())
    }

    /// Returns whether dlock uses the key for itself, so that no list shows it and no pattern includes it.
    pub(crate) fn is_hidden(&self) -> bool {
        let is_numbered = |prefix| self.0.strip_prefix(prefix).is_some_and(|rest| rest.parse::<usize>().is_ok());
        ID_KEYS.contains(&self.as_str()) || [TRIAL_PREFIX, ALARM_PREFIX, ID_COPY_PREFIX].into_iter().any(is_numbered)
    }

    /// Returns the further keys under which Redis Cluster keeps the pauses of this one. Only the id of the store has any.
    #[cfg(feature = "redis")]
    pub(crate) fn copies_in_cluster(&self) -> impl Iterator<Item = Self> {
        let count = if self.0 == ID_KEYS[0] { ID_COPIES } else { 0 };
        (0..count).map(|number| Self(format!("{ID_COPY_PREFIX}{number}")))
    }

    /// Returns whether each node of a ring has a record of the key.
    #[cfg(feature = "redis")]
    pub(crate) fn is_on_each_node(&self) -> bool {
        *self == Self::pauses() || self.0 == ID_KEYS[1]
    }

    /// Returns the key as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for Key {
    type Error = KeyError;

    fn try_from(text: String) -> Result<Self, KeyError> {
        Self::parse(&text)
    }
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        key.0
    }
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("a key needs at least one character"),
            Self::TooLong(bytes) => write!(f, "a key has at most {} bytes, this one has {bytes}", Key::MAX_BYTES),
            Self::Control => f.write_str("a key must not contain control characters"),
            Self::Blank => f.write_str("a key must not begin or end with a blank"),
        }
    }
}

impl std::error::Error for KeyError {}

#[cfg(test)]
mod tests {
    use super::{Key, KeyError};

    #[test]
    fn a_key_has_1_to_200_bytes_without_control_characters_or_outer_whitespace() {
        assert_eq!(Key::parse(""), Err(KeyError::Empty));
        assert_eq!(Key::parse(&"é".repeat(101)), Err(KeyError::TooLong(202)));
        for text in ["a\nb", "\u{7f}", "a\u{85}b"] {
            assert_eq!(Key::parse(text), Err(KeyError::Control), "{text:?}");
        }
        for text in [" a", "a ", "a\u{3000}"] {
            assert_eq!(Key::parse(text), Err(KeyError::Blank), "{text:?}");
        }
        for text in ["..", ".hidden", "deploy/prod", "a b", "{x}%", "ключ", &"x".repeat(200)] {
            assert_eq!(Key::parse(text).map(String::from).as_deref(), Ok(text));
        }
    }
}
