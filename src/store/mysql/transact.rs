//! Changes records in transactions.
//!
//! The first round trip locks the row of a key and reads its record. The second one writes the changed record and commits.
//! The server waits only a second for the second one, so that a frozen client does not block others. It refuses to write
//! if the second one arrives after the client has given up.
//!
//! Galera has no locks across its nodes. It aborts one of two transactions, and if that happens between two statements of a
//! request, it reports success for the `COMMIT`. So there dlock uses no transaction: a single statement replaces the version
//! of the record that the first round trip has read.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::error::{RequestError, ServerError};
use super::presence::evicted;
use super::schema::{self, USUAL_TIMEOUT, open_gate};
use super::wire::connection::{Connection, PRESENCE, QueryResult};
use super::wire::session;
use super::{MysqlBackend, Row, lock};
use crate::clock::{BootInstant, jitter};
use crate::model::{Clock, Key, LevelId, LevelState, Record};
use crate::store::RecordBackend as _;
use crate::store::api::error::shown;
use crate::store::engine::overflow::Access;

/// The backoff after a lost race: a random part of this step, multiplied by the number of losses up to this maximum.
const BACKOFF: (Duration, u32) = (Duration::from_millis(4), 16);

impl MysqlBackend {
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
        let (mut losses, mut is_contended) = (0, false);
        let mut back_off = || {
            losses = BACKOFF.1.min(losses + 1);
            std::thread::sleep(jitter(BACKOFF.0 * losses).min(until.left()));
        };
        loop {
            match self.attempt(key, me, until, &mut change) {
                Ok(Some(result)) => return Ok(result),
                Ok(None) => {}
                Err(failure) if failure.is_collision() || failure.is_interrupted() && !failure.is_ambiguous() => {
                    log::debug!("{}; retrying", self.error(failure));
                    back_off();
                }
                Err(RequestError::Contended) => {
                    is_contended = true;
                    back_off();
                }
                Err(failure)
                    if failure.may_lack_named_locks() && !self.lacks_named_locks.swap(true, Ordering::Relaxed) =>
                {
                    log::debug!("{}; retrying without GET_LOCK", self.error(failure));
                }
                Err(failure) if failure.is_missing_table() && creates_tables => {
                    self.create_tables(until)?;
                    creates_tables = false;
                }
                // The tables are missing and must not be created, so the key has no record.
                Err(failure) if failure.is_missing_table() && !self.creates_tables => {
                    return Ok(change(&mut Record::new(key.clone()), &self.now()));
                }
                // Others have changed the record meanwhile, so this client only has to wait for its turn.
                Err(failure) if failure.is_locked_out() && self.others_use_row(key, until).unwrap_or_default() => {
                    return Err(RequestError::Contended.unchanged());
                }
                Err(failure) => return Err(failure),
            }
            if until.left().is_zero() {
                return Err(if is_contended { RequestError::Contended } else { RequestError::Timeout }.unchanged());
            }
        }
    }

    /// Returns whether the record of a key has changed since the last call.
    fn others_use_row(&self, key: &Key, until: BootInstant) -> Result<bool, RequestError> {
        let results = self.execute(&[self.statements.version(key)], until)?;
        let version = results.first().and_then(|result| result.value(0)).map(str::to_owned);
        Ok(lock(&self.locked_rows).insert(key.clone(), version.clone()) != Some(version))
    }

    /// Tries a change once.
    ///
    /// Returns `None` if it did not take effect, because this process was stopped in the transaction.
    fn attempt<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        until: BootInstant,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<Option<T>, RequestError> {
        if let Some(result) = self.release_unread(key, me, until, change)? {
            return Ok(Some(result));
        }
        let (mut connection, results) = match self.lock_row_unless_crowded(key, me, until, change)? {
            Access::Row(row) => row,
            Access::Queued(result) => return Ok(Some(result)),
        };
        let server = connection.server.clone();
        let give_up = |connection: Connection, failure: RequestError| {
            self.keep_if_usable(connection, Some(&failure), until);
            failure.at_server(&server).unchanged()
        };
        let row = match self.parse_locked_row(key, &results, &connection) {
            Ok(row) => row,
            Err(failure) => return Err(give_up(connection, failure)),
        };
        let now = row.snapshot.now;
        let mut filled = row.snapshot.current.clone();
        let mut overflow = match self.refill(&mut connection, (me, &mut filled), now, until) {
            Ok(overflow) => overflow,
            Err(failure) => return Err(give_up(connection, failure)),
        };
        let mut record = filled.clone();
        let result = change(&mut record, &now);
        let has_presence = self.has_presence();
        let waits = |record: &Record| me.is_some_and(|me| matches!(record.standing(me), LevelState::Waiting(_)));
        let was_in_overflow = me.is_some_and(|me| self.overflow_entries.get(key, me).is_some());
        let joins = waits(&record) && !waits(&filled) && !was_in_overflow;
        if joins && let Err(failure) = Self::check_room(&mut connection, until) {
            let (is_stale, failure) = (failure.is_stale(), give_up(connection, failure));
            // A process that was served may hold another key, and then needs its connection.
            if is_stale || !self.was_served.load(Ordering::Relaxed) {
                self.idle.clear();
            }
            return if is_stale { Ok(None) } else { Err(failure) };
        }
        if let Some(me) = me.filter(|_| self.has_overflow()) {
            overflow.join_or_leave(&self.overflow_entries, me, (&filled, &mut record), now);
            if overflow.own.is_some() {
                // Even if the answer is lost, the entry may be there.
                self.overflow_entries.note(key, me, &overflow);
            }
        }
        let has_changed = record != row.snapshot.current;
        let mut statements =
            if has_changed { self.write_statements(key, me, &row, &record, until) } else { Vec::new() };
        statements.extend(self.overflow_statements(key, &overflow));
        if statements.is_empty() {
            // Nothing was written, so the result does not depend on the rollback.
            if connection.roll_back(until) {
                self.idle.keep(connection);
            }
            return Ok(Some(result));
        }
        let is_there = |record: &Record, waits: bool| me.filter(|me| waits || record.standing(*me) != LevelState::Gone);
        let before = is_there(&row.snapshot.current, was_in_overflow);
        let after = is_there(&record, overflow.own.is_some());
        // The clients that read the new record find this one present.
        statements.extend(after.filter(|_| has_presence).map(|me| self.appear(me)));
        let (committed_at, clean_up) = add_commit(&mut statements, &connection);
        statements.extend(before.filter(|_| after.is_none() && has_presence).map(|me| self.disappear(me)));
        if connection.has_ended() {
            return Ok(None);
        }
        match connection.execute_some(&statements, until) {
            Ok((results, _)) if results.len() > committed_at => {
                connection.gate = None;
                if has_changed && results[0].changed == 0 {
                    self.idle.keep(connection);
                    return if until.left().is_zero() { Ok(None) } else { Err(RequestError::Contended) };
                }
                if !clean_up.is_empty() {
                    // The change has taken effect. A later one deletes the rows that stay after an error.
                    let _ = connection.execute(&clean_up, until);
                }
                let mut ended = evicted(&row.snapshot.current, &record, me);
                if after.is_some() {
                    connection.is_present = has_presence && results[committed_at - 1].number(0) == Some(1);
                } else if before.is_some() && results.last().and_then(|result| result.number(0)) != Some(1) {
                    // Another session of this process has the presence, and may be waiting.
                    ended.extend(me);
                }
                if !ended.is_empty() && has_presence {
                    self.end_sessions(&mut connection, &ended, until);
                }
                let version = if row.snapshot.stored.is_some() { row.version + 1 } else { new_version(&row) };
                self.idle.keep(connection);
                self.was_served.store(true, Ordering::Relaxed);
                if let Some(me) = me {
                    self.overflow_entries.note(key, me, &overflow);
                }
                self.remember_written(me, record, version);
                Ok(Some(result))
            }
            Ok((_, failure)) => {
                let failure = failure.unwrap_or(RequestError::Protocol).at_commit().at_server(&server);
                self.keep_if_usable(connection, Some(&failure), until);
                if self.lacks_overflow(key, me, &failure) {
                    return Ok(None);
                }
                Err(failure)
            }
            Err(failure) => Err(failure.at_server(&server)),
        }
    }

    /// Locks the row of a key, and reads its record, over an idle connection or a new one.
    ///
    /// Waits for the row for up to `patience`, or not at all.
    pub(super) fn lock_row(
        &self,
        key: &Key,
        patience: Option<Duration>,
        until: BootInstant,
    ) -> Result<(Connection, Vec<QueryResult>), RequestError> {
        let lock_on = |mut connection: Connection| {
            // The server counts whole seconds. If this is too long, the client gives up first.
            let patience = patience.map(|patience| patience.min(until.left()).as_secs());
            let gate = self.gate(key);
            connection.gate.clone_from(&gate);
            let statements = if connection.is_galera {
                self.statements.read_to_change(key)
            } else {
                self.statements.lock(key, gate.as_deref(), patience)
            };
            match connection.execute(&statements, until) {
                Ok(results) => Ok((connection, results)),
                Err(failure) => {
                    let failure = failure.at_server(&connection.server).unchanged();
                    self.keep_if_usable(connection, Some(&failure), until);
                    Err(failure)
                }
            }
        };
        self.idle.with(Some(PRESENCE), 0, || self.open(until), lock_on)
    }

    /// Parses the results of [`super::schema::Statements::lock`] on this connection.
    fn parse_locked_row(
        &self,
        key: &Key,
        results: &[QueryResult],
        connection: &Connection,
    ) -> Result<Row, RequestError> {
        let [.., record, state, liveness] = results else { return Err(RequestError::Protocol) };
        if !session::takes_writes(state, 2) {
            return Err(RequestError::Server(ServerError::Replica));
        }
        self.is_shared.store(!connection.is_session(state.number(1)), Ordering::Relaxed);
        self.parse_row(key, record.rows.first().map(|row| &row[..]), &liveness.rows, state.number(0))
    }

    /// Returns the statements that write a record.
    fn write_statements(
        &self,
        key: &Key,
        me: Option<LevelId>,
        row: &Row,
        record: &Record,
        until: BootInstant,
    ) -> Vec<String> {
        let snapshot = &row.snapshot;
        if let Some((level, expiry)) = me.and_then(|me| Some((me, snapshot.liveness_renewal(me, record)?))) {
            return vec![self.statements.renew_liveness(key, level, expiry)];
        }
        let limit = row.server_time.after(until.left());
        let mut statements = vec![match snapshot.stored {
            Some(_) => self.statements.update(record, row.version, limit),
            None => self.statements.insert(record, new_version(row), limit),
        }];
        let gone: Vec<LevelId> = snapshot.outdated_liveness(record);
        if !gone.is_empty() {
            statements.push(self.statements.delete_liveness(key, &gone));
        }
        statements
    }

    /// Creates the tables if they do not exist.
    pub(super) fn create_tables(&self, until: BootInstant) -> Result<(), RequestError> {
        let table = &self.address.table;
        let look = format!("SELECT 1 FROM {}, {} LIMIT 0", table.records(), table.liveness());
        match self.execute(&[look], until) {
            Err(failure) if failure.is_missing_table() => {}
            looked => return looked.map(drop),
        }
        match self.execute(&schema::creation(table), until) {
            Err(failure) if failure.is_denied() => {
                let RequestError::Server(ServerError::Refused(error)) = failure.cause() else { return Err(failure) };
                Err(RequestError::Server(ServerError::Unprepared(shown(&error.message))).unchanged())
            }
            created => created.map(drop),
        }
    }
}

/// Completes the statements of a change. Returns the index of the one that makes it take effect, and the statements that
/// have to follow in another request.
fn add_commit(statements: &mut Vec<String>, connection: &Connection) -> (usize, Vec<String>) {
    if connection.is_galera {
        return (0, statements.split_off(1));
    }
    let committed_at = statements.len();
    statements.extend(["COMMIT".into(), USUAL_TIMEOUT.into()]);
    statements.extend(connection.gate.as_deref().map(open_gate));
    (committed_at, Vec::new())
}

/// Returns the first version of a row that does not exist yet. With the clock, a row that was deleted does not get an old
/// version again.
fn new_version(row: &Row) -> u64 {
    row.server_time.micros()
}
