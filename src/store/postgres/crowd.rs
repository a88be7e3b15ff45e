//! Counts the connections that are in use. The server, the database and the login may each have a limit.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::PostgresBackend;
use super::error::{RequestError, ServerError};
use super::wire::connection::{Connection, plain};
use crate::os::clock::{BootInstant, jitter};
use crate::store::engine::{Begun, Call, Headroom, Server as _};
use crate::store::sql::crowd::{Crowd, FEW_CONNECTIONS};
use crate::store::sql::rows::QueryResult;
use crate::store::{Cx, lock};

/// Reads a row for each limit that applies: of the server, and unless the login is a superuser, of the database and of the login.
///
/// The columns are the limit, the connections that count for it, those of dlock among them, and those of the login.
const USAGE: &str = "WITH sessions AS (SELECT datname = current_database() AS is_here, usename = session_user AS is_mine, \
         application_name = current_setting('application_name') AS is_own FROM pg_stat_activity \
         WHERE datid IS NOT NULL AND usesysid IS NOT NULL), \
     limits (most, of_database, of_login) AS ( \
         SELECT current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int \
             - coalesce(current_setting('reserved_connections', true)::int, 0), false, false \
         UNION ALL SELECT datconnlimit, true, false FROM pg_database WHERE datname = current_database() \
         UNION ALL SELECT rolconnlimit, false, true FROM pg_roles WHERE rolname = session_user) \
     SELECT most, count(*), count(*) FILTER (WHERE is_own), count(*) FILTER (WHERE is_mine) \
     FROM limits JOIN sessions ON (is_here OR NOT of_database) AND (is_mine OR NOT of_login) \
     WHERE most >= 0 AND NOT ((of_database OR of_login) AND (SELECT rolsuper FROM pg_roles WHERE rolname = session_user)) \
     GROUP BY most, of_database, of_login";

/// Returns whether the connections of the server are near half of any limit. If not, [`USAGE`] leaves room.
///
/// With a thousand connections, this takes the server a tenth of the time of [`USAGE`].
const IS_BUSY: &str = "SELECT sum(numbackends) * 2 >= least( \
     current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int \
         - coalesce(current_setting('reserved_connections', true)::int, 0), \
     (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database()), \
     (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user)) FROM pg_stat_database";

/// How long a newcomer waits for the row of a key before it checks whether too few connections are left.
const NEWCOMER_WAIT: Duration = Duration::from_millis(30);

/// How long a holder relies on the finding that holders are many. Up to as much is added at random.
///
/// To ask at each heartbeat would cost a busy server a quarter more. Holders that come back and leave again cost it connections.
const CROWDED_SPAN: Duration = Duration::from_secs(30);

impl Crowd for PostgresBackend {
    const CROWDED: ServerError = ServerError::Crowded;

    fn is_crowded(connection: &mut Connection, until: BootInstant) -> Result<bool, RequestError> {
        Ok(usage(connection, until)?.has_no_room)
    }

    fn try_lock_row(&self, call: &Call<'_>, busy: u32) -> Result<Option<Begun<Self>>, RequestError> {
        if busy > 0 {
            return self.lock_row(call, true, call.until.left()).map(Some);
        }
        // After a refusal, each second try does not lock the row for nothing. The others notice a key that is free now.
        if !call.replaces && self.was_refused.swap(false, Ordering::Relaxed) {
            self.leave_if_crowded(call.cx)?;
        }
        // A client that has lost the race to insert the row has had its turn, and does not queue again.
        let is_newcomer = call.is_newcomer && call.lost_races == 0;
        match self.lock_row(call, false, if is_newcomer { NEWCOMER_WAIT } else { call.until.left() }) {
            Err(failure) if failure.is_locked_out() && is_newcomer => Ok(None),
            locked => locked.map(Some),
        }
    }

    fn check_newcomer(&self, call: &Call<'_>) -> Result<(), RequestError> {
        let results = self.execute(&[plain(IS_BUSY), self.last_transactions(call.key)], call.cx)?;
        if is_true(&results, 0) {
            self.leave_if_crowded(call.cx)?;
        }
        self.note_row(call.key, &results);
        Ok(())
    }
}

impl PostgresBackend {
    /// Returns how many connections are left if the server is busy.
    pub(super) fn count_headroom(&self, until: BootInstant) -> Result<Option<Headroom>, RequestError> {
        Ok(self.with_connection(Cx::until(until), usage)?.headroom)
    }

    /// Returns whether holders should disconnect between their heartbeats.
    pub(super) fn holders_are_many(&self, until: BootInstant) -> Result<bool, RequestError> {
        if lock(&self.crowded_until).is_some_and(|until| !until.left().is_zero()) {
            return Ok(true);
        }
        let Usage { has_many_holders, .. } = self.with_connection(Cx::until(until), usage)?;
        *lock(&self.crowded_until) =
            has_many_holders.then(|| BootInstant::now().after(CROWDED_SPAN + jitter(CROWDED_SPAN)));
        Ok(has_many_holders)
    }
}

/// What follows from the rows of [`USAGE`].
#[derive(Default)]
struct Usage {
    has_many_holders: bool,
    has_no_room: bool,
    uses_many: bool,
    headroom: Option<Headroom>,
}

/// Returns whether dlock has at most a quarter of what other programs leave free. The limits of a pooler are unknown.
pub(super) fn has_spare_connections(connection: &mut Connection, until: BootInstant) -> Result<bool, RequestError> {
    if !connection.is_direct(until)? {
        return Ok(false);
    }
    match count_usage(connection, until) {
        // insufficient_privilege: an administrator has hidden the sessions.
        Err(failure) if failure.code() == "42501" => Ok(false),
        usage => Ok(!usage?.uses_many),
    }
}

fn usage(connection: &mut Connection, until: BootInstant) -> Result<Usage, RequestError> {
    // A pooler limits its sessions itself, and keeps idle ones. A holder that left its place there might get no other.
    if !is_true(&connection.execute(&[plain(IS_BUSY)], until)?, 0) || !connection.is_direct(until)? {
        return Ok(Usage::default());
    }
    count_usage(connection, until)
}

fn count_usage(connection: &mut Connection, until: BootInstant) -> Result<Usage, RequestError> {
    let mut usage = Usage::default();
    for row in connection.execute(&[plain(USAGE)], until)?.pop().unwrap_or_default().rows {
        let numbers: Vec<u64> = row.iter().filter_map(|cell| cell.as_deref()?.parse().ok()).collect();
        let [limit, used, own, of_login] = numbers[..] else { return Err(RequestError::Protocol) };
        // A holder that gives up its connection may not get one again, so it does not make room for other logins.
        usage.has_many_holders |=
            of_login * 2 >= limit && own * 4 >= limit && own > FEW_CONNECTIONS.min((limit / 2).saturating_sub(1));
        // Waiters take at most half of what other programs leave free.
        let free = limit.saturating_sub(used - own);
        usage.has_no_room |= own * 2 > free || of_login * 4 >= limit * 3;
        usage.uses_many |= own * 4 > free || usage.has_no_room;
        let headroom = Headroom { of_dlock: own, free: limit.saturating_sub(used) };
        usage.headroom = usage.headroom.into_iter().chain([headroom]).min_by_key(|headroom| headroom.free);
    }
    Ok(usage)
}

/// Returns whether a column of the first result is true.
fn is_true(results: &[QueryResult], column: usize) -> bool {
    results.first().is_some_and(|result| result.is_true(column))
}
