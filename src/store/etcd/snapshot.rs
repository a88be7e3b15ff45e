//! What etcd stores for a key: the record, and which of its levels are alive.
//!
//! A level is alive as long as its liveness key exists, an etcd key that is attached to an etcd lease. A liveness key
//! is only created together with a change of the record. So a level that is dead in one version of the record stays
//! dead in it.
//!
//! **Time.** etcd has no clock to decide by. The timestamps in a record come from the clock of the host that wrote it,
//! and are there to be shown. Before the lock rules run, each end is replaced: with a time after now for live levels,
//! and with one before now for dead ones. Only a minimum hold time or a pause may [end by the date](super::min_hold).
//!
//! **Leases that end too soon.** A lease may be revoked by hand. Members before 3.4.38 and 3.5.23 may also end one
//! early when a frozen leader wakes up. The holder relies on its lease until it hears of that and has stopped its
//! command. This leads to three rules:
//!
//! - A client that has seen a holder alive treats it as alive for as long as that holder may rely on its lease, unless
//!   the holder releases the key.
//! - A client that has not seen it alive goes by the end that the holder wrote down. While clocks agree, that end has
//!   passed if the lease has expired by itself.
//! - Only the waiters at the head of the queue decide that a holder is dead.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use super::address::{END_SUFFIX, MIN_HOLD_SUFFIX, RECORD, liveness_name, min_hold_name, range_end};
use super::error::RequestError;
use super::lease::LeaseEnd;
use super::min_hold::MinHold;
use super::wire::answer::{Kv, Range};
use super::wire::api;
use super::wire::connection::Connection;
use super::{EtcdBackend, lock};
use crate::model::{Key, LevelId, LevelState, Record, Timestamp, WAITER_TTL};
use crate::os::clock::BootInstant;
use crate::store::api::error::no_record;
use crate::store::engine::notify::WATCHERS;

/// The precision of the remaining time of a lease: etcd reports whole seconds.
const TTL_PRECISION: Duration = Duration::from_secs(1);

/// How long a cached snapshot can be used.
const MAX_CACHE_AGE: Duration = Duration::from_millis(500);

/// The number of cached liveness keys above which the expired ones are dropped.
const MAX_CACHED_KEYS: usize = 1000;

/// All that is stored for a key, from one read.
pub(super) struct Snapshot {
    /// The revision of etcd at which this was read.
    pub(super) revision: i64,
    /// The revision at which the record was last written; 0 if there is none.
    pub(super) written: i64,
    /// The record as it is stored, without events. `None` if there is none.
    pub(super) stored: Option<Record>,
    /// The record with the ends that apply now; an empty one if none is stored.
    pub(super) current: Record,
    /// The liveness keys that exist, by their names.
    pub(super) liveness: BTreeMap<String, LivenessKey>,
    /// The names of liveness keys without an etcd lease, as a copy of the store has them. They would never end, so they count as
    /// gone, and the written end decides.
    pub(super) orphans: Vec<String>,
    /// The ends that the owners of levels wrote down, by the names of the liveness keys.
    pub(super) lease_ends: BTreeMap<String, LeaseEnd>,
    /// The values of the liveness keys of minimum hold times and pauses, by their names.
    pub(super) min_holds: BTreeMap<String, String>,
    pub(super) now: Timestamp,
    /// The caller's own level, if it holds the key and its liveness key is gone.
    pub(super) lost_level: Option<LevelId>,
    /// The id of the member that answered.
    pub(super) member: u64,
    /// The Raft term of that member.
    pub(super) term: u64,
}

/// An etcd key that exists as long as the etcd lease that it is attached to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LivenessKey {
    /// The revision at which it was last written.
    pub(super) revision: i64,
    pub(super) lease: i64,
}

/// A liveness key that a change has written.
pub(super) struct WrittenLiveness {
    pub(super) name: String,
    pub(super) lease: i64,
    /// Until when the owner relies on it, if it holds the key.
    pub(super) end: Option<LeaseEnd>,
}

/// The snapshot after the caller's own last write.
pub(super) struct CachedSnapshot {
    me: LevelId,
    snapshot: Snapshot,
    read_at: BootInstant,
}

