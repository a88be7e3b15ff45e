//! Notifications about changes: a new value in the liveness key of another level.

use super::EtcdBackend;
use super::address::{END_SUFFIX, liveness_name, range_end};
use super::error::RequestError;
use super::offer;
use super::snapshot::{Snapshot, liveness_names};
use super::wire::api::{self, Compare, Operation};
use super::wire::connection::Connection;
use crate::codes::log_info;
use crate::model::{Key, LevelId, LevelState, Record};
use crate::os::clock::BootInstant;
use crate::store::engine::Backend as _;
use crate::store::engine::notify::{self, ACT};

/// An operation that notifies another level of a change, or deletes a liveness key that is no longer needed.
pub(super) struct Notification {
    pub(super) operation: Operation,
    /// The condition for it, if it is not part of the transaction that writes the record.
    condition: Option<Compare>,
}

impl EtcdBackend {
    /// Deletes the entries of the waiters that a change has removed from the overflow queue, and wakes them.
    pub(super) fn notify_removed(
        &self,
        connection: &mut Connection,
        before: &Record,
        after: &Record,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        for waiter in after.removed_since(before).filter(|waiter| before.standing(*waiter) == LevelState::Gone) {
            let (prefix, name) = (self.address.overflow_prefix(&after.key), liveness_name(waiter));
            let entries = connection.request(&api::range(&prefix, &range_end(&prefix)), until)?;
            let Some(entry) = entries.kvs.iter().find(|entry| entry.key().ends_with(&name)) else { continue };
            // The waiter watches its liveness key. The next change deletes that again.
            let liveness = format!("{}{name}", self.address.key_prefix(&after.key));
            let operations = [api::delete(&entry.key()), api::put(&liveness, ACT.as_bytes(), Some(entry.lease))];
            let requests = operations.map(|operation| api::conditional(None, operation));
            for request in &requests {
                connection.request(request, until)?;
            }
        }
        Ok(())
    }

    /// Sends the notifications that had no room in the transaction. A waiter that misses one notices the change later.
    pub(super) fn notify(&self, connection: &mut Connection, key: &Key, rest: Vec<Notification>, until: BootInstant) {
        let requests: Vec<_> = rest
            .into_iter()
            .map(|notification| api::conditional(notification.condition, notification.operation))
            .collect();
        let sent = if requests.is_empty() { Ok(()) } else { connection.request_all(&requests, until).map(drop) };
        if let Err(failure) = sent {
            log_info!(NotNotified, "'{key}' was changed, but not all clients were notified: {}", self.error(failure));
        }
    }
}

/// Returns the operations that delete the liveness keys and ends that no longer belong to the record.
pub(super) fn cleanup(prefix: &str, snapshot: &Snapshot, record: &Record) -> Vec<Notification> {
    let left: Vec<String> = liveness_names(record).collect();
    let is_gone = |name: &&String| !left.contains(*name);
    let liveness = snapshot.liveness.keys().chain(&snapshot.orphans).filter(is_gone).cloned();
    let ends = snapshot.lease_ends.keys().filter(is_gone).map(|name| format!("{name}{END_SUFFIX}"));
    let delete = |name| Notification { operation: api::delete(&format!("{prefix}{name}")), condition: None };
    liveness.chain(ends).map(delete).collect()
}

/// Returns the operations that notify other levels of a change, by a new value in their liveness keys.
pub(super) fn notifications(
    prefix: &str,
    snapshot: &Snapshot,
    record: &Record,
    me: Option<LevelId>,
) -> Vec<Notification> {
    let notifications = notify::notifications(&snapshot.current, record, me).unwrap_or_default();
    let written = notifications.iter().map(|(to, _)| *to).collect();
    let notification = |(to, message): (LevelId, &str)| {
        let liveness_key =
            snapshot.liveness.get(&liveness_name(to)).filter(|_| record.standing(to) != LevelState::Gone)?;
        let message = if message == ACT { offer::offer(to, snapshot, record, &written) } else { message.into() };
        let name = format!("{prefix}{}", liveness_name(to));
        let condition = Some(api::revision_is(&name, liveness_key.revision));
        Some(Notification { operation: api::put(&name, message.as_bytes(), Some(liveness_key.lease)), condition })
    };
    notifications.into_iter().filter_map(notification).collect()
}
