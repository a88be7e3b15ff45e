//! What a server provides for overflow queues, and how a client waits there. `entries.rs` describes them.

use std::time::Duration;

use super::backend::Failure;
use super::call::{Call, POLL, Wait, Woken};
use super::entries::{Entry, QueueLimits, Refill, append, waiter_of};
use super::plan::Write;
use super::server::Server;
use super::snapshot::Snapshot;
use crate::model::{Key, LevelId, Record, Timestamp, WAITER_TTL};
use crate::os::clock::{self, BootInstant, jitter};
use crate::store::{Cx, WaitFor};

/// How often a waiter renews its entry. Up to half as much is added at random.
const RENEW_INTERVAL: Duration = WAITER_TTL.checked_div(3).expect("a divisor");

/// How many waiters move to the record at once.
pub(in crate::store) const BATCH_SIZE: usize = 16;

/// The number of waiters of an overflow queue that ask for the key from time to time. Some may be dead or frozen.
pub(in crate::store) const HELPERS: u64 = 3;

/// Where a waiter is that has an entry.
pub(in crate::store) enum Place {
    /// It has moved to the record, or its process was stopped for too long.
    Moved,
    /// Its entry does not count, so it has to request the key again.
    Lost,
    Waiting {
        /// The number of entries before its own, as far as the server tells.
        ahead: u64,
        /// Whether it should request the key soon, in case no other client moves waiters to the record.
        may_help: bool,
        /// How long it may sleep. `None` means until it renews its entry.
        pause: Option<Duration>,
    },
}

/// The overflow queues of a server. By default there are none, and all waiters are in the record.
#[expect(unused_variables, reason = "a server without overflow queues is never asked for them")]
pub(in crate::store) trait Overflow: Server {
    /// What a waiter remembers while it waits there.
    type Queued: Default;

    /// See [`Waiter::reads_offer`].
    const READS_OFFER: bool = false;

    /// Whether the queue is so cheap to read that each waiter may do so, to show its place.
    const SHOWS_OVERFLOW_TO_WAITERS: bool = true;

    /// Returns the limits of a record's queue, or `None` if this process cannot wait in an overflow queue.
    fn queue_limits(&self) -> Option<QueueLimits> {
        None
    }

    /// Reads the entries of a key in their order: all, or the first [`BATCH_SIZE`] ones that come `after` an entry or "".
    fn read_entries(
        &self,
        connection: &mut Self::Connection,
        key: &Key,
        after: Option<&str>,
        until: BootInstant,
    ) -> Result<Vec<Entry>, Failure<Self>> {
        Ok(Vec::new())
    }

    /// Moves the oldest waiters of the overflow queue to the record, if that has room.
    fn refill(
        &self,
        connection: &mut Self::Connection,
        call: &Call<'_>,
        snapshot: &Snapshot<Self::Version>,
    ) -> Result<Refill, Failure<Self>> {
        let Refill { mut record, mut change } = Refill::none(&snapshot.current);
        // The caller may have joined the overflow queue when another client emptied it.
        record.has_overflow |= call.me.is_some_and(|me| self.client().entries.get(call.key, me).is_some());
        while self.queue_limits().unwrap_or(QueueLimits::USUAL).needs_refill(&record, snapshot.now) {
            let last = change.gone.last().map_or("", |last| last);
            let entries = self.read_entries(connection, call.key, Some(last), call.until)?;
            append(&mut record, &entries, snapshot.now);
            record.has_overflow = entries.len() == BATCH_SIZE;
            change.left.extend(entries.iter().filter_map(|(entry, _)| waiter_of(entry)).map(|waiter| waiter.lease));
            change.gone.extend(entries.into_iter().map(|(entry, _)| entry));
        }
        Ok(Refill { record, change })
    }