/// What this client knows about the levels of others.
#[derive(Default)]
pub(super) struct LivenessCache {
    /// The revision of each liveness key, by its name, and until when its owner can rely on it.
    liveness: HashMap<String, (i64, BootInstant)>,
    /// When this client first saw that a waiter was offered the key.
    offers: HashMap<LevelId, BootInstant>,
}

impl Snapshot {
    /// Returns the snapshot after `record` was written at `revision`, with the liveness key that the change wrote.
    pub(super) fn after(&self, record: &Record, revision: i64, new_key: Option<WrittenLiveness>) -> Self {
        let remaining: BTreeSet<String> = liveness_names(record).collect();
        let (mut liveness, mut lease_ends) = (self.liveness.clone(), self.lease_ends.clone());
        liveness.retain(|name, _| remaining.contains(name));
        lease_ends.retain(|name, _| remaining.contains(name));
        if let Some(new_key) = new_key {
            lease_ends.extend(new_key.end.map(|end| (new_key.name.clone(), end)));
            liveness.insert(new_key.name, LivenessKey { revision, lease: new_key.lease });
        }
        let record = without_events(record);
        Self {
            revision,
            written: revision,
            stored: Some(record.clone()),
            current: record,
            liveness,
            lease_ends,
            orphans: self.orphans.clone(),
            min_holds: self.min_holds.clone(),
            lost_level: None,
            ..*self
        }
    }

    /// Returns the record as an operation would find it, or `None` if there is none.
    ///
    /// A hold whose liveness key has ended too soon is marked as revoked.
    pub(super) fn into_record(self) -> Option<Record> {
        self.stored?;
        let mut record = self.current.seen(&self.now);
        for hold in &mut record.holders {
            let is_gone = |name: String| {
                !self.liveness.contains_key(&name)
                    && !self.orphans.contains(&name)
                    && self.lease_ends.get(&name).is_some_and(|end| end.left(self.now).is_some())
            };
            hold.revoked |= hold.levels.iter().any(|level| is_gone(liveness_name(level.id)));
        }
        Some(record)
    }
}

impl EtcdBackend {
    /// Caches the snapshot after a write of `me`.
    pub(super) fn cache_snapshot(&self, me: LevelId, snapshot: Snapshot) {
        *lock(&self.cached) = Some(CachedSnapshot { me, snapshot, read_at: BootInstant::now() });
    }

    /// Returns the cached snapshot of `me` if it is recent enough, and empties the cache.
    pub(super) fn cached_snapshot(&self, me: LevelId) -> Option<Snapshot> {
        let cached = lock(&self.cached).take_if(|cached| cached.me == me)?;
        let current = cached.snapshot.stored.clone()?;
        let read_at = BootInstant::now();
        let snapshot = Snapshot { current, now: self.clock(), ..cached.snapshot };
        (read_at.since(cached.read_at) < MAX_CACHE_AGE).then(|| self.with_current_ends(snapshot, Some(me), read_at))
    }

    /// Reads the snapshot of a key on behalf of `me`.
    pub(super) fn read_snapshot(
        &self,
        connection: &mut Connection,
        key: &Key,
        me: Option<LevelId>,
        until: BootInstant,
    ) -> Result<Snapshot, RequestError> {
        let mut all = self.read_snapshots(connection, std::slice::from_ref(key), me, until)?;
        all.pop().ok_or(RequestError::Protocol)?
    }

    /// Reads the snapshots of many keys. An invalid record does not affect the others.
    pub(super) fn read_snapshots(
        &self,
        connection: &mut Connection,
        keys: &[Key],
        me: Option<LevelId>,
        until: BootInstant,
    ) -> Result<Vec<Result<Snapshot, RequestError>>, RequestError> {
        let read_at = BootInstant::now();
        // This is a range request and no transaction. Members before 3.4.20 and 3.5.5 crash on a read-only transaction
        // if the client disconnects meanwhile (etcd, issue 14110).
        let range = |key| api::range(&self.address.key_prefix(key), &range_end(&self.address.key_prefix(key)));
        let requests: Vec<_> = keys.iter().map(range).collect();
        let answers = connection.request_all(&requests, until)?;
        self.learn_time(connection, until);
        let mut snapshots = Vec::with_capacity(keys.len());
        for (key, answer) in keys.iter().zip(answers) {
            let range = answer?;
            self.check_cluster(&connection.server, range.header.cluster_id, until)?;
            snapshots.push(self.parse_snapshot(key, range));
        }
        self.add_liveness(connection, snapshots, me, read_at, until)
    }

