//! How often waiters read a record, and how they leave the writes to holders. S3 notifies no client.

use std::time::Duration;

use super::S3Backend;
use super::error::{Reported, RequestError};
use super::transact::Version;
use crate::clock::{self, BootInstant, jitter};
use crate::model::{LevelState, WAITER_TTL};
use crate::store::engine::{POLL_AT_HEAD, Read, Sleep, Snapshot, Wait, Waits, Woken, Write};
use crate::store::net::http::Connection;
use crate::store::{WaitFor, lock};

/// The longest time between two reads of a waiter on a slow server.
const LONGEST_RELIEF: Duration = Duration::from_secs(8);

/// The same on a fast server. An offer lasts longer.
const SLOWEST_POLL: Duration = Duration::from_millis(800);

/// The time between two reads of a holder, which looks for an unlock.
const HOLDER_POLL: Duration = Duration::from_secs(1);

/// How long a waiter counts as alive, for each waiter of the queue. So the rate of their writes does not rise with their number.
const LIFE_PER_WAITER: Duration = Duration::from_secs(3);

/// How long a waiter counts as alive on a server that limits writes, and how long it assumes such a limit.
const THROTTLED_LIFE: Duration = Duration::from_secs(10 * 60);

/// How long a record must be unchanged before a waiter writes it on such a server. The time after the first second is the holder's.
const QUIET: Duration = Duration::from_millis(1400);

/// A waiter does not write on such a server while a running holder has less than this left of its lease.
const RESERVE: Duration = Duration::from_secs(10);

/// What a client remembers during one wait.
#[derive(Default)]
pub(in crate::store) struct Polling {
    last: Option<Snapshot<Version>>,
    /// How long the last two reads took.
    took: [Duration; 2],
}

/// What a process knows since the server has asked it for fewer writes.
pub(super) struct Throttling {
    last_at: BootInstant,
    /// The `ETag` that a waiter has read last, and when it first did so.
    seen: Option<(Option<String>, BootInstant)>,
}

/// Returns the pause before a client reads the record again after it was not allowed to write.
pub(super) fn turn_after_throttling(is_urgent: bool) -> Duration {
    if is_urgent { Duration::from_millis(50) } else { Duration::from_millis(200) + jitter(Duration::from_millis(400)) }
}

impl S3Backend {
    pub(super) fn note_throttling(&self) {
        *lock(&self.throttling) = Some(Throttling { last_at: BootInstant::now(), seen: None });
    }

    /// Extends the liveness of the waiter that writes. Fails if it has to leave the next write to a holder.
    pub(super) fn pace_waiter(&self, write: &mut Write<'_, Version>) -> Result<(), RequestError> {
        let mut life = WAITER_TTL.max(LIFE_PER_WAITER * u32::try_from(write.after.queue.len()).unwrap_or(u32::MAX));
        let mut throttling = lock(&self.throttling);
        if let Some(Throttling { seen, .. }) =
            throttling.as_mut().filter(|it| !it.last_at.after(THROTTLED_LIFE).left().is_zero())
        {
            let etag = &write.before.version.etag;
            seen.take_if(|(seen, _)| seen != etag);
            let (_, since) = seen.get_or_insert_with(|| (etag.clone(), BootInstant::now()));
            let mut ends =
                write.after.holders.iter().filter(|it| it.attended).flat_map(|it| &it.levels).filter_map(|it| it.until);
            if !since.after(QUIET).left().is_zero() || ends.any(|end| end.since(write.before.now) < RESERVE) {
                return Err(RequestError::Server(Reported::Throttled { is_urgent: false }));
            }
            life = life.max(THROTTLED_LIFE);
        }
        // Tests of the lock rules compare the times in the record with those of the model.
        if !self.client.clock.is_fixed()
            && let Some(own) = write.after.queue.iter_mut().find(|waiter| Some(waiter.lease) == write.call.me)
        {
            own.until = own.until.max(Some(write.before.now.after(life)));
        }
        Ok(())
    }
}

impl Waits for S3Backend {
    type Waiting = Polling;

    fn read_waiting(&self, connection: &mut Connection, wait: &Wait<'_>, state: &mut Polling) -> Read<Self> {
        let sent = BootInstant::now();
        state.last = self.read_again(connection, wait.key, state.last.take(), wait.deadline())?;
        state.took = [state.took[1], BootInstant::now().since(sent)];
        Ok(state.last.clone())
    }

    fn sleep(
        &self,
        _: &mut Connection,
        sleep: &Sleep<'_, Version>,
        state: &mut Polling,
    ) -> Result<Woken, RequestError> {
        let poll = match sleep.wait.watch {
            WaitFor::Hold(_) => HOLDER_POLL,
            WaitFor::Ends(_) => POLL_AT_HEAD,
            WaitFor::Turn(me) => match sleep.snapshot.current.standing(*me) {
                LevelState::Waiting(ahead) => {
                    let ahead = u32::try_from(ahead).unwrap_or(u32::MAX);
                    // Each waiter ahead needs four requests. So a crowd can read a slow server less often, and leave it to writes.
                    let relief = state.took[0].min(state.took[1]).saturating_mul(ahead).saturating_mul(3);
                    POLL_AT_HEAD
                        .saturating_mul(ahead.saturating_add(1))
                        .min(SLOWEST_POLL)
                        .max(relief.min(LONGEST_RELIEF))
                }
                LevelState::Holding { .. } | LevelState::Gone => Duration::ZERO,
            },
        };
        clock::sleep(sleep.wake.left().min(poll));
        // The caller's next request reads the record anyway.
        Ok(if sleep.wait.is_over() { Woken::Act } else { Woken::Read })
    }
}
