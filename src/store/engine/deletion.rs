//! What a client does if a user deletes the record that it waits on.

use std::time::Duration;

use super::snapshot::Snapshot;
use crate::clock::{self, BootInstant, jitter};
use crate::model::Record;

/// The longest pause between two attempts to create a record again.
const RETRY: Duration = Duration::from_millis(200);

impl<V> Snapshot<V> {
    /// Creates this deleted record again, and asks its holders to release the key.
    ///
    /// Otherwise the next client would get the key while their commands still run. If there is no holder to ask, this does
    /// nothing, so a second deletion is final. `create` returns whether the server has decided; until then it is repeated.
    pub(in crate::store) fn restore(&self, until: BootInstant, mut create: impl FnMut(&Record) -> bool) {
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
