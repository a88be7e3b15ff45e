//! Reads records without locking their rows.

use std::collections::HashMap;

use serde_json::json;

use super::error::RequestError;
use super::wire::connection::{Connection, Statement, with};
use super::{PostgresBackend, Version};
use crate::clock::BootInstant;
use crate::model::Key;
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
    /// Reads the record of a key with the version of its row.
    pub(super) fn read_row(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        let found = query(connection, with(&self.statements.read, [key.as_str().into()]), until)?;
        found.first().map(|row| self.parse_row(key, row, row.last().cloned().flatten())).transpose()
    }

    pub(super) fn read_rows(
        &self,
        connection: &mut Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Read<Self>>, RequestError> {
        let names = json!(keys.iter().map(Key::as_str).collect::<Vec<_>>()).to_string();
        let found = query(connection, with(&self.statements.read_many, [names]), until)?;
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
