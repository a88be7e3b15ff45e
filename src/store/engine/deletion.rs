//! What a client does if a user deletes the record that it waits on.

use super::snapshot::Snapshot;
use crate::model::Record;

impl<V> Snapshot<V> {
    /// Returns the record to create in place of this deleted one. Its holders are asked to release the key.
    ///
    /// Otherwise the next client would get the key while their commands still run. Returns `None` if there is no holder to
    /// ask, so a second deletion is final.
    pub(in crate::store) fn replacement(&self) -> Option<Record> {
        let deleted = self.current.clone().seen(&self.now);
        let mut record = deleted.clone();
        for holder in record.holders.iter_mut().filter(|holder| holder.pause.is_none() && !holder.is_cooling()) {
            holder.revoked = true;
        }
        (record != deleted).then_some(record)
    }
}
