//! The address of a store in a MySQL or MariaDB database.

use rustls::ClientConfig;

use super::wire::security::Security;
use super::wire::ssl_mode::SslMode;
use crate::secret::Secret;
use crate::store::net::address;
use crate::store::net::socket::Endpoint;
use crate::store::sql::table::Table;

/// The address of a store in a MySQL or MariaDB database.
pub type Address = address::Address<Settings>;

/// What the URL says besides the servers.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    pub(super) access: Access,
    pub(super) mode: SslMode,
    pub(super) security: Security,
    pub(super) table: Table,
}

/// What a login needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) user: String,
    pub(super) password: Secret,
    pub(super) database: String,
}

impl address::Settings for Settings {
    type Host = Endpoint;

    const SCHEME: &str = "mysql";

    fn namespace(&self) -> String {
        format!("/{}?prefix={}", self.access.database, self.table.prefix())
    }

    fn secret(&self) -> Option<&[u8]> {
        Some(self.access.password.expose().as_bytes())
    }

    fn public_names(&self) -> Vec<&str> {
        self.table.prefix().split('.').chain([&*self.access.user, &self.access.database]).collect()
    }
}

impl Address {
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
