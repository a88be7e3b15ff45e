//! The address of a PostgreSQL store: its servers, the login, and the names of the tables.

use std::fmt;
use std::path::PathBuf;

use super::passfile::Passwords;
use super::wire::hosts::Server;
use super::wire::security::Security;
use crate::secret::Secret;
use crate::store::net::masking::without;
use crate::store::net::socket::Endpoint;
use crate::store::net::url::{listed, sorted};
use crate::store::sql::table::Table;

/// The address of a store in a database.
#[derive(Clone, PartialEq, Eq)]
pub struct Address {
    /// The servers. dlock uses the first one that accepts the connection.
    pub(super) hosts: Vec<Server>,
    pub(super) access: Access,
    pub(super) security: Security,
    pub(super) target: Target,
    pub(super) table: Table,
    /// The URL as the user wrote it, with absolute paths.
    pub(super) text: Secret,
}

/// The kind of server that a client takes: `target_session_attrs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Any,
    /// No standby.
    Primary,
    /// No server whose transactions are read-only by default.
    ReadWrite,
}

/// The login, and the settings of a session.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) user: String,
    /// The password, which may be any bytes, as with libpq.
    pub(super) password: Option<Secret<Vec<u8>>>,
    /// The password file to use if there is no password.
    pub(super) passfile: Option<PathBuf>,
    pub(super) database: String,
    /// The command-line options of a session (`-c name=value`).
    pub(super) options: Option<String>,
    /// The name of this client in the server's logs and views.
    pub(super) application: String,
}

impl Address {
    /// Returns the address of the same store through each of its hosts alone.
    pub(in crate::store) fn each_host(&self) -> Vec<Self> {
        self.hosts.iter().map(|host| Self { hosts: vec![host.clone()], ..self.clone() }).collect()
    }

    /// Returns the URL, which may contain a password.
    #[must_use]
    pub fn text(&self) -> &str {
        self.text.expose()
    }

    /// Returns a server's message without the password of the URL or of the environment.
    pub(super) fn without_password(&self, message: &str) -> String {
        self.access.redact(message, self.access.password.as_ref())
    }

    /// Returns a text that is the same for all URLs of a store. It contains no password.
    pub(in crate::store) fn identity(&self) -> String {
        format!("postgres://{}/{}?prefix={}", sorted(&self.endpoints()), self.access.database, self.table.prefix())
    }

    /// Returns the password for a server.
    ///
    /// It is the one of the URL or of the environment, or else the one that the password file has for the server.
    pub(super) fn password(&self, server: &Server) -> Option<Secret<Vec<u8>>> {
        self.access.password.clone().or_else(|| {
            let passwords = Passwords::read(self.access.passfile.as_deref()?)?;
            let (names, port) = server.names_in_passfile();
            let find = |name: &String| passwords.find([name, &port, &self.access.database, &self.access.user]);
            names.iter().find_map(find).filter(|password| !password.is_empty()).map(Secret::new)
        })
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        self.hosts.iter().map(|server| server.endpoint.clone()).collect()
    }
}

impl Access {
    /// Returns a server's message, or a placeholder if the message repeats this password.
    pub(super) fn redact(&self, message: &str, password: Option<&Secret<Vec<u8>>>) -> String {
        let password = password.map(|password| String::from_utf8_lossy(password.expose()));
        without(message, password.as_deref(), &[&self.user, &self.database, "dlock"])
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "postgres at {}", listed(&self.endpoints()))
    }
}

/// Shows no secrets.
impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({})", self.identity())
    }
}