    /// Returns the snapshot of a key, from a `range` that was read at `read_at`. Further requests end at `until`.
    pub(super) fn snapshot_from(
        &self,
        connection: &mut Connection,
        key: &Key,
        range: Range,
        me: Option<LevelId>,
        read_at: BootInstant,
        until: BootInstant,
    ) -> Result<Snapshot, RequestError> {
        self.check_cluster(&connection.server, range.header.cluster_id, until)?;
        let mut all = self.add_liveness(connection, vec![self.parse_snapshot(key, range)], me, read_at, until)?;
        all.pop().ok_or(RequestError::Protocol)?
    }

    /// Asks for the remaining time of the liveness keys that are not cached yet, and sets the ends in all snapshots.
    fn add_liveness(
        &self,
        connection: &mut Connection,
        snapshots: Vec<Result<Snapshot, RequestError>>,
        me: Option<LevelId>,
        read_at: BootInstant,
        until: BootInstant,
    ) -> Result<Vec<Result<Snapshot, RequestError>>, RequestError> {
        let unknown: Vec<(String, LivenessKey)> =
            snapshots.iter().flatten().flat_map(|snapshot| self.unknown_liveness(snapshot, me)).collect();
        if !unknown.is_empty() {
            let requests: Vec<_> =
                unknown.iter().map(|(_, liveness_key)| api::time_to_live(liveness_key.lease)).collect();
            let answers = connection.request_all(&requests, until)?;
            for ((name, liveness_key), answer) in unknown.into_iter().zip(answers) {
                let lease = answer?;
                let seconds = |seconds: i64| Duration::from_secs(u64::try_from(seconds).unwrap_or_default());
                let end = BootInstant::now()
                    .after(seconds(lease.ttl) + TTL_PRECISION)
                    .min(read_at.after(seconds(lease.granted)));
                self.remember_liveness(&name, liveness_key.revision, end);
            }
        }
        let set_ends = |snapshot: Result<Snapshot, RequestError>| {
            snapshot.map(|snapshot| self.with_current_ends(snapshot, me, read_at))
        };
        Ok(snapshots.into_iter().map(set_ends).collect())
    }

