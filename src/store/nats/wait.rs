//! Waits until a key's record may have changed in a way that matters to the caller. The wait ends with a notification,
//! or at a time that the record names.

use std::time::Duration;

use super::{Connection, NatsBackend, RequestError};
use crate::clock::BootInstant;
use crate::model::Key;
use crate::store::WaitFor;
use crate::store::engine::notify::{ACT, Yields, limits, next_wake, plan};
use crate::store::engine::precedence::PATIENCE;

/// How often to read the record without any notification. A client may die between a change and its notification.
///
/// Waiters also read it every 16 seconds, before they show that they are alive. With a shorter time they would read it twice.
const POLL: Duration = Duration::from_secs(17);

/// How soon to read the record for the second time in a cluster. Distant servers learn later of a new subscription.
const FIRST_POLL: Duration = Duration::from_secs(1);

impl NatsBackend {
    /// Waits until the caller has to act, or until `timeout` is over.
    pub(super) fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), RequestError> {
        let (until, limit) = limits(watch, timeout, self.timeout);
        let bucket = &self.address.bucket;
        let (subject, reserved) = match watch {
            WaitFor::Turn(level) => (bucket.level_subject(*level) + ".*", 0),
            // The holder needs a connection when its command ends.
            WaitFor::Hold(level) => (bucket.level_subject(*level) + ".*", 1),
            WaitFor::Ends(_) => (bucket.changes_of(key), 0),
        };
        let mut connection = self.listen(&subject, reserved, BootInstant::now().after(limit))?;
        let must_ask = match watch {
            WaitFor::Turn(me) => self.wait_in_overflow(&mut connection, key, *me, (until, limit)),
            _ => Ok(false),
        };
        let result = match must_ask {
            Ok(false) => self.sleep(&mut connection, key, watch, (until, limit)),
            result => result.map(drop),
        };
        let result = result.map_err(|failure| failure.at_server(&connection.server));
        if result.is_ok() {
            self.idle.keep(connection);
        }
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
        let mut is_first = true;
        loop {
            let deadline = BootInstant::now().after(limit);
            let Some(snapshot) = self.read_snapshot(connection, key, false, deadline)? else { return Ok(()) };
            let clocks = (snapshot.now, BootInstant::now());
            let Some(plan) = plan(&snapshot.current, snapshot.now, watch, PATIENCE) else { return Ok(()) };
            // The change to a new leader's clock must be written. Otherwise the timestamps would move with each read.
            if snapshot.is_converted && plan.watches && matches!(watch, WaitFor::Turn(_)) {
                return Ok(());
            }
            let poll = if is_first && connection.info.cluster.is_some() { FIRST_POLL } else { POLL };
            let renew =
                |level, expires_at| self.renew_liveness(connection, key, &snapshot, level, expires_at, deadline);
            let yields = plan.yields;
            let wake = next_wake(plan, watch, clocks, is_first, (Some(poll), until), renew)?;
            let Some(wake) = wake else { return Ok(()) };
            is_first = false;
            let Some(subject) = connection.next_notification(wake)? else { continue };
            // Any other notification only asks the caller to read the record again.
            let may_act = subject.ends_with(&format!(".{ACT}")) && yields != Yields::WhenOffered;
            // One of the waiters ahead has taken the key.
            if may_act || yields == Yields::Now {
                return Ok(());
            }
        }
    }
}
