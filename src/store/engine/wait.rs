//! Waits until a record may have changed in a way that matters to the caller.
//!
//! The wait ends with a notification, or at a time that the record names. Without notifications, the caller polls.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::backend::Failure;
use super::call::{POLL, POLL_AT_HEAD, Wait, Woken};
use super::client::Yielding;
use super::overflow::{self, Overflow};
use super::precedence::YIELD_TIME;
use super::server::{Read, Server};
use super::snapshot::Snapshot;
use super::transact::Transactions;
use super::wait_plan::{WaitPlan, plan};
use crate::model::{LevelId, Record, Timestamp, WAITER_TTL};
use crate::os::clock::{self, BootInstant};
use crate::store::net::error::RequestError;
use crate::store::{Cx, lock};

/// The steps of one wait.
pub(in crate::store) trait Sleeper {
    type Snapshot;
    type Error;

    /// How long a waiter that is offered the key leaves time to those ahead of it.
    const YIELD_TIME: Duration;

    /// Returns the record and the time of a snapshot.
    fn view(snapshot: &Self::Snapshot) -> (&Record, Timestamp);

    /// Reads the record. Returns `None` if there is none.
    fn read(&mut self) -> Result<Option<Self::Snapshot>, Self::Error>;

    /// Extends the liveness of the waiter `me`. Returns `false` if only a new request for the key can do that.
    fn renew(&mut self, snapshot: &Self::Snapshot, me: LevelId, expiry: Timestamp) -> Result<bool, Self::Error>;

    /// Returns whether the caller has to wake at the times that the record names, although others are ahead of it.
    fn must_watch(&mut self, snapshot: &Self::Snapshot) -> bool;

    /// Sleeps until something concerns the caller, but not after `wake`.
    fn sleep(&mut self, snapshot: &Self::Snapshot, plan: &WaitPlan, wake: BootInstant) -> Result<Woken, Self::Error>;
}

/// Reads the record and sleeps in turn, until the caller has to act or its time is over.
pub(in crate::store) fn sleep_until_due<S: Sleeper>(sleeper: &mut S, wait: &Wait<'_>) -> Result<(), S::Error> {
    while let Some(snapshot) = sleeper.read()? {
        let ((record, now), read_at) = (S::view(&snapshot), BootInstant::now());
        let Some(mut plan) = plan(record, now, wait.watch, S::YIELD_TIME).filter(|_| !wait.is_over()) else { break };
        if let Some(me) = plan.due(wait.watch, now) {
            plan.signed = Some(now.after(WAITER_TTL));
            if !sleeper.renew(&snapshot, me, now.after(WAITER_TTL))? {
                break;
            }
        }
        let must_watch = sleeper.must_watch(&snapshot) || plan.watches;
        let wake = plan.pause(now, must_watch).map(|pause| wait.at_most(read_at.after(pause)));
        let wake = wake.or(wait.until).unwrap_or_else(|| read_at.after(WAITER_TTL));
        if sleeper.sleep(&snapshot, &plan, wake)? == Woken::Act {
            break;
        }
    }
    Ok(())
}

/// How the clients of a server wait. By default they poll.
#[expect(unused_variables, reason = "polling needs none of this")]
pub(in crate::store) trait Waits: Server {
    /// What a client remembers during one wait.
    type Waiting: Default;

    /// The longest time that a request of a holder may take, so that it can send its next heartbeat.
    const HOLDER_LIMIT: Duration = Duration::MAX;

    /// Whether a wait goes on with a new connection if the server closes the old one.
    ///
    /// Otherwise it ends with an error, so that a holder renews its lease at once: the server may have lost its data.
    const RECONNECTS: bool = false;

    /// Returns whether holders are so many that they should disconnect between their heartbeats.
    fn has_many_holders(&self, until: BootInstant) -> Result<bool, Failure<Self>> {
        Ok(false)
    }

    /// Returns how many connections are left, or `None` if they are plenty or not known.
    fn headroom(&self, until: BootInstant) -> Result<Option<Headroom>, Failure<Self>> {
        Ok(None)
    }

    /// Returns the channel of the notifications for a wait.
    fn channel(&self, wait: &Wait<'_>) -> Option<String> {
        None
    }

    /// Subscribes to a channel.
    fn subscribe(
        &self,
        connection: &mut Self::Connection,
        channel: &str,
        wait: &Wait<'_>,
        until: BootInstant,
    ) -> Result<(), Failure<Self>> {
        Ok(())
    }

    /// Reads the record during a wait.
    fn read_waiting(
        &self,
        connection: &mut Self::Connection,
        wait: &Wait<'_>,
        state: &mut Self::Waiting,
    ) -> Read<Self> {
        self.read(connection, wait.key, wait.deadline())
    }

