//! Waits for a notification about a key. If notifications do not arrive, dlock polls the version of its row.

use super::error::RequestError;
use super::quiet_queue::NextRead;
use super::read::query;
use super::schema::BEGIN;
use super::wire::connection::{Connection, Notification, plain, with};
use super::{PostgresBackend, Version};
use crate::model::{LevelId, Timestamp};
use crate::os::clock::{self, BootInstant};
use crate::store::WaitFor;
use crate::store::engine::notify::LOOK;
use crate::store::engine::{Headroom, POLL, POLL_AT_HEAD, Read, Sleep, Snapshot, Wait, Waits, Woken};
use crate::store::net::cancel::CancelToken;

/// The properties of a record that show whether it must be read again.
#[derive(Default)]
pub(in crate::store) struct RecordVersion {
    /// A digest of the key's holders.
    holders: Option<String>,
    version: Option<String>,
    /// Whether the waiter is near the head of the queue, or was offered the key.
    is_near_head: bool,
}

impl Waits for PostgresBackend {
    /// The version before the last read, if dlock polls.
    type Waiting = RecordVersion;

    fn headroom(&self, until: BootInstant) -> Result<Option<Headroom>, RequestError> {
        self.count_headroom(until)
    }

    fn has_many_holders(&self, until: BootInstant) -> Result<bool, RequestError> {
        self.holders_are_many(until)
    }

    fn channel(&self, wait: &Wait<'_>) -> Option<String> {
        Some(match wait.watch {
            WaitFor::Turn(level) | WaitFor::Hold(level) => self.channels.of_level(*level),
            WaitFor::Ends(_) => self.channels.changes.clone(),
        })
    }

    fn subscribe(
        &self,
        connection: &mut Connection,
        channel: &str,
        wait: &Wait<'_>,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        self.listen(connection, channel, until)?;
        if wait.is_of_holder() {
            connection.stream.wire().hurry = self.cancel.get_or_init(CancelToken::new).clone();
        }
        Ok(())
    }

    fn read_waiting(&self, connection: &mut Connection, wait: &Wait<'_>, before: &mut RecordVersion) -> Read<Self> {
        // Both queries share the time, or a holder could be late for its heartbeat.
        let until = wait.deadline();
        // If the record changes after this query, the next poll finds another version. At worst the record is read twice.
        if self.must_poll() {
            *before = self.read_version(connection, wait, until)?;
        }
        self.read_row(connection, wait.key, until)
    }

    fn renew_liveness(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot<Version>,
        me: LevelId,
        expiry: Timestamp,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let renewal = self.renewal(snapshot.current.key.as_str().into(), me.secret(), expiry);
        connection.execute(&[plain(BEGIN), renewal, plain("COMMIT")], until).map(|_| true)
    }

    fn sleep(
        &self,
        connection: &mut Connection,
        sleep: &Sleep<'_, Version>,
        before: &mut RecordVersion,
    ) -> Result<Woken, RequestError> {
        let Sleep { wait, snapshot, wake, .. } = *sleep;
        if self.must_poll() {
            return self.poll(connection, wait, before, wake).map(|()| Woken::Read);
        }
        if let Some(next) = NextRead::of(&snapshot.current, wait.watch, snapshot.now) {
            return self.await_read(connection, sleep, next).map(|()| Woken::Read);
        }
        while let Some(Notification { channel, payload }) = connection.next_notification(wake)? {
            match wait.watch {
                _ if !connection.channels.contains(&channel) => {}
                WaitFor::Ends(_) if payload != wait.key.as_str() => {}
                WaitFor::Turn(_) | WaitFor::Hold(_) if payload != LOOK => return Ok(Woken::Act),
                _ => break,
            }
        }
        Ok(Woken::Read)
    }
}

impl PostgresBackend {
    /// Polls until the record must be read again, or until `wake`.
    fn poll(
        &self,
        connection: &mut Connection,
        wait: &Wait<'_>,
        before: &RecordVersion,
        wake: BootInstant,
    ) -> Result<(), RequestError> {
        let period = if before.is_near_head { POLL_AT_HEAD } else { POLL };
        loop {
            clock::sleep(period.min(wake.left()));
            if wake.left().is_zero() {
                return Ok(());
            }
            let now = self.read_version(connection, wait, wait.deadline())?;
            let has_changed = match wait.watch {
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
        wait: &Wait<'_>,
        until: BootInstant,
    ) -> Result<RecordVersion, RequestError> {
        let me = if let WaitFor::Turn(level) = wait.watch { level.secret() } else { String::new() };
        let rows = query(connection, with(&self.statements.read_version, [wait.key.as_str().into(), me]), until)?;
        let value = |column: usize| rows.first()?.get(column)?.clone();
        Ok(RecordVersion { holders: value(0), version: value(1), is_near_head: value(2).as_deref() == Some("t") })
    }
}
