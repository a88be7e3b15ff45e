//! The address of a PostgreSQL store: its servers, the login, and the names of the tables.

use std::path::PathBuf;

use super::passfile::Passwords;
use super::wire::hosts::Server;
use super::wire::security::Security;
use crate::secret::Secret;
use crate::store::net::address;
use crate::store::sql::table::Table;

/// The address of a store in a database.
pub type Address = address::Address<Settings>;

/// What the URL says besides the servers.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    pub(super) access: Access,
    pub(super) security: Security,
    pub(super) target: Target,
    pub(super) table: Table,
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

impl address::Settings for Settings {
    type Host = Server;

    const SCHEME: &str = "postgres";

    fn namespace(&self) -> String {
        format!("/{}?prefix={}", self.access.database, self.table.prefix())
    }

    fn secret(&self) -> Option<&[u8]> {
        self.access.password.as_ref().map(|password| password.expose().as_slice())
    }

    fn public_names(&self) -> Vec<&str> {
        vec![&self.access.user, &self.access.database, "dlock"]
    }
}

impl Address {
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
}
