//! The address of a store in a MySQL or MariaDB database.

use std::fmt;

use rustls::ClientConfig;

use super::wire::security::Security;
use super::wire::ssl_mode::SslMode;
use crate::secret::Secret;
use crate::store::net::masking::without;
use crate::store::net::socket::Endpoint;
use crate::store::net::url::{listed, sorted};
use crate::store::sql::table::Table;

/// The address of a store in a MySQL or MariaDB database.
#[derive(Clone, PartialEq, Eq)]
pub struct Address {
    pub(super) hosts: Vec<Endpoint>,
    pub(super) access: Access,
    pub(super) mode: SslMode,
    pub(super) security: Security,
    pub(super) table: Table,
    /// The URL with absolute paths.
    pub(super) text: Secret,
}

/// What a login needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) user: String,
    pub(super) password: Secret,
    pub(super) database: String,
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

    /// Returns a server's message without the password.
    pub(super) fn without_password(&self, message: &str) -> String {
        let Access { user, password, database } = &self.access;
        let names: Vec<&str> = self.table.prefix().split('.').chain([&**user, database]).collect();
        without(message, [password.expose().as_str()], &names)
    }

    /// Returns a text that is the same for all URLs of a store. It contains no password.
    pub(in crate::store) fn identity(&self) -> String {
        format!("mysql://{}/{}?prefix={}", sorted(&self.hosts), self.access.database, self.table.prefix())
    }

    /// Returns the TLS settings.
    ///
    /// # Errors
    /// Returns which file cannot be used, without its content.
    pub(super) fn tls_config(&self) -> Result<ClientConfig, String> {
        self.security.read(self.mode)
    }
}

/// Parses the prefix of the table names, which may begin with a database.
pub(super) fn parse_table(prefix: &str) -> Result<Table, String> {
    let is_name = |part: &str| {
        (1..=50).contains(&part.len())
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && !part.bytes().all(|byte| byte.is_ascii_digit())
    };
    let rule = "TABLE or DATABASE.TABLE, each with at most 50 letters, digits and '_', and not digits alone";
    Table::parse(prefix, '`', is_name, rule)
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "mysql at {}", listed(&self.hosts))
    }
}

/// Shows no secrets.
impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({})", self.identity())
    }
}
