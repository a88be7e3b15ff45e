//! Waits until a key's record may have changed in a way that matters to the caller.
//!
//! The server wakes the caller when a client ahead of it is done, or at a time that the record names; see
//! [`super::presence`]. Where the server cannot do that, the caller looks at the record from time to time.

use std::sync::{Condvar, Mutex};
use std::time::Duration;

use super::error::RequestError;
use super::presence::{MIN_WAIT, awaited};
use super::wire::connection::Connection;
use super::{MysqlBackend, Row, lock};
use crate::clock::BootInstant;
use crate::model::{Key, LevelId, LevelState};
use crate::store::WaitFor;
use crate::store::engine::notify::{WATCHERS, limits, next_wake, plan};

/// The shortest time between two looks. It grows with the time since the last change, up to one of the following times.
const MIN_PAUSE: Duration = Duration::from_millis(5);

/// The longest pause of a waiter at the head of a queue. An offered key passes to the next waiter after a second.
const PAUSE_AT_HEAD: Duration = Duration::from_millis(300);

/// The longest pause of all other clients.
const MAX_PAUSE: Duration = Duration::from_millis(600);

/// How long a request may take that watches a lease.
const HOLD_LIMIT: Duration = Duration::from_millis(500);

/// How long to wait for the end of other threads before the process ends.
const LAST_WORDS: Duration = Duration::from_millis(50);

/// The threads that watch a lease of this process.
#[derive(Default)]
pub(super) struct Watchers {
    state: Mutex<WatchState>,
    changed: Condvar,
}

#[derive(Default)]
struct WatchState {
    count: usize,
    is_ending: bool,
}

impl Watchers {
    /// Ends all watches, so that their sessions can end. Waits until no thread uses a connection any more.
    pub(super) fn end(&self) {
        lock(&self.state).is_ending = true;
        self.changed.notify_all();
        drop(self.changed.wait_timeout_while(lock(&self.state), LAST_WORDS, |state| state.count > 0));
    }

    fn add(&self, change: isize) {
        let mut state = lock(&self.state);
        state.count = state.count.saturating_add_signed(change);
        self.changed.notify_all();
    }

    /// Sleeps for this time. Returns whether the watches have to end.
    fn sleep(&self, span: Duration) -> bool {
        let slept = self.changed.wait_timeout_while(lock(&self.state), span, |state| !state.is_ending);
        slept.is_ok_and(|(state, _)| state.is_ending)
    }
}

