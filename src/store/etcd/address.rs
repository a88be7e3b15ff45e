//! The address of an etcd cluster, `etcd://[USER:PASSWORD@]HOST[:PORT],…[?…]`, and the names of dlock's keys in etcd.

use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::model::{Key, LeaseId, LevelId};
use crate::secret::Secret;
use crate::store::net::address;
use crate::store::net::socket::Endpoint;
use crate::store::net::tls::Tls;
use crate::store::net::url::{Location, decode};

/// The last part of the name of a record.
pub(super) const RECORD: &str = "record";

/// The characters that are percent-encoded in the name of a key. `/` is one of them, so the names of one key never
/// begin with those of another.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The end of the name that [`min_hold_name`] returns.
pub(super) const MIN_HOLD_SUFFIX: &str = ".min";

/// The range of liveness keys' names, without the prefix: they begin with a hexadecimal digit.
pub(super) const LIVENESS_RANGE: (&str, &str) = ("0", "g");

/// The suffix for the end that the owner of a liveness key wrote down. That entry remains when the liveness key has
/// ended.
pub(super) const END_SUFFIX: &str = ".end";

/// The default port for clients.
const DEFAULT_PORT: u16 = 2379;

/// The parameters that a URL can have.
const PARAMETERS: [&str; 4] = ["prefix", "ca", "cert", "key"];

/// The parameters that are paths.
const PATHS: [&str; 3] = ["ca", "cert", "key"];

/// The first part of each name after the prefix.
const SECTIONS: [&str; 2] = ["key", "event"];

/// The address of an etcd store.
pub type Address = address::Address<Settings>;

/// What the URL says besides the servers.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    pub(super) credentials: Option<Credentials>,
    pub(super) secure: bool,
    pub(super) tls: Tls,
    /// The first part of all of dlock's names in etcd.
    pub(super) prefix: String,
}

/// The credentials for a cluster.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::store) struct Credentials {
    pub(super) user: String,
    pub(super) password: Secret,
}

impl address::Settings for Settings {
    type Host = Endpoint;

    const SCHEME: &str = "etcd";

    fn namespace(&self) -> String {
        format!("?prefix={}", self.prefix)
    }

    fn secret(&self) -> Option<&[u8]> {
        self.credentials.as_ref().map(|credentials| credentials.password.expose().as_bytes())
    }

    fn public_names(&self) -> Vec<&str> {
        self.credentials.iter().map(|credentials| &*credentials.user).chain([&*self.prefix]).collect()
    }
}

impl Address {
    /// Returns the prefix of the names of all records and liveness keys.
    pub(super) fn keys_prefix(&self) -> String {
        format!("{}/key/", self.prefix)
    }

    /// Returns the prefix of the names of a key's record and liveness keys. One read of this range finds all of them.
    pub(super) fn key_prefix(&self, key: &Key) -> String {
        format!("{}{}/", self.keys_prefix(), encode(key))
    }

    /// Returns the name of a key's record.
    pub(super) fn record_name(&self, key: &Key) -> String {
        self.key_prefix(key) + RECORD
    }

    /// Returns the prefix of the names of a key's events. It differs from [`Self::key_prefix`], so a read of the key
    /// does not include them.
    pub(super) fn events_prefix(&self, key: &Key) -> String {
        format!("{}/event/{}/", self.prefix, encode(key))
    }

    /// Returns the prefix of the names of a key's overflow queue. A read of the key does not include it.
    pub(super) fn overflow_prefix(&self, key: &Key) -> String {
        format!("{}/overflow/{}/", self.prefix, encode(key))
    }

    /// Parses a name: returns the key that it belongs to, and whether it is the name of a record.
    ///
    /// Returns `None` if it is not one of dlock's names.
    pub(super) fn parse_name(&self, name: &str) -> Option<(Key, bool)> {
        let (key, part) = name.strip_prefix(&self.keys_prefix())?.split_once('/')?;
        Some((decode_key(key)?, part == RECORD))
    }

    /// Parses a URL, `etcd://[USER:PASSWORD@]HOST[:PORT],…[?…]`. Relative paths in it start at `here`.
    ///
    /// # Errors
    /// Returns what is wrong with the URL, without any part that may be a password.
    pub fn parse(text: &str, here: &Path) -> Result<Self, String> {
        let mut location = Location::read(text, "etcd://HOST", &PARAMETERS, &PATHS, here)?;
        let credentials = match location.login.map(|login| login.split_once(':')) {
            None => None,
            Some(Some((user, password))) if !user.is_empty() => {
                Some(Credentials { user: decode(user)?, password: Secret::new(decode(password)?) })
            }
            Some(_) => return Err("write the login before the '@' as 'USER:PASSWORD'".into()),
        };
        let tls = location.tls()?;
        let secure = location.scheme == "etcds";
        if !secure && tls != Tls::default() {
            return Err("'ca', 'cert' and 'key' require 'etcds://'".into());
        }
        let prefix = location.take("prefix").map_or_else(|| Ok("dlock".into()), parse_prefix)?;
        let settings = Settings { credentials, secure, tls, prefix };
        Ok(Self { hosts: location.hosts(DEFAULT_PORT)?, settings, text: location.text })
    }
}

