//! Parses the URLs of stores that consist of several independent servers:
//! `redis+KIND://[USER[:PASSWORD]@]HOST[:PORT],…[/DB]`, or `rediss+KIND` with TLS.
//!
//! The credentials before the first host are used for all servers that have none of their own. Database, prefix and TLS
//! files are the same for all servers.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use super::address::{Address, Endpoint, Servers};
use super::ring::NodeList;
use crate::secret::Secret;

/// The servers in a URL.
#[derive(Clone, PartialEq, Eq)]
pub struct ServerList {
    kind: String,
    /// In the order of the URL.
    addresses: Vec<Address>,
    /// The URL as it was written, with absolute paths.
    text: Secret,
}

impl ServerList {
    /// Parses a URL. Relative paths in it start at `here`.
    ///
    /// # Errors
    /// A message that says what is wrong. It contains no part that may be a password.
    pub fn parse(text: &str, here: &Path) -> Result<Self, String> {
        let Some(start) = text.find("://").map(|at| at + 3) else {
            let scheme = text.split(':').next().unwrap_or_default();
            return Err(format!("write it as '{scheme}://HOST,HOST,HOST'"));
        };
        let end = text[start..].find(['/', '?', '#']).map_or(text.len(), |at| start + at);
        let (scheme, hosts, rest) = (&text[..start], &text[start..end], &text[end..]);
        let kind = scheme.trim_end_matches("://").rsplit('+').next().unwrap_or_default().to_owned();
        let login = hosts.split(',').next().and_then(|first| first.rsplit_once('@')).map(|(login, _)| login);
        let mut addresses = Vec::new();
        let mut names = BTreeSet::new();
        for (index, host) in hosts.split(',').map(str::trim).enumerate() {
            if host.is_empty() || host.ends_with('@') {
                return Err(format!("its node {} has no host; write it as '{scheme}HOST,HOST,HOST'", index + 1));
            }
            let login = login.filter(|_| !host.contains('@')).map_or_else(String::new, |login| format!("{login}@"));
            // A mistake in the common parts already shows with the first server.
            let mut address =
                Address::parse(&format!("{scheme}{login}{host}{rest}"), here).map_err(|message| match index {
                    0 => message,
                    _ => format!("its node {}: {message}", index + 1),
                })?;
            if !names.insert(address.name()) {
                return Err(format!("it names '{}' twice", address.name()));
            }
            address.label = Some(format!("node {}", index + 1));
            addresses.push(address);
        }
        // The parsed addresses have absolute paths in their parameters.
        let query = addresses.first().and_then(|first| first.text().split_once('?'));
        let query = query.map_or_else(String::new, |(_, query)| format!("?{query}"));
        let path = rest.split('?').next().unwrap_or_default();
        Ok(Self { kind, addresses, text: Secret::new(format!("{scheme}{hosts}{path}{query}")) })
    }

    /// Returns the URL, which may contain passwords.
    #[must_use]
    pub fn text(&self) -> &str {
        self.text.expose()
    }

    /// Returns the servers, in the order of the URL.
    #[must_use]
    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// Returns the names of the servers.
    pub(super) fn node_list(&self) -> NodeList {
        let names: Vec<String> = self.addresses.iter().map(Address::name).collect();
        NodeList::new(names.iter().map(String::as_str))
    }

    /// Returns the address of a server of this store. A former server has the credentials of the first one.
    ///
    /// Returns `None` if `name` is not `HOST:PORT`.
    pub(super) fn address_of(&self, name: &str) -> Option<Address> {
        if let Some(listed) = self.addresses.iter().find(|address| address.name() == name) {
            return Some(listed.clone());
        }
        let (host, port) = name.rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let server = Endpoint::Tcp { host, port: port.parse().ok()? };
        let label = Some("former node".into());
        Some(Address { servers: Servers::One(server), label, ..self.addresses.first()?.clone() })
    }

    /// Returns whether a grant must be acknowledged by replicas of the servers.
    pub(crate) fn waits_for_replicas(&self) -> bool {
        self.addresses.iter().any(|address| address.replicas > 0)
    }

    /// Returns a text that identifies the store. It contains no password, and the order of the servers does not matter.
    #[must_use]
    pub fn identity(&self) -> String {
        let first = self.addresses.first().map_or_default(Address::identity);
        let path = first.splitn(4, '/').nth(3).unwrap_or_default();
        format!("redis+{}://{}/{path}", self.kind, self.node_list())
    }
}

