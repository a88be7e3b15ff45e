//! Waits until a key's record may have changed in a way that matters to the caller.
//!
//! The wait ends with a notification, or at a time that the record names. If notifications do not arrive, dlock polls.

use std::time::Duration;

use super::PostgresBackend;
use super::error::RequestError;
use super::look::NextLook;
use super::schema::BEGIN;
use super::wire::connection::{Connection, Notification, plain, with};
use crate::clock::BootInstant;
use crate::model::{Key, LevelId, Timestamp};
use crate::store::WaitFor;
use crate::store::engine::notify::{LOOK, limits, next_wake, plan};
use crate::store::engine::row::Snapshot;

/// How often to poll the record. An offered key passes to the next waiter after a while, so this must be shorter.
const POLL: Duration = Duration::from_millis(600);

/// How often waiters at the head of a queue poll. There are few of them.
const POLL_AT_HEAD: Duration = Duration::from_millis(100);

/// The properties of a record that show whether it must be read again.
#[derive(Default)]
struct RecordVersion {
    /// A digest of the key's holders.
    holders: Option<String>,
    version: Option<String>,
    /// Whether the waiter is near the head of the queue, or was offered the key.
    is_near_head: bool,
}

impl PostgresBackend {
    /// Waits until the caller has to act, or until `timeout` is over.
    pub(super) fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), RequestError> {
        let (until, limit) = limits(watch, timeout, self.timeout);
        if let (WaitFor::Hold(_), Some(until)) = (watch, until)
            && self.is_crowded(until)?
        {
            // Leave the connections to other clients. The holder notices an unlock at its next heartbeat.
            self.idle.clear();
            std::thread::sleep(until.left());
            return Ok(());
        }
        let (channel, reserved) = match watch {
            WaitFor::Turn(level) => (self.channels.of_level(*level), 0),
            // The holder needs a connection when its command ends.
            WaitFor::Hold(level) => (self.channels.of_level(*level), 1),
            WaitFor::Ends(_) => (self.channels.changes.clone(), 0),
        };
        let mut connection = self.listen(&channel, reserved, BootInstant::now().after(limit))?;
        if let WaitFor::Turn(me) = watch {
            let waited = self.wait_in_overflow(&mut connection, key, *me, (until, limit));
            if waited.map_err(|failure| failure.at_server(&connection.server))? {
                self.idle.keep(connection);
                return Ok(());
            }
        }
        if !matches!(watch, WaitFor::Hold(_)) {
            let result = self.sleep(&mut connection, key, watch, (until, limit));
            let result = result.map_err(|failure| failure.at_server(&connection.server));
            return result.map(|()| self.idle.keep(connection));
        }
        self.watched.begin(&mut connection);
        let result = self.sleep(&mut connection, key, watch, (until, limit));
        let result = result.map_err(|failure| failure.at_server(&connection.server));
        match self.watched.end(connection) {
            Some(connection) => result.map(|()| self.idle.keep(connection)),
            None => Err(RequestError::Invalid("the store was closed".into())),
        }
    }

    /// Sleeps until the caller has to act, or until its time is over. Each request may take up to `limit`.
    fn sleep(
        &self,
        connection: &mut Connection,
        key: &Key,
        watch: &WaitFor,
        (until, limit): (Option<BootInstant>, Duration),
    ) -> Result<(), RequestError> {
        let mut is_first = true;
        loop {
            let deadline = BootInstant::now().after(limit);
            // If the record changes after this query, the next poll finds another version. At worst the record is read
            // twice.
            let version = if self.must_poll() {
                self.read_version(connection, key, watch, deadline)?
            } else {
                RecordVersion::default()
            };
            let snapshot = self.read_snapshot(connection, key, deadline)?;
            let Some((Snapshot { current, now, .. }, row_version)) = snapshot else { return Ok(()) };
            let clocks = (now, BootInstant::now());
            // A row lock puts simultaneous changes in order, so no waiter has to leave time to others.
            let Some(plan) = plan(&current, now, watch, Duration::ZERO) else { return Ok(()) };
            let renew = |level, expires_at| self.renew_liveness(connection, key, level, expires_at);
            let wake = next_wake(plan, watch, clocks, is_first, (None, until), renew)?;
            let Some(wake) = wake else { return Ok(()) };
            is_first = false;
            if self.must_poll() {
                self.poll(connection, key, watch, &version, wake, limit)?;
            } else if let Some(look) = NextLook::of(&current, watch, now) {
                self.await_look(connection, key, (look, row_version.as_deref()), (wake, limit))?;
            } else if must_act(connection, key, watch, wake)? || connection.stream.wire().hurry.is_on() {
                return Ok(());
            }
        }
    }

    /// Polls until the record must be read again, or until `wake`.
    fn poll(
        &self,
        connection: &mut Connection,
        key: &Key,
        watch: &WaitFor,
        before: &RecordVersion,
        wake: BootInstant,
        limit: Duration,
    ) -> Result<(), RequestError> {
        let is_near_head = matches!(watch, WaitFor::Turn(_)) && before.is_near_head;
        let period = if is_near_head { POLL_AT_HEAD } else { POLL };
        loop {
            std::thread::sleep(period.min(wake.left()));
            if wake.left().is_zero() {
                return Ok(());
            }
            let now = self.read_version(connection, key, watch, BootInstant::now().after(limit))?;
            let has_changed = match watch {
                WaitFor::Turn(_) => {
                    now.is_near_head != before.is_near_head || now.is_near_head && now.version != before.version
                }
                WaitFor::Hold(_) | WaitFor::Ends(_) => now.holders != before.holders,
            };
            if has_changed {
                return Ok(());
            }
        }
    }

    fn read_version(
        &self,
        connection: &mut Connection,
        key: &Key,
        watch: &WaitFor,
        deadline: BootInstant,
    ) -> Result<RecordVersion, RequestError> {
        let me = if let WaitFor::Turn(level) = watch { level.secret() } else { String::new() };
        let results = connection.execute(&[with(&self.statements.read_version, [key.as_str().into(), me])], deadline);
        let results = match results {
            Err(failure) if failure.is_missing_table() => return Ok(RecordVersion::default()),
            results => results?,
        };
        let value = |column: usize| results.first().and_then(|result| result.value(column)).map(str::to_owned);
        Ok(RecordVersion { holders: value(0), version: value(1), is_near_head: value(2).as_deref() == Some("t") })
    }

    /// Reads the record of a key with the version of its row, and returns `None` if it has none.
    fn read_snapshot(
        &self,
        connection: &mut Connection,
        key: &Key,
        deadline: BootInstant,
    ) -> Result<Option<(Snapshot, Option<String>)>, RequestError> {
        let results = connection.execute(&[with(&self.statements.read, [key.as_str().into()])], deadline);
        let results = match results {
            Err(failure) if failure.is_missing_table() => return Ok(None),
            results => results?,
        };
        results
            .first()
            .and_then(|result| result.rows.first())
            .map(|row| Ok((self.read_row(key, row)?, row.last().cloned().flatten())))
            .transpose()
    }

    fn renew_liveness(
        &self,
        connection: &mut Connection,
        key: &Key,
        me: LevelId,
        until: Timestamp,
    ) -> Result<(), RequestError> {
        let values = [key.as_str().into(), me.secret(), until.micros().to_string()];
        connection
            .execute(&[plain(BEGIN), with(&self.statements.renew_liveness, values), plain("COMMIT")], self.until())
            .map(drop)
    }
}

/// Sleeps until a notification concerns the caller, or until `wake`.
///
/// Returns whether the caller has to act. Otherwise it only has to read the record again.
fn must_act(connection: &mut Connection, key: &Key, watch: &WaitFor, wake: BootInstant) -> Result<bool, RequestError> {
    while let Some(Notification { channel, payload }) = connection.next_notification(wake)? {
        if !connection.channels.contains(&channel) {
            continue;
        }
        match watch {
            WaitFor::Ends(_) if payload == key.as_str() => return Ok(false),
            WaitFor::Ends(_) => {}
            _ => return Ok(payload != LOOK),
        }
    }
    Ok(false)
}
