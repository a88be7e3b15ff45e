//! Which holders a scheduled run with `--replace` may stop, if it takes a key of `--also` before the key of its job.
//!
//! The store only sees the record of that further key, which does not tell for which time the job runs.

use crate::model::{Holder, Key, MAX_AHEAD, Record, Timestamp};

/// Returns the time from which the run spares holders. It stops only those that its `records` show.
///
/// `main` is the key of the job, and `time` the first scheduled time whose attempt it must not stop.
pub(crate) fn spares_since_at_further_key(records: &[Record], main: &Key, time: Timestamp) -> Timestamp {
    let holders = || records.iter().flat_map(|record| &record.holders).filter(|holder| holder.pause.is_none());
    let after_last = holders().map(|holder| holder.asked_at.just_after()).max().unwrap_or_default();
    let job = records.iter().find(|record| record.key == *main);
    let attempt = job.and_then(|job| job.holders.iter().find(|holder| holder.info.is_scheduled));
    // No host may run the job for a time that is further ahead of the store.
    let is_on_its_way =
        |holder: &Holder| holder.info.job_of.as_ref() == Some(main) && time.since(holder.asked_at) <= MAX_AHEAD;
    match job.zip(attempt) {
        Some((job, attempt)) if job.is_for_time_before(attempt, time) => after_last,
        None if !holders().any(is_on_its_way) => after_last.min(time),
        _ => Timestamp::default(),
    }
}
