//! Changes a record: reads it, applies the lock rules, writes it, and repeats that until it has taken effect.

use std::time::Duration;

use super::backend::{Backend, Failure};
use super::backoff::{Backoff, Delay};
use super::call::Call;
use super::client::Written;
use super::entries::Refill;
use super::overflow::{self, Overflow};
use super::plan::{Queueing, Write, plan};
use super::server::{Read, Server, Swapped};
use super::snapshot::Snapshot;
use super::{precedence, rationing};
use crate::model::{Clock, LevelState, Record};
use crate::os::clock::{self, BootInstant};
use crate::store::lock;
use crate::store::net::error::{ClassifyError, RequestError};

/// The result of one try.
pub(in crate::store) enum Transacted<T> {
    Done(T),
    /// Another client has written first.
    Lost(Delay),
    /// The try had no effect for another reason.
    Failed(Delay),
}

/// Makes tries until one takes effect, one returns an error, or the time of the call is over.
pub(in crate::store) fn repeat<'a, T, R: ClassifyError>(
    call: &mut Call<'a>,
    mut try_once: impl FnMut(&mut Call<'a>) -> Result<Transacted<T>, RequestError<R>>,
) -> Result<T, RequestError<R>> {
    loop {
        let started = BootInstant::now();
        let pause = match try_once(call)? {
            Transacted::Done(result) => return Ok(result),
            // A write that is cut short may arrive later, and defeat the next one of the same client.
            Transacted::Lost(_) if call.until.left() < BootInstant::now().since(started) => {
                return Err(RequestError::Contended.unchanged());
            }
            Transacted::Lost(pause) => {
                call.lost_races += 1;
                pause
            }
            Transacted::Failed(pause) => pause,
        };
        if !pause.sleep(&mut call.backoffs, call.until) {
            return Err(if call.lost_races > 0 { RequestError::Contended } else { RequestError::Timeout }.unchanged());
        }
    }
}

/// The result of [`Transactions::begin`].
pub(in crate::store) enum Begun<S: Backend> {
    /// The record was read on this connection, which has locked its row if the server has row locks.
    Read {
        connection: S::Connection,
        snapshot: Snapshot<S::Version>,
        /// When the read was sent, if the server has read its clock only after that. A connection may have taken long.
        sent: Option<BootInstant>,
    },
    /// A newcomer has not got the row soon. It may join an overflow queue without it, if the record names one.
    Busy(Option<Snapshot<S::Version>>),
    /// The store is not set up and must not be created, so the key has no record.
    NoStore,
}

/// The result of [`Transactions::admit_waiter`].
pub(in crate::store) enum Admission<S: Backend> {
    Granted,
    /// The caller may not wait, and leaves its connections to other clients.
    Refused(Failure<S>),
    /// The server has ended the session, because this process was stopped in the transaction.
    SessionEnded,
}

/// How a server puts changes in order. The defaults are those of compare-and-swap.
#[expect(unused_variables, reason = "compare-and-swap needs none of this")]
pub(in crate::store) trait Transactions: Server {
    /// Whether [`Self::begin`] locks the record until [`Self::commit`]. No client then needs precedence over others.
    const HAS_ROW_LOCKS: bool = false;

    /// Whether each sign of life of a waiter rewrites the record. The waiters of a long queue then give fewer.
    const HAS_COSTLY_WAITERS: bool = false;

    /// Whether a read that shows a write proves as much as the answer to that write.
    ///
    /// It does not if the answer waits for a disk or a replica, or if dlock checks the server's clock with it.
    const READ_PROVES_WRITE: bool = false;

    /// The channel of the connection that should make the changes of this process.
    const WRITER: Option<&str> = None;

    /// Reads the record for a change, on the connection that the default [`Self::begin`] has taken.
    fn read_to_change(&self, connection: &mut Self::Connection, call: &Call<'_>) -> Read<Self> {
        self.read(connection, call.key, call.until)
    }

    /// Reads the record for a change. `busy` is how often this has returned [`Begun::Busy`] in this try.
    fn begin(&self, call: &Call<'_>, busy: u32) -> Result<Begun<Self>, Failure<Self>> {
        let read = |connection: &mut _, _| self.read_to_change(connection, call);
        let (connection, snapshot) = self.take_connection(Self::WRITER, call.cx, read)?;
        Ok(snapshot.map_or(Begun::NoStore, |snapshot| Begun::Read { connection, snapshot, sent: None }))
    }

