//! Wakes the clients that wait for a key.
//!
//! MySQL has no notifications, but locks with a name (`GET_LOCK`) that end with their session. A client that joins the queue
//! of a key or gets the key takes such a lock, its *presence*. A waiter asks for the presence of a client ahead of it, so the
//! server wakes the waiter when that client is done or has died. The record alone decides who has the key.
//!
//! `KILL QUERY` could wake a client that sleeps in the server. But MariaDB may hold a lock that all such sleeps need for two
//! seconds if the sleep ends at the same time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::MysqlBackend;
use super::error::RequestError;
use super::wire::connection::Connection;
use crate::codes::log_info;
use crate::model::{Holder, Key, LevelId, LevelState, Mode, Record, Waiter};
use crate::os::clock::BootInstant;
use crate::store::WaitFor;
use crate::store::engine::{Backend as _, Wait};
use crate::store::sql::rows::QueryResult;
use crate::store::sql::table::hashed_name;

/// MySQL waits for whole seconds, which it rounds. It does not wait at all for less than this.
pub(super) const MIN_WAIT: Duration = Duration::from_millis(500);

impl MysqlBackend {
    /// Returns whether the server can wake the clients of this process. If not, they read the record from time to time.
    pub(super) fn has_presence(&self) -> bool {
        !self.lacks_named_locks.load(Ordering::Relaxed) && !self.is_shared.load(Ordering::Relaxed)
    }

    /// Returns the name of the server's lock for which the clients that change a key queue, if it has such locks.
    pub(super) fn turnstile(&self, key: &Key) -> Option<String> {
        (!self.lacks_named_locks.load(Ordering::Relaxed)).then(|| self.lock_name(key.as_str()))
    }

    /// Returns a name for a lock that is unique on the server.
    fn lock_name(&self, text: &str) -> String {
        let table = self.address.table.prefix();
        let database = if table.contains('.') { String::new() } else { format!("{}.", self.address.access.database) };
        hashed_name(&[&format!("{database}{table}"), text])
    }

    /// Returns the name of a level's presence.
    fn presence(&self, level: LevelId) -> String {
        self.lock_name(&level.secret())
    }

    /// Returns the statement with which a session takes the presence of its client, if no session has it. The result is 1 if
    /// this session has it now.
    pub(super) fn appear(&self, me: LevelId) -> String {
        let name = self.presence(me);
        // A session that takes a lock twice has to release it twice.
        format!("SELECT IF(IS_FREE_LOCK('{name}'), GET_LOCK('{name}', 0), IS_USED_LOCK('{name}') = CONNECTION_ID())")
    }

    /// Returns the statement that ends the presence of a client. The result is 1 if this session had it.
    pub(super) fn disappear(&self, me: LevelId) -> String {
        format!("SELECT RELEASE_LOCK('{}')", self.presence(me))
    }

    /// Returns the statement that ends the presence of a client if the previous statement has changed a row.
    pub(super) fn disappear_if_changed(&self, me: LevelId) -> String {
        format!("DO IF(ROW_COUNT() > 0, RELEASE_LOCK('{}'), 0)", self.presence(me))
    }

    /// Ends the sessions that keep the presence of these levels. So their clients notice it, and those behind them wake.
    ///
    /// An evicted client may be frozen. If it lives, it opens a new session.
    pub(super) fn end_sessions(&self, connection: &mut Connection, levels: &[LevelId], until: BootInstant) {
        // This session may have the presence itself, and only gives it up. The result is 0 then.
        let names = levels.iter().map(|level| {
            let name = self.presence(*level);
            format!("SELECT IF(IS_USED_LOCK('{name}') = CONNECTION_ID(), RELEASE_LOCK('{name}') = 0, IS_USED_LOCK('{name}'))")
        });
        let sessions = connection.execute(&names.collect::<Vec<_>>(), until).unwrap_or_default();
        for session in sessions.iter().filter_map(|result| result.number(0)).filter(|id| *id > 0) {
            if let Err(failure) = connection.execute(&[format!("KILL {session}")], until) {
                log_info!(NotNotified, "cannot notify others: {}", self.error(failure));
            }
        }
    }

