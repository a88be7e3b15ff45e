//! Changes records in transactions.
//!
//! The first round trip locks the row of a key and reads its record. The second one writes the changed record and commits.
//! The server waits only briefly for the second one, so that a frozen client does not block others. It refuses to write
//! if the second one arrives after the client has given up.
//!
//! Galera has no locks across its nodes. It aborts one of two transactions, and if that happens between two statements of a
//! request, it reports success for the `COMMIT`. So there dlock uses no transaction: a single statement replaces the version
//! of the record that the first round trip has read.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::error::{RequestError, ServerError};
use super::presence::evicted;
use super::read::{self, outwait_lock};
use super::replication::execute_commit;
use super::schema::{self, USUAL_TIMEOUT, leave_turnstile};
use super::wire::connection::{Connection, PRESENCE};
use super::wire::session;
use super::{MysqlBackend, Version};
use crate::model::{Clock, Key, LevelState, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::engine::{
    Admission, Backend as _, Begun, Call, Delay, Read, Server, Snapshot, Swapped, Transactions, Write,
};
use crate::store::net::socket::Endpoint;
use crate::store::sql::crowd::Crowd as _;

/// How long the server usually waits for the next statement in a transaction.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

impl Server for MysqlBackend {
    fn connect(&self, cx: Cx) -> Result<Connection, RequestError> {
        let has_own_lease = |connection: &mut Connection| self.has_own_lease(connection, cx);
        let connection = self.hosts.connect(&self.credentials.get(), &has_own_lease, cx)?;
        self.lacks_named_locks.fetch_or(connection.is_galera, Ordering::Relaxed);
        Ok(connection)
    }

    fn endpoint(connection: &Connection) -> &Endpoint {
        &connection.server
    }

    fn read(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        let results = RequestError::unless_missing(read::execute(connection, &self.statements.read(key), until))?;
        results.map_or(Ok(None), |results| self.parse_read(key, &results))
    }

    fn read_many(
        &self,
        cx: Cx,
        connection: &mut Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Read<Self>>, RequestError> {
        self.read_rows(connection, keys, cx.with_end(until))
    }

    /// Writes a release in one round trip, if the row still has the same version.
    fn swap(
        &self,
        connection: &mut Connection,
        write: &mut Write<'_, Version>,
    ) -> Result<Swapped<Version>, RequestError> {
        if connection.is_semi_sync {
            // Only the usual way finds out whether a replica has the change.
            return Ok(Swapped::Again);
        }
        let update = self.statements.update(&write.after, write.before.version, self.limit(write.call));
        let disappear = write.call.me.filter(|_| self.has_presence()).map(|me| self.disappear_if_changed(me));
        match connection.execute(&[update].into_iter().chain(disappear).collect::<Vec<_>>(), write.call.until) {
            Ok(results) if results.first().is_some_and(|result| result.changed > 0) => Ok(Swapped::Written(None)),
            Err(failure) if !failure.is_locked_out() && !failure.is_collision() => Err(failure.at_commit()),
            // Another client has changed the row or keeps it locked. The usual way finds out more.
            _ => Ok(Swapped::Again),
        }
    }

    fn remove(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot<Version>,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let key = &snapshot.current.key;
        let mut statements = vec![self.statements.delete(key, snapshot.version)];
        statements.extend(snapshot.may_have_waiters().then(|| self.statements.delete_dead_waiters(key)));
        match connection.execute(&statements, until) {
            Err(failure) if failure.is_denied() => {
                Err(RequestError::MayNotDelete(self.address.table.right_to_delete()))
            }
            results => Ok(results.map_err(RequestError::at_commit)?.first().is_some_and(|result| result.changed > 0)),
        }
    }

    /// After a change of roles the next connection may reach the primary, so this closes those to a read-only server.
    /// It does the same after an unknown error.
    fn put_back(&self, mut connection: Connection, failure: Option<&RequestError>, cx: Cx) {
        let is_left = connection.cluster.is_some() && failure.is_some_and(RequestError::is_of_this_member);
        if failure.is_some_and(|failure| failure.is_read_only() || failure.is_unknown()) {
            self.client.idle.clear();
        } else if !is_left && connection.roll_back(cx.end()) {
            self.client.idle.keep(cx, connection);
        }
    }
}

impl Transactions for MysqlBackend {
    const HAS_ROW_LOCKS: bool = true;
    const WRITER: Option<&str> = Some(PRESENCE);

    fn begin(&self, call: &Call<'_>, busy: u32) -> Result<Begun<Self>, RequestError> {
        self.lock_row_unless_crowded(call, busy)
    }

    fn admit_waiter(&self, connection: &mut Connection, until: BootInstant) -> Result<Admission<Self>, RequestError> {
        Ok(Self::admit_unless_crowded(connection, until).unwrap_or_else(|failure| {
            if failure.is_stale() { Admission::SessionEnded } else { Admission::Refused(failure) }
        }))
    }

    fn commit(
        &self,
        connection: &mut Connection,
        write: &mut Write<'_, Version>,
    ) -> Result<Swapped<Version>, RequestError> {
        let (Call { me, until, .. }, has_presence) = (*write.call, self.has_presence());
        let is_there = |record: &Record, waits: bool| me.filter(|me| waits || record.standing(*me) != LevelState::Gone);
        let before = is_there(&write.before.current, write.was_in_overflow);
        let after = is_there(&write.after, write.overflow.own.is_some());
        let (mut statements, version) = self.write_statements(write);
        statements.extend(self.overflow_statements(write));
        // The clients that read the new record find this one present.
        statements.extend(after.filter(|_| has_presence).map(|me| self.appear(me)));
        let (committed_at, clean_up) = add_commit(&mut statements, connection);
        statements.extend(before.filter(|_| after.is_none() && has_presence).map(|me| self.disappear(me)));
        if connection.has_ended() {
            // This process was stopped in the transaction.
            return Ok(Swapped::Again);
        }
        let (results, failure) = execute_commit(connection, &statements, until)?;
        if results.len() <= committed_at {
            let failure = failure.unwrap_or(RequestError::Protocol).at_commit();
            // The commit itself waits for no row, but for a backup.
            let failure = if results.len() == committed_at { failure.of_table() } else { failure };
            return if self.lacks_overflow(write.call, &failure) { Ok(Swapped::Again) } else { Err(failure) };
        }
        connection.turnstile = None;
        if write.changes_record() && results[0].changed == 0 {
            return Ok(if until.left().is_zero() { Swapped::Again } else { Swapped::Lost });
        }
        if !clean_up.is_empty() {
            // The change has taken effect. A later one deletes the rows that stay after an error.
            let _ = connection.execute(&clean_up, until);
        }
        let mut ended = evicted(&write.before.current, &write.after, &write.overflow.left, me);
        if after.is_some() {
            connection.is_present = has_presence && results[committed_at - 1].number(0) == Some(1);
        } else if before.is_some() && results.last().and_then(|result| result.number(0)) != Some(1) {
            // Another session of this process has the presence, and may be waiting.
            ended.extend(me);
        }
        if !ended.is_empty() && has_presence {
            self.end_sessions(connection, &ended, until);
        }
        Ok(Swapped::Written(Some(version)))
    }

    fn recover(
        &self,
        call: &mut Call<'_>,
        failure: RequestError,
        _: &mut dyn FnMut(&mut Record, &dyn Clock),
    ) -> Result<Delay, RequestError> {
        if failure.is_collision() || failure.is_interrupted() && !failure.is_ambiguous() {
            log::debug!("{}; retrying", self.error(failure));
            return Ok(Delay::AFTER_COLLISION);
        }
        if failure.may_lack_named_locks() && !self.lacks_named_locks.swap(true, Ordering::Relaxed) {
            log::debug!("{}; retrying without GET_LOCK", self.error(failure));
            return Ok(Delay::NONE);
        }
        self.leave_busy_member(call.cx, &failure);
        let others_use_row = || {
            let found = self.execute(&[self.statements.version(call.key)], call.cx);
            found.is_ok_and(|found| {
                self.locked_rows.has_changed(call.key, found.first().and_then(|result| result.value(0)))
            })
        };
        Err(if failure.is_locked_out() && others_use_row() { RequestError::Contended.unchanged() } else { failure })
    }
}

impl MysqlBackend {
    /// Locks the row of a key, and reads its record. Waits for the row for up to `lock_wait`, or not at all.
    pub(super) fn lock_row(&self, call: &Call<'_>, lock_wait: Option<Duration>) -> Result<Begun<Self>, RequestError> {
        let key = call.key;
        let mut sent = None;
        let (connection, snapshot) = self.take_connection(Self::WRITER, call.cx, |connection, until| {
            sent.get_or_insert_with(BootInstant::now);
            // The server counts whole seconds. If this is too long, the client gives up first.
            let lock_wait = lock_wait.map(|lock_wait| lock_wait.min(until.left()).as_secs());
            connection.turnstile = self.turnstile(key);
            let mut statements = if connection.is_galera {
                self.statements.read_to_change(key)
            } else {
                let idle = self.client.idle_limit(IDLE_TIMEOUT, until).as_millis().div_ceil(1000);
                self.statements.lock(key, connection.turnstile.as_deref(), lock_wait, idle)
            };
            statements.insert(0, self.statements.await_table());
            // A holder goes on without the index: its row exists. The index is read after the row, because another session
            // may be creating the table.
            let may_insert = call.is_newcomer || call.replaces;
            statements.extend(may_insert.then(|| schema::unique_keys(&self.address.table)));
            // A holder tries again by itself, and needs to know the cause meanwhile.
            let mut results = outwait_lock(connection, may_insert, |connection| {
                match connection.execute_some(&statements, until)? {
                    (results, None) if results.len() == statements.len() => Ok(results),
                    (results, Some(failure)) if results.is_empty() => Err(failure.of_table()),
                    (_, failure) => Err(failure.unwrap_or(RequestError::Protocol)),
                }
            })?;
            let unique_keys = if may_insert { results.pop() } else { None };
            let [.., record, state, liveness] = &results[..] else { return Err(RequestError::Protocol) };
            if !session::takes_writes(state, 2) {
                return Err(RequestError::Server(ServerError::Replica));
            }
            if unique_keys.is_some_and(|keys| keys.rows.is_empty()) {
                return Err(RequestError::Server(ServerError::NoUniqueKey));
            }
            self.is_shared.store(!connection.is_session(state.number(1)), Ordering::Relaxed);
            self.parse_rows(key, record.rows.first(), &liveness.rows, state.value(0))
        })?;
        Ok(Begun::Read { connection, snapshot, sent })
    }

    /// Returns the statements that write a record, and the version that it then has.
    fn write_statements(&self, write: &Write<'_, Version>) -> (Vec<String>, Version) {
        let (key, version, limit) = (write.call.key, write.before.version, self.limit(write.call));
        if !write.changes_record() {
            return (Vec::new(), version);
        }
        if let Some((level, expiry)) = write.liveness_renewal() {
            return (vec![self.statements.renew_liveness(key, level, expiry)], version);
        }
        // With the clock, a row that was deleted does not get an old version again.
        let first_version = self.client.clock.now().micros();
        let (statement, version) = if write.before.is_stored {
            (self.statements.update(&write.after, version, limit), version + 1)
        } else {
            (self.statements.insert(&write.after, first_version, limit), first_version)
        };
        let gone = write.outdated_liveness();
        let delete = (!gone.is_empty()).then(|| self.statements.delete_liveness(key, &gone));
        ([statement].into_iter().chain(delete).collect(), version)
    }

    /// Returns the server's time at which the caller gives up.
    fn limit(&self, call: &Call<'_>) -> Timestamp {
        self.client.clock.now().after(call.until.left())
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
    statements.extend(connection.turnstile.as_deref().map(leave_turnstile));
    (committed_at, Vec::new())
}
