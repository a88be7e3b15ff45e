//! Waits until a key's record may have changed in a way that matters to the caller. The wait ends with an event of
//! etcd's, or at an instant at which a lease in the record may end.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use super::EtcdBackend;
use super::address::{END_SUFFIX, LIVENESS_RANGE, liveness_name, range_end};
use super::error::{RequestError, watch_canceled};
use super::notify::is_offer;
use super::snapshot::{LivenessKey, Snapshot};
use super::wire::answer::{Event, WatchMessage};
use super::wire::api;
use super::wire::connection::{Connection, WatchConnection};
use crate::model::{Key, LevelId, LevelState, Record, Timestamp, WAITER_TTL};
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::WaitFor;
use crate::store::engine::notify::{ACT, LOOK, WATCHERS};
use crate::store::engine::precedence::YIELD_TIME;
use crate::store::engine::{Sleeper, Wait, WaitPlan, Woken, Yields, sleep_until_due};

/// How often a waiter without events reads the record. An event may get lost between the member and the client.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// How long a waiter that is not next in the queue waits after the end of another level before it reads the record. The
/// waiters ahead of it usually handle that end first.
const READ_DELAY: Duration = Duration::from_millis(300);

/// The shortest time between two tries to watch.
const REOPEN_INTERVAL: Duration = Duration::from_millis(500);

/// The start revision of a watch that begins with the current revision.
///
/// A watch that starts at an older revision gets all of its events late: a member checks for such watches only ten times
/// a second (etcd, `watchable_store.go`: `watchResyncPeriod`).
const FROM_NOW: i64 = 0;

/// How long a waiter that has reached the head of the queue waits for its turn before it watches the other levels.
///
/// Where a key changes hands quickly, the turn comes first, and each waiter would open that watch for nothing.
pub(super) const TURN_DELAY: Duration = Duration::from_millis(100);

/// What to do after a message of a watch, in order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WakeUp {
    Nothing,
    /// Read the record after a while, unless more messages arrive first.
    ReadSoon,
    /// Read the record.
    Read,
    /// Read the record, because the caller has reached the head of the queue.
    AtHead,
    /// Take the key.
    Offered,
    /// Return, so that the caller can act.
    Act,
    /// Watch again, because this watch has ended.
    Ended,
}

/// A watch on the levels that concern the caller.
struct WatchStream {
    connection: WatchConnection,
    /// Whether it covers the levels of others, too.
    others: bool,
    since: BootInstant,
}

/// The state of one wait.
struct Waiting<'a> {
    backend: &'a EtcdBackend,
    wait: &'a Wait<'a>,
    /// The connection of the last read, until the sleep begins.
    connection: Option<Connection>,
    /// The end of all requests from the last read to the sleep. They share the time, or a holder could be late for its
    /// heartbeat.
    deadline: BootInstant,
    stream: Option<WatchStream>,
    /// The snapshot to use in place of the first read.
    known: Option<Snapshot>,
    is_at_head: bool,
    own_key: Option<LivenessKey>,
}

