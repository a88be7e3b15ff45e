//! A simulated user who pauses the key, resumes it, unlocks keepers and removes waiters while there are faults.

use std::time::Duration;

use super::{FAULTS_END, below, checks, pick, up_to};
use crate::model::{Key, LeaseId, OwnerInfo, Pause, Timestamp};
use crate::os::clock::{BootInstant, sleep};
use crate::store::{Cx, Edit, Store, StoreError};

/// Intervenes from time to time until the faults end.
pub(super) fn run(store: &dyn Store, key: &Key) {
    while BootInstant::now() < FAULTS_END && !checks::has_failed() {
        sleep(up_to(Duration::from_secs(8)));
        // No rule depends on whether a failed intervention has taken effect.
        let _ = intervene(store, key);
    }
}

fn intervene(store: &dyn Store, key: &Key) -> Result<(), StoreError> {
    let (lease, info) = (LeaseId::new([u8::MAX; 16]), OwnerInfo::default());
    match below(6) {
        0 | 1 => {
            let (since, left) = (Timestamp::from_micros(1), up_to(Duration::from_secs(10)));
            store
                .edit(Cx::default(), key, &Edit::pause(Pause { lease, since, pattern: "*".into(), left, info }))
                .map(drop)
        }
        2 => store.edit(Cx::default(), key, &Edit::resume(vec![lease], info)).map(drop),
        3 => {
            // Their processes go on until the keepers have stopped them, so the key has to stay taken.
            let holders = store.inspect(key)?.map_or_default(|record| record.holders);
            let kept: Vec<_> = holders.iter().filter(|holder| holder.has_keeper()).map(|holder| holder.lease).collect();
            store.edit(Cx::default(), key, &Edit::Revoke { leases: kept, force: false, by: info }).map(drop)
        }
        _ => {
            let record = store.inspect(key)?;
            let waiters: Vec<_> = record.iter().flat_map(|record| &record.queue).map(|waiter| waiter.lease).collect();
            if let Some(waiter) = (!waiters.is_empty()).then(|| pick(&waiters))
                && store.edit(Cx::default(), key, &Edit::RemoveWaiter { waiter, by: info })?.has_effect
            {
                checks::note_removal(waiter);
            }
            Ok(())
        }
    }
}