    /// See [`Sleeper::renew`].
    fn renew_liveness(
        &self,
        connection: &mut Self::Connection,
        snapshot: &Snapshot<Self::Version>,
        me: LevelId,
        expiry: Timestamp,
        until: BootInstant,
    ) -> Result<bool, Failure<Self>> {
        Ok(false)
    }

    /// See [`Sleeper::must_watch`]. Each client also does so after its first read.
    fn must_watch(&self, record: &Record, state: &mut Self::Waiting) -> bool {
        false
    }

    /// See [`Sleeper::sleep`].
    fn sleep(
        &self,
        connection: &mut Self::Connection,
        sleep: &Sleep<'_, Self::Version>,
        state: &mut Self::Waiting,
    ) -> Result<Woken, Failure<Self>> {
        let is_at_head = sleep.plan.watches && !sleep.wait.is_of_holder();
        clock::sleep(sleep.wake.left().min(if is_at_head { POLL_AT_HEAD } else { POLL }));
        Ok(Woken::Read)
    }
}

/// One sleep between two reads.
pub(in crate::store) struct Sleep<'a, V> {
    pub(in crate::store) wait: &'a Wait<'a>,
    pub(in crate::store) snapshot: &'a Snapshot<V>,
    pub(in crate::store) plan: &'a WaitPlan,
    /// The latest end of the sleep.
    pub(in crate::store) wake: BootInstant,
    pub(in crate::store) is_first: bool,
}

/// A wait on one connection to a server.
struct OnConnection<'a, S: Waits> {
    server: &'a S,
    connection: &'a mut S::Connection,
    wait: &'a Wait<'a>,
    state: S::Waiting,
    is_first: bool,
}

impl<S: Waits + Transactions> Sleeper for OnConnection<'_, S> {
    type Snapshot = Snapshot<S::Version>;
    type Error = Failure<S>;

    const YIELD_TIME: Duration = if S::HAS_ROW_LOCKS { Duration::ZERO } else { YIELD_TIME };

    fn view(snapshot: &Self::Snapshot) -> (&Record, Timestamp) {
        (&snapshot.current, snapshot.now)
    }

    fn read(&mut self) -> Read<S> {
        // The renewal reads the record anyway. On a slow store, a last read here would time out, and cost its connection.
        let is_renewal_due = self.wait.is_of_holder() && self.wait.is_over();
        if is_renewal_due || is_cancelled(self.server, self.wait) {
            return Ok(None);
        }
        self.server.read_waiting(self.connection, self.wait, &mut self.state)
    }

    fn renew(&mut self, snapshot: &Self::Snapshot, me: LevelId, expiry: Timestamp) -> Result<bool, Self::Error> {
        self.server.renew_liveness(self.connection, snapshot, me, expiry, self.wait.deadline())
    }

    fn must_watch(&mut self, snapshot: &Self::Snapshot) -> bool {
        self.server.must_watch(&snapshot.current, &mut self.state) || self.is_first
    }

    fn sleep(&mut self, snapshot: &Self::Snapshot, plan: &WaitPlan, wake: BootInstant) -> Result<Woken, Self::Error> {
        let sleep = Sleep { wait: self.wait, snapshot, plan, wake, is_first: std::mem::take(&mut self.is_first) };
        self.server.sleep(self.connection, &sleep, &mut self.state)
    }
}

/// Waits on a connection of its own until the caller has to act, or until its time is over.
pub(in crate::store) fn wait<S: Waits + Transactions + Overflow>(
    server: &S,
    wait: &Wait<'_>,
) -> Result<(), Failure<S>> {
    let (client, is_holder) = (server.client(), wait.is_of_holder());
    let limit = if is_holder { wait.limit.min(S::HOLDER_LIMIT) } else { wait.limit };
    let wait = &Wait { limit, ..*wait };
    if is_holder && let Some(until) = wait.until {
        if skips_watch(server, until)? {
            clock::sleep(until.left().min(MAX_ABSENCE));
            return Ok(());
        }
        let has_many_holders = server.has_many_holders(until)?;
        client.has_many_holders.store(has_many_holders, Ordering::Relaxed);
        if has_many_holders {
            // Leave the connections to other clients. The holder notices an unlock at its next heartbeat.
            client.idle.clear();
            clock::sleep(until.left());
            return Ok(());
        }
    }
    client.watchers.add(isize::from(is_holder));
    let result = connect_and_wait(server, wait);
    client.watchers.add(-isize::from(is_holder));
    result
}

