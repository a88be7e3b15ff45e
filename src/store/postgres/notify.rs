//! Notifications about changes.
//!
//! Each level that waits or holds has a channel of its own, so that it only wakes for changes that affect it. Observers
//! share another channel. Notifications do not arrive behind a pooler that assigns each transaction to another session.
//! So behind a pooler, dlock sends itself a notification before it relies on them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::error::RequestError;
use super::quiet_queue;
use super::schema::{BEGIN, NOTIFY};
use super::wire::connection::{Connection, Statement, plain, with};
use super::{PostgresBackend, Version};
use crate::model::{Holder, LevelId, LevelState, Record, Timestamp, WAITER_TTL};
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::engine::notify::{self, LOOK, WATCHERS};
use crate::store::engine::{Server as _, Write};
use crate::store::sql::rows::QueryResult;
use crate::store::sql::table::{Table, hashed_name};

/// The message that dlock sends to itself as a test.
const TEST_MESSAGE: &str = "proof";

/// Why notifications do not arrive behind a pooler.
const POOLED: &str = "is behind a pooler that keeps no sessions";

/// Why notifications do not arrive if no client has read the earlier ones.
const FULL_QUEUE: &str = "has no room for notifications";

/// Returns whether the server still has room for notifications. It refuses them if its queue is full, at some place in the
/// second half.
const HAS_ROOM: &str = "SELECT pg_notification_queue_usage() < 0.5";

/// The length of a queue from which on few changes are announced.
///
/// The server wakes all sessions that listen on any channel of the database, so a notification costs as much as there are
/// waiters.
const LONG_QUEUE: usize = 16;

/// Returns the process that executes the transaction.
const BACKEND_PID: &str = "SELECT pg_backend_pid()";

/// How often to try to get a session back from a pooler.
const UNLISTEN_TRIES: usize = 20;

/// How long to wait for the test message behind a pooler: at least this time, and at least this number of round trips.
const TEST_TIMEOUT: (Duration, u32) = (Duration::from_millis(50), 5);

/// The names of channels.
///
/// They contain hashes instead of lease IDs, because every user who can log in may see them.
#[derive(Debug)]
pub(super) struct Channels {
    table: String,
    /// The channel of changes. Its messages are the names of keys. With a long queue, only the end of a hold is announced.
    pub(super) changes: String,
}

impl Channels {
    pub(super) fn of(table: &Table) -> Self {
        let table = table.prefix().to_owned();
        Self { changes: hashed_name(&[&table]), table }
    }

    /// Returns the channel on which a level is notified.
    pub(super) fn of_level(&self, level: LevelId) -> String {
        hashed_name(&[&self.table, &level.secret()])
    }

    /// Returns the statement that announces a write, or `None` if it affects no other client or notifies none.
    pub(super) fn of_write(&self, write: &Write<'_, Version>) -> Option<Statement<'_>> {
        let Write { call, before, after, overflow, .. } = write;
        call.notifies.then(|| self.of_change(&before.current, after, &overflow.left, call.me, before.now))?
    }

    /// Returns the statement that announces a change by `me`, with which the waiters `left` have left the overflow queue.
    pub(super) fn of_change(
        &self,
        before: &Record,
        after: &Record,
        left: &[LevelId],
        me: Option<LevelId>,
        now: Timestamp,
    ) -> Option<Statement<'_>> {
        let mut levels = notify::notifications(before, after, me)?;
        let is_long = after.queue.len() >= LONG_QUEUE;
        let is_quiet = quiet_queue::is_quiet(before, now);
        let mut looks: Vec<LevelId> = left.to_vec();
        if is_quiet {
            levels.retain(|(level, _)| !matches!(after.standing(*level), LevelState::Waiting(_)));
        } else if after.has_overflow {
            looks.extend(after.queue.iter().map(|waiter| waiter.lease));
        } else if is_long && after.queue.iter().any(|waiter| waiter.offered_at.is_some()) {
            // These watch whether the offer is taken in time. Only some of them know yet that they are next.
            levels.retain(|(_, payload)| *payload != LOOK);
            let next = after.queue.iter().take(WATCHERS).filter(|waiter| waiter.offered_at.is_none());
            looks.extend(next.map(|waiter| waiter.lease));
        } else if is_long && !notify::ends_sooner(before, after) {
            // A waiter that is one of the next now reads the record again to renew its sign of life. That is soon enough if
            // all leases last longer.
            let next_look = now.after(WAITER_TTL);
            if after.holders.iter().filter_map(Holder::ends_at).all(|end| end > next_look) {
                levels.retain(|(_, payload)| *payload != LOOK);
            }
        }
        // A waiter that did not take the key in time may be alive, and queues again.
        let removed =
            before.queue.iter().map(|waiter| waiter.lease).filter(|it| after.standing(*it) == LevelState::Gone);
        looks.extend(removed);
        let looks = looks.into_iter().filter(|level| Some(*level) != me).map(|level| (level, LOOK));
        // Each level gets one message: the more urgent one, which comes last.
        let mut messages: Map<String, Value> =
            looks.chain(levels).map(|(level, payload)| (self.of_level(level), payload.into())).collect();
        let has_changed = before.holders.iter().any(|hold| after.hold(hold.lease) != Some(hold));
        let is_new = after.has_overflow && !before.has_overflow;
        if !is_quiet && (!is_long || is_new || has_changed) {
            messages.insert(self.changes.clone(), after.key.as_str().into());
        }
        (!messages.is_empty()).then(|| with(NOTIFY, [Value::Object(messages).to_string()]))
    }
}

