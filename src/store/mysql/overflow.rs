//! Waits in the overflow queue of a key; see [`crate::store::engine::overflow`].
//!
//! A waiter awaits the end of another one's presence there, too; see [`super::presence`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::error::RequestError;
use super::presence::MIN_WAIT;
use super::schema::MAX_ENTRY;
use super::wire::connection::{Connection, PRESENCE};
use super::{MysqlBackend, Version};
use crate::model::{Key, LevelId, Mode};
use crate::os::clock::BootInstant;
use crate::store::engine::entries::waiter_of;
use crate::store::engine::overflow::{BATCH_SIZE, HELPERS};
use crate::store::engine::{Call, Entry, Overflow, POLL, Place, QueueLimits, Server as _, Wait, Write};
use crate::store::sql::rows::{QueryResult, entries};

/// How often the oldest waiters ask for the key, in case no other client moves them to the record.
const HELP_INTERVAL: Duration = Duration::from_secs(2);

/// The error of a table that has no room for the entries, because an early build has created it.
const TOO_LONG: u16 = 1406;

/// What a waiter remembers in the overflow queue.
#[derive(Default)]
pub(in crate::store) struct Queued {
    /// The clients that seem to be dead.
    absent: Vec<LevelId>,
    /// The place of the waiter, if it was read together with the last sleep.
    found: Option<Vec<QueryResult>>,
}

impl Overflow for MysqlBackend {
    type Queued = Queued;

    fn queue_limits(&self) -> Option<QueueLimits> {
        let has_overflow = self.has_presence() && !self.lacks_overflow.load(Ordering::Relaxed);
        has_overflow.then_some(QueueLimits { longest_entry: MAX_ENTRY, ..QueueLimits::USUAL })
    }

    fn read_entries(
        &self,
        connection: &mut Connection,
        key: &Key,
        after: Option<&str>,
        until: BootInstant,
    ) -> Result<Vec<Entry>, RequestError> {
        let statement = after.map_or_else(|| self.statements.overflow(key), |last| self.statements.oldest(key, last));
        Ok(connection.execute(&[statement], until)?.first().map_or_default(|result| entries(&result.rows)))
    }

    fn add_entry(&self, write: &Write<'_, Version>) -> Result<bool, RequestError> {
        let (mut statements, cx) = (self.overflow_statements(write), write.call.cx);
        statements.extend(write.call.me.map(|me| self.appear(me)));
        match self.take_connection(Some(PRESENCE), cx, |connection, until| connection.execute(&statements, until)) {
            Ok((mut connection, results)) => {
                connection.is_present = results.last().and_then(|result| result.number(0)) == Some(1);
                self.put_back(connection, None, cx);
                Ok(true)
            }
            Err(failure) if self.lacks_overflow(write.call, &failure) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    fn find_entry(
        &self,
        connection: &mut Connection,
        wait: &Wait<'_>,
        entry: &str,
        renews: bool,
        state: &mut Queued,
    ) -> Result<Place, RequestError> {
        let find = || connection.execute(&[self.statements.place_in_overflow(wait.key, entry)], wait.deadline());
        let results = state.found.take().map_or_else(find, Ok)?;
        let number = |column| results.first().and_then(|result| result.number(column)).unwrap_or_default();
        if number(0) == 0 {
            return Ok(Place::Moved);
        }
        let renewal = [self.statements.renew_overflow(wait.key, entry)];
        // A server that is no longer the primary changes nothing. The next request for the key looks for the new one.
        if renews && connection.execute(&renewal, wait.deadline())?[0].changed == 0 {
            return Ok(Place::Moved);
        }
        let may_help = number(1) < HELPERS;
        Ok(Place::Waiting { ahead: number(1), may_help, pause: may_help.then_some(HELP_INTERVAL) })
    }

    fn sleep_in_overflow(
        &self,
        connection: &mut Connection,
        wait: &Wait<'_>,
        entry: &str,
        ahead: u64,
        wake: BootInstant,
        state: &mut Queued,
    ) -> Result<bool, RequestError> {
        // Others of the same mode may share the key for long.
        let me = waiter_of(entry).filter(|me| me.mode == Mode::Exclusive && wake.left() >= MIN_WAIT);
        let awaited = if me.is_some() { self.awaited_in_overflow(connection, wait, entry, ahead)? } else { Vec::new() };
        if me.is_some_and(|me| awaited.contains(&me.lease)) {
            // It has moved meanwhile, and must not await those behind it.
            return Ok(false);
        }
        let Some(other) = awaited.into_iter().find(|level| !state.absent.contains(level)) else {
            state.absent.clear();
            std::thread::sleep(POLL.min(wake.left()));
            return Ok(true);
        };
        let find = [self.statements.place_in_overflow(wait.key, entry)];
        let (has_ended, results) = self.await_absence(connection, wait, other, wake.left(), &find)?;
        state.found = Some(results);
        state.absent.extend(has_ended.then_some(other));
        Ok(!has_ended)
    }
}

impl MysqlBackend {
    /// Returns the statements that store what a change does to the overflow queue.
    pub(super) fn overflow_statements(&self, write: &Write<'_, Version>) -> Vec<String> {
        let (key, change) = (write.call.key, &write.overflow);
        let add = change.own.iter().map(|(entry, until)| self.statements.join_overflow(key, entry, *until));
        let gone = (!change.gone.is_empty()).then(|| self.statements.delete_overflow(key, &change.gone));
        add.chain(gone).collect()
    }

    /// Returns whether a change has failed because the table has no room for the entry of the caller. Later ones do not need it.
    pub(super) fn lacks_overflow(&self, call: &Call<'_>, failure: &RequestError) -> bool {
        let Some(me) = call.me.filter(|_| failure.code() == TOO_LONG) else { return false };
        self.lacks_overflow.store(true, Ordering::Relaxed);
        self.client.entries.forget(call.key, me);
        true
    }

    /// Returns the levels whose end the waiter at a place of the overflow queue awaits, the best one first.
    ///
    /// The first ones await the record's last waiter without terms. Each further one awaits a waiter a quarter of the way
    /// ahead. So few wake at a time, and the chain of waits stays short; see [`super::presence`].
    fn awaited_in_overflow(
        &self,
        connection: &mut Connection,
        wait: &Wait<'_>,
        entry: &str,
        place: u64,
    ) -> Result<Vec<LevelId>, RequestError> {
        if place < BATCH_SIZE as u64 {
            let Some(snapshot) = self.read(connection, wait.key, wait.deadline())? else { return Ok(Vec::new()) };
            // A waiter with terms may have come later. To await it would mean to sleep through one's own turn.
            return Ok(snapshot.current.plain_waiters().rev().map(|waiter| waiter.lease).collect());
        }
        let results =
            connection.execute(&[self.statements.ahead_in_overflow(wait.key, entry, place / 4)], wait.deadline())?;
        let entries = results.first().map_or_default(|result| entries(&result.rows));
        Ok(entries.iter().filter_map(|(entry, _)| Some(waiter_of(entry)?.lease)).collect())
    }
}
