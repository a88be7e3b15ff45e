//! Reads records without locking their rows.

use std::collections::HashMap;

use super::error::{RequestError, ServerError};
use super::wire::connection::Connection;
use super::{MysqlBackend, Version};
use crate::model::{Key, LevelId, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::engine::{Read, Snapshot};
use crate::store::sql::rows::{self, QueryResult, Row, cell};

/// Executes statements that read records. A replica must not answer them, because it may lag behind.
pub(super) fn execute(
    connection: &mut Connection,
    statements: &[String],
    until: BootInstant,
) -> Result<Vec<QueryResult>, RequestError> {
    if !connection.took_writes {
        return Err(RequestError::Server(ServerError::Replica));
    }
    outwait_lock(connection, true, |connection| connection.execute(statements, until).map_err(RequestError::of_table))
}

/// Runs a `request`. If the caller `may_wait` and has no other member of a cluster, repeats it while the table is locked.
///
/// The server reports such a lock after a second. A run would take so slow a refusal for an overload, and sleep long.
pub(super) fn outwait_lock<T>(
    connection: &mut Connection,
    may_wait: bool,
    request: impl Fn(&mut Connection) -> Result<T, RequestError>,
) -> Result<T, RequestError> {
    let mut was_locked = false;
    loop {
        match request(connection) {
            Err(RequestError::Server(ServerError::TableLocked)) if may_wait && connection.cluster.is_none() => {
                was_locked = true;
            }
            Err(failure) if was_locked && failure.is_timeout() => {
                return Err(RequestError::Server(ServerError::TableLocked));
            }
            result => return result,
        }
    }
}

impl MysqlBackend {
    /// Runs the read of a request. A node of a cluster that a backup has locked does not answer, so this leaves time for another.
    ///
    /// The reads of a wait do not come here: they have too little time to tell anything about the node.
    pub(super) fn read_or_leave<T>(
        &self,
        connection: &mut Connection,
        cx: Cx,
        read: impl FnOnce(&mut Connection, BootInstant) -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        let until = if connection.cluster.is_some() { BootInstant::now().after(cx.time_left() / 2) } else { cx.end() };
        read(connection, until).inspect_err(|failure| self.leave_busy_member(cx, failure))
    }

    pub(super) fn read_rows(
        &self,
        connection: &mut Connection,
        keys: &[Key],
        cx: Cx,
    ) -> Result<Vec<Read<Self>>, RequestError> {
        let statements = self.statements.read_many(keys);
        let read = self.read_or_leave(connection, cx, |connection, until| execute(connection, &statements, until));
        let results = RequestError::unless_missing(read)?;
        let mut results = results.into_iter().flatten().map(|result| result.rows);
        let (liveness, records) = (results.next().unwrap_or_default(), results.next().unwrap_or_default());
        let mut waiters: HashMap<String, Vec<Row>> = HashMap::new();
        for row in liveness {
            waiters.entry(cell(&row, 2).unwrap_or_default().into()).or_default().push(row);
        }
        let by_name: HashMap<&str, &Row> = records.iter().filter_map(|row| Some((cell(row, 3)?, row))).collect();
        let read = |key: &Key| {
            let liveness = waiters.get(key.as_str()).map_or(&[][..], |rows| rows);
            by_name.get(key.as_str()).map(|row| self.parse_rows(key, Some(row), liveness, cell(row, 2))).transpose()
        };
        Ok(keys.iter().map(read).collect())
    }

    /// Parses the results of [`Statements::read`](super::schema::Statements::read).
    pub(super) fn parse_read(&self, key: &Key, results: &[QueryResult]) -> Read<Self> {
        let [liveness, record] = results else { return Err(RequestError::Protocol) };
        record.rows.first().map(|row| self.parse_rows(key, Some(row), &liveness.rows, cell(row, 2))).transpose()
    }

    /// Parses the rows of a key: its record with the version, if there is one, and the liveness of the waiters.
    pub(super) fn parse_rows(
        &self,
        key: &Key,
        record: Option<&Row>,
        liveness: &[Row],
        time: Option<&str>,
    ) -> Result<Snapshot<Version>, RequestError> {
        let now = self.client.clock.for_rules(self.client.clock.note(rows::time(time)?));
        let stored = rows::record(&self.address.table, key, record.and_then(|row| cell(row, 0)))?;
        let version = record.and_then(|row| cell(row, 1)?.parse().ok()).unwrap_or_default();
        // Skip a malformed row, so that it does not hide those of other waiters.
        let expiry = |row: &Row| {
            Some((
                LevelId::parse(cell(row, 0)?).ok()?,
                Timestamp::from_micros(cell(row, 1)?.parse().unwrap_or_default()),
            ))
        };
        Ok(Snapshot::new(key, stored, liveness.iter().filter_map(expiry).collect(), now, version))
    }
}
