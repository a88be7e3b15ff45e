//! Creates the tables of a store, or finds out whether the user may.

use super::MysqlBackend;
use super::error::{RequestError, ServerError};
use super::schema::{self, READ_ONLY};
use super::wire::connection::Connection;
use super::wire::session;
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::api::error::shown;
use crate::store::engine::Server as _;

impl MysqlBackend {
    /// Creates the tables if they do not exist.
    pub(super) fn create_tables(&self, until: BootInstant) -> Result<(), RequestError> {
        if RequestError::unless_missing(self.execute(&[self.look_at_tables()], Cx::until(until)))?.is_some() {
            return Ok(());
        }
        self.with_connection(Cx::until(until), |connection, until| {
            create(connection, &schema::creation(&self.address.table), until)
        })
    }

    /// Returns whether the first lock would create the tables. Fails as that lock would if it could not.
    pub(super) fn would_create_tables(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        if RequestError::unless_missing(connection.execute(&[self.look_at_tables()], until))?.is_some() {
            return Ok(false);
        }
        // The server checks the rights for a statement when it prepares it. The names of tables have no quotes.
        let prepare = |statement: String| {
            [format!("PREPARE dlock_creation FROM '{statement}'"), "DEALLOCATE PREPARE dlock_creation".into()]
        };
        create(connection, schema::creation(&self.address.table).map(prepare).as_flattened(), until)?;
        Ok(true)
    }

    /// Returns a statement that fails if a table is missing.
    fn look_at_tables(&self) -> String {
        let table = &self.address.table;
        format!("SELECT 1 FROM {}, {} LIMIT 0", table.records(), table.liveness())
    }
}

/// Executes statements that need the right to create the tables, unless the server is a replica.
fn create(connection: &mut Connection, statements: &[String], until: BootInstant) -> Result<(), RequestError> {
    if !session::takes_writes(&connection.execute(&[format!("SELECT {READ_ONLY}")], until)?[0], 0) {
        return Err(RequestError::Server(ServerError::Replica).unchanged());
    }
    match connection.execute(statements, until) {
        Err(failure) if failure.is_denied() => {
            let RequestError::Server(ServerError::Refused(error)) = failure.cause() else { return Err(failure) };
            Err(RequestError::Server(ServerError::Unprepared(shown(&error.message))).unchanged())
        }
        created => created.map(drop),
    }
}
