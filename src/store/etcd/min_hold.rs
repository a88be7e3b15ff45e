//! Ends a minimum hold time or a pause at its recorded time, even if etcd has renewed its lease.
//!
//! Each new leader gives all leases their full duration again, also after a restart (etcd, `lessor.go`: `Promote`). So
//! the liveness key of such a time names the Raft term in which it was written. In that term the lease alone decides,
//! which needs no clock. In other terms the recorded end counts, too, if the writer and the reader both know the date of
//! a member. The clock of a host never ends it.

use super::EtcdBackend;
use super::clock::PRECISION;
use crate::model::{Holder, Timestamp};

/// The value of the liveness key if the recorded end is by the clock of a host.
const NO_DATE: &str = "no date";

impl EtcdBackend {
    /// Returns the value for the liveness key of a minimum hold time or a pause that is written in this Raft term.
    pub(super) fn min_hold_value(&self, term: u64) -> String {
        if self.knows_time() { term.to_string() } else { NO_DATE.into() }
    }
}

/// A minimum hold time or a pause whose liveness key exists.
pub(super) struct MinHold<'a> {
    /// The value of the liveness key.
    pub(super) value: &'a str,
    /// The end that the writer has recorded.
    pub(super) until: Timestamp,
}

impl MinHold<'_> {
    /// Returns whether the recorded end counts in this Raft term.
    pub(super) fn goes_by_date(&self, holder: &Holder, term: u64) -> bool {
        // Older versions write no value. Those that know pauses go by the date of a member.
        self.value.parse().map_or(self.value.is_empty() && holder.pause.is_some(), |written: u64| written != term)
    }

    /// Returns the end by the clock that shows `now`. The clock of the members shows at least `earliest`.
    pub(super) fn end(&self, now: Timestamp, earliest: Timestamp) -> Timestamp {
        // The writer may have been behind the members.
        let left = self.until.after(PRECISION).since(earliest);
        if self.until > now || left.is_zero() { self.until } else { now.after(left) }
    }
}
