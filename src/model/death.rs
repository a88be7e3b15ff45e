//! When a holder has died, in a store whose leases do not expire by time.
//!
//! A directory only sees that the holder is gone, and perhaps a day later. So a holder raises a mark at the start of each
//! [`SPAN`]. A dead holder has ended with the last span in which it was alive. Spans divide an hour, so its hour and day are exact.

use std::time::Duration;

use super::{Mark, MarkName, Record, Timestamp};

const SPAN: Duration = Duration::from_mins(10);

/// Returns the start of the first span after `time`.
pub(crate) fn next_span(time: Timestamp) -> Timestamp {
    Timestamp::from_micros(time.micros() - time.micros() % (SPAN.as_secs() * 1_000_000)).after(SPAN)
}

impl Mark {
    /// Returns the mark which tells that all holders were alive in the span of `time`. A write removes the dead holders first.
    pub(crate) fn alive_at(time: Timestamp) -> Self {
        MarkName::Alive.at(next_span(time).before(SPAN).micros())
    }
}

impl Record {
    /// Returns the latest time at which a holder can have died that is found dead now.
    pub(super) fn latest_death(&self) -> Timestamp {
        let marked = self.rank_of(MarkName::Alive).unwrap_or_default();
        next_span(self.last_change().max(Timestamp::from_micros(marked))).just_before()
    }
}
