//! Waits for a notification about a key.

use std::time::Duration;

use super::value::{Snapshot, Version};
use super::{Connection, NatsBackend, RequestError};
use crate::model::{LevelId, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::WaitFor;
use crate::store::engine::notify::ACT;
use crate::store::engine::{Sleep, Wait, Waits, Woken, Yields};

/// How often to read the record without any notification. A client may die between a change and its notification.
///
/// Waiters also read it every 16 seconds, before they show that they are alive. With a shorter time they would read it twice.
const POLL: Duration = Duration::from_secs(17);

/// How soon to read the record for the second time in a cluster. Distant servers learn later of a new subscription.
const FIRST_POLL: Duration = Duration::from_secs(1);

impl Waits for NatsBackend {
    type Waiting = ();

    fn channel(&self, wait: &Wait<'_>) -> Option<String> {
        Some(match wait.watch {
            WaitFor::Turn(level) | WaitFor::Hold(level) => self.address.bucket.level_subject(*level) + ".*",
            WaitFor::Ends(_) => self.address.bucket.changes_of(wait.key),
        })
    }

    fn subscribe(
        &self,
        connection: &mut Connection,
        subject: &str,
        _: &Wait<'_>,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        connection.subscribe(subject, until)
    }

    fn renew_liveness(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot,
        me: LevelId,
        expiry: Timestamp,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        self.extend_liveness(connection, snapshot, me, expiry, until).map(|()| true)
    }

    fn sleep(
        &self,
        connection: &mut Connection,
        sleep: &Sleep<'_, Version>,
        (): &mut (),
    ) -> Result<Woken, RequestError> {
        let Sleep { wait, snapshot, plan, wake, is_first } = *sleep;
        // The change to a new leader's clock must be written. Otherwise the timestamps would move with each read.
        if snapshot.is_converted && plan.watches && matches!(wait.watch, WaitFor::Turn(_)) {
            return Ok(Woken::Act);
        }
        let poll = if is_first && connection.info.cluster.is_some() { FIRST_POLL } else { POLL };
        let must_act = connection.next_notification(wake.min(BootInstant::now().after(poll)))?.is_some_and(|subject| {
            // Any other notification only asks the caller to read the record again.
            let may_act = subject.ends_with(&format!(".{ACT}")) && plan.yields != Yields::WhenOffered;
            // One of the waiters ahead has taken the key.
            may_act || plan.yields == Yields::Now
        });
        Ok(if must_act { Woken::Act } else { Woken::Read })
    }
}
