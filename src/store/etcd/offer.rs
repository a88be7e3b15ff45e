//! Offers that contain the record, so that the waiter need not read it before it takes the key.
//!
//! An offer is the value of the waiter's liveness key, written in the same transaction as the record.

use std::collections::{BTreeMap, BTreeSet};

use super::EtcdBackend;
use super::address::liveness_name;
use super::snapshot::{LivenessKey, Snapshot, without_events};
use super::wire::answer::{Event, Header};
use crate::model::{Key, LevelId, LevelState, Mode, Record};
use crate::store::engine::notify::ACT;

/// The longest queue that an offer contains. Waiters with terms may make the record long.
const MAX_QUEUE: usize = 32;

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
pub(super) fn offer(to: LevelId, snapshot: &Snapshot, record: &Record, written: &BTreeSet<LevelId>) -> String {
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

impl EtcdBackend {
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