    /// Checks whether the server has enough connections left for another waiter.
    fn admit_waiter(
        &self,
        connection: &mut Self::Connection,
        until: BootInstant,
    ) -> Result<Admission<Self>, Failure<Self>> {
        Ok(Admission::Granted)
    }

    /// Returns whether the caller may rely on its result only after a write, even if the record stays as it is.
    fn needs_answer(&self, write: &Write<'_, Self::Version>) -> bool {
        false
    }

    /// Writes the record that [`Self::begin`] has read on this connection.
    fn commit(
        &self,
        connection: &mut Self::Connection,
        write: &mut Write<'_, Self::Version>,
    ) -> Result<Swapped<Self::Version>, Failure<Self>> {
        self.swap(connection, write)
    }

    /// Ends the use of a connection on which a write has failed. The write may yet take effect.
    fn abandon(&self, connection: Self::Connection, write: Write<'_, Self::Version>, failure: &Failure<Self>) {
        self.put_back(connection, Some(failure), write.call.cx);
    }

    /// Returns the pause before the next try after a failed one, or the error for the caller. `change` is the caller's change.
    fn recover(
        &self,
        call: &mut Call<'_>,
        failure: Failure<Self>,
        change: &mut dyn FnMut(&mut Record, &dyn Clock),
    ) -> Result<Delay, Failure<Self>> {
        // The server has answered before, so a timeout only means that the time was too short for another try.
        Err(if call.lost_races > 0 { failure.after_lost_writes() } else { failure })
    }