    /// Adds the waiters of the overflow queue to a record, for display.
    fn add_overflow(
        &self,
        connection: &mut Self::Connection,
        record: &mut Record,
        now: Timestamp,
        cx: Cx,
    ) -> Result<(), Failure<Self>> {
        let entries = self.read_entries(connection, &record.key, None, cx.end())?;
        append(record, &entries, now);
        Ok(())
    }

    /// Stores the caller's entry before the record, if the server cannot write both at once.
    fn prepare_entry(
        &self,
        connection: &mut Self::Connection,
        write: &mut Write<'_, Self::Version>,
    ) -> Result<(), Failure<Self>> {
        Ok(())
    }

    /// Stores only the caller's entry, after [`Begun::Busy`](super::Begun::Busy). Returns `false` if that is not possible.
    fn add_entry(&self, write: &Write<'_, Self::Version>) -> Result<bool, Failure<Self>> {
        Ok(false)
    }

    /// Finds the entry of a waiter. With `renews`, it also extends the entry's liveness.
    fn find_entry(
        &self,
        connection: &mut Self::Connection,
        wait: &Wait<'_>,
        entry: &str,
        renews: bool,
        state: &mut Self::Queued,
    ) -> Result<Place, Failure<Self>> {
        Ok(Place::Lost)
    }

    /// Sleeps until the waiter with `ahead` entries before its own may have moved, but not after `wake`.
    ///
    /// Returns `false` if it has learned that the queue moves without its help.
    fn sleep_in_overflow(
        &self,
        connection: &mut Self::Connection,
        wait: &Wait<'_>,
        entry: &str,
        ahead: u64,
        wake: BootInstant,
        state: &mut Self::Queued,
    ) -> Result<bool, Failure<Self>> {
        clock::sleep(POLL.min(wake.left()));
        Ok(true)
    }
}

/// Waits until the caller has moved from the overflow queue to the record, or has to request the key again.
///
/// Does nothing if it is not there.
pub(super) fn wait<S: Overflow>(
    server: &S,
    connection: &mut S::Connection,
    wait: &Wait<'_>,
) -> Result<Woken, Failure<S>> {
    let entries = &server.client().entries;
    let WaitFor::Turn(me) = *wait.watch else { return Ok(Woken::Read) };
    let Some(entry) = entries.get(wait.key, me) else { return Ok(Woken::Read) };
    let (mut state, mut could_help) = (S::Queued::default(), false);
    let mut renew_at = BootInstant::now().after(RENEW_INTERVAL);
    loop {
        let renews = renew_at.left().is_zero();
        if renews {
            renew_at = BootInstant::now().after(RENEW_INTERVAL + jitter(RENEW_INTERVAL / 2));
        }
        match server.find_entry(connection, wait, &entry, renews, &mut state)? {
            Place::Moved => {
                entries.forget(wait.key, me);
                return Ok(Woken::Read);
            }
            Place::Waiting { ahead, may_help, pause } if !(may_help && could_help || wait.is_over()) => {
                let wake = wait.at_most(pause.map_or(renew_at, |pause| BootInstant::now().after(pause)));
                could_help = server.sleep_in_overflow(connection, wait, &entry, ahead, wake, &mut state)? && may_help;
            }
            Place::Waiting { .. } | Place::Lost => return Ok(Woken::Act),
        }
    }
}

/// Lets a write delete the entries of the waiters that it removes. So they notice that, like a move to the record.
pub(super) fn drop_removed<S: Overflow>(
    server: &S,
    connection: &mut S::Connection,
    write: &mut Write<'_, S::Version>,
) -> Result<(), Failure<S>> {
    let removed: Vec<LevelId> = write.after.removed_since(&write.before.current).collect();
    if write.after.has_overflow && !removed.is_empty() {
        let entries = server.read_entries(connection, write.call.key, None, write.call.until)?;
        let is_removed = |entry: &String| waiter_of(entry).is_some_and(|waiter| removed.contains(&waiter.lease));
        write.overflow.gone.extend(entries.into_iter().map(|(entry, _)| entry).filter(is_removed));
    }
    Ok(())
}
