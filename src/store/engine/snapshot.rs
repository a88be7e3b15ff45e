//! The record of a key as it was read.
//!
//! A server may keep the liveness of each waiter apart from the record, because each renewal would otherwise rewrite the
//! record of a long queue.

use std::collections::HashMap;

use serde_json::Value;

use crate::model::{Key, LevelId, Record, Timestamp};

/// Until when each waiter counts as alive, if it has renewed that.
pub(in crate::store) type Liveness = HashMap<LevelId, Timestamp>;

/// A record with the server's time, and with the version that a write has to find unchanged.
#[derive(Clone)]
pub(in crate::store) struct Snapshot<V> {
    /// The record with the liveness of the waiters; an empty one if none is stored.
    pub(in crate::store) current: Record,
    pub(in crate::store) is_stored: bool,
    /// Whether the record was converted to another clock, so that the next change has to write it in any case.
    pub(in crate::store) is_converted: bool,
    pub(in crate::store) liveness: Liveness,
    pub(in crate::store) now: Timestamp,
    pub(in crate::store) version: V,
}

impl<V> Snapshot<V> {
    pub(in crate::store) fn new(
        key: &Key,
        stored: Option<Record>,
        liveness: Liveness,
        now: Timestamp,
        version: V,
    ) -> Self {
        let is_stored = stored.is_some();
        let mut current = stored.unwrap_or_else(|| Record::new(key.clone()));
        for waiter in &mut current.queue {
            waiter.until = waiter.until.map(|until| until.max(liveness.get(&waiter.lease).copied().unwrap_or(until)));
        }
        Self { current, is_stored, is_converted: false, liveness, now, version }
    }

    /// Returns whether the server may have data of waiters beside the record.
    #[cfg(any(feature = "mysql", feature = "postgres"))]
    pub(in crate::store) fn may_have_waiters(&self) -> bool {
        self.current.has_overflow || !self.liveness.is_empty()
    }

    /// Returns the record as an operation would find it, or `None` if the key has none.
    pub(in crate::store) fn into_record(self) -> Option<Record> {
        self.is_stored.then(|| self.current.seen(&self.now))
    }
}

/// Parses a JSON object with the liveness of waiters. Skips a malformed entry, so that it does not hide the others.
pub(in crate::store) fn parse_liveness(json: &[u8]) -> Liveness {
    let entries: HashMap<String, Value> = serde_json::from_slice(json).unwrap_or_default();
    let parse =
        |(lease, until): (String, Value)| Some((LevelId::parse(&lease).ok()?, Timestamp::from_micros(until.as_u64()?)));
    entries.into_iter().filter_map(parse).collect()
}