    /// Notes that a change has taken effect, or needed no write.
    fn finish(&self, call: &Call<'_>) {}

    /// Returns whether a holder may still rely on the version that its own write has given the record `age` ago.
    fn is_reliable(&self, version: &Self::Version, age: Duration) -> bool {
        true
    }

    /// Returns the backoff after a write of this version was lost.
    fn backoff(&self, version: &Self::Version) -> Backoff {
        if Self::HAS_ROW_LOCKS { Backoff::ROW_LOCK } else { Backoff::SWAP }
    }
}

/// Applies `change` to the record of a key, and writes the result.
pub(in crate::store) fn change<S: Transactions + Overflow, T>(
    server: &S,
    call: &mut Call<'_>,
    mut change: impl FnMut(&mut Record, &dyn Clock) -> T,
) -> Result<T, Failure<S>> {
    let mut has_created = false;
    let result = repeat(call, |call| {
        let started = BootInstant::now();
        let failure = match try_once(server, call, &mut change) {
            Err(failure) => failure,
            result => return result,
        };
        if failure.is_timeout() {
            server.client().idle.distrust(call.cx);
        }
        if failure.is_throttling() {
            let is_passing = server.client().rationing.note_throttling();
            server.client().note_retry_after(&failure);
            // If the record was read, the next read decides who may write. A holder repeats its requests itself.
            let is_urgent = !matches!(failure, RequestError::Unchanged(_)) && !server.client().rationing.was_holder();
            // A try that is cut short would hide the cause.
            let has_time = call.until.left() > (rationing::RETRY + BootInstant::now().since(started)) * 2;
            // After `Retry-After` the caller decides, because only it knows how much time its lease has.
            if is_urgent && has_time && server.client().retry_after().is_zero() {
                return Ok(Transacted::Failed(Delay::Exactly(rationing::RETRY)));
            }
            return Err(if is_passing { RequestError::Rationed(failure.into()) } else { failure });
        }
        if !failure.is_missing_store() || has_created {
            let recovery = server.recover(call, failure, &mut |record, clock| drop(change(record, clock)))?;
            return Ok(Transacted::Failed(recovery));
        }
        if !server.client().creates_store {
            return Ok(Transacted::Done(without_store(server, call, &mut change)));
        }
        server.set_up(call.until)?;
        has_created = true;
        Ok(Transacted::Failed(Delay::NONE))
    })?;
    server.finish(call);
    Ok(result)
}

/// Returns the result of a change in a store that does not exist.
fn without_store<T>(
    server: &impl Backend,
    call: &Call<'_>,
    change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
) -> T {
    change(&mut Record::new(call.key.clone()), &server.now())
}

/// Tries a change once.
fn try_once<S: Transactions + Overflow, T>(
    server: &S,
    call: &mut Call<'_>,
    change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
) -> Result<Transacted<T>, Failure<S>> {
    if let Some(transacted) = release_unread(server, call, change)? {
        return Ok(transacted);
    }
    let (started, cx, until) = (BootInstant::now(), call.cx, call.until);
    let mut busy = 0;
    let (mut connection, snapshot) = loop {
        match server.begin(call, busy).map_err(RequestError::unchanged)? {
            Begun::Read { connection, snapshot, sent } => {
                call.counts_from = sent.unwrap_or(call.counts_from);
                break (connection, snapshot);
            }
            Begun::NoStore => return Ok(Transacted::Done(without_store(server, call, change))),
            Begun::Busy(snapshot) => {
                let joined = snapshot.map(|snapshot| join_without_lock(server, call, &snapshot, change)).transpose()?;
                if let Some(result) = joined.flatten() {
                    return Ok(Transacted::Done(result));
                }
                busy += 1;
            }
        }
    };
    let refill = match server.refill(&mut connection, call, &snapshot) {
        Ok(refill) => refill,
        Err(failure) if S::HAS_ROW_LOCKS => return Err(server.give_up(connection, failure, cx).unchanged()),
        // Without a transaction, an earlier try may have stored the caller's entry.
        Err(failure) => return Err(server.give_up(connection, failure, cx)),
    };
    let (mut write, result) = plan(call, &snapshot, refill, queueing(server, call), change);
    write.confirms =
        snapshot.is_stored && lock(&server.client().unconfirmed).contains(call.key) || server.needs_answer(&write);
    if write.joins_queue && !call.replaces {
        match server.admit_waiter(&mut connection, until) {
            Ok(Admission::Granted) => {}
            Ok(Admission::Refused(failure)) => {
                let failure = server.give_up(connection, failure, cx).unchanged();
                server.client().make_room();
                return Err(failure);
            }
            Ok(Admission::SessionEnded) => {
                server.client().idle.clear();
                return Ok(Transacted::Failed(Delay::NONE));
            }
            Err(failure) => return Err(server.give_up(connection, failure, cx).unchanged()),
        }
    }
    if let Err(failure) = overflow::drop_removed(server, &mut connection, &mut write) {
        return Err(server.give_up(connection, failure, cx).unchanged());
    }
    if let Err(failure) = server.prepare_entry(&mut connection, &mut write) {
        return Err(server.give_up(connection, failure, cx));
    }
    let client = server.client();
    let pause = client.rationing.pause_in_place_of(&write, started);
    let needs_write = !write.is_empty() && pause.is_none();
    let earlier_try = if needs_write && S::READ_PROVES_WRITE { earlier_renewal(&write) } else { None };
    if !needs_write || earlier_try.is_some() {
        // Nothing is written, so the result does not depend on the rollback.
        server.put_back(connection, None, cx);
        call.counts_from = earlier_try.unwrap_or(call.counts_from);
        if let Some(pause) = pause {
            clock::sleep(pause.min(until.left()));
        }
        return Ok(Transacted::Done(result));
    }
    // Tests of the lock rules compare the times in the record with those of the model.
    if S::HAS_COSTLY_WAITERS && !client.clock.is_fixed() {
        rationing::extend_liveness(&mut write);
    }
    store(server, connection, write, S::commit, started, result)
}

/// Returns the time from which the lease counts, if the record shows the write of another try of the same renewal.
///
/// The answer to that try is slow or lost. A second write could take effect after that answer, and defeat the next renewal.
fn earlier_renewal<V>(write: &Write<'_, V>) -> Option<BootInstant> {
    let end = write.before.current.end_of(write.call.me?)?;
    write.call.cx.hedges?.renewal_with(end)
}

fn queueing<S: Overflow>(server: &S, call: &Call<'_>) -> Queueing {
    let own_entry = call.me.and_then(|me| server.client().entries.get(call.key, me));
    Queueing { limits: server.queue_limits(), own_entry, reads_offer: S::READS_OFFER }
}

/// Returns the pause after a write was lost in a try that has `started` then.
fn pause_after_loss<S: Transactions>(server: &S, write: &Write<'_, S::Version>, started: BootInstant) -> Delay {
    let (call, took) = (write.call, BootInstant::now().since(started));
    let pause = precedence::pause(call.me, &write.before.current, took, call.lost_races + 1);
    let backoff = Delay::Backoff(server.backoff(&write.before.version));
    pause.filter(|_| !S::HAS_ROW_LOCKS).map_or(backoff, Delay::Exactly)
}

/// Ends a try that has `started` then: sends its write with `send`, and remembers what that has done for the caller.
fn store<S: Transactions, T>(
    server: &S,
    mut connection: S::Connection,
    write: Write<'_, S::Version>,
    send: impl FnOnce(&S, &mut S::Connection, &mut Write<'_, S::Version>) -> Result<Swapped<S::Version>, Failure<S>>,
    started: BootInstant,
    result: T,
) -> Result<Transacted<T>, Failure<S>> {
    let (client, call) = (server.client(), write.call);
    // Another try of the same request was faster. This write could only defeat the next request.
    if call.cx.is_abandoned() {
        server.put_back(connection, None, call.cx);
        return Err(RequestError::Contended.unchanged());
    }
    if write.overflow.own.is_some() {
        // Even if the reply is lost, the entry may be there.
        client.entries.note(call, &write.overflow);
    }
    // Only a database shows a write before its replicas have it. Another try may read it while this one waits.
    let was_confirmed = S::HAS_ROW_LOCKS && lock(&client.unconfirmed).insert(call.key.clone());
    let until = if S::HAS_ROW_LOCKS { call.until } else { call.cx.extend(call.until) };
    let call = &Call { until, cx: call.cx.with_end(until), ..*call };
    let mut write = Write { call, ..write };
    if let Some((hedges, end)) = call.cx.hedges.zip(write.new_end()) {
        hedges.note_renewal(end, call.counts_from);
    }
    let began = BootInstant::now();
    let swapped = send(server, &mut connection, &mut write);
    if !S::HAS_ROW_LOCKS {
        client.rationing.note_duration(BootInstant::now().since(began));
    }
    let swapped = match swapped {
        Ok(swapped) => swapped,
        Err(failure) => {
            let failure = failure.at_server(S::endpoint(&connection));
            if S::HAS_ROW_LOCKS {
                lock(&client.unconfirmed).insert(call.key.clone());
            }
            server.abandon(connection, write, &failure);
            return Err(failure);
        }
    };
    server.put_back(connection, None, call.cx);
    if was_confirmed || matches!(swapped, Swapped::Written(_)) {
        lock(&client.unconfirmed).remove(call.key);
    }
    let version = match swapped {
        Swapped::Written(version) => version,
        Swapped::Lost => return Ok(Transacted::Lost(pause_after_loss(server, &write, started))),
        Swapped::Again => return Ok(Transacted::Failed(Delay::NONE)),
    };
    client.note_served();
    client.rationing.note_write(&write);
    client.entries.note(call, &write.overflow);
    if let Some((me, snapshot)) = call.me.zip(version.and_then(|version| write.into_snapshot(version))) {
        lock(&client.written).insert((call.key.clone(), me), Written { snapshot, at: BootInstant::now() });
    }
    Ok(Transacted::Done(result))
}

/// Releases a key in one round trip, on the condition that the record is still as the caller has written it.
///
/// Returns `None` if the change is no release, or if the record has to be read first.
fn release_unread<S: Transactions, T>(
    server: &S,
    call: &Call<'_>,
    change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
) -> Result<Option<Transacted<T>>, Failure<S>> {
    let (client, Some(me)) = (server.client(), call.me) else { return Ok(None) };
    let Some(Written { mut snapshot, at }) = lock(&client.written).remove(&(call.key.clone(), me)) else {
        return Ok(None);
    };
    let started = BootInstant::now();
    snapshot.now = client.clock.for_rules(server.now());
    let (write, result) = plan(call, &snapshot, Refill::none(&snapshot.current), Queueing::default(), change);
    if write.after.standing(me) != LevelState::Gone || !server.is_reliable(&snapshot.version, started.since(at)) {
        return Ok(None);
    }
    // A server that has restarted without its data has closed the connection.
    let Some(connection) = client.idle.take(S::WRITER, 0) else { return Ok(None) };
    let transacted = store(server, connection, write, S::swap, started, result)?;
    Ok(Some(transacted).filter(|transacted| !matches!(transacted, Transacted::Failed(_))))
}

/// Adds a newcomer to the overflow queue without locking the row of the key. Returns `None` if there is no such queue.
///
/// If the last waiter leaves the overflow queue at the same time, this one notices that it is among the oldest there.
fn join_without_lock<S: Overflow, T>(
    server: &S,
    call: &Call<'_>,
    snapshot: &Snapshot<S::Version>,
    change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
) -> Result<Option<T>, Failure<S>> {
    let (write, result) = plan(call, snapshot, Refill::none(&snapshot.current), queueing(server, call), change);
    if !snapshot.current.has_overflow || write.overflow.own.is_none() {
        return Ok(None);
    }
    // Even if the reply is lost, the entry may be there.
    server.client().entries.note(call, &write.overflow);
    let has_joined = server.add_entry(&write)?;
    if has_joined {
        server.client().note_served();
    }
    Ok(has_joined.then_some(result))
}
