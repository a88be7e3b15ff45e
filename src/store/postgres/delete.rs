//! Deletes the row of a key on the condition that no transaction has written it since it was read.

use super::error::RequestError;
use super::schema::{BEGIN, CLOCK};
use super::transact::{IDLE_TIMEOUT, is_committed, limits};
use super::wire::connection::{Connection, plain, with};
use super::{PostgresBackend, Version};
use crate::os::clock::BootInstant;
use crate::store::engine::Snapshot;
use crate::store::sql::rows::overflow_name;

impl PostgresBackend {
    /// See [`Server::remove`](crate::store::engine::Server::remove).
    pub(super) fn delete_row(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot<Version>,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let (table, key) = (&self.address.table, &snapshot.current.key);
        let version = snapshot.version.clone().ok_or(RequestError::Protocol)?;
        let row = format!("DELETE FROM {} WHERE key = $1 AND xmin::text = $2", table.records());
        let dead_waiters = format!("DELETE FROM {} WHERE key IN ($1, $2) AND until < ({CLOCK})", table.liveness());
        let limit = until.left() * 9 / 10;
        let mut statements =
            vec![plain(BEGIN), limits(limit, limit, IDLE_TIMEOUT), with(&row, [key.as_str().into(), version])];
        if snapshot.may_have_waiters() {
            statements.push(with(&dead_waiters, [key.as_str().into(), overflow_name(key)]));
        }
        statements.push(plain("COMMIT"));
        match connection.execute(&statements, until) {
            // insufficient_privilege
            Err(failure) if failure.code() == "42501" => Err(RequestError::MayNotDelete(table.right_to_delete())),
            results => Ok(is_committed(&results.map_err(RequestError::at_commit)?, Some(2))),
        }
    }
}
