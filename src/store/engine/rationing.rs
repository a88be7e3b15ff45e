//! Leaves the writes to holders on a server that limits their rate, for example to one a second for each record.
//!
//! A waiter needs no write to be safe. Without one it only has no place in the queue yet, or loses it. So once the server has
//! throttled a process, its waiters write only at two moments:
//!
//! - Right after a change of the record. A server that still limits the rate refuses that write, so it costs the holder nothing.
//! - After the record has been [`QUIET`]. A holder that wanted to write has done so by then.
//!
//! A slow server limits the rate, too: of all writes that are on their way, only the first one succeeds. There a waiter writes only
//! while each running holder can afford to lose a renewal to it.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::plan::Write;
use crate::model::{Key, LevelState, Record};
use crate::os::clock::{BootInstant, jitter};
use crate::store::lock;

/// How long after a change a server with a limit surely refuses the next write.
const RECENT: Duration = Duration::from_millis(600);

/// How long a record must be unchanged before a waiter writes it. The time after the first second is the holder's.
const QUIET: Duration = Duration::from_millis(1400);

/// What must be left of the lease of each running holder then. With less, it cannot miss one second.
const RESERVE: Duration = Duration::from_secs(5);

/// The pause of a client that holds or gets the key, after the server has throttled its write.
pub(super) const RETRY: Duration = Duration::from_millis(50);

/// How long a waiter counts as alive, for each waiter of the queue. So the rate of their writes does not rise with their number.
const LIFE_PER_WAITER: Duration = Duration::from_secs(3);

/// How long a process that has written before takes refusals for the turns of other clients, and not for an outage.
const MAX_THROTTLING: Duration = Duration::from_secs(5);

/// A write that takes this long shows that the server is slow. The second value is how long that counts.
const SLOW_WRITE: (Duration, Duration) = (Duration::from_millis(1500), Duration::from_secs(30));

/// What a process knows of the limits of a server.
#[derive(Default)]
pub(super) struct Rationing {
    /// The records that its waiters have read last; `None` if the server has never throttled it.
    sightings: Mutex<Option<HashMap<Key, Sighting>>>,
    last_write: Mutex<LastWrite>,
    /// When the last write has ended and how long it took, if it was slow.
    slow_write: Mutex<Option<(BootInstant, Duration)>>,
    /// Whether the server has ever granted it a key.
    was_holder: AtomicBool,
    /// The shortest ttl with which it has got or renewed a level.
    least_ttl: Mutex<Option<Duration>>,
}

#[derive(Default)]
enum LastWrite {
    #[default]
    None,
    Taken,
    /// All writes since this time were throttled, after one that was taken.
    Throttled(BootInstant),
}

struct Sighting {
    record: Record,
    /// When the first read of this state had ended.
    first: BootInstant,
    /// When the last read of it began.
    last: BootInstant,
}

impl Rationing {
    pub(super) fn note_write<V>(&self, write: &Write<'_, V>) {
        *lock(&self.last_write) = LastWrite::Taken;
        let holds = write.call.me.is_some_and(|me| matches!(write.after.standing(me), LevelState::Holding { .. }));
        self.was_holder.fetch_or(holds, Ordering::Relaxed);
        if let Some(end) = write.new_end() {
            self.note_ttl(end.since(write.before.now));
        }
    }

    pub(super) fn note_ttl(&self, ttl: Duration) {
        let mut least = lock(&self.least_ttl);
        *least = Some(least.map_or(ttl, |least| least.min(ttl)));
    }

    /// Returns the shortest ttl of the leases of this process, or `None` if it has had none.
    pub(super) fn least_ttl(&self) -> Option<Duration> {
        *lock(&self.least_ttl)
    }

    /// Notes how long a compare-and-swap has taken, whatever its result was.
    pub(super) fn note_duration(&self, took: Duration) {
        *lock(&self.slow_write) = (took >= SLOW_WRITE.0).then(|| (BootInstant::now(), took));
    }

    /// Returns whether the server has ever granted this process a key.
    pub(super) fn was_holder(&self) -> bool {
        self.was_holder.load(Ordering::Relaxed)
    }

    /// Notes that the server has throttled a request. Returns whether that is likely to pass.
    pub(super) fn note_throttling(&self) -> bool {
        lock(&self.sightings).get_or_insert_default();
        let mut last = lock(&self.last_write);
        if matches!(*last, LastWrite::Taken) {
            *last = LastWrite::Throttled(BootInstant::now());
        }
        matches!(*last, LastWrite::Throttled(since) if BootInstant::now().since(since) < MAX_THROTTLING)
    }

    /// Returns the pause that takes the place of a write, or `None` if it may be sent. Its record was read at `read_at`.
    pub(super) fn pause_in_place_of<V>(&self, write: &Write<'_, V>, read_at: BootInstant) -> Option<Duration> {
        if !is_of_waiter(write) {
            return None;
        }
        let pause = || RECENT / 3 + jitter(RECENT / 2);
        // After this write, the holder needs time for the one that it loses, and for another one.
        if let Some((at, took)) = *lock(&self.slow_write)
            && BootInstant::now().since(at) < SLOW_WRITE.1
            && !have_time(write, RESERVE + took * 3)
        {
            return Some(pause());
        }
        let mut sightings = lock(&self.sightings);
        let sightings = sightings.as_mut()?;
        let (record, now) = (&write.before.current, BootInstant::now());
        let earlier = sightings.remove(&record.key);
        let has_just_changed = earlier.as_ref().is_some_and(|it| it.record != *record && now.since(it.last) < RECENT);
        let first = earlier.filter(|it| it.record == *record).map_or(now, |it| it.first);
        sightings.insert(record.key.clone(), Sighting { record: record.clone(), first, last: read_at });
        let may_write = has_just_changed || read_at.since(first) >= QUIET && have_time(write, RESERVE);
        (!may_write).then(pause)
    }
}

/// Returns whether so much is left of the lease of each running holder.
fn have_time<V>(write: &Write<'_, V>, reserve: Duration) -> bool {
    let running = write.after.holders.iter().filter(|holder| holder.attended).flat_map(|holder| &holder.levels);
    running.filter_map(|level| level.until).all(|end| end.since(write.before.now) >= reserve)
}

/// Returns whether the caller joins the queue, stays there, or leaves it without the key.
fn is_of_waiter<V>(write: &Write<'_, V>) -> bool {
    let Some(me) = write.call.me else { return false };
    matches!(
        (write.filled.standing(me), write.after.standing(me)),
        (LevelState::Waiting(_), LevelState::Gone) | (_, LevelState::Waiting(_))
    )
}

/// Lets a caller that waits count as alive for longer if its queue is long.
pub(super) fn extend_liveness<V>(write: &mut Write<'_, V>) {
    let life = LIFE_PER_WAITER.saturating_mul(write.after.queue.len().try_into().unwrap_or(u32::MAX));
    if let Some(own) = write.after.queue.iter_mut().find(|waiter| Some(waiter.lease) == write.call.me) {
        own.until = own.until.map(|until| until.max(write.before.now.after(life)));
    }
}
