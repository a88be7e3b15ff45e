//! The addresses of a store's servers, and the credentials for them.

use std::fmt;

use crate::secret::Secret;
use crate::store::net::masking::without;
pub(super) use crate::store::net::socket::Endpoint;
use crate::store::net::tls::Tls;
use crate::store::net::url::sorted;

/// The address of a store in one server or several.
#[derive(Clone, PartialEq, Eq)]
pub struct Address {
    pub(super) servers: Servers,
    pub(super) access: Access,
    pub(super) prefix: String,
    /// The number of replicas that must acknowledge a grant before it counts.
    pub(super) replicas: u32,
    /// The name of this server in messages, if the store consists of several independent ones.
    pub(super) label: Option<String>,
    /// The URL as it was written, with absolute paths.
    pub(super) text: Secret,
}

/// The servers of a store, and how to find the one that has a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Servers {
    /// A single server.
    One(Endpoint),
    /// A master that sentinels name.
    Sentinel(Sentinels),
    /// Some nodes of a cluster. Each node knows which one has a key.
    Cluster(Vec<Endpoint>),
}

/// The sentinels that watch a master and choose its successor.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Sentinels {
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) access: Access,
    /// The name of the master.
    pub(super) master: String,
}

/// The credentials and settings for connections to a server.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) tls: Option<Tls>,
    /// The name that the certificates of all servers must have, instead of the host that dlock connects to.
    pub(super) tls_name: Option<String>,
    pub(super) user: Option<String>,
    pub(super) password: Option<Secret>,
    pub(super) db: u32,
    /// Whether to reject a server that is not a master.
    pub(super) masters_only: bool,
}

impl Address {
    /// Returns the URL, which may contain a password.
    #[must_use]
    pub fn text(&self) -> &str {
        self.text.expose()
    }

    /// Returns the name of the servers in a list: `HOST:PORT`.
    #[must_use]
    pub fn name(&self) -> String {
        match &self.servers {
            Servers::One(server) => server.to_string(),
            Servers::Sentinel(Sentinels { endpoints, .. }) | Servers::Cluster(endpoints) => sorted(endpoints),
        }
    }

    /// Returns an address for each node that the URL of a cluster names.
    pub(in crate::store) fn each_host(&self) -> Vec<Self> {
        let Servers::Cluster(seeds) = &self.servers else { return Vec::new() };
        seeds.iter().map(|seed| Self { servers: Servers::Cluster(vec![seed.clone()]), ..self.clone() }).collect()
    }

    /// Removes the passwords from a server's message. A server that does not know `AUTH` repeats its arguments.
    pub(super) fn without_password(&self, message: &str) -> String {
        let sentinels = match &self.servers {
            Servers::Sentinel(sentinels) => sentinels.access.password.as_ref(),
            Servers::One(_) | Servers::Cluster(_) => None,
        };
        let passwords = [self.access.password.as_ref(), sentinels].into_iter().flatten();
        let user = self.access.user.as_deref().unwrap_or_default();
        without(message, passwords.map(|password| password.expose().as_str()), &[user, &self.prefix])
    }

    /// Returns the name of a server of this store, for messages.
    pub(super) fn name_of(&self, server: &Endpoint) -> String {
        match &self.servers {
            Servers::Sentinel(sentinels) if sentinels.endpoints.contains(server) => format!("sentinel at {server}"),
            Servers::One(_) if self.label.is_some() => self.to_string(),
            _ => format!("redis at {server}"),
        }
    }

    /// Returns a text that identifies the store. It contains no password.
    pub(in crate::store) fn identity(&self) -> String {
        let Self { prefix, access: Access { db, .. }, .. } = self;
        match &self.servers {
            Servers::One(Endpoint::Unix(path)) => format!("redis+unix://{}?db={db}&prefix={prefix}", path.display()),
            Servers::One(server) => format!("redis://{server}/{db}?prefix={prefix}"),
            Servers::Sentinel(Sentinels { endpoints, master, .. }) => {
                format!("redis+sentinel://{}/{master}/{db}?prefix={prefix}", sorted(endpoints))
            }
            Servers::Cluster(seeds) => format!("redis+cluster://{}?prefix={prefix}", sorted(seeds)),
        }
    }
}

impl Access {
    /// Returns the same settings without user, password and client certificate.
    pub(super) fn without_credentials(&self) -> Self {
        let tls = self.tls.as_ref().map(|tls| Tls { identity: None, ..tls.clone() });
        Self { user: None, password: None, tls, ..self.clone() }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.servers {
            Servers::One(server) => match &self.label {
                Some(label) => write!(f, "{label} ({server})"),
                None => write!(f, "redis at {server}"),
            },
            Servers::Sentinel(sentinels) => write!(f, "redis master '{}'", sentinels.master),
            Servers::Cluster(seeds) => match seeds.first() {
                Some(seed) => write!(f, "redis cluster at {seed}"),
                None => f.write_str("redis cluster"),
            },
        }
    }
}

/// Leaves out the password.
impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({})", self.identity())
    }
}

/// Leaves out the password.
impl fmt::Debug for Sentinels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sentinels({:?}, {})", self.endpoints, self.master)
    }
}