impl Sleeper for Waiting<'_> {
    type Snapshot = Snapshot;
    type Error = RequestError;

    const YIELD_TIME: Duration = YIELD_TIME;

    fn view(snapshot: &Snapshot) -> (&Record, Timestamp) {
        (&snapshot.current, snapshot.now)
    }

    fn read(&mut self) -> Result<Option<Snapshot>, RequestError> {
        let (backend, Wait { key, watch, .. }) = (self.backend, *self.wait);
        let me = if let WaitFor::Turn(me) | WaitFor::Hold(me) = watch { Some(*me) } else { None };
        self.deadline = self.wait.deadline();
        let (connection, snapshot) = backend.with_connection(self.deadline, |connection, deadline| {
            if let Some(snapshot) = self.known.take() {
                return Ok(snapshot);
            }
            // The renewal comes first: reads by hundreds of waiters may take longer than a sign of life lasts.
            if let (WaitFor::Turn(me), Some(liveness_key)) = (watch, self.own_key) {
                backend.renew_waiter(connection, *me, liveness_key, deadline)?;
            }
            // A watch that is opened before the read misses nothing, so no second read is needed.
            if self.is_at_head && self.stream.as_ref().is_none_or(|stream| !stream.others) {
                self.stream = Some(backend.open_watch(connection, key, watch, true, deadline)?);
            }
            backend.read_snapshot(connection, key, me, deadline)
        })?;
        self.own_key = me.and_then(|me| snapshot.liveness.get(&liveness_name(me)).copied());
        self.connection = Some(connection);
        Ok(Some(snapshot))
    }

    fn renew(&mut self, _: &Snapshot, me: LevelId, _: Timestamp) -> Result<bool, RequestError> {
        let Some((connection, liveness_key)) = self.connection.as_mut().zip(self.own_key) else { return Ok(false) };
        let renewed = self.backend.keep_alive(connection, me, liveness_key, self.deadline);
        renewed.map_err(|failure| failure.at_server(&connection.server))
    }

    /// Returns whether the key was offered to a waiter. All others then watch that offer: the first ones may be frozen.
    fn must_watch(&mut self, snapshot: &Snapshot) -> bool {
        snapshot.current.queue.iter().any(|waiter| waiter.offered_at.is_some())
    }

    fn sleep(&mut self, snapshot: &Snapshot, plan: &WaitPlan, wake: BootInstant) -> Result<Woken, RequestError> {
        let Some(connection) = self.connection.take() else { return Ok(Woken::Read) };
        let (server, wake) = (connection.server.clone(), wake.min(BootInstant::now().after(POLL_INTERVAL)));
        let slept = self.watch_from(connection, plan).and_then(|()| match &mut self.stream {
            Some(stream) => self.backend.sleep(stream, self.wait, snapshot, plan, wake),
            None => Ok(WakeUp::Nothing),
        });
        let wake_up = slept.map_err(|failure| failure.at_server(&server))?;
        if wake_up == WakeUp::Ended {
            self.stream = None;
        }
        self.is_at_head = wake_up == WakeUp::AtHead && matches!(self.wait.watch, WaitFor::Turn(_));
        Ok(if wake_up == WakeUp::Act { Woken::Act } else { Woken::Read })
    }
}

impl Waiting<'_> {
    /// Opens the watch that the plan needs, unless it is open. Returns the connection of the last read to the pool.
    fn watch_from(&mut self, connection: Connection, plan: &WaitPlan) -> Result<(), RequestError> {
        let Wait { key, watch, .. } = *self.wait;
        let others = plan.watches && !self.wait.is_of_holder();
        // The watch must be on the member that answers requests. A member that is cut off from the cluster sends no
        // events.
        let is_usable =
            |stream: &WatchStream| stream.others == others && *stream.connection.server() == connection.server;
        if !self.stream.as_ref().is_some_and(is_usable) {
            self.stream = Some(self.backend.open_watch(&connection, key, watch, others, self.deadline)?);
        }
        // Meanwhile, another thread may use it to release the key.
        self.backend.client.idle.keep(Cx::default(), connection);
        Ok(())
    }
}

impl EtcdBackend {
    /// Waits until the caller has to act, or until its time is over.
    pub(super) fn await_event(&self, wait: &Wait<'_>) -> Result<(), RequestError> {
        if let WaitFor::Turn(me) = wait.watch {
            self.has_waited.store(true, Ordering::Relaxed);
            if let Some(own) = self.own_entry(*me)
                && self.wait_in_overflow(wait.key, own, wait.until, wait.limit)?
            {
                return Ok(());
            }
        }
        let known = self.snapshot_in_queue(wait.watch);
        let mut waiting = Waiting {
            backend: self,
            wait,
            connection: None,
            deadline: wait.deadline(),
            stream: None,
            known,
            is_at_head: false,
            own_key: None,
        };
        sleep_until_due(&mut waiting, wait)?;
        waiting.connection.into_iter().for_each(|connection| self.client.idle.keep(Cx::default(), connection));
        Ok(())
    }

