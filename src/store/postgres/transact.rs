//! Changes records in transactions.
//!
//! The first round trip locks the row of a key and reads its record. The second one writes the changed record and
//! commits. The server waits only briefly for the second one, so that a frozen client does not block others.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::error::{RequestError, ServerError};
use super::schema::{self, BEGIN, LIMITS};
use super::wire::connection::{Connection, QueryResult, Statement, plain, with};
use super::{PostgresBackend, lock};
use crate::clock::{BootInstant, jitter};
use crate::message_code::log_info;
use crate::model::{Clock, Key, LevelId, LevelState, Record, Timestamp};
use crate::store::RecordBackend as _;
use crate::store::api::error::shown;
use crate::store::engine::overflow::{Access, OverflowChange};
use crate::store::engine::row::Snapshot;
use crate::store::net::into_text;

/// How long the server waits for the next statement in a transaction.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_millis(900);

/// The backoff after a lost race: a random part of this step, multiplied by the number of losses up to this maximum.
const BACKOFF: (Duration, u32) = (Duration::from_millis(4), 16);

/// The maximum number of unconfirmed commits that are kept.
const MAX_UNCONFIRMED: usize = 8;

/// Takes an advisory lock, so that only one client at a time creates tables. The number is dlock's own.
const CREATION_LOCK: &str = "SELECT pg_advisory_xact_lock(431350379371)";

/// Takes the door of a key until the end of the transaction: an advisory lock for which newcomers queue if the row is busy,
/// before they queue for the row. So the holder and the waiters of a key find few of them ahead.
const DOOR: &str = "SELECT pg_advisory_xact_lock($1::bigint)";

/// A commit to which the server has not replied. It may have taken effect, or may still do so.
pub(super) struct UnconfirmedCommit {
    connection: Connection,
    level: LevelId,
    /// The record after the commit, if it takes effect.
    record: Record,
    now: Timestamp,
}

impl PostgresBackend {
    /// Applies `change` to the record of a key, and writes the result.
    ///
    /// `change` runs again if the transaction did not take effect. `me` is the caller's level, if it has one. It gets no
    /// notification.
    pub(super) fn change<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        until: BootInstant,
        mut change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, RequestError> {
        let mut creates_tables = self.creates_tables;
        let mut notifies = true;
        let mut losses = 0;
        loop {
            match self.attempt(key, me, until, notifies, &mut change) {
                Ok(Some(result)) => {
                    // This transaction locked the row after the unconfirmed commits of the level, so these are settled.
                    lock(&self.unconfirmed)
                        .retain(|unconfirmed| Some(unconfirmed.level) != me || unconfirmed.record.key != *key);
                    return Ok(result);
                }
                Ok(None) => back_off(&mut losses, until),
                Err(failure) if failure.allows_retry() => {
                    log::debug!("{}; retrying", self.error(failure));
                    back_off(&mut losses, until);
                }
                // Clients that get no notification look at the record from time to time.
                Err(failure) if failure.is_full_queue() && notifies => {
                    log_info!(NotNotified, "cannot notify others of changes to '{key}': {}", self.error(failure));
                    notifies = false;
                }
                Err(failure) if failure.is_missing_table() && creates_tables => {
                    self.create_tables(until)?;
                    creates_tables = false;
                }
                // The tables are missing and must not be created, so the key has no record.
                Err(failure) if failure.is_missing_table() && !self.creates_tables => {
                    return Ok(change(&mut Record::new(key.clone()), &self.now()));
                }
                Err(failure) => {
                    let may_have_pending = failure.is_timeout() || failure.is_locked_out();
                    let has_reverted =
                        me.filter(|_| may_have_pending).is_some_and(|me| self.revert_unconfirmed(key, me, &mut change));
                    // An error of the commit does not tell whether the record was changed.
                    let is_waiting = failure.is_locked_out() && matches!(failure, RequestError::Unchanged(_));
                    if is_waiting && !has_reverted && self.others_use_row(key, until).unwrap_or_default() {
                        return Err(RequestError::Contended.unchanged());
                    }
                    return Err(if has_reverted { failure.after_revert() } else { failure });
                }
            }
            if until.left().is_zero() {
                return Err(RequestError::Timeout.unchanged());
            }
        }
    }

