//! Leaves connections to other clients.
//!
//! A server has 151 connections by default. Holders that are many connect only for their heartbeats, and a queue accepts
//! no further waiters before it takes what those heartbeats need.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::MysqlBackend;
use super::error::{RequestError, ServerError};
use super::wire::connection::{Connection, QueryResult};
use crate::clock::BootInstant;
use crate::model::{Clock, Key, LevelId, Record};
use crate::store::engine::overflow::Access;
use crate::store::engine::row::requests_key;

/// How long a newcomer waits for the row of a key before it looks again whether there is an overflow queue.
const NEWCOMER_PATIENCE: Duration = Duration::from_secs(1);

/// So many sessions of dlock are never many, however small the limit of the server is.
const FEW_SESSIONS: u64 = 8;

/// How many connections are in use.
struct Usage {
    /// Whether half of them are in use.
    is_half: bool,
    /// Whether half of them are in use, with many waiting clients among them, or three quarters.
    is_crowded: bool,
    /// The sessions of this user, and those among them that wait for a lock of dlock.
    mine: u64,
    waiting: u64,
    /// The most sessions that this user can have.
    most: u64,
}

impl MysqlBackend {
    /// Returns whether half of the connections are in use, and many of these by dlock.
    ///
    /// A holder that gives up its connection may not get one again, so it does not make room for other programs.
    pub(super) fn has_many_holders(&self, until: BootInstant) -> Result<bool, RequestError> {
        let Usage { is_half, mine, waiting, most, .. } = self.current_usage(until)?;
        let are_many = |sessions: u64| sessions * 4 >= most && sessions > FEW_SESSIONS.min(most / 2);
        if !is_half || !are_many(mine) {
            return Ok(false);
        }
        // Other programs may use the same login, and an idle session does not show whose it is. A holder has up to two.
        let count = || self.execute(&[self.statements.count_holders(most)], until);
        Ok(are_many(waiting * 2)
            || are_many(count()?.first().and_then(|result| result.number(0)).unwrap_or_default() * 2))
    }

    /// Returns how many connections are in use, as an idle connection or a new one finds out.
    fn current_usage(&self, until: BootInstant) -> Result<Usage, RequestError> {
        let look = |mut connection: Connection| {
            let usage = usage(&mut connection, until)?;
            self.idle.keep(connection);
            Ok(usage)
        };
        self.idle.with(None, 0, || self.open(until), look)
    }

    /// Locks the row of a key for `change`, and reads its record.
    ///
    /// If hundreds of clients request a key at once, each waits until the others have changed its row. So a newcomer that
    /// does not get the row at once leaves if too few connections are left. Holders and waiters stay.
    pub(super) fn lock_row_unless_crowded<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        until: BootInstant,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<Access<(Connection, Vec<QueryResult>), T>, RequestError> {
        let is_newcomer =
            !self.was_served.load(Ordering::Relaxed) && me.is_some_and(|me| requests_key(key, me, change));
        let Some(me) = me.filter(|_| is_newcomer) else {
            return self.lock_row(key, Some(until.left()), until).map(Access::Row);
        };
        let mut patience = None;
        loop {
            match self.lock_row(key, patience, until) {
                Err(failure) if failure.is_locked_out() && !until.left().is_zero() => {
                    if patience.is_none() && self.current_usage(until)?.is_crowded {
                        self.idle.clear();
                        return Err(RequestError::Server(ServerError::Crowded).unchanged());
                    }
                    if let Some(result) = self.join_overflow(key, me, until, change)? {
                        return Ok(Access::Queued(result));
                    }
                    patience = Some(NEWCOMER_PATIENCE);
                }
                locked => return locked.map(Access::Row),
            }
        }
    }

    /// Returns an error if too few connections are left for another waiter.
    pub(super) fn check_room(connection: &mut Connection, until: BootInstant) -> Result<(), RequestError> {
        if usage(connection, until)?.is_crowded {
            return Err(RequestError::Server(ServerError::Crowded).unchanged());
        }
        Ok(())
    }
}

/// Returns how many connections are in use.
///
/// To select from `information_schema.PROCESSLIST` would make MariaDB write a temporary table to its disk each time.
fn usage(connection: &mut Connection, until: BootInstant) -> Result<Usage, RequestError> {
    let results = connection.execute(
        &[
            "SHOW GLOBAL STATUS LIKE 'Threads_connected'".into(),
            "SELECT @@max_connections, @@max_user_connections, CONNECTION_ID()".into(),
            "SHOW PROCESSLIST".into(),
        ],
        until,
    )?;
    let [all, limits, sessions] = &results[..] else { return Err(RequestError::Protocol) };
    let number = |column: usize| limits.number(column).unwrap_or_default();
    let (limit, user_limit) = (number(0), number(1));
    let all = all.number(1).unwrap_or_default();
    let cell = |row: &[Option<String>], column: usize| row.get(column).cloned().flatten().unwrap_or_default();
    let me = sessions.rows.iter().find(|row| Some(cell(row, 0)) == limits.value(2).map(str::to_owned));
    // Who may see the sessions of other users sees them here.
    let user = me.map(|row| cell(row, 1));
    let own: Vec<_> = sessions.rows.iter().filter(|row| Some(cell(row, 1)) == user).collect();
    // Other programs may use the same login.
    let waiting = own.iter().filter(|row| cell(row, 7).contains("GET_LOCK('dlock_")).count() as u64;
    let mine = own.len() as u64;
    // A user may have a limit of its own.
    let is_used = |share: u64, of: u64| all * of >= limit * share || user_limit > 0 && mine * of >= user_limit * share;
    let most = if user_limit > 0 { limit.min(user_limit) } else { limit };
    let is_crowded = waiting * 4 >= most && is_used(1, 2) || is_used(3, 4);
    Ok(Usage { is_half: is_used(1, 2), is_crowded, mine, waiting, most })
}
