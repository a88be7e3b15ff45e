//! Counts the connections that are in use. A server has 151 by default.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::MysqlBackend;
use super::error::{RequestError, ServerError};
use super::wire::connection::Connection;
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::engine::{Begun, Call, Headroom, Read, Server as _};
use crate::store::sql::crowd::{Crowd, FEW_CONNECTIONS};
use crate::store::sql::rows::cell;

/// How long a newcomer waits for the row of a key before it checks again whether there is an overflow queue.
const NEWCOMER_WAIT: Duration = Duration::from_secs(1);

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
    /// How many further sessions it can open now.
    free: u64,
}

impl MysqlBackend {
    /// Returns whether half of the connections are in use, and many of these by dlock.
    ///
    /// A holder that gives up its connection may not get one again, so it does not make room for other programs.
    pub(super) fn holders_are_many(&self, until: BootInstant) -> Result<bool, RequestError> {
        let Usage { is_half, mine, waiting, most, .. } = self.current_usage(Cx::until(until))?;
        let are_many = |sessions: u64| sessions * 4 >= most && sessions > FEW_CONNECTIONS.min(most / 2);
        if !is_half || !are_many(mine) {
            return Ok(false);
        }
        Ok(are_many(waiting * 2) || are_many(self.sessions_of_holders(most, until)?))
    }

    /// Returns how many connections are left if the server is busy.
    pub(super) fn count_headroom(&self, until: BootInstant) -> Result<Option<Headroom>, RequestError> {
        let Usage { is_half, mine, most, free, .. } = self.current_usage(Cx::until(until))?;
        if !is_half {
            return Ok(None);
        }
        Ok(Some(Headroom { of_dlock: self.sessions_of_holders(most, until)?.min(mine), free }))
    }

    /// Returns how many sessions the holders may have: two for each, counting `most` holders at most.
    ///
    /// Other programs may use the same login, and an idle session does not show whose it is.
    fn sessions_of_holders(&self, most: u64, until: BootInstant) -> Result<u64, RequestError> {
        let results = self.execute(&[self.statements.count_holders(most)], Cx::until(until))?;
        Ok(results.first().and_then(|result| result.number(0)).unwrap_or_default() * 2)
    }

    /// Returns how many connections are in use, as an idle connection or a new one finds out.
    fn current_usage(&self, cx: Cx) -> Result<Usage, RequestError> {
        self.with_connection(cx, usage)
    }
}

impl Crowd for MysqlBackend {
    const CROWDED: ServerError = ServerError::Crowded;

    fn is_crowded(connection: &mut Connection, until: BootInstant) -> Result<bool, RequestError> {
        Ok(usage(connection, until)?.is_crowded)
    }

    fn try_lock_row(&self, call: &Call<'_>, busy: u32) -> Result<Option<Begun<Self>>, RequestError> {
        let lock_wait = if call.is_newcomer { (busy > 0).then_some(NEWCOMER_WAIT) } else { Some(call.until.left()) };
        match self.lock_row(call, lock_wait) {
            Err(failure) if call.is_newcomer && failure.is_locked_out() && !call.until.left().is_zero() => Ok(None),
            locked => locked.map(Some),
        }
    }

    fn read_busy_row(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        let [liveness, record] = self.statements.read(key);
        let results = connection.execute(&["SELECT CONNECTION_ID()".into(), liveness, record], until)?;
        let session = results.first().and_then(|result| result.number(0));
        self.is_shared.store(!connection.is_session(session), Ordering::Relaxed);
        self.parse_read(key, results.get(1..).unwrap_or_default())
    }
}

/// Returns whether this user has at most a quarter of its connections, and the server is not crowded.
pub(super) fn has_spare_connections(connection: &mut Connection, until: BootInstant) -> Result<bool, RequestError> {
    let Usage { is_crowded, mine, most, .. } = usage(connection, until)?;
    Ok(!is_crowded && mine * 4 <= most)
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
    let me = sessions.rows.iter().find(|row| cell(row, 0) == limits.value(2));
    // A user with the right sees the sessions of other users here, too.
    let user = me.map(|row| cell(row, 1));
    let own: Vec<_> = sessions.rows.iter().filter(|row| Some(cell(row, 1)) == user).collect();
    // Other programs may use the same login.
    let waiting =
        own.iter().filter(|row| cell(row, 7).is_some_and(|text| text.contains("GET_LOCK('dlock_"))).count() as u64;
    let mine = own.len() as u64;
    // A user may have a limit of its own.
    let is_used = |share: u64, of: u64| all * of >= limit * share || user_limit > 0 && mine * of >= user_limit * share;
    let most = if user_limit > 0 { limit.min(user_limit) } else { limit };
    let is_crowded = waiting * 4 >= most && is_used(1, 2) || is_used(3, 4);
    let free = limit.saturating_sub(all).min(most.saturating_sub(mine));
    Ok(Usage { is_half: is_used(1, 2), is_crowded, mine, waiting, most, free })
}