/// Returns the result of [`BACKEND_PID`], which is the last one.
fn backend_pid(results: &[QueryResult]) -> Option<String> {
    results.last().and_then(|result| result.value(0)).map(str::to_owned)
}

/// Stops listening on a channel, because the next user of the session would get its notifications.
///
/// A pooler may assign this transaction to any session. So this repeats it until it reaches the one that listens, whose
/// process is `session`.
fn unlisten(
    connection: &mut Connection,
    channel: &str,
    session: Option<&str>,
    until: BootInstant,
) -> Result<(), RequestError> {
    let statement = format!("UNLISTEN {channel}");
    for _ in 0..UNLISTEN_TRIES {
        let results = connection.execute(&[plain(&statement), plain(BACKEND_PID)], until)?;
        if session.is_none() || session == backend_pid(&results).as_deref() {
            break;
        }
    }
    Ok(())
}

impl PostgresBackend {
    /// Lets a connection listen on a channel, if notifications arrive at all.
    pub(super) fn listen(
        &self,
        connection: &mut Connection,
        channel: &str,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        if self.must_poll() || connection.channels.contains(channel) {
            return Ok(());
        }
        if !connection.channels.is_empty() {
            // The connection has passed the test before, and listens on one channel at a time.
            let mut statements: Vec<String> = connection.channels.iter().map(|old| format!("UNLISTEN {old}")).collect();
            statements.push(format!("LISTEN {channel}"));
            let statements: Vec<Statement> = statements.iter().map(|text| plain(text)).collect();
            connection.execute(&statements, until)?;
            connection.channels = std::iter::once(channel.to_owned()).collect();
            return Ok(());
        }
        let listen = format!("LISTEN {channel}");
        if connection.is_direct(until)? {
            let results = connection.execute(&[plain(HAS_ROOM), plain(&listen)], until)?;
            if results.first().and_then(|result| result.value(0)) == Some("t") {
                connection.channels = std::iter::once(channel.to_owned()).collect();
                return Ok(());
            }
            self.start_polling(FULL_QUEUE);
            return unlisten(connection, channel, None, until);
        }
        // Use another connection: behind a pooler, this one may get the session that listens.
        let Some(mut other) = self.other_session(connection, until)? else { return Ok(()) };
        let sent_at = BootInstant::now();
        let session = backend_pid(&connection.execute(&[plain(&listen), plain(BACKEND_PID)], until)?);
        let round_trip = BootInstant::now().since(sent_at);
        // A full queue is reported by the commit.
        let test = [plain(BEGIN), with(NOTIFY, [json!({ channel: TEST_MESSAGE }).to_string()]), plain("COMMIT")];
        match other.execute(&test, until) {
            Err(failure) if failure.is_full_queue() => {
                self.start_polling(FULL_QUEUE);
                return unlisten(connection, channel, session.as_deref(), until);
            }
            sent => sent.map_err(|failure| failure.at_server(&other.server))?,
        };
        let deadline = until.min(BootInstant::now().after(TEST_TIMEOUT.0.max(round_trip * TEST_TIMEOUT.1)));
        while let Some(notification) = connection.next_notification(deadline)? {
            // The session may still listen on the channels of its former users.
            if (&*notification.channel, &*notification.payload) == (channel, TEST_MESSAGE) {
                connection.channels = std::iter::once(channel.to_owned()).collect();
                return Ok(());
            }
        }
        self.start_polling(POOLED);
        unlisten(connection, channel, session.as_deref(), until)
    }

    /// Returns a connection with another session than this one. Returns `None` if a pooler assigns sessions to
    /// transactions: then both may get the same one, or this one gets another one each time.
    fn other_session(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<Option<Connection>, RequestError> {
        let mut other = self.client.idle.take(None, 0).map_or_else(|| self.connect(Cx::until(until)), Ok)?;
        let mine = backend_pid(&connection.execute(&[plain(BACKEND_PID)], until)?);
        let others = other.execute(&[plain(BACKEND_PID)], until).map_err(|failure| failure.at_server(&other.server))?;
        let mine_again = backend_pid(&connection.execute(&[plain(BACKEND_PID)], until)?);
        if mine == mine_again && mine != backend_pid(&others) {
            return Ok(Some(other));
        }
        self.start_polling(POOLED);
        Ok(None)
    }

    /// Stops relying on notifications. `why` follows the name of the store in the log.
    fn start_polling(&self, why: &str) {
        log::debug!("{} {why}: dlock gets no notifications, and polls", self.address);
        self.polling.store(true, Ordering::Relaxed);
    }

    /// Returns whether notifications are known not to arrive.
    pub(super) fn must_poll(&self) -> bool {
        self.polling.load(Ordering::Relaxed)
    }
}
