//! Changes and deletes records in transactions.
//!
//! The first round trip locks the row of a key and reads its record. The second one writes the changed record and
//! commits. The server waits only briefly for the second one, so that a frozen client does not block others.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::error::{RequestError, ServerError};
use super::read::query;
use super::schema::{BEGIN, CLOCK, FOR_SELECT, FOR_UPDATE, LIMITS};
use super::wire::connection::{Connection, Statement, plain, with};
use super::{PostgresBackend, Version};
use crate::codes::log_info;
use crate::model::{Clock, Key, LevelId, LevelState, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::engine::{
    Admission, Backend as _, Begun, Call, Delay, Read, Server, Snapshot, Swapped, Transactions, Write,
};
use crate::store::net::cancel::CancelToken;
use crate::store::net::into_text;
use crate::store::net::socket::Endpoint;
use crate::store::sql::crowd::Crowd as _;
use crate::store::sql::rows::{QueryResult, overflow_name};
use crate::store::{Cx, lock};

/// How long the server usually waits for the next statement in a transaction.
const IDLE_TIMEOUT: Duration = Duration::from_millis(900);

/// The maximum number of unconfirmed commits that are kept.
const MAX_UNCONFIRMED: usize = 8;

/// Takes an advisory lock for a key until the end of the transaction. Newcomers queue for it if the row is busy, before they
/// queue for the row. So the holder and the waiters of a key find few of them ahead.
const NEWCOMER_LOCK: &str = "SELECT pg_advisory_xact_lock($1::bigint)";

/// The beginnings of the JSON fields that only people read.
const DESCRIPTIONS: [&str; 2] = [r#""note":""#, r#""program":""#];

/// A commit to which the server has not replied. It may have taken effect, or may still do so.
pub(super) struct UnconfirmedCommit {
    connection: Connection,
    level: LevelId,
    /// The record after the commit, if it takes effect.
    record: Record,
    now: Timestamp,
}

impl Server for PostgresBackend {
    fn connect(&self, cx: Cx) -> Result<Connection, RequestError> {
        let is_in_charge = |connection: &mut Connection| self.is_in_charge(connection, cx);
        Connection::open(&self.credentials.get(), &self.backlog, &is_in_charge, cx.end())
    }

    fn endpoint(connection: &Connection) -> &Endpoint {
        &connection.server
    }

    fn read(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        self.read_row(connection, key, until)
    }

    fn read_many(
        &self,
        _: Cx,
        connection: &mut Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Read<Self>>, RequestError> {
        self.read_rows(connection, keys, until)
    }

    /// Replaces a record in one round trip, if it is still the same.
    fn swap(
        &self,
        connection: &mut Connection,
        write: &mut Write<'_, Version>,
    ) -> Result<Swapped<Version>, RequestError> {
        let limit = write.call.until.left() * 9 / 10;
        let mut statements = vec![
            plain(BEGIN),
            limits(limit, limit, IDLE_TIMEOUT),
            self.replacement(&write.before.current, &write.after),
        ];
        statements.extend(self.channels.of_write(write));
        statements.push(plain("COMMIT"));
        match connection.execute(&statements, write.call.until) {
            Ok(results) if is_committed(&results, Some(2)) => Ok(Swapped::Written(None)),
            Err(failure) if !failure.is_locked_out() => Err(failure.at_commit()),
            // Another client has changed the row or keeps it locked. The usual way finds out more.
            _ => Ok(Swapped::Again),
        }
    }

    /// Deletes the row of a key on the condition that no transaction has written it since it was read.
    fn remove(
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

    /// Keeps a connection unless the next one may reach a better server.
    fn put_back(&self, mut connection: Connection, failure: Option<&RequestError>, cx: Cx) {
        connection.stream.wire().hurry = CancelToken::default();
        if !failure.is_some_and(RequestError::needs_new_connection) && connection.roll_back(cx.end()) {
            self.client.idle.keep(cx, connection);
        }
    }
}

impl Transactions for PostgresBackend {
    const HAS_ROW_LOCKS: bool = true;

    fn begin(&self, call: &Call<'_>, busy: u32) -> Result<Begun<Self>, RequestError> {
        self.lock_row_unless_crowded(call, busy)
    }

    fn admit_waiter(&self, connection: &mut Connection, until: BootInstant) -> Result<Admission<Self>, RequestError> {
        let admission = Self::admit_unless_crowded(connection, until)?;
        self.was_refused.fetch_or(matches!(admission, Admission::Refused(_)), Ordering::Relaxed);
        Ok(admission)
    }

    fn commit(
        &self,
        connection: &mut Connection,
        write: &mut Write<'_, Version>,
    ) -> Result<Swapped<Version>, RequestError> {
        let has_odd_entry = write.overflow.own.as_ref().is_some_and(|(entry, _)| !entry.is_ascii());
        if has_odd_entry && self.lacks_characters.load(Ordering::Relaxed) {
            write.stay_in_record();
        }
        // Without this, version 0.7.0 would notify all waiters of its next change.
        if write.after.has_overflow && write.changes_record() {
            write.after.told_at = Some(write.after.last_change());
        }
        let results =
            connection.execute(&self.write_statements(write), write.call.until).map_err(RequestError::at_commit)?;
        // An entry that has left the overflow queue by itself does not matter.
        let is_written = is_committed(&results, write.changes_record().then_some(0));
        Ok(if is_written { Swapped::Written(Some(None)) } else { Swapped::Lost })
    }

    /// Keeps a connection whose commit got no reply, for [`Self::revert_unconfirmed`].
    fn abandon(&self, connection: Connection, write: Write<'_, Version>, failure: &RequestError) {
        match write.call.me {
            Some(level) if failure.is_timeout() && lock(&self.unconfirmed).len() < MAX_UNCONFIRMED => {
                let (record, now) = (write.after, write.before.now);
                lock(&self.unconfirmed).push(UnconfirmedCommit { connection, level, record, now });
            }
            _ => self.put_back(connection, Some(failure), write.call.cx),
        }
    }

    fn recover(
        &self,
        call: &mut Call<'_>,
        failure: RequestError,
        change: &mut dyn FnMut(&mut Record, &dyn Clock),
    ) -> Result<Delay, RequestError> {
        let key = call.key;
        if failure.allows_retry() {
            log::debug!("{}; retrying", self.error(failure));
            return Ok(Delay::AFTER_COLLISION);
        }
        if failure.is_untranslatable() && !self.lacks_characters.swap(true, Ordering::Relaxed) {
            return Ok(Delay::NONE);
        }
        // Clients that get no notification read the record from time to time.
        if failure.is_full_queue() && std::mem::take(&mut call.notifies) {
            log_info!(NotNotified, "cannot notify others of changes to '{key}': {}", self.error(failure));
            return Ok(Delay::NONE);
        }
        let may_have_pending = failure.is_timeout() || failure.is_locked_out();
        if call.me.is_some_and(|me| may_have_pending && self.revert_unconfirmed(key, me, change)) {
            return Err(failure.after_revert());
        }
        // An error of the commit does not tell whether the record was changed.
        let is_waiting = failure.is_locked_out() && matches!(failure, RequestError::Unchanged(_));
        let others_use_row =
            || self.execute(&[self.last_transactions(key)], call.cx).is_ok_and(|found| self.note_row(key, &found));
        Err(if is_waiting && others_use_row() { RequestError::Contended.unchanged() } else { failure })
    }

    /// Forgets the unconfirmed commits of the caller. Its transaction has locked the row after them, so they are settled.
    fn finish(&self, call: &Call<'_>) {
        lock(&self.unconfirmed).retain(|commit| Some(commit.level) != call.me || commit.record.key != *call.key);
    }
}

impl PostgresBackend {
    /// Returns the statement whose result [`Self::note_row`] takes.
    pub(super) fn last_transactions(&self, key: &Key) -> Statement<'_> {
        with(&self.statements.last_transactions, [key.as_str().into()])
    }

    /// Notes which transactions used the row of a key last, from the last result. Returns whether these are new ones.
    pub(super) fn note_row(&self, key: &Key, results: &[QueryResult]) -> bool {
        self.locked_rows.has_changed(key, results.last().and_then(|result| result.value(0)))
    }

    /// Locks the row of a key, and reads its record. With `queues`, it takes the [`NEWCOMER_LOCK`] first.
    ///
    /// Fails with a lock timeout if the row stays locked for `lock_wait`.
    pub(super) fn lock_row(
        &self,
        call: &Call<'_>,
        queues: bool,
        lock_wait: Duration,
    ) -> Result<Begun<Self>, RequestError> {
        let mut sent = None;
        let (connection, snapshot) = self.take_connection(None, call.cx, |connection, _| {
            sent.get_or_insert_with(BootInstant::now);
            let name = call.key.as_str().to_owned();
            // The server must report a row that stays locked before the time of the operation is over, also after two waits.
            let limit = call.until.left() * 9 / if queues { 20 } else { 10 };
            let lock_limit = limit * 9 / 10;
            let idle = self.client.idle_limit(IDLE_TIMEOUT, call.until);
            let mut statements = vec![plain(BEGIN), limits(lock_wait.min(lock_limit), limit, idle)];
            statements.extend(queues.then(|| with(NEWCOMER_LOCK, [self.lock_number(call.key).to_string()])));
            statements.push(with(&self.statements.lock, [name.clone()]));
            // `lock_wait` is only for the row. The write may have to wait too, for example while an index is built.
            statements.push(with(&self.statements.clock_and_liveness, [name, millis(lock_limit)]));
            let results = self.execute_on_tables(connection, &statements, call.until);
            if self.client.creates_store
                && results.as_ref().is_err_and(RequestError::is_missing_store)
                && let Some(publication) = self.publication(connection, call.until)?
            {
                return Err(RequestError::Server(ServerError::Published(publication)));
            }
            let [_, _, .., row, clock] = &results?[..] else { return Err(RequestError::Protocol) };
            if clock.is_true(4) {
                self.check_read_only(connection, call.until)?;
            }
            // A run finds out about a hidden row when it cannot insert its own.
            if clock.is_true(3) && row.rows.is_empty() && (call.lost_races > 0 || !self.client.creates_store) {
                let seen = query(connection, with(&self.statements.version, [call.key.as_str().into()]), call.until)?;
                self.check_policies(connection, if seen.is_empty() { FOR_SELECT } else { FOR_UPDATE }, call.until)?;
            }
            connection.set_backend_process(clock.value(2));
            let cells = [row.value(0), clock.value(0), clock.value(1)].map(|cell| cell.map(str::to_owned));
            self.parse_row(call.key, &cells.into(), None)
        })?;
        Ok(Begun::Read { connection, snapshot, sent })
    }

    /// Returns the number of a key's [`NEWCOMER_LOCK`]. If two keys have the same, their newcomers only wait for each other.
    fn lock_number(&self, key: &Key) -> i64 {
        let digest = Sha256::digest(format!("{}\0{key}", self.address.table.prefix()));
        i64::from_be_bytes(*digest.first_chunk().expect("it has 32 bytes"))
    }

    /// Returns the statements that store a change of a locked row and commit it. The first one writes the record.
    fn write_statements(&self, write: &Write<'_, Version>) -> Vec<Statement<'_>> {
        let key = write.call.key;
        if let Some((level, until)) = write.liveness_renewal().filter(|_| write.changes_record()) {
            return vec![self.renewal(key.as_str().into(), level.secret(), until), plain("COMMIT")];
        }
        let mut statements = self.overflow_statements(write);
        if write.changes_record() {
            let grants = write.after.holders.iter().any(|holder| write.before.current.hold(holder.lease).is_none());
            let statement = match (write.before.is_stored, grants) {
                (false, _) => &self.statements.insert,
                (true, true) => &self.statements.grant,
                (true, false) => &self.statements.update,
            };
            statements.insert(0, with(statement, [key.as_str().into(), self.text(&write.after)]));
            let gone: Vec<String> = write.outdated_liveness().into_iter().map(LevelId::secret).collect();
            if !gone.is_empty() {
                statements.push(with(&self.statements.delete_liveness, [key.as_str().into(), json!(gone).to_string()]));
            }
            statements.extend(self.channels.of_write(write));
        }
        statements.push(plain("COMMIT"));
        statements
    }

    /// Returns the statement that stores until when a waiter counts as alive, in the record or in the overflow queue.
    pub(super) fn renewal(&self, name: String, waiter: String, until: Timestamp) -> Statement<'_> {
        with(&self.statements.renew_liveness, [name, waiter, until.micros().to_string()])
    }

    fn replacement(&self, before: &Record, after: &Record) -> Statement<'_> {
        with(&self.statements.replace, [before.key.as_str().into(), self.text(before), self.text(after)])
    }

    /// Reverts the unconfirmed commits of a level that gives up its place.
    ///
    /// The server may still execute such a commit, and then no client would release the lease that it grants. So a
    /// statement that removes the level follows on the same connection. Returns whether there was such a commit.
    fn revert_unconfirmed(&self, key: &Key, level: LevelId, change: &mut dyn FnMut(&mut Record, &dyn Clock)) -> bool {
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
            let mut statements = vec![self.replacement(&record, &reverted)];
            statements.extend(self.channels.of_change(&record, &reverted, &[], Some(level), self.client.clock.now()));
            connection.send_last(&statements);
            has_reverted = true;
        }
        has_reverted
    }

    /// Returns a record as the database can store it.
    fn text(&self, record: &Record) -> String {
        let text = into_text(record.encode());
        if self.lacks_characters.load(Ordering::Relaxed) { spell_out(&text) } else { text }
    }
}

/// Returns whether a transaction was committed, and its statement at the index `write` has changed a row.
fn is_committed(results: &[QueryResult], write: Option<usize>) -> bool {
    let is_written = write.is_none_or(|write| results.get(write).is_some_and(|result| result.changed > 0));
    is_written && results.last().is_some_and(|result| result.has_committed)
}

/// Returns the statement that limits the wait for a lock, the time of each statement, and the time between two.
pub(super) fn limits(lock: Duration, statement: Duration, idle: Duration) -> Statement<'static> {
    with(LIMITS, [millis(lock), millis(statement), millis(idle)])
}

