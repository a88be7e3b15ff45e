//! When a holder has died, in a store whose leases do not expire by time.
//!
//! A directory only sees that the holder is gone, and perhaps a day later. So a holder raises a mark at the start of each
//! [`SPAN`]. A dead holder has ended in the last span in which it was alive. Spans divide an hour, so its hour and day are exact.
//! Within that span, the time stamp of the file tells the moment. The guardian of a killed dlock sets it when the command has ended.

use std::time::Duration;

use super::{Clock, Mark, MarkName, Record, Timestamp};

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
    /// Returns when a holder has died that is found dead now. The result does not depend on when it is found.
    pub(super) fn time_of_death(&self, clock: &dyn Clock) -> Timestamp {
        let marked = self.rank_of(MarkName::Alive).unwrap_or_default();
        let earliest = self.last_change().max(Timestamp::from_micros(marked));
        let latest = next_span(earliest).just_before();
        // The sign may be from before a step of the clock.
        clock.last_sign_of_life().map_or(latest, |sign| sign.clamp(earliest, latest))
    }
}
