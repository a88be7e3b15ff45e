//! Finds the holders that wait for another key of `--also`.
//!
//! Each lease of such a run names the key that the run requests next. The run waits if these names lead to a queue that
//! it is in.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::model::{Holder, Key, LeaseId, OwnerInfo, Record};

/// The key that each waiting holder waits for, by its lease.
#[derive(Debug, Default)]
pub(crate) struct WaitingHolders(BTreeMap<LeaseId, Key>);

impl WaitingHolders {
    /// Finds the waiting holders of `records`. Calls `read` once for each other key whose record it needs.
    pub(crate) fn find<'a>(
        records: impl IntoIterator<Item = &'a Record>,
        mut read: impl FnMut(&Key) -> Option<Record>,
    ) -> Self {
        let known: BTreeMap<&Key, &Record> = records.into_iter().map(|record| (&record.key, record)).collect();
        let mut others = BTreeMap::new();
        let mut awaited_key = |run: &OwnerInfo| {
            let is_run = |info: &OwnerInfo| (&info.host, info.pid, &info.process) == (&run.host, run.pid, &run.process);
            let mut key = run.next_key.clone()?;
            loop {
                let record: &Record = match (known.get(&key), others.entry(key.clone())) {
                    (Some(record), _) => record,
                    (None, Entry::Vacant(entry)) => entry.insert(read(&key)).as_ref()?,
                    (None, Entry::Occupied(entry)) => entry.into_mut().as_ref()?,
                };
                if record.queue.iter().any(|waiter| is_run(&waiter.info)) {
                    return Some(key);
                }
                let holder = record.holders.iter().find(|holder| is_run(&holder.info))?;
                // A run takes its keys in order. So even a damaged record leads to no endless loop.
                key = holder.info.next_key.clone().filter(|next| *next > key)?;
            }
        };
        let holders = known.values().flat_map(|record| &record.holders).filter(|holder| !holder.is_cooling());
        Self(holders.filter_map(|holder| Some((holder.lease, awaited_key(&holder.info)?))).collect())
    }

    /// Returns the key that a holder waits for, or `None` if it does not wait.
    pub(crate) fn awaited_by(&self, holder: &Holder) -> Option<&Key> {
        self.0.get(&holder.lease)
    }
}
