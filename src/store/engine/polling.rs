//! How often waiters and holders read a record on a server that notifies no client, and has all waiters in the record.

use std::time::Duration;

use super::call::{POLL_AT_HEAD, Woken};
use super::snapshot::Snapshot;
use super::wait::Sleep;
use crate::model::LevelState;
use crate::os::clock::{self, BootInstant};
use crate::store::WaitFor;

/// What a client remembers during one wait.
#[derive(Default)]
pub(in crate::store) struct Polling<V> {
    pub(in crate::store) last: Option<Snapshot<V>>,
    /// How long the last two reads took.
    took: [Duration; 2],
}

impl<V: Clone> Polling<V> {
    /// Notes the result of a read that was `sent` then. Returns the result before it if the record has been deleted since.
    pub(in crate::store) fn note(&mut self, read: &Snapshot<V>, sent: BootInstant) -> Option<Snapshot<V>> {
        self.took = [self.took[1], BootInstant::now().since(sent)];
        self.last.replace(read.clone()).filter(|_| !read.is_stored)
    }

    /// Sleeps until the next read.
    pub(in crate::store) fn sleep(&self, sleep: &Sleep<'_, V>) -> Woken {
        let poll = sleep.poll_interval(self.took[0].min(self.took[1]));
        clock::sleep(sleep.wake.left().min(poll));
        // The caller's next request reads the record anyway.
        if sleep.wait.is_over() { Woken::Act } else { Woken::Read }
    }
}

impl<V> Sleep<'_, V> {
    /// Returns the time between two reads on a server that takes `latency` for a request.
    pub(in crate::store) fn poll_interval(&self, latency: Duration) -> Duration {
        /// The longest time for a waiter on a slow server.
        const LONGEST_RELIEF: Duration = Duration::from_secs(8);
        /// The same on a fast server. An offer lasts longer.
        const SLOWEST_POLL: Duration = Duration::from_millis(800);
        /// The time for a holder, which looks for an unlock.
        const HOLDER_POLL: Duration = Duration::from_secs(1);
        let me = match self.wait.watch {
            WaitFor::Hold(_) => return HOLDER_POLL,
            WaitFor::Ends(_) => return POLL_AT_HEAD,
            WaitFor::Turn(me) => me,
        };
        let LevelState::Waiting(ahead) = self.snapshot.current.standing(*me) else {
            return Duration::ZERO;
        };
        let ahead = u32::try_from(ahead).unwrap_or(u32::MAX);
        // Each waiter ahead needs four requests. So a crowd can read a slow server less often, and leave it to writes.
        let relief = latency.saturating_mul(ahead).saturating_mul(3);
        POLL_AT_HEAD.saturating_mul(ahead.saturating_add(1)).min(SLOWEST_POLL).max(relief.min(LONGEST_RELIEF))
    }
}
