//! What a client does because records can be deleted.
//!
//! `dlock prune` deletes a record only [`QUIET_TIME`] after its last use. So what a client has seen of a key is safe for so
//! long. After that, the key may have been held, released and deleted without a trace.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::Duration;

use super::snapshot::Snapshot;
use crate::model::{LevelId, Record, Timestamp};
use crate::os::clock::{self, BootInstant, jitter};
use crate::store::lock;
use crate::store::retry::LONGEST_TRY;

/// The longest pause between two tries to create a record again.
const RETRY: Duration = Duration::from_millis(200);

/// For how long a record stays after its last use.
pub(super) const QUIET_TIME: Duration = LONGEST_TRY;

/// The levels that may have created a record, and have not got an answer yet.
#[derive(Default)]
pub(super) struct Creators(Mutex<HashSet<LevelId>>);

impl Creators {
    /// Prepares a record for a change by the level `me`. If its own write has arrived late, its token may be too low.
    pub(super) fn prepare(&self, me: LevelId, record: &mut Record, now: Timestamp) {
        if record.fence.is_none() {
            lock(&self.0).insert(me);
        } else if lock(&self.0).contains(&me) {
            record.replace_token_after(QUIET_TIME, me, now);
        }
    }

    pub(super) fn note_answer(&self, me: LevelId) {
        lock(&self.0).remove(&me);
    }
}

impl<V> Snapshot<V> {
    /// Creates this record again, which a read has missed at the time `now`, and asks its holders to release the key.
    ///
    /// Otherwise the next client would get the key while their commands still run. If there is no holder to ask, this does
    /// nothing, so a second deletion is final. `create` returns whether the server has decided; until then it is repeated.
    pub(in crate::store) fn restore(
        &self,
        now: Timestamp,
        until: BootInstant,
        mut create: impl FnMut(&Record) -> bool,
    ) {
        if now.since(self.now) >= QUIET_TIME {
            return;
        }
        let deleted = self.current.clone().seen(&self.now);
        let mut record = deleted.clone();
        for holder in record.holders.iter_mut().filter(|holder| holder.pause.is_none() && !holder.is_cooling()) {
            holder.revoked = true;
        }
        while record != deleted && !create(&record) && until.left() > RETRY {
            clock::sleep(jitter(RETRY));
        }
    }
}
