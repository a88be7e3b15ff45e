//! The record of a key as it was read, and the writes that it names.
//!
//! A server may keep the liveness of each waiter apart from the record, because each renewal would otherwise rewrite the
//! record of a long queue.

use std::collections::HashMap;
use std::io;

use serde::{Deserialize, Serialize};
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

// Lets a client find out whether its write has taken effect, although the server has refused it or has not answered.
//
// A proxy may send a write twice. The client then gets the refusal of the second one.

/// How many writes a record names. A client finds its own among them, even if others have written since.
const REMEMBERED: usize = 16;

/// A random id for each of the last writes of a record, the newest first.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(in crate::store) struct RecentWrites(Vec<String>);

impl RecentWrites {
    /// Adds the id of another write, and returns it.
    pub(in crate::store) fn add(&mut self) -> io::Result<String> {
        let id = format!("{:016x}", getrandom::u64().map_err(io::Error::other)?);
        self.0.insert(0, id.clone());
        self.0.truncate(REMEMBERED);
        Ok(id)
    }

    /// Returns whether a record still names a write after this number of later ones.
    #[cfg(feature = "nfs")]
    pub(in crate::store) const fn outlasts(later_writes: u64) -> bool {
        later_writes < REMEMBERED as u64
    }

    pub(in crate::store) fn contains(&self, id: &str) -> bool {
        self.0.iter().any(|other| other == id)
    }
}