/// Returns a duration for [`LIMITS`].
pub(super) fn millis(span: Duration) -> String {
    // Zero would mean no limit, and the server accepts no greater number than this.
    span.as_millis().clamp(1, 0x7fff_ffff).to_string()
}

/// Fits the descriptions in a record to a database whose encoding lacks some characters.
///
/// Replaces each character of a note or a program that is not ASCII by its number: `–` becomes the text `\u{2013}`.
///
/// An escape of JSON would not do, because the server decodes those whenever it looks into a record.
fn spell_out(record: &str) -> String {
    let mut text = String::with_capacity(record.len());
    let (mut is_description, mut is_escaped) = (false, false);
    for character in record.chars() {
        if is_description && !character.is_ascii() {
            text.push('\\');
            text.extend(character.escape_unicode());
            continue;
        }
        text.push(character);
        if character == '"' && !is_escaped {
            is_description = !is_description && DESCRIPTIONS.iter().any(|field| text.ends_with(field));
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    #[test]
    fn only_descriptions_are_spelled_out() {
        let record = json!({ "key": "é \"note\":\"é", "note": "a \"–\" \\", "owner": "é", "program": "日" });
        let spelled: Value = serde_json::from_str(&super::spell_out(&record.to_string())).expect("JSON");
        let note = "a \"\\u{2013}\" \\";
        assert_eq!(spelled, json!({ "key": record["key"], "note": note, "owner": "é", "program": "\\u{65e5}" }));
    }
}
