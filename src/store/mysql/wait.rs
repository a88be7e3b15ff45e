//! Waits for the end of another client; see [`super::presence`]. Where the server cannot wake the caller, it polls.

use std::time::Duration;

use super::error::RequestError;
use super::presence::{MIN_WAIT, awaited};
use super::wire::connection::Connection;
use super::{MysqlBackend, Version};
use crate::model::{LevelId, LevelState, Record, Timestamp};
use crate::os::clock::{self, BootInstant};
use crate::store::engine::{Headroom, POLL, Read, Server as _, Sleep, Snapshot, Wait, Waits, Woken};
use crate::store::sql::rows::QueryResult;

/// The shortest time between two polls. It grows with the time since the last change.
const MIN_PAUSE: Duration = Duration::from_millis(5);

/// The longest pause of a waiter at the head of a queue. An offered key passes to the next waiter after a second.
const PAUSE_AT_HEAD: Duration = Duration::from_millis(300);

/// What a client remembers during a wait.
#[derive(Default)]
pub(in crate::store) struct Waiting {
    /// The clients that seem to be dead, although the record has them.
    absent: Vec<LevelId>,
    /// When the client has last noticed a change, or has begun to poll.
    changed_at: Option<BootInstant>,
    /// The record, if it was read together with the last sleep.
    read: Option<Vec<QueryResult>>,
}

impl Waits for MysqlBackend {
    type Waiting = Waiting;

    const HOLDER_LIMIT: Duration = Duration::from_millis(500);

    // An unlock ends the session of the holder.
    const RECONNECTS: bool = true;

    fn headroom(&self, until: BootInstant) -> Result<Option<Headroom>, RequestError> {
        self.count_headroom(until)
    }

    fn has_many_holders(&self, until: BootInstant) -> Result<bool, RequestError> {
        self.holders_are_many(until)
    }

    fn read_waiting(&self, connection: &mut Connection, wait: &Wait<'_>, state: &mut Waiting) -> Read<Self> {
        state.changed_at.get_or_insert_with(BootInstant::now);
        match state.read.take() {
            Some(results) => self.parse_read(wait.key, &results),
            None => self.read(connection, wait.key, wait.deadline()),
        }
    }

    fn renew_liveness(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot<Version>,
        me: LevelId,
        expiry: Timestamp,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let results =
            connection.execute(&[self.statements.renew_liveness(&snapshot.current.key, me, expiry)], until)?;
        // A server that is no longer the primary changes nothing. The next request for the key looks for the new one.
        Ok(results[0].changed > 0)
    }

    /// Returns whether a client ahead is dead. This one may then be the only one that is left to notice the end of a lease.
    fn must_watch(&self, record: &Record, state: &mut Waiting) -> bool {
        state.absent.retain(|level| record.standing(*level) != LevelState::Gone);
        !state.absent.is_empty()
    }

    fn sleep(
        &self,
        connection: &mut Connection,
        sleep: &Sleep<'_, Version>,
        state: &mut Waiting,
    ) -> Result<Woken, RequestError> {
        let Sleep { wait, snapshot, wake, .. } = *sleep;
        let can_wait = wake.left() >= MIN_WAIT && self.has_presence();
        let awaited = if can_wait { awaited(&snapshot.current, wait.watch) } else { Vec::new() };
        if let Some(other) = awaited.into_iter().find(|level| !state.absent.contains(level)) {
            let (has_ended, results) =
                self.await_absence(connection, wait, other, wake.left(), &self.statements.read(wait.key))?;
            state.read = Some(results);
            if has_ended {
                state.absent.push(other);
                state.changed_at = None;
            }
        } else if self.poll(connection, sleep, state.changed_at.unwrap_or(wake))? {
            // A client that has lost its session is present again after its next change.
            *state = Waiting::default();
        }
        Ok(Woken::Read)
    }
}

impl MysqlBackend {
    /// Polls until the record has another version, the sleep is over, or the store is closed. Returns whether the version
    /// has changed.
    fn poll(
        &self,
        connection: &mut Connection,
        sleep: &Sleep<'_, Version>,
        changed_at: BootInstant,
    ) -> Result<bool, RequestError> {
        let Sleep { wait, snapshot, plan, wake, .. } = *sleep;
        let longest = if plan.watches && !wait.is_of_holder() { PAUSE_AT_HEAD } else { POLL };
        loop {
            let pause = (BootInstant::now().since(changed_at) / 8).clamp(MIN_PAUSE, longest);
            let is_closed = if wait.is_of_holder() {
                self.client.watchers.sleep(pause.min(wake.left()))
            } else {
                clock::sleep(pause.min(wake.left()));
                false
            };
            let versions = connection.execute(&[self.statements.version(wait.key)], wait.deadline())?;
            let has_changed = versions.first().and_then(|result| result.number(0)) != Some(snapshot.version);
            if has_changed || is_closed || wake.left().is_zero() {
                return Ok(has_changed);
            }
        }
    }
}