    /// Waits for the end of another client's presence, for up to `span`. Executes `then` in the same round trip.
    ///
    /// Returns whether the presence has ended, and the results of `then`.
    pub(super) fn await_absence(
        &self,
        connection: &mut Connection,
        wait: &Wait<'_>,
        level: LevelId,
        span: Duration,
        then: &[String],
    ) -> Result<(bool, Vec<QueryResult>), RequestError> {
        let (name, seconds) = (self.presence(level), span.as_secs_f64());
        // A waiter may have lost its own presence with an earlier session.
        let own = if let WaitFor::Turn(me) = wait.watch { Some(self.appear(*me)) } else { None };
        let asks = format!("SELECT GET_LOCK('{name}', {seconds:.3}) <=> 1 AND RELEASE_LOCK('{name}')");
        let statements: Vec<String> = own.into_iter().chain([asks]).chain(then.iter().cloned()).collect();
        match connection.execute(&statements, wait.deadline().after(span)) {
            // Two clients have a key each and wait for that of the other, or the chain of waits is too long. Or the server
            // limits the time of a statement.
            Err(failure) if failure.is_collision() || failure.is_interrupted() => {
                Ok((failure.is_collision(), connection.execute(then, wait.deadline())?))
            }
            results => {
                let mut results = results?;
                let read = results.split_off(results.len() - then.len());
                Ok((results.last().and_then(|result| result.number(0)) == Some(1), read))
            }
        }
    }
}

/// Returns the levels that a change by `me` has removed from a record or has asked to release the key, without `me`.
///
/// The waiters that have `left` the overflow queue count as well, unless they are in the record now.
pub(super) fn evicted(before: &Record, after: &Record, left: &[LevelId], me: Option<LevelId>) -> Vec<LevelId> {
    let holders = before.holders.iter().flat_map(|holder| &holder.levels).map(|level| level.id);
    let in_overflow = after.removed_since(before).filter(|level| before.standing(*level) == LevelState::Gone);
    let levels =
        holders.chain(before.queue.iter().map(|waiter| waiter.lease)).chain(in_overflow).chain(left.iter().copied());
    let is_evicted = |level: &LevelId| match after.standing(*level) {
        LevelState::Gone => true,
        state => state == LevelState::Holding { revoked: true } && state != before.standing(*level),
    };
    levels.filter(|level| Some(*level) != me && is_evicted(level)).collect()
}

/// Returns the levels whose end concerns a client, the best one first. Returns none if it has to poll.
pub(super) fn awaited(record: &Record, watch: &WaitFor) -> Vec<LevelId> {
    let first_level = |holder: &Holder| Some(holder.levels.first()?.id);
    match watch {
        WaitFor::Turn(me) => match record.standing(*me) {
            LevelState::Waiting(place) => awaited_at(record, place),
            _ => Vec::new(),
        },
        // Another session of the same process has the presence. An unlock ends that session.
        WaitFor::Hold(me) => vec![*me],
        WaitFor::Ends(leases) => {
            let holders = record.holders.iter().filter(|holder| leases.contains(&holder.lease));
            holders.filter_map(first_level).collect()
        }
    }
}

/// Returns the levels whose end concerns the waiter at a place of the queue, the best one first.
///
/// The first two exclusive waiters await the end of a holder, and learn then whether the key is offered. Each further one
/// awaits the end of a waiter halfway to the head. So few wake at a time, and the chain of waits stays short: the server takes
/// one of 32 for a deadlock.
fn awaited_at(record: &Record, place: usize) -> Vec<LevelId> {
    let (ahead, mode) = (&record.queue[..place], record.queue[place].mode);
    let blocks = |other: Mode| mode == Mode::Exclusive || other != Mode::Shared;
    let holders = record.holders.iter().filter(|holder| blocks(holder.mode));
    let holders = holders.filter_map(|holder| Some(holder.levels.first()?.id));
    let (first, last) = match mode {
        // The end of any holder concerns this waiter.
        Mode::Slots(_) => return Vec::new(),
        // It may get the key together with the shared waiters ahead. So only the end of another one concerns it.
        Mode::Shared => (ahead.iter().rfind(|waiter| blocks(waiter.mode)), None),
        Mode::Exclusive => (place.checked_sub(2).map(|next| &ahead[next.min(place * 2 / 3)]), ahead.last()),
    };
    let waiter = |waiter: &Waiter| waiter.lease;
    first.map(waiter).into_iter().chain(holders).chain(last.map(waiter)).collect()
}
