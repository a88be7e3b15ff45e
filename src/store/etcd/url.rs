//! Parses the URL of an etcd store: `etcd://[USER:PASSWORD@]HOST[:PORT],…[?…]`, or `etcds://` for TLS.

use std::path::Path;

use super::address::{Address, Credentials, Settings};
use crate::secret::Secret;
use crate::store::net::location::Location;
use crate::store::net::tls::Tls;
use crate::store::net::url::decode;

/// The default port for clients.
const DEFAULT_PORT: u16 = 2379;

/// The parameters that a URL can have.
const PARAMETERS: [&str; 4] = ["prefix", "ca", "cert", "key"];

/// The parameters that are paths.
const PATHS: [&str; 3] = ["ca", "cert", "key"];

/// The first part of each name after the prefix.
const SECTIONS: [&str; 2] = ["key", "event"];

impl Address {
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

    use crate::store::etcd::address::Address;
    use crate::store::net::socket::Endpoint;

    fn parse(text: &str) -> Result<Address, String> {
        Address::parse(text, Path::new("/here"))
    }

    #[test]
    fn a_url_names_members_a_login_and_a_prefix() {
        let at = parse("etcds://bob:p%40s%2Fs@E1.Example:7000,[::1],c?prefix=/team/locks/&ca=ca.pem").expect("a URL");
        let hosts = [("e1.example", 7000), ("::1", 2379), ("c", 2379)];
        assert_eq!(at.hosts, hosts.map(|(host, port)| Endpoint::Tcp(host.into(), port)));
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