    /// Returns whether other clients have locked the row of a key one after the other since the last call.
    ///
    /// If they have, this client only has to wait for its turn. Otherwise one client keeps the row.
    fn others_use_row(&self, key: &Key, until: BootInstant) -> Result<bool, RequestError> {
        let results = self.execute(&[self.last_transactions(key)], until)?;
        Ok(self.note_row(key, results.first()))
    }

    /// Returns the statement whose result [`Self::note_row`] takes.
    pub(super) fn last_transactions(&self, key: &Key) -> Statement<'_> {
        with(&self.statements.last_transactions, [key.as_str().into()])
    }

    /// Notes which transactions used the row of a key last. Returns whether these are others than at the last call.
    pub(super) fn note_row(&self, key: &Key, transactions: Option<&QueryResult>) -> bool {
        let now = transactions.and_then(|result| result.value(0)).map(str::to_owned);
        lock(&self.locked_rows).insert(key.clone(), now.clone()) != Some(now)
    }

    /// Tries a change once.
    ///
    /// Returns `None` if it did not take effect, because another client created the row at the same time.
    fn attempt<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        until: BootInstant,
        notifies: bool,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<Option<T>, RequestError> {
        if self.was_refused.swap(false, Ordering::Relaxed) && self.has_no_room(until)? {
            // Each second attempt does not lock the row for nothing. The others notice a key that is free now.
            return Err(self.make_room());
        }
        if let Some(result) = self.release_unread(key, me, until, notifies, change)? {
            return Ok(Some(result));
        }
        let (mut connection, results) = match self.lock_row_unless_crowded(key, me, until, change)? {
            Access::Row(row) => row,
            Access::Queued(result) => return Ok(Some(result)),
        };
        let server = connection.server.clone();
        let snapshot = match self.parse_locked_row(key, &results) {
            Ok(snapshot) => snapshot,
            Err(failure) => {
                if connection.roll_back(until) {
                    self.idle.keep(connection);
                }
                return Err(failure.at_server(&server).unchanged());
            }
        };
        let mut filled = snapshot.current.clone();
        let mut overflow = match self.refill(&mut connection, (me, &mut filled), snapshot.now, until) {
            Ok(overflow) => overflow,
            Err(failure) => {
                let failure = failure.at_server(&server).unchanged();
                self.keep_if_usable(connection, &failure, until);
                return Err(failure);
            }
        };
        let mut record = filled.clone();
        let result = change(&mut record, &snapshot.now);
        let was_in_overflow = me.is_some_and(|me| self.overflow_entries.get(key, me).is_some());
        let newcomer = me.filter(|_| !was_in_overflow);
        let lacks_room = Self::lacks_room(&mut connection, newcomer, (&filled, &record), until);
        if lacks_room.map_err(|failure| failure.at_server(&server).unchanged())? {
            self.was_refused.store(true, Ordering::Relaxed);
            if connection.roll_back(until) {
                self.idle.keep(connection);
            }
            return Err(self.make_room().at_server(&server));
        }
        if let Some(me) = me {
            self.join_or_leave_overflow(me, (&filled, &mut record), snapshot.now, &mut overflow);
            if overflow.own.is_some() {
                // Even if the answer is lost, the entry may be there.
                self.overflow_entries.note(key, me, &overflow);
            }
        }
        if record.has_overflow && record != snapshot.current {
            record.told_at = Some(record.last_change());
        }
        let statements = self.write_statements(key, me, &snapshot, (&record, &overflow), notifies);
        if statements.is_empty() {
            // Nothing was written, so the result does not depend on the rollback.
            if connection.roll_back(until) {
                self.idle.keep(connection);
            }
            return Ok(Some(result));
        }
        match connection.execute(&statements, until) {
            Ok(results) => {
                self.idle.keep(connection);
                // An entry that has left the overflow queue by itself does not matter.
                let written = record == snapshot.current || results.first().is_some_and(|result| result.changed() > 0);
                let committed = results.last().is_some_and(|result| result.tag == "COMMIT");
                self.was_served.store(true, Ordering::Relaxed);
                if written && committed {
                    self.remember_written(me, &record);
                    if let Some(me) = me {
                        self.overflow_entries.note(key, me, &overflow);
                    }
                }
                Ok((written && committed).then_some(result))
            }
            Err(failure) => Err(self.commit_failed(connection, me, (record, snapshot.now), failure, until)),
        }
    }

    /// Keeps a connection on which a commit has failed for as long as that is unclear or the connection is of use.
    ///
    /// `written` is the record that the commit was to write, and the server's time. Returns the error for the caller.
    pub(super) fn commit_failed(
        &self,
        mut connection: Connection,
        me: Option<LevelId>,
        written: (Record, Timestamp),
        failure: RequestError,
        until: BootInstant,
    ) -> RequestError {
        let server = connection.server.clone();
        match (&failure, me) {
            (RequestError::Timeout, Some(level)) if lock(&self.unconfirmed).len() < MAX_UNCONFIRMED => {
                let (record, now) = written;
                lock(&self.unconfirmed).push(UnconfirmedCommit { connection, level, record, now });
            }
            (RequestError::Timeout, _) => {}
            _ if connection.roll_back(until) => self.idle.keep(connection),
            _ => {}
        }
        failure.at_commit().at_server(&server)
    }

    /// Locks the row of a key, and reads its record, over an idle connection or a new one.
    ///
    /// Fails with a lock timeout if the row stays locked for `patience`.
    pub(super) fn lock_row(
        &self,
        key: &Key,
        is_newcomer: bool,
        patience: Duration,
        until: BootInstant,
    ) -> Result<(Connection, Vec<QueryResult>), RequestError> {
        let lock = |connection| self.lock_row_on(connection, key, is_newcomer, patience, until);
        self.idle.with(None, 0, || self.open(until), lock)
    }

    fn lock_row_on(
        &self,
        mut connection: Connection,
        key: &Key,
        is_newcomer: bool,
        patience: Duration,
        until: BootInstant,
    ) -> Result<(Connection, Vec<QueryResult>), RequestError> {
        let name = key.as_str().to_owned();
        // The server must report a row that stays locked before the time of the operation is over. A newcomer waits twice.
        let limit = until.left() * 9 / if is_newcomer { 20 } else { 10 };
        let lock_limit = limit * 9 / 10;
        let mut statements =
            vec![plain(BEGIN), with(LIMITS, [millis(patience.min(lock_limit)), millis(limit), millis(IDLE_TIMEOUT)])];
        statements.extend(is_newcomer.then(|| with(DOOR, [self.door(key).to_string()])));
        statements.push(with(&self.statements.lock, [name.clone()]));
        // `patience` is only for the row. The write may have to wait too, for example while an index is built.
        statements.push(with(&self.statements.clock_and_liveness, [name, millis(lock_limit)]));
        match connection.execute(&statements, until) {
            Ok(results) => {
                connection.set_backend_process(results.last().and_then(|result| result.value(2)));
                Ok((connection, results))
            }
            Err(failure) => {
                let failure = failure.at_server(&connection.server).unchanged();
                self.keep_if_usable(connection, &failure, until);
                Err(failure)
            }
        }
    }

    /// Returns the number of a key's [`DOOR`]. If two keys have the same, their newcomers only wait for each other.
    fn door(&self, key: &Key) -> i64 {
        let digest = Sha256::digest(format!("{}\0{key}", self.address.table.prefix()));
        i64::from_be_bytes(*digest.first_chunk().expect("it has 32 bytes"))
    }

    fn parse_locked_row(&self, key: &Key, results: &[QueryResult]) -> Result<Snapshot, RequestError> {
        let [_, _, .., row, clock] = results else { return Err(RequestError::Protocol) };
        let now = clock.value(0).and_then(|micros| micros.parse().ok()).ok_or(RequestError::Protocol)?;
        self.parse_snapshot(key, row.value(0), Timestamp::from_micros(now), clock.value(1))
    }

    /// Returns the statements that write a record and commit it, or none if it has not changed.
    fn write_statements(
        &self,
        key: &Key,
        me: Option<LevelId>,
        snapshot: &Snapshot,
        (record, overflow): (&Record, &OverflowChange),
        notifies: bool,
    ) -> Vec<Statement<'_>> {
        let mut statements = self.overflow_statements(key, overflow);
        if *record == snapshot.current {
            if !statements.is_empty() {
                statements.push(plain("COMMIT"));
            }
            return statements;
        }
        if let Some((level, until)) = me.and_then(|me| Some((me, snapshot.liveness_renewal(me, record)?))) {
            let renewal = with(
                &self.statements.renew_liveness,
                [key.as_str().into(), level.secret(), until.micros().to_string()],
            );
            return vec![renewal, plain("COMMIT")];
        }
        let statement = if snapshot.stored.is_some() { &self.statements.update } else { &self.statements.insert };
        statements.insert(0, with(statement, [key.as_str().into(), text(record)]));
        let gone: Vec<String> = snapshot.outdated_liveness(record).into_iter().map(LevelId::secret).collect();
        if !gone.is_empty() {
            statements.push(with(&self.statements.delete_liveness, [key.as_str().into(), json!(gone).to_string()]));
        }
        if notifies {
            let before = &snapshot.current;
            statements.extend(self.channels.notifications(key, before, (record, &overflow.left), me, snapshot.now));
        }
        statements.push(plain("COMMIT"));
        statements
    }

    /// Reverts the unconfirmed commits of a level that gives up its place.
    ///
    /// The server may still execute such a commit, and then no client would release the lease that it grants. So a
    /// statement that removes the level follows on the same connection. Returns whether there was such a commit.
    fn revert_unconfirmed<T>(
        &self,
        key: &Key,
        level: LevelId,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> bool {
        let mut has_reverted = false;
        let unconfirmed = std::mem::take(&mut *lock(&self.unconfirmed));
        for UnconfirmedCommit { connection, level: owner, record, now } in unconfirmed {
            let mut reverted = record.clone();
            if owner == level && record.key == *key {
                change(&mut reverted, &now);
            }
            if record.standing(owner) == LevelState::Gone || reverted.standing(owner) != LevelState::Gone {
                lock(&self.unconfirmed).push(UnconfirmedCommit { connection, level: owner, record, now });
                continue;
            }
            let mut statements =
                vec![with(&self.statements.replace, [key.as_str().into(), text(&record), text(&reverted)])];
            statements.extend(self.channels.notifications(key, &record, (&reverted, &[]), Some(level), self.now()));
            connection.send_last(&statements);
            has_reverted = true;
        }
        has_reverted
    }

    /// Creates the tables if they do not exist.
    pub(super) fn create_tables(&self, until: BootInstant) -> Result<(), RequestError> {
        let table = &self.address.table;
        let tables = "SELECT to_regclass($1) IS NOT NULL AND to_regclass($2) IS NOT NULL";
        let tables = self.execute(&[with(tables, [table.records(), table.liveness()])], until)?;
        if tables.first().and_then(|result| result.value(0)) == Some("t") {
            return Ok(());
        }
        let creation = schema::creation(table);
        let mut statements = vec![plain(BEGIN), plain(CREATION_LOCK)];
        statements.extend(creation.split(';').map(str::trim).filter(|text| !text.is_empty()).map(plain));
        statements.push(plain("COMMIT"));
        match self.execute(&statements, until) {
            // insufficient_privilege
            Err(failure) if failure.code() == "42501" => {
                let RequestError::Server(ServerError::Refused(error)) = failure.cause() else { return Err(failure) };
                Err(RequestError::Server(ServerError::Unprepared(shown(&error.message))).unchanged())
            }
            // invalid_schema_name
            Err(failure) if failure.code() == "3F000" => Err(RequestError::Server(ServerError::NoSchema).unchanged()),
            results => results.map(drop),
        }
    }
}

/// Returns a duration for [`LIMITS`].
pub(super) fn millis(span: Duration) -> String {
    // Zero would mean no limit, and the server accepts no greater number than this.
    span.as_millis().clamp(1, 0x7fff_ffff).to_string()
}

/// Sleeps for a random time, which grows with each lost race.
fn back_off(losses: &mut u32, until: BootInstant) {
    std::thread::sleep(jitter(BACKOFF.0 * *losses).min(until.left()));
    *losses = BACKOFF.1.min(*losses + 1);
}

pub(super) fn text(record: &Record) -> String {
    into_text(record.encode())
}
