//! Waits in the overflow queue of a key; see [`crate::store::engine::overflow`].
//!
//! A waiter awaits the end of another one's presence there, too; see [`super::presence`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::MysqlBackend;
use super::error::RequestError;
use super::presence::MIN_WAIT;
use super::wire::connection::{Connection, PRESENCE};
use crate::clock::{BootInstant, jitter};
use crate::model::{Clock, Key, LevelId, Mode, Record, Timestamp, WAITER_TTL, Waiter};
use crate::store::engine::overflow::{self, BATCH_SIZE, HELPERS, OverflowChange, entries};
use crate::store::{RecordBackend as _, WaitFor};

/// How often to look at the queue where the waiter cannot await another one. An offered key passes to the next waiter after a
/// second.
const PAUSE: Duration = Duration::from_millis(600);

/// How often a waiter renews its entry. Up to half as much is added at random.
const RENEW_INTERVAL: Duration = WAITER_TTL.checked_div(3).expect("a divisor");

/// How often the oldest waiters ask for the key, in case no other client moves them to the record.
const HELP_INTERVAL: Duration = Duration::from_secs(2);

/// The error of a table that has no room for the entries, because an early build has created it.
const TOO_LONG: u16 = 1406;

impl MysqlBackend {
    /// Moves the oldest waiters of the overflow queue to `record`, if that has room.
    pub(super) fn refill(
        &self,
        connection: &mut Connection,
        (me, record): (Option<LevelId>, &mut Record),
        now: Timestamp,
        until: BootInstant,
    ) -> Result<OverflowChange, RequestError> {
        let key = record.key.clone();
        OverflowChange::refill(&self.overflow_entries, (me, record), now, |last| {
            let results = connection.execute(&[self.statements.oldest(&key, last)], until)?;
            Ok(results.first().map(|result| entries(&result.rows)).unwrap_or_default())
        })
    }

    /// Returns whether this process can wait in an overflow queue.
    pub(super) fn has_overflow(&self) -> bool {
        self.has_presence() && !self.lacks_overflow.load(Ordering::Relaxed)
    }

