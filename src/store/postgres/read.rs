//! Reads records without locking their rows.

use std::collections::HashMap;

use serde_json::json;

use super::error::{RequestError, ServerError};
use super::schema::FOR_SELECT;
use super::transact::millis;
use super::wire::connection::{Connection, Statement, with};
use super::{PostgresBackend, Version};
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::store::engine::{Read, Snapshot, parse_liveness};
use crate::store::sql::rows::{self, Row, cell};

/// Executes a query. It has no rows if the tables do not exist.
pub(super) fn query(
    connection: &mut Connection,
    statement: Statement,
    until: BootInstant,
) -> Result<Vec<Row>, RequestError> {
    let results = RequestError::unless_missing(connection.execute(&[statement], until))?;
    Ok(results.and_then(|mut results| results.pop()).unwrap_or_default().rows)
}

impl PostgresBackend {
    /// Executes a query for the records of `keys`, or else for a list of keys. Fails if the answer may be outdated or incomplete.
    pub(super) fn read_table(
        &self,
        connection: &mut Connection,
        query: Statement,
        keys: Option<&[Key]>,
        until: BootInstant,
    ) -> Result<Vec<Row>, RequestError> {
        let session = with(&self.statements.session, [millis(until.left() * 4 / 5)]);
        let results = self.execute_on_tables(connection, &[session, query], until);
        let Some(mut results) = RequestError::unless_missing(results)? else { return Ok(Vec::new()) };
        let rows = results.pop().unwrap_or_default().rows;
        self.note_clock(&results)?;
        if results[0].is_true(1) {
            return Err(RequestError::Server(ServerError::Standby));
        }
        if results[0].is_true(3) {
            self.check_read_only(connection, until)?;
        }
        // A run finds out that the row of its own key is hidden when it cannot insert one.
        let must_know = |key: &Key| !self.client.creates_store || key.is_hidden() || *key == Key::pauses();
        if results[0].is_true(2) && keys.is_none_or(|keys| rows.len() < keys.len() && keys.iter().any(must_know)) {
            self.check_policies(connection, FOR_SELECT, until)?;
        }
        Ok(rows)
    }

    /// Reads the record of a key with the version of its row.
    pub(super) fn read_row(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        let found = self.read_table(
            connection,
            with(&self.statements.read, [key.as_str().into()]),
            Some(std::slice::from_ref(key)),
            until,
        )?;
        found.first().map(|row| self.parse_row(key, row, row.last().cloned().flatten())).transpose()
    }

    pub(super) fn read_rows(
        &self,
        connection: &mut Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Read<Self>>, RequestError> {
        let names = json!(keys.iter().map(Key::as_str).collect::<Vec<_>>()).to_string();
        let found = self.read_table(connection, with(&self.statements.read_many, [names]), Some(keys), until)?;
        let by_name: HashMap<&str, &Row> = found.iter().filter_map(|row| Some((cell(row, 3)?, row))).collect();
        Ok(keys
            .iter()
            .map(|key| by_name.get(key.as_str()).map(|row| self.parse_row(key, row, None)).transpose())
            .collect())
    }

    /// Parses a row with the record of a key, the server's time and the liveness of the waiters.
    pub(super) fn parse_row(&self, key: &Key, row: &Row, version: Version) -> Result<Snapshot<Version>, RequestError> {
        let clock = &self.client.clock;
        let now = clock.for_rules(clock.note(rows::time(cell(row, 1))?));
        let liveness = parse_liveness(cell(row, 2).unwrap_or_default().as_bytes());
        Ok(Snapshot::new(key, rows::record(&self.address.table, key, cell(row, 0))?, liveness, now, version))
    }
}