    /// Returns the snapshot from the moment when the caller joined the queue.
    ///
    /// Returns `None` if the caller is at the head of the queue, since it must know more about the holders then.
    fn snapshot_in_queue(&self, watch: &WaitFor) -> Option<Snapshot> {
        let WaitFor::Turn(me) = watch else { return None };
        let snapshot = self.cached_snapshot(*me)?;
        matches!(snapshot.current.standing(*me), LevelState::Waiting(position) if position >= WATCHERS)
            .then_some(snapshot)
    }

    /// Sleeps until it is time to read the record again, or to act.
    fn sleep(
        &self,
        open_stream: &mut WatchStream,
        wait: &Wait<'_>,
        snapshot: &Snapshot,
        plan: &WaitPlan,
        mut wake: BootInstant,
    ) -> Result<WakeUp, RequestError> {
        let Wait { key, watch, .. } = *wait;
        let is_next = matches!(watch, WaitFor::Turn(me) if snapshot.current.standing(*me) == LevelState::Waiting(0));
        let mut is_at_head = false;
        loop {
            let wake_up = match open_stream.connection.next(wake) {
                Ok(None) if is_at_head => return Ok(WakeUp::AtHead),
                Ok(None) => return Ok(WakeUp::Nothing),
                Ok(Some(message)) => {
                    self.classify(key, watch, is_next, &message)?.max(missed_changes(snapshot, &message))
                }
                Err(failure) if failure.is_stale() => WakeUp::Ended,
                Err(failure) => return Err(failure),
            };
            match wake_up {
                // The next read of the record finds what this watch has missed.
                WakeUp::Ended => {
                    // Where watches end soon, they are not opened without a pause.
                    thread::sleep(
                        REOPEN_INTERVAL.saturating_sub(BootInstant::now().since(open_stream.since)).min(wake.left()),
                    );
                    return Ok(wake_up);
                }
                WakeUp::Nothing => {}
                // Others may take the key at the same time, and some of them may be ahead of the caller.
                WakeUp::Offered if plan.yields == Yields::WhenOffered => return Ok(WakeUp::Read),
                WakeUp::Offered => return Ok(WakeUp::Act),
                // One of the waiters ahead has taken the key.
                WakeUp::AtHead if plan.yields == Yields::Now => return Ok(WakeUp::Act),
                WakeUp::ReadSoon => wake = wake.min(BootInstant::now().after(READ_DELAY)),
                WakeUp::AtHead if !open_stream.others => {
                    is_at_head = true;
                    wake = wake.min(BootInstant::now().after(TURN_DELAY));
                }
                WakeUp::Read | WakeUp::AtHead | WakeUp::Act => return Ok(wake_up),
            }
        }
    }

    /// Renews the sign of life of a waiter if a third of its time has passed.
    fn renew_waiter(
        &self,
        connection: &mut Connection,
        me: LevelId,
        liveness_key: LivenessKey,
        deadline: BootInstant,
    ) -> Result<(), RequestError> {
        if self.remaining_time(&liveness_name(me), liveness_key.revision) < WAITER_TTL * 2 / 3 {
            // If it has ended, the next read shows that.
            self.keep_alive(connection, me, liveness_key, deadline)?;
        }
        Ok(())
    }

    /// Opens a watch on a level's own liveness key.
    pub(super) fn watch_own_level(
        &self,
        connection: &Connection,
        key: &Key,
        me: LevelId,
        deadline: BootInstant,
    ) -> Result<WatchConnection, RequestError> {
        Ok(self.open_watch(connection, key, &WaitFor::Hold(me), false, deadline)?.connection)
    }

