//! The address of a store whose URL may name several servers.

use std::fmt;
use std::ops::Deref;

use super::masking::without;
use super::socket::Endpoint;
use super::url::{listed, sorted};
use crate::secret::Secret;

/// The part of an address that differs from one kind of store to the next.
pub trait Settings: Clone {
    /// What the URL says about one server.
    type Host: AsRef<Endpoint> + Clone + Eq;

    /// The scheme in the identity and in messages.
    const SCHEME: &str;

    /// Returns the text that follows the hosts in the identity. It tells the stores on the same servers apart.
    fn namespace(&self) -> String;

    /// Returns the password or the token, if there is one.
    fn secret(&self) -> Option<&[u8]>;

    /// Returns the names that the messages of a server contain anyway, such as those of the user and the database.
    fn public_names(&self) -> Vec<&str>;
}

/// The servers of a store, and the settings that hold for all of them.
#[derive(Clone, PartialEq, Eq)]
pub struct Address<S: Settings> {
    /// The servers, in the order of the URL.
    pub(in crate::store) hosts: Vec<S::Host>,
    pub(in crate::store) settings: S,
    /// The URL as the user wrote it, with absolute paths.
    pub(in crate::store) text: Secret,
}

impl<S: Settings> Address<S> {
    /// Returns the URL, which may contain a password.
    pub(in crate::store) fn text(&self) -> &str {
        self.text.expose()
    }

    /// Returns a text that is the same for all URLs of a store. It contains no password.
    pub(in crate::store) fn identity(&self) -> String {
        format!("{}://{}{}", S::SCHEME, sorted(&self.endpoints()), self.namespace())
    }

    /// Returns the address of the same store through each of its hosts alone.
    pub(in crate::store) fn each_host(&self) -> Vec<Self> {
        self.hosts.iter().map(|host| Self { hosts: vec![host.clone()], ..self.clone() }).collect()
    }

    pub(in crate::store) fn endpoints(&self) -> Vec<Endpoint> {
        self.hosts.iter().map(|host| host.as_ref().clone()).collect()
    }

    /// Returns a server's message, or a placeholder if the message repeats the password of the address.
    pub(in crate::store) fn without_password(&self, message: &str) -> String {
        self.without_secret(message, self.secret())
    }

    /// Returns a server's message, or a placeholder if the message repeats `secret`.
    pub(in crate::store) fn without_secret(&self, message: &str, secret: Option<&[u8]>) -> String {
        without(message, secret.map(String::from_utf8_lossy).as_deref(), &self.public_names())
    }
}

impl<S: Settings> Deref for Address<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.settings
    }
}

impl<S: Settings> fmt::Display for Address<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", S::SCHEME, listed(&self.endpoints()))
    }
}

/// Shows no secrets.
impl<S: Settings> fmt::Debug for Address<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({})", self.identity())
    }
}

impl AsRef<Self> for Endpoint {
    fn as_ref(&self) -> &Self {
        self
    }
}