    /// Adds a newcomer to the overflow queue without locking the row of the key. Returns `None` if there is no such queue.
    ///
    /// If the last waiter leaves the overflow queue at the same time, this one notices that it is among the oldest there.
    pub(super) fn join_overflow<T>(
        &self,
        key: &Key,
        me: LevelId,
        until: BootInstant,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<Option<T>, RequestError> {
        let read = |mut connection: Connection| {
            let [liveness, record] = self.statements.read(key);
            let results = connection.execute(&["SELECT CONNECTION_ID()".into(), liveness, record], until);
            let results = results.map_err(|failure| failure.at_server(&connection.server));
            let id = results.as_ref().ok().and_then(|results| results.first()?.number(0));
            self.is_shared.store(!connection.is_session(id), Ordering::Relaxed);
            self.keep_if_usable(connection, results.as_ref().err(), until);
            results
        };
        let results = self.idle.with(None, 0, || self.open(until), read)?;
        let Some(row) = self.parse_read(key, &results[1..])? else { return Ok(None) };
        let (current, now) = (row.snapshot.current, row.snapshot.now);
        let mut record = current.clone();
        let result = change(&mut record, &now);
        let mut overflow = OverflowChange::default();
        if current.has_overflow && self.has_overflow() {
            overflow.join_or_leave(&self.overflow_entries, me, (&current, &mut record), now);
        }
        if overflow.own.is_none() {
            return Ok(None);
        }
        // Even if the answer is lost, the entry may be there.
        self.overflow_entries.note(key, me, &overflow);
        let mut statements = self.overflow_statements(key, &overflow);
        statements.push(self.appear(me));
        let join = |mut connection: Connection| {
            let results = connection.execute(&statements, until);
            let results = results.map_err(|failure| failure.at_server(&connection.server));
            connection.is_present =
                results.as_ref().is_ok_and(|results| results.last().and_then(|result| result.number(0)) == Some(1));
            self.keep_if_usable(connection, results.as_ref().err(), until);
            results
        };
        match self.idle.with(Some(PRESENCE), 0, || self.open(until), join) {
            Err(failure) if self.lacks_overflow(key, Some(me), &failure) => return Ok(None),
            joined => joined?,
        };
        self.was_served.store(true, Ordering::Relaxed);
        Ok(Some(result))
    }

    /// Returns the statements that store what a change does to the overflow queue.
    pub(super) fn overflow_statements(&self, key: &Key, change: &OverflowChange) -> Vec<String> {
        let add = change.own.iter().map(|(entry, until)| self.statements.join_overflow(key, entry, *until));
        let gone = (!change.gone.is_empty()).then(|| self.statements.delete_overflow(key, &change.gone));
        add.chain(gone).collect()
    }

    /// Returns whether a change has failed because the table has no room for the entry of `me`. Later ones do not need it.
    pub(super) fn lacks_overflow(&self, key: &Key, me: Option<LevelId>, failure: &RequestError) -> bool {
        let Some(me) = me.filter(|_| failure.code() == TOO_LONG) else { return false };
        self.lacks_overflow.store(true, Ordering::Relaxed);
        self.overflow_entries.forget(key, me);
        true
    }

    /// Adds the waiters of the overflow queue to a record, for display.
    pub(super) fn add_overflow(&self, mut record: Record) -> Result<Record, RequestError> {
        if record.has_overflow {
            let results = self.query(&[self.statements.overflow(&record.key)])?.unwrap_or_default();
            let entries = results.first().map(|result| entries(&result.rows)).unwrap_or_default();
            overflow::append(&mut record, &entries, self.now());
        }
        Ok(record)
    }

    /// Waits until the caller has moved from the overflow queue to the record or has to ask for the key, but not after
    /// `until`. Returns whether it has to ask. Does nothing if it is not there.
    pub(super) fn wait_in_overflow(
        &self,
        connection: &mut Connection,
        key: &Key,
        watch: &WaitFor,
        (until, limit): (Option<BootInstant>, Duration),
    ) -> Result<bool, RequestError> {
        let WaitFor::Turn(me) = watch else { return Ok(false) };
        let Some(entry) = self.overflow_entries.get(key, *me) else { return Ok(false) };
        // Others of the same mode may share the key for long.
        let is_exclusive = overflow::waiter(&entry).is_some_and(|waiter| waiter.mode == Mode::Exclusive);
        let mut renew_at = BootInstant::now().after(RENEW_INTERVAL);
        // The clients that seem to be dead.
        let mut absent: Vec<LevelId> = Vec::new();
        let find_place = [self.statements.place_in_overflow(key, &entry)];
        let mut found = None;
        loop {
            let deadline = BootInstant::now().after(limit);
            let results = found.take().map_or_else(|| connection.execute(&find_place, deadline), Ok)?;
            let number = |column| results.first().and_then(|result| result.number(column)).unwrap_or_default();
            let (is_there, place) = (number(0) > 0, number(1));
            if !is_there {
                // It has moved to the record, or this process was stopped for too long.
                self.overflow_entries.forget(key, *me);
                return Ok(false);
            }
            if until.is_some_and(|until| until.left().is_zero()) {
                return Ok(true);
            }
            if renew_at.left().is_zero() {
                renew_at = BootInstant::now().after(RENEW_INTERVAL + jitter(RENEW_INTERVAL / 2));
                connection.execute(&[self.statements.renew_overflow(key, &entry)], deadline)?;
            }
            let span = until.map_or(renew_at, |until| until.min(renew_at)).left();
            let span = if place < HELPERS { span.min(HELP_INTERVAL) } else { span };
            let ahead = if is_exclusive && span >= MIN_WAIT {
                self.ahead_in_overflow(connection, key, (&entry, place), deadline)?
            } else {
                Vec::new()
            };
            if ahead.contains(me) {
                // It has moved meanwhile, and must not await those behind it.
                continue;
            }
            if let Some(other) = ahead.into_iter().find(|level| !absent.contains(level)) {
                let (has_ended, results) =
                    self.await_absence(connection, (watch, other), (span, limit), &find_place)?;
                found = Some(results);
                absent.extend(has_ended.then_some(other));
                if !has_ended && place < HELPERS {
                    // The others may be frozen.
                    return Ok(true);
                }
                continue;
            }
            absent.clear();
            std::thread::sleep(PAUSE.min(span));
            if place < HELPERS {
                // No other client may be left that would move this one to the record.
                return Ok(true);
            }
        }
    }

    /// Returns the levels whose end the waiter at a place of the overflow queue awaits, the best one first.
    ///
    /// The first ones await the last waiter of the record. Each further one awaits a waiter a quarter of the way ahead. So few
    /// wake at a time, and the chain of waits stays short; see [`super::presence`].
    fn ahead_in_overflow(
        &self,
        connection: &mut Connection,
        key: &Key,
        (entry, place): (&str, u64),
        deadline: BootInstant,
    ) -> Result<Vec<LevelId>, RequestError> {
        if place < BATCH_SIZE as u64 {
            let row = self.parse_read(key, &connection.execute(&self.statements.read(key), deadline)?)?;
            let queue = row.map(|row| row.snapshot.current.queue).unwrap_or_default();
            return Ok(queue.iter().rev().map(|waiter| waiter.lease).collect());
        }
        let ahead = self.statements.ahead_in_overflow(key, entry, place / 4);
        let results = connection.execute(&[ahead], deadline)?;
        let entries = results.first().map(|result| entries(&result.rows)).unwrap_or_default();
        Ok(entries.iter().filter_map(|(entry, _)| overflow::waiter(entry)).map(|waiter: Waiter| waiter.lease).collect())
    }
}
