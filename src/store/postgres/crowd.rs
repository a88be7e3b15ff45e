//! Leaves connections to other clients.
//!
//! A server, and often a user, has a limited number of connections. Holders that are many connect only for their
//! heartbeats, and a queue accepts no further waiters before it takes what those heartbeats need.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::error::{RequestError, ServerError};
use super::wire::connection::{Connection, QueryResult, Statement, plain};
use super::{PostgresBackend, lock};
use crate::clock::{BootInstant, jitter};
use crate::model::{Clock, Key, LevelId, LevelState, Record};
use crate::store::engine::overflow::Access;
use crate::store::engine::row::requests_key;

/// Returns whether this user has at least half of its connections, and dlock a quarter and more than a few. A holder that
/// gives up its connection may not get one again, so it does not make room for other programs.
///
/// Returns as well whether dlock alone has half of the connections, or all programs of this user have three quarters.
const USAGE: &str = "SELECT used * 2 >= most AND own * 4 >= most AND own > least(8, most / 2 - 1), \
     own * 2 >= most OR used * 4 >= most * 3 FROM \
     (SELECT count(*) AS used, count(*) FILTER (WHERE application_name = current_setting('application_name')) AS own \
      FROM pg_stat_activity WHERE usename = current_user) AS used, \
     (SELECT least(current_setting('max_connections')::int, nullif(rolconnlimit, -1)) AS most \
      FROM pg_roles WHERE rolname = current_user) AS most";

/// Returns whether at least half as many clients are connected as this user can have. If not, [`USAGE`] is false.
///
/// With a thousand connections, this takes the server a tenth of the time of [`USAGE`].
const IS_BUSY: &str = "SELECT sum(numbackends) * 2 >= least(current_setting('max_connections')::int, \
     (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = current_user)) FROM pg_stat_database";

/// How long a newcomer waits for the row of a key before it checks whether too few connections are left.
const NEWCOMER_PATIENCE: Duration = Duration::from_millis(30);

/// How long a holder relies on the finding that holders are many. Up to as much is added at random.
///
/// To ask at each heartbeat would cost a busy server a quarter more.
const CROWDED_SPAN: Duration = Duration::from_secs(5);

impl PostgresBackend {
    /// Locks the row of a key for `change`, and reads its record.
    ///
    /// If hundreds of clients request a key at once, each waits until the others have changed its row. So a newcomer that
    /// does not get the row soon leaves if too few connections are left. Holders and waiters stay.
    pub(super) fn lock_row_unless_crowded<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        until: BootInstant,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<Access<(Connection, Vec<QueryResult>), T>, RequestError> {
        let is_newcomer =
            !self.was_served.load(Ordering::Relaxed) && me.is_some_and(|me| requests_key(key, me, change));
        if let Some(me) = me.filter(|_| is_newcomer) {
            match self.lock_row(key, false, NEWCOMER_PATIENCE, until) {
                Err(failure) if failure.is_locked_out() => {
                    let results = self.execute(&[plain(IS_BUSY), self.last_transactions(key)], until)?;
                    if is_true(results.first(), 0) && self.has_no_room(until)? {
                        return Err(self.make_room());
                    }
                    self.note_row(key, results.last());
                    if let Some(result) = self.join_overflow(key, me, until, change)? {
                        return Ok(Access::Queued(result));
                    }
                }
                locked => return locked.map(Access::Row),
            }
        }
        self.lock_row(key, is_newcomer, until.left(), until).map(Access::Row)
    }

    /// Closes the connections of a client that may not join a queue, and returns the error for it.
    pub(super) fn make_room(&self) -> RequestError {
        // A process that was served may hold another key, and then needs its connection.
        if !self.was_served.load(Ordering::Relaxed) {
            self.idle.clear();
        }
        RequestError::Server(ServerError::Crowded).unchanged()
    }

    /// Returns whether holders should disconnect between their heartbeats.
    pub(super) fn is_crowded(&self, until: BootInstant) -> Result<bool, RequestError> {
        if lock(&self.crowded_until).is_some_and(|until| !until.left().is_zero()) {
            return Ok(true);
        }
        let (has_many_holders, _) = usage(|statements| self.execute(statements, until))?;
        *lock(&self.crowded_until) =
            has_many_holders.then(|| BootInstant::now().after(CROWDED_SPAN + jitter(CROWDED_SPAN)));
        Ok(has_many_holders)
    }

    /// Returns whether further waiters have to try again later.
    pub(super) fn has_no_room(&self, until: BootInstant) -> Result<bool, RequestError> {
        usage(|statements| self.execute(statements, until)).map(|(_, has_no_room)| has_no_room)
    }

    /// Returns whether a change adds `me` to a queue although too few connections are left.
    pub(super) fn lacks_room(
        connection: &mut Connection,
        me: Option<LevelId>,
        (before, after): (&Record, &Record),
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let joins = me.is_some_and(|me| {
            before.standing(me) == LevelState::Gone && matches!(after.standing(me), LevelState::Waiting(_))
        });
        Ok(joins && usage(|statements| connection.execute(statements, until))?.1)
    }
}

/// Returns the two values of [`USAGE`].
fn usage<E>(mut execute: impl FnMut(&[Statement]) -> Result<Vec<QueryResult>, E>) -> Result<(bool, bool), E> {
    if !is_true(execute(&[plain(IS_BUSY)])?.first(), 0) {
        return Ok((false, false));
    }
    let results = execute(&[plain(USAGE)])?;
    Ok((is_true(results.first(), 0), is_true(results.first(), 1)))
}

fn is_true(result: Option<&QueryResult>, column: usize) -> bool {
    result.and_then(|result| result.value(column)) == Some("t")
}
