//! The names that keys have in a directory.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sha2::{Digest, Sha256};

use crate::model::{Key, hex};

/// The end of the name of a key in a `file:` store.
pub(in crate::store) const LOCK_SUFFIX: &str = ".lock";

/// The directory that marks an `nfs:` store.
pub(in crate::store) const NFS_MARKER: &str = "dlock.nfs";

/// The longest encoded key that is used as a file name as it is. The limit of file systems is 255 bytes.
const MAX_ENCODED_KEY: usize = 200;

/// The lengths of the two parts of the name of a longer key.
const HASH_LENGTH: usize = 64;
const KEPT_OF_LONG_KEY: usize = MAX_ENCODED_KEY - 1 - HASH_LENGTH;

/// The characters that are percent-encoded in file names.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');

/// Returns the name of a key's file, which is the percent-encoded key.
///
/// If that is too long, it is the beginning of it with a `+` and the SHA-256 of the key. The encoding never produces a
/// `+`, so the two forms do not collide.
pub(in crate::store) fn file_name(key: &Key, suffix: &str) -> String {
    let encoded: Cow<'_, str> = utf8_percent_encode(key.as_str(), ENCODED).into();
    let encoded = match encoded.strip_prefix('.') {
        Some(rest) => Cow::from(format!("%2E{rest}")),
        None => encoded,
    };
    if encoded.len() <= MAX_ENCODED_KEY {
        return encoded.into_owned() + suffix;
    }
    format!("{}+{}{suffix}", &encoded[..KEPT_OF_LONG_KEY], hex(&Sha256::digest(key.as_str())))
}

/// Returns the key for a file name, or `None` if the name does not contain the whole key.
pub(in crate::store) fn parse_name(name: &str, suffix: &str) -> Option<Key> {
    let key = percent_decode_str(name.strip_suffix(suffix)?).decode_utf8().ok()?;
    Key::parse(&key).ok().filter(|key| file_name(key, suffix) == name)
}

/// Returns the name under which a list shows a record that cannot be read. Returns `None` if no key has this file name.
///
/// For a long key, that is its beginning with the hash.
pub(in crate::store) fn listed_name(name: &str, suffix: &str) -> Option<Key> {
    let Some((beginning, hash)) = name.strip_suffix(suffix)?.split_once('+') else { return parse_name(name, suffix) };
    if beginning.len() != KEPT_OF_LONG_KEY || hash.len() != HASH_LENGTH {
        return None;
    }
    Key::parse(&format!("{}+{hash}", percent_decode_str(beginning).decode_utf8_lossy())).ok()
}

#[cfg(test)]
mod tests {
    use super::{LOCK_SUFFIX, file_name, listed_name};
    use crate::model::Key;

    fn name(key: &str) -> String {
        file_name(&Key::parse(key).expect("a key"), LOCK_SUFFIX)
    }

    #[test]
    fn a_key_names_a_file_that_is_inside_the_directory_and_not_hidden() {
        assert_eq!(name("backup"), "backup.lock");
        assert_eq!(name("deploy/prod"), "deploy%2Fprod.lock");
        assert_eq!(name(".."), "%2E..lock");
        assert_eq!(name("a b%é"), "a%20b%25%C3%A9.lock");
    }

    #[test]
    fn different_keys_have_different_files_however_long_their_encoding_is() {
        let long = name(&"é".repeat(100));
        assert!(long.len() < 255 && long.contains('+'), "{long}");
        assert_ne!(long, name(&format!("{}e", "é".repeat(99))));
        assert!(!name("a+b").contains('+'));
    }

    #[test]
    fn each_file_of_a_key_has_a_name_in_a_list() {
        for start in ["", "a", "ab", "abc", "abcd", "abcde", "a+b"] {
            let listed = listed_name(&name(&format!("{start}{}", "é".repeat(90))), LOCK_SUFFIX).expect("a name");
            assert!(listed.as_str().starts_with(&format!("{start}éé")), "{listed}");
        }
        assert_eq!(listed_name("a%2Bb.lock", LOCK_SUFFIX), Key::parse("a+b").ok());
        assert_eq!(listed_name("a+b.lock", LOCK_SUFFIX), None);
    }
}