impl MysqlBackend {
    /// Waits until the caller has to act, or until `timeout` is over.
    pub(super) fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), RequestError> {
        let (until, limit) = limits(watch, timeout, self.timeout);
        let is_holder = matches!(watch, WaitFor::Hold(_));
        // A holder has to send its next heartbeat in time, even if the server is silent.
        let limit = if is_holder { limit.min(HOLD_LIMIT) } else { limit };
        let deadline = || BootInstant::now().after(limit);
        if let (true, Some(until)) = (is_holder, until)
            && self.has_many_holders(until)?
        {
            // Leave the connections to other clients. The holder notices an unlock at its next heartbeat.
            self.idle.clear();
            std::thread::sleep(until.left());
            return Ok(());
        }
        let sleep = |mut connection: Connection| {
            let result = match self.wait_in_overflow(&mut connection, key, watch, (until, limit)) {
                Ok(false) => self.sleep(&mut connection, key, watch, (until, limit)),
                waited => waited.map(drop),
            };
            let result = result.map_err(|failure| failure.at_server(&connection.server));
            self.keep_if_usable(connection, result.as_ref().err(), deadline());
            result
        };
        // The holder needs a connection when its command ends.
        self.watchers.add(isize::from(is_holder));
        let result = self.idle.with(None, usize::from(is_holder), || self.open(deadline()), sleep);
        self.watchers.add(-isize::from(is_holder));
        result
    }

    /// Sleeps until the caller has to act, or until its time is over. Each request may take up to `limit`.
    fn sleep(
        &self,
        connection: &mut Connection,
        key: &Key,
        watch: &WaitFor,
        (until, limit): (Option<BootInstant>, Duration),
    ) -> Result<(), RequestError> {
        let (mut is_first, mut changed_at) = (true, BootInstant::now());
        // The clients that seem to be dead, although the record has them.
        let mut absent: Vec<LevelId> = Vec::new();
        let mut next_row = self.read_row(connection, key, BootInstant::now().after(limit))?;
        while let Some(row) = next_row {
            if self.watchers.sleep(Duration::ZERO) {
                return Err(RequestError::Invalid("the store was closed".into()));
            }
            let deadline = BootInstant::now().after(limit);
            let (current, now) = (&row.snapshot.current, row.snapshot.now);
            let clocks = (now, BootInstant::now());
            // A row lock puts simultaneous changes in order, so no waiter has to leave time to others.
            let Some(plan) = plan(current, now, watch, Duration::ZERO) else { return Ok(()) };
            let renew = |level, expiry| {
                connection.execute(&[self.statements.renew_liveness(key, level, expiry)], deadline).map(drop)
            };
            absent.retain(|level| current.standing(*level) != LevelState::Gone);
            // This client may be the only one that is left to notice the end of a lease.
            let must_watch = is_first || !absent.is_empty();
            let Some(wake) = next_wake(plan, watch, clocks, must_watch, (None, until), renew)? else { return Ok(()) };
            is_first = false;
            let can_wait = wake.left() >= MIN_WAIT && self.has_presence();
            let awaited = if can_wait { awaited(current, watch) } else { Vec::new() };
            next_row = if let Some(other) = awaited.into_iter().find(|level| !absent.contains(level)) {
                let read = self.statements.read(key);
                let (has_ended, results) =
                    self.await_absence(connection, (watch, other), (wake.left(), limit), &read)?;
                if has_ended {
                    absent.push(other);
                    changed_at = BootInstant::now();
                }
                self.parse_read(key, &results)?
            } else {
                let is_at_head = match watch {
                    WaitFor::Turn(me) => {
                        matches!(current.standing(*me), LevelState::Waiting(place) if place < WATCHERS)
                    }
                    WaitFor::Hold(_) => false,
                    WaitFor::Ends(_) => true,
                };
                let longest = if is_at_head { PAUSE_AT_HEAD } else { MAX_PAUSE };
                if self.poll(connection, (key, row.version), (changed_at, longest), (wake, limit))? {
                    changed_at = BootInstant::now();
                    // A client that has lost its session is present again after its next change.
                    absent.clear();
                }
                self.read_row(connection, key, BootInstant::now().after(limit))?
            };
        }
        Ok(())
    }

    /// Looks from time to time until the record has another version, until `wake`, or until the store is closed. Returns
    /// whether the version has changed.
    ///
    /// The pause grows with the time since the last change, up to `longest`.
    fn poll(
        &self,
        connection: &mut Connection,
        (key, version): (&Key, u64),
        (changed_at, longest): (BootInstant, Duration),
        (wake, limit): (BootInstant, Duration),
    ) -> Result<bool, RequestError> {
        loop {
            let pause = (BootInstant::now().since(changed_at) / 8).clamp(MIN_PAUSE, longest);
            let is_closed = self.watchers.sleep(pause.min(wake.left()));
            let versions = connection.execute(&[self.statements.version(key)], BootInstant::now().after(limit))?;
            let has_changed = versions.first().and_then(|result| result.number(0)) != Some(version);
            if has_changed || is_closed || wake.left().is_zero() {
                return Ok(has_changed);
            }
        }
    }

    /// Reads the record of a key, and returns `None` if it has none.
    fn read_row(
        &self,
        connection: &mut Connection,
        key: &Key,
        deadline: BootInstant,
    ) -> Result<Option<Row>, RequestError> {
        match connection.execute(&self.statements.read(key), deadline) {
            Err(failure) if failure.is_missing_table() => Ok(None),
            results => self.parse_read(key, &results?),
        }
    }
}