    /// Opens a watch on all that concerns the caller's level, from the current revision on.
    fn open_watch(
        &self,
        connection: &Connection,
        key: &Key,
        watch: &WaitFor,
        others: bool,
        deadline: BootInstant,
    ) -> Result<WatchStream, RequestError> {
        let prefix = self.address.key_prefix(key);
        let record = self.address.record_name(key);
        let requests = match watch {
            // All liveness keys, and the record if it is deleted. The changes of the record would be more than a waiter
            // needs.
            WaitFor::Turn(_) if others => vec![
                api::watch(
                    &format!("{prefix}{}", LIVENESS_RANGE.0),
                    Some(&format!("{prefix}{}", LIVENESS_RANGE.1)),
                    FROM_NOW,
                    false,
                ),
                api::watch(&record, None, FROM_NOW, true),
            ],
            WaitFor::Turn(me) | WaitFor::Hold(me) => {
                vec![api::watch(&format!("{prefix}{}", liveness_name(*me)), None, FROM_NOW, false)]
            }
            WaitFor::Ends(_) => {
                vec![
                    api::watch(&record, None, FROM_NOW, false),
                    api::watch(&prefix, Some(&range_end(&prefix)), FROM_NOW, true),
                ]
            }
        };
        let new_connection = self.open(&connection.server, deadline)?;
        Ok(WatchStream { connection: new_connection.watch(&requests, deadline)?, others, since: BootInstant::now() })
    }

    /// Returns what to do after a message of the watch.
    fn classify(
        &self,
        key: &Key,
        watch: &WaitFor,
        is_next: bool,
        message: &WatchMessage,
    ) -> Result<WakeUp, RequestError> {
        if message.canceled {
            // The revision to start at was compacted, or the member has lost its leader.
            if message.compact_revision > 0 {
                return Ok(WakeUp::Ended);
            }
            return Err(watch_canceled(&message.cancel_reason));
        }
        let prefix = self.address.key_prefix(key);
        let classify_event = |event: &Event| {
            let path = event.kv.key();
            let name = path.strip_prefix(&prefix).unwrap_or_default();
            match watch {
                WaitFor::Turn(me) | WaitFor::Hold(me) if name == liveness_name(*me) => match &*event.kv.value() {
                    _ if event.is_delete() => WakeUp::Act,
                    value if matches!(watch, WaitFor::Turn(_)) && is_offer(value) => {
                        self.accept_offer(key, *me, event, &message.header);
                        WakeUp::Offered
                    }
                    ACT => WakeUp::Act,
                    LOOK => WakeUp::AtHead,
                    // The caller's own renewal.
                    _ => WakeUp::Nothing,
                },
                // The value is the number of seconds for which the other level can rely on this key.
                WaitFor::Turn(_) if !event.is_delete() => {
                    if let Ok(seconds) = event.kv.value().parse() {
                        self.remember_liveness(
                            name,
                            event.kv.mod_revision,
                            BootInstant::now().after(Duration::from_secs(seconds)),
                        );
                    }
                    WakeUp::Nothing
                }
                WaitFor::Turn(_) if name.ends_with(END_SUFFIX) => WakeUp::Nothing,
                // The next waiter takes the key when a holder leaves.
                WaitFor::Turn(_) if is_next => WakeUp::Act,
                WaitFor::Turn(_) => WakeUp::ReadSoon,
                _ => WakeUp::Read,
            }
        };
        Ok(message.events.iter().map(classify_event).max().unwrap_or(WakeUp::Nothing))
    }
}

/// Returns [`WakeUp::Read`] if the record may have changed between the read of the snapshot and the start of the watch.
fn missed_changes(snapshot: &Snapshot, message: &WatchMessage) -> WakeUp {
    if message.created && message.header.revision > snapshot.revision { WakeUp::Read } else { WakeUp::Nothing }
}