    /// Returns what a `range` has of a key. The record has the ends as they are stored.
    pub(super) fn parse_snapshot(&self, key: &Key, range: Range) -> Result<Snapshot, RequestError> {
        let prefix = self.address.key_prefix(key);
        let name = |kv: &Kv| kv.key().strip_prefix(&prefix).unwrap_or_default().to_owned();
        let (records, others): (Vec<_>, Vec<_>) =
            range.kvs.into_iter().map(|kv| (name(&kv), kv)).partition(|(name, _)| name == RECORD);
        let (lease_ends, liveness): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|(name, _)| name.ends_with(END_SUFFIX));
        let (orphans, liveness): (Vec<_>, Vec<_>) = liveness.into_iter().partition(|(_, kv)| kv.lease == 0);
        let end =
            |(name, kv): (String, Kv)| Some((name.strip_suffix(END_SUFFIX)?.to_owned(), LeaseEnd::decode(&kv.value())));
        let record = records.first().map(|(_, kv)| kv);
        let stored = record.map(|kv| Record::decode(key, kv.value().as_bytes()));
        let stored = stored.transpose().map_err(|why| RequestError::Invalid(no_record(key, "", &why)))?;
        Ok(Snapshot {
            revision: range.header.revision,
            written: record.map_or(0, |kv| kv.mod_revision),
            current: stored.clone().unwrap_or_else(|| Record::new(key.clone())),
            stored,
            min_holds: liveness
                .iter()
                .filter(|(name, _)| name.ends_with(MIN_HOLD_SUFFIX))
                .map(|(name, kv)| (name.clone(), kv.value().into_owned()))
                .collect(),
            liveness: liveness
                .into_iter()
                .map(|(name, kv)| (name, LivenessKey { revision: kv.mod_revision, lease: kv.lease }))
                .collect(),
            orphans: orphans.into_iter().map(|(name, _)| name).collect(),
            lease_ends: lease_ends.into_iter().filter_map(end).collect(),
            now: self.clock(),
            lost_level: None,
            member: range.header.member_id,
            term: range.header.raft_term,
        })
    }

    /// Returns the liveness keys of holders that are not cached in their current revision.
    ///
    /// Observers and the waiters at the head of the queue need to know how long a holder can rely on its lease. The end
    /// that the holder wrote down is by another clock. For any other caller, only its own level counts.
    fn unknown_liveness(&self, snapshot: &Snapshot, me: Option<LevelId>) -> Vec<(String, LivenessKey)> {
        let liveness_cache = lock(&self.liveness_cache);
        let needs_all = me.is_none_or(
            |me| matches!(snapshot.current.standing(me), LevelState::Waiting(position) if position < WATCHERS),
        );
        let liveness_names = snapshot.current.holders.iter().flat_map(|hold| {
            hold.levels
                .iter()
                .map(|level| liveness_name(level.id))
                .chain(hold.hold_until.map(|_| min_hold_name(hold.lease)))
        });
        let is_cached = |name: &str, liveness_key: &LivenessKey| {
            liveness_cache.liveness.get(name).is_some_and(|seen| seen.0 == liveness_key.revision)
        };
        let existing = liveness_names.filter_map(|name| Some((snapshot.liveness.get(&name).copied()?, name)));
        let own = me.map(liveness_name);
        let existing = existing.filter(|(_, name)| needs_all || Some(name) == own.as_ref());
        existing
            .filter(|(liveness_key, name)| !is_cached(name, liveness_key))
            .map(|(liveness_key, name)| (name, liveness_key))
            .collect()
    }

    /// Caches a liveness key, and until when its owner can rely on it.
    pub(super) fn remember_liveness(&self, name: &str, revision: i64, until: BootInstant) {
        let mut liveness_cache = lock(&self.liveness_cache);
        if liveness_cache.liveness.len() > MAX_CACHED_KEYS {
            liveness_cache.liveness.retain(|_, (_, until)| !until.left().is_zero());
        }
        liveness_cache.liveness.insert(name.to_owned(), (revision, until));
    }

    /// Returns how long the owner can rely on this liveness key; zero if that is not known.
    pub(super) fn remaining_time(&self, name: &str, revision: i64) -> Duration {
        let liveness_cache = lock(&self.liveness_cache);
        let seen = liveness_cache.liveness.get(name).filter(|(seen, _)| *seen == revision);
        seen.map_or(Duration::ZERO, |(_, until)| until.left())
    }

    /// Replaces the ends in the record with those that apply now. `read_at` is the instant at which the snapshot was
    /// read.
    fn with_current_ends(&self, mut snapshot: Snapshot, me: Option<LevelId>, read_at: BootInstant) -> Snapshot {
        if self.has_test_clock() {
            return snapshot;
        }
        let (now, earliest) = (snapshot.now, self.earliest_time());
        let mut liveness_cache = lock(&self.liveness_cache);
        // Converts an instant of this machine to a timestamp.
        let stamp = |moment: BootInstant| now.after(moment.since(read_at));
        let soon = now.after(TTL_PRECISION);
        let liveness = &snapshot.liveness;
        let is_in_charge = may_decide(&snapshot.current, liveness, me);
        // The level may have died long before this read, so its written end is closer to the truth than the current
        // time.
        let written_end = |name: &str| snapshot.lease_ends.get(name);
        let died_at = |name: &str, written: Option<Timestamp>| {
            written_end(name).map(|end| end.until).max(written).unwrap_or(now).min(now)
        };
        let end = |name: &str, written: Option<Timestamp>, liveness_cache: &LivenessCache, is_own: bool| {
            let seen = liveness_cache.liveness.get(name).map(|(_, until)| stamp(*until));
            // The clock of the member or that of this host may be wrong. The holder relies on the later end.
            let left = |end: &LeaseEnd| [now, self.host_clock()].into_iter().filter_map(|now| end.left(now)).max();
            let future_end = written_end(name).and_then(left).map(|left| now.after(left));
            match (liveness.contains_key(name), seen) {
                // A renewal of the caller's own level counts from now, whatever time is left.
                (true, _) if is_own => now.after(Duration::from_micros(1)),
                (true, seen) => seen.max(future_end).filter(|until| *until > now).unwrap_or(soon),
                (false, _) if is_own => died_at(name, written),
                (false, Some(until)) if until > now => until,
                (false, _) => match future_end {
                    Some(end) => end,
                    None if is_in_charge => died_at(name, written),
                    None => soon,
                },
            }
        };
        for hold in &mut snapshot.current.holders {
            for level in &mut hold.levels {
                let is_own = Some(level.id) == me;
                let name = liveness_name(level.id);
                if is_own && !liveness.contains_key(&name) {
                    snapshot.lost_level = me;
                }
                level.until = Some(end(&name, level.until, &liveness_cache, is_own));
            }
            let name = min_hold_name(hold.lease);
            let by_date = (snapshot.min_holds.get(&name).zip(written_end(&name)))
                .map(|(value, written)| MinHold { value, until: written.until })
                .filter(|min_hold| min_hold.goes_by_date(hold, snapshot.term))
                .and_then(|min_hold| Some(min_hold.end(now, earliest?)));
            let by_lease = hold.hold_until.map(|until| end(&name, Some(until), &liveness_cache, false));
            hold.hold_until = by_lease.map(|by_lease| by_date.map_or(by_lease, |by_date| by_date.min(by_lease)));
        }
        let queue = &mut snapshot.current.queue;
        liveness_cache
            .offers
            .retain(|level, _| queue.iter().any(|waiter| waiter.lease == *level && waiter.offered_at.is_some()));
        for waiter in queue {
            let name = liveness_name(waiter.lease);
            // This client knows when it last renewed the caller's own liveness key. For other waiters the watch reports
            // the end.
            let renewed_until =
                liveness_cache.liveness.get(&name).filter(|_| Some(waiter.lease) == me).map(|(_, until)| stamp(*until));
            // If another client has moved the caller to the record, its lease is some time old.
            let unknown = if Some(waiter.lease) == me { soon } else { now.after(WAITER_TTL) };
            let is_alive = liveness.contains_key(&name);
            waiter.until = Some(if is_alive { renewed_until.unwrap_or(unknown).max(soon) } else { now });
            waiter.offered_at = waiter.offered_at.map(|_| {
                let since = *liveness_cache.offers.entry(waiter.lease).or_insert(read_at);
                now.moved(-i64::try_from(read_at.since(since).as_micros()).unwrap_or_default())
            });
        }
        snapshot
    }
}

/// Returns whether `me` may decide that a holder is dead.
///
/// That is up to the live waiters at the head of the queue. Without any, every client may.
fn may_decide(record: &Record, liveness: &BTreeMap<String, LivenessKey>, me: Option<LevelId>) -> bool {
    let mut head = record
        .queue
        .iter()
        .filter(|waiter| liveness.contains_key(&liveness_name(waiter.lease)))
        .take(WATCHERS)
        .peekable();
    head.peek().is_none() || head.any(|waiter| Some(waiter.lease) == me)
}

/// Returns the names of all liveness keys that belong to a record.
pub(super) fn liveness_names(record: &Record) -> impl Iterator<Item = String> + '_ {
    let holds = record.holders.iter().flat_map(|hold| {
        hold.levels
            .iter()
            .map(|level| liveness_name(level.id))
            .chain(hold.hold_until.map(|_| min_hold_name(hold.lease)))
    });
    holds.chain(record.queue.iter().map(|waiter| liveness_name(waiter.lease)))
}

/// Returns the record as it is stored, without its events.
pub(super) fn without_events(record: &Record) -> Record {
    let mut stored = record.clone();
    stored.events.clear();
    stored
}