/// Returns the name of a level's liveness key, without the prefix.
pub(super) fn liveness_name(level: LevelId) -> String {
    level.secret()
}

/// Returns the name of the liveness key for the minimum time that a lease holds its key, without the prefix.
pub(super) fn min_hold_name(lease: LeaseId) -> String {
    lease.secret() + MIN_HOLD_SUFFIX
}

/// Returns the end of the range of all names that begin with `prefix`, which has to end with `/`.
pub(super) fn range_end(prefix: &str) -> String {
    format!("{}0", prefix.strip_suffix('/').unwrap_or(prefix))
}

fn encode(key: &Key) -> String {
    utf8_percent_encode(key.as_str(), ENCODED).to_string()
}

/// Decodes a key from its part of a name.
fn decode_key(name: &str) -> Option<Key> {
    let key = Key::parse(&percent_decode_str(name).decode_utf8().ok()?).ok()?;
    (encode(&key) == name).then_some(key)
}

fn parse_prefix(mut text: String) -> Result<String, String> {
    while text.ends_with('/') {
        text.pop();
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    if text.is_empty() || text.len() > 200 || !text.bytes().all(is_plain) {
        return Err("'prefix' is 1 to 200 letters, digits, '-', '_', '.' and '/'".into());
    }
    // Such a prefix would lie inside the names of another one.
    if text.split('/').any(|part| SECTIONS.contains(&part)) {
        return Err("no part of 'prefix' may be 'key' or 'event': dlock adds these names after the prefix".into());
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{Address, range_end};
    use crate::model::Key;
    use crate::store::net::socket::Endpoint;

    fn parse(text: &str) -> Result<Address, String> {
        Address::parse(text, Path::new("/here"))
    }

    #[test]
    fn names_of_one_key_do_not_begin_with_those_of_another() {
        let at = parse("etcd://h").expect("a URL");
        let [key, inner] = ["deploy", "deploy/prod é"].map(|text| Key::parse(text).expect("a key"));
        assert_eq!(at.record_name(&inner), "dlock/key/deploy%2Fprod%20%C3%A9/record");
        assert!(!at.key_prefix(&inner).starts_with(&at.key_prefix(&key)));
        assert!(
            at.key_prefix(&key) < range_end(&at.key_prefix(&key))
                && range_end(&at.key_prefix(&key)) == "dlock/key/deploy0"
        );
        assert_eq!(at.parse_name(&at.record_name(&inner)), Some((inner.clone(), true)));
        assert_eq!(at.parse_name(&(at.key_prefix(&inner) + "x")), Some((inner, false)));
        for invalid in
            ["dlock/key/", "dlock/key/a", "dlock/key/%61/record", "other/key/a/record", "dlock/key/%FF/record"]
        {
            assert_eq!(at.parse_name(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_url_names_members_a_login_and_a_prefix() {
        let at = parse("etcds://bob:p%40s%2Fs@E1.Example:7000,[::1],c?prefix=/team/locks/&ca=ca.pem").expect("a URL");
        let hosts = [("e1.example", 7000), ("::1", 2379), ("c", 2379)];
        assert_eq!(at.hosts, hosts.map(|(host, port)| Endpoint::Tcp { host: host.into(), port }));
        assert!(
            at.credentials
                .as_ref()
                .is_some_and(|credentials| credentials.user == "bob" && credentials.password.expose() == "p@s/s")
        );
        assert_eq!(at.identity(), "etcd://[::1]:2379,c:2379,e1.example:7000?prefix=/team/locks");
        assert_eq!(at.tls.ca.as_deref(), Some(Path::new("/here/ca.pem")), "also for the commands inside");
        assert!(!format!("{at:?}{at}").contains("p@s"), "{at:?}");
        assert_eq!(parse(at.text()).as_ref(), Ok(&at));
    }

    #[test]
    fn what_is_not_good_is_said_without_a_secret() {
        for (text, expected) in [
            ("etcd://u:se#cret@h", "%23"),
            ("etcd://u:se?cret@h", "%3F"),
            ("etcd://u:se/cret@h", "%2F"),
            ("etcd://h/secret", "%2F"),
            ("etcd://secret@h", "'USER:PASSWORD'"),
            ("etcd://u:secret@h?prefx=a", "unknown parameter 'prefx'"),
            ("etcd://u:secret@h?prefix=a*b", "'prefix' is"),
            ("etcd://u:secret@h?prefix=/", "'prefix' is"),
            ("etcd://u:secret@h?prefix=dlock/event", "no part of 'prefix'"),
            ("etcd://u:secret@h?prefix=dlock/key/k", "no part of 'prefix'"),
            ("etcd://u:secret@h?ca=f", "etcds"),
            ("etcds://u:secret@h?cert=f", "must be used together"),
            ("etcd://u:secret@h:x", "port"),
            ("etcd://u:secret@a,,b", "no name"),
            ("etcd://u:secret@[::1", "']'"),
            ("etcd://u:secret@h?prefix=a&prefix=b", "twice"),
        ] {
            let why = parse(text).expect_err(text);
            assert!(why.contains(expected) && !why.contains("cret"), "{text}: {why}");
        }
    }
}