/// Takes an idle connection or opens one, subscribes to the channel of the wait, and waits.
fn connect_and_wait<S: Waits + Transactions + Overflow>(server: &S, wait: &Wait<'_>) -> Result<(), Failure<S>> {
    let (idle, channel) = (&server.client().idle, server.channel(wait));
    // A holder leaves a connection in the pool, which it needs when its command ends.
    let reserve = usize::from(wait.is_of_holder());
    // After a failure it is not known what the connection listens to, so it does not return to the pool.
    let subscribe = |mut connection, until| {
        let subscribed = channel.iter().try_for_each(|channel| server.subscribe(&mut connection, channel, wait, until));
        subscribed.map_err(|failure| failure.at_server(S::endpoint(&connection))).map(|()| connection)
    };
    if S::RECONNECTS {
        let work = |connection| wait_on(server, subscribe(connection, wait.deadline())?, wait);
        return idle.with(channel.as_deref(), reserve, || server.connect(Cx::until(wait.deadline())), work);
    }
    let until = wait.deadline();
    let work = |connection| subscribe(connection, until);
    wait_on(server, idle.with(channel.as_deref(), reserve, || server.connect(Cx::until(until)), work)?, wait)
}

/// Returns whether the wait is that of a holder whose store was closed. Other waits belong to a later use of the store.
fn is_cancelled(server: &impl Server, wait: &Wait<'_>) -> bool {
    wait.is_of_holder() && server.client().watchers.is_closed()
}

/// Waits in the overflow queue and then in the record. Returns the connection to the pool.
fn wait_on<S: Waits + Transactions + Overflow>(
    server: &S,
    mut connection: S::Connection,
    wait: &Wait<'_>,
) -> Result<(), Failure<S>> {
    let waited = overflow::wait(server, &mut connection, wait).and_then(|woken| {
        let mut sleeper =
            OnConnection { server, connection: &mut connection, wait, state: S::Waiting::default(), is_first: true };
        if woken == Woken::Act { Ok(()) } else { sleep_until_due(&mut sleeper, wait) }
    });
    match waited {
        _ if is_cancelled(server, wait) => Err(RequestError::Invalid("the store was closed".into())),
        Ok(()) => {
            server.put_back(connection, None, Cx::until(wait.deadline()));
            Ok(())
        }
        Err(failure) => Err(server.give_up(connection, failure, Cx::until(wait.deadline()))),
    }
}

// Decides when the holder for a job of a crontab leaves its connections to the commands that start with it.
//
// A holder without a connection loses its lease if the server stays full. So it gives up its last one only at the start of its
// command, and comes back soon.

/// For how long after the start of its command a holder expects further commands to start. Its first watch falls into that time.
const RUSH: Duration = Duration::from_secs(2);

/// The longest time until a holder that has made way asks whether it may come back.
pub(super) const MAX_ABSENCE: Duration = Duration::from_secs(10);

/// dlock may always have so many connections.
const FEW: u64 = 8;

/// The connections that stay free for the heartbeats of the holders that have not come back.
const RESERVE: u64 = 4;

/// The connections of a busy server, by its tightest limit.
#[derive(Clone, Copy)]
pub(in crate::store) struct Headroom {
    pub(in crate::store) of_dlock: u64,
    pub(in crate::store) free: u64,
}

impl Headroom {
    /// Returns whether the server would be full if the command of each holder logged in, too.
    const fn is_tight(self) -> bool {
        self.of_dlock > FEW && self.of_dlock * 2 > self.free
    }

    const fn has_room_to_return(self) -> bool {
        self.free > RESERVE
    }
}

/// Closes the connections of a holder whose command has just started, if the server is nearly full.
pub(in crate::store) fn make_way<S: Waits>(server: &S, until: BootInstant) {
    let began = BootInstant::now();
    // Without an answer, the holder keeps its connection.
    let has_left = server.headroom(until).is_ok_and(|headroom| headroom.is_some_and(Headroom::is_tight));
    *lock(&server.client().yielding) = Some(Yielding { began, has_left });
    if has_left {
        server.client().idle.clear();
    }
}

/// Returns whether a holder does without its next watch. A holder that has left closes its connections again.
pub(super) fn skips_watch<S: Waits>(server: &S, until: BootInstant) -> Result<bool, Failure<S>> {
    let client = server.client();
    let Some(Yielding { began, has_left }) = *lock(&client.yielding) else { return Ok(false) };
    let skips = if BootInstant::now().since(began) < RUSH {
        has_left || server.headroom(until)?.is_some_and(Headroom::is_tight)
    } else {
        server.headroom(until)?.is_some_and(|headroom| !headroom.has_room_to_return())
    };
    if !skips {
        *lock(&client.yielding) = None;
    } else if has_left {
        client.idle.clear();
    }
    Ok(skips)
}
