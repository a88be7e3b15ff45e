//! Notifications about changes: a new value in the liveness key of another level.
//!
//! An offer is the value of the waiter's liveness key, written in the same transaction as the record.

use std::collections::{BTreeMap, BTreeSet};

use super::EtcdBackend;
use super::address::{END_SUFFIX, liveness_name, range_end};
use super::error::RequestError;
use super::snapshot::{LivenessKey, Snapshot, liveness_names, without_events};
use super::wire::answer::{Done, Event, Header};
use super::wire::api::{self, Compare, Operation, Rpc};
use super::wire::connection::Connection;
use crate::codes::log_info;
use crate::model::{Key, LevelId, LevelState, Mode, Record};
use crate::os::clock::BootInstant;
use crate::store::engine::Backend as _;
use crate::store::engine::notify::{self, ACT, LOOK, WATCHERS};

/// The longest queue that an offer contains. Waiters with terms may make the record long.
const MAX_QUEUE: usize = 32;

/// An operation that notifies another level of a change, or deletes a liveness key that is no longer needed.
pub(super) struct Notification {
    pub(super) operation: Operation,
    /// The condition for it, if it is not part of the transaction that writes the record.
    condition: Option<Compare>,
}

impl Notification {
    /// Returns the request that sends it outside of the transaction that writes the record.
    pub(super) fn into_request(self) -> Rpc<Done> {
        api::conditional(self.condition, self.operation).without_answer()
    }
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

    /// Sends the requests that follow a change in one go. A waiter that misses its notification notices the change later.
    pub(super) fn notify(
        &self,
        connection: &mut Connection,
        key: &Key,
        requests: impl Iterator<Item = Rpc<Done>>,
        until: BootInstant,
    ) {
        let requests: Vec<_> = requests.collect();
        let sent = if requests.is_empty() { Ok(()) } else { connection.request_all(&requests, until).map(drop) };
        if let Err(failure) = sent {
            log_info!(NotNotified, "'{key}' was changed, but not all clients were notified: {}", self.error(failure));
        }
    }

    /// Caches the snapshot in an offer to `me`, if there is one, so that `me` can take the key at once.
    pub(super) fn accept_offer(&self, key: &Key, me: LevelId, event: &Event, header: &Header) -> bool {
        let snapshot = self.read_offer(key, event, header);
        let is_complete = snapshot.is_some();
        if let Some(snapshot) = snapshot {
            self.cache_snapshot(me, snapshot);
        }
        is_complete
    }

    fn read_offer(&self, key: &Key, event: &Event, header: &Header) -> Option<Snapshot> {
        let value = event.kv.value();
        let (liveness, record) = value.strip_prefix(ACT)?.split_once('\n')?;
        let liveness: Liveness = serde_json::from_str(liveness).ok()?;
        let record = Record::decode(key, record.as_bytes()).ok()?;
        let revision = event.kv.mod_revision;
        let liveness_key = |(written, lease): (i64, i64)| LivenessKey {
            revision: if written == 0 { revision } else { written },
            lease,
        };
        Some(Snapshot {
            revision,
            written: revision,
            current: record.clone(),
            stored: Some(record),
            liveness: liveness.into_iter().map(|(name, key)| (name, liveness_key(key))).collect(),
            lease_ends: BTreeMap::new(),
            orphans: Vec::new(),
            min_holds: BTreeMap::new(),
            now: self.clock(),
            lost_level: None,
            member: header.member_id,
            term: header.raft_term,
        })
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
    let with_offer = |(to, message): (LevelId, &str)| {
        let message = if message == ACT { offer(to, snapshot, record, &written) } else { message.into() };
        notification(prefix, snapshot, to, &message)
    };
    notifications
        .into_iter()
        .filter(|(to, _)| record.standing(*to) != LevelState::Gone)
        .filter_map(with_offer)
        .collect()
}

/// Returns the operations that wake the waiters which move up to the first places, once `me` has left the queue of a `snapshot`.
pub(super) fn for_successors(prefix: &str, snapshot: &Snapshot, me: LevelId) -> Vec<Notification> {
    let waiters = snapshot.current.queue.iter().map(|waiter| waiter.lease);
    let head = waiters.filter(|waiter| snapshot.liveness.contains_key(&liveness_name(*waiter))).take(WATCHERS + 1);
    let moving_up = head.skip_while(|waiter| *waiter != me).skip(1);
    moving_up.filter_map(|waiter| notification(prefix, snapshot, waiter, LOOK)).collect()
}

/// Returns the operation that sends a `message` to a level. Returns `None` if the level has no liveness key.
fn notification(prefix: &str, snapshot: &Snapshot, to: LevelId, message: &str) -> Option<Notification> {
    let liveness_key = snapshot.liveness.get(&liveness_name(to))?;
    let name = format!("{prefix}{}", liveness_name(to));
    let condition = Some(api::revision_is(&name, liveness_key.revision));
    Some(Notification { operation: api::put(&name, message.as_bytes(), Some(liveness_key.lease)), condition })
}

/// The revision and the lease of each liveness key, by its name. The revision is 0 if the transaction writes the key.
type Liveness = BTreeMap<String, (i64, i64)>;

/// Notes in `record` that `me` reads offers, if it joins the queue. Version 0.7.0 sends other waiters a plain [`ACT`].
pub(super) fn accept(before: &Record, record: &mut Record, me: LevelId) {
    let waiter = record.queue.iter_mut().find(|waiter| waiter.lease == me);
    if let Some(waiter) = waiter.filter(|_| before.standing(me) == LevelState::Gone) {
        waiter.reads_offer = true;
    }
}

/// Returns the value that offers a key to the waiter `to`. The same transaction writes `record`, and the liveness keys of the
/// levels in `written`.
///
/// It contains the record if the key is free, only one waiter can take it, and the queue is short.
fn offer(to: LevelId, snapshot: &Snapshot, record: &Record, written: &BTreeSet<LevelId>) -> String {
    let is_exclusive = record.queue.iter().any(|waiter| waiter.lease == to && waiter.mode == Mode::Exclusive);
    // The snapshot lacks the liveness key of a client that joins the queue with this change.
    let is_complete = record.queue.iter().all(|waiter| snapshot.liveness.contains_key(&liveness_name(waiter.lease)));
    if !is_exclusive || !is_complete || !record.holders.is_empty() || record.queue.len() > MAX_QUEUE {
        return ACT.into();
    }
    let liveness_key = |level: LevelId| {
        let name = liveness_name(level);
        let LivenessKey { revision, lease } = *snapshot.liveness.get(&name)?;
        Some((name, (if written.contains(&level) { 0 } else { revision }, lease)))
    };
    let liveness: Liveness = record.queue.iter().filter_map(|waiter| liveness_key(waiter.lease)).collect();
    let liveness = serde_json::to_string(&liveness).unwrap_or_default();
    format!("{ACT} {liveness}\n{}", String::from_utf8_lossy(&without_events(record).encode()))
}

/// Returns whether the value of a liveness key offers the key to its owner.
pub(super) fn is_offer(value: &str) -> bool {
    value.split(' ').next() == Some(ACT)
}