/// Shows all servers, for messages.
impl fmt::Display for ServerList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.addresses.iter().map(Address::name).collect();
        write!(f, "redis {} at {}", self.kind, names.join(","))
    }
}

/// Leaves out the passwords.
impl fmt::Debug for ServerList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Nodes({})", self.identity())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{Address, ServerList};

    fn parse(text: &str) -> Result<ServerList, String> {
        ServerList::parse(text, Path::new("/here"))
    }

    #[test]
    fn servers_without_credentials_use_those_of_the_first_one() {
        let text = "redis+ring://bob:a%2Cb%40c@H1:7001,ann:s3cret@h2,[::1]:7003,:x@h4/3?prefix=p";
        let nodes = parse(text).expect("a URL");
        let access = |address: &Address| {
            let Address { access, prefix, .. } = address.clone();
            (
                address.name(),
                access.user,
                access.password.map_or_default(|password| password.expose().clone()),
                access.db,
                prefix,
            )
        };
        let is = |name: &str, user: Option<&str>, password: &str| {
            (name.to_owned(), user.map(str::to_owned), password.to_owned(), 3, "p".to_owned())
        };
        assert_eq!(
            nodes.addresses().iter().map(access).collect::<Vec<_>>(),
            [
                is("h1:7001", Some("bob"), "a,b@c"),
                is("h2:6379", Some("ann"), "s3cret"),
                is("[::1]:7003", Some("bob"), "a,b@c"),
                is("h4:6379", None, "x")
            ]
        );
        assert_eq!(nodes.identity(), "redis+ring://[::1]:7003,h1:7001,h2:6379,h4:6379/3?prefix=p");
        assert_eq!(nodes.to_string(), "redis ring at h1:7001,h2:6379,[::1]:7003,h4:6379");
        assert_eq!(parse(nodes.text()).as_ref(), Ok(&nodes), "{}", nodes.text());
        assert!(!format!("{nodes:?}").contains("s3cret"));
    }

    #[test]
    fn order_and_credentials_do_not_change_the_identity() {
        let identity = |text: &str| parse(text).expect(text).identity();
        assert_eq!(identity("redis+quorum://a,b,c"), "redis+quorum://a:6379,b:6379,c:6379/0?prefix=dlock");
        for same in ["redis+quorum://c,u:p@B:6379,a/0", "rediss+quorum://:x@b,a,c?prefix=dlock"] {
            assert_eq!(identity(same), identity("redis+quorum://a,b,c"));
        }
    }

    #[test]
    fn relative_paths_become_absolute() {
        let nodes = parse("rediss+ring://u:p@a,b/?ca=ca.pem&cert=/c&key=k").expect("a URL");
        let [a, b] = nodes.addresses() else { panic!("{nodes:?}") };
        let tls = b.access.tls.clone().expect("it is rediss");
        assert!(a.access == b.access && tls.ca.as_deref() == Some(Path::new("/here/ca.pem")), "{tls:?}");
        assert_eq!(ServerList::parse(nodes.text(), Path::new("/there")).as_ref(), Ok(&nodes), "{}", nodes.text());
    }

    #[test]
    fn invalid_lists_are_rejected_without_repeating_a_password() {
        for (text, message) in [
            ("redis+ring://", "its node 1 has no host; write it as 'redis+ring://HOST,HOST,HOST'"),
            ("redis+quorum:/u:s3cret@h,i,j", "write it as 'redis+quorum://HOST,HOST,HOST'"),
            ("redis+ring://:s3cret@a,", "its node 2 has no host"),
            ("redis+ring://a,,b", "its node 2 has no host"),
            ("redis+ring://a,u:s3cret@A:6379", "it names 'a:6379' twice"),
            ("redis+ring://a,b:s3cret", "its node 2: it cannot be read"),
            ("redis+ring://u:s3,cret@a", "and %2C"),
            ("redis+ring://:s3cret@a,b/x", "the database must be a number"),
            ("redis+ring://:s3cret@a,b?ca=x", "'rediss+ring://'"),
            ("redis+ring://:s3cret@a,b?wait=1", "unknown parameter 'wait'"),
            ("redis+ring://a,u:s3#cret@b", "%23"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(message) && !error.contains("s3cret"), "{text}: {error}");
        }
    }
}
