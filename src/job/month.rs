//! What has happened to a key in each of its last hours and days.
//!
//! The tally tells most of it. The events complete the times in which an older version has counted nothing, and the schedule
//! adds the missed times that no run has passed over yet.

use std::borrow::Cow;
use std::cell::OnceCell;

use super::missed::{self, Gaps};
use super::{JobState, Missed};
use crate::model::{Counts, Failure, MissedTimes, Period, Tally, Timestamp, Unit};

/// The month of a key. It reads the events and the calendar only if it needs them.
pub(crate) struct Month<'a> {
    job: JobState<'a>,
    tally: Option<Cow<'a, Tally>>,
    counted_misses: Option<MissedTimes>,
    missed_since_success: OnceCell<Option<Missed>>,
    missed_in_events: OnceCell<Option<Missed>>,
}

impl<'a> Month<'a> {
    pub(crate) fn of(job: JobState<'a>) -> Self {
        Self {
            job,
            tally: job.record.tally(),
            counted_misses: missed::counted(job),
            missed_since_success: OnceCell::new(),
            missed_in_events: OnceCell::new(),
        }
    }

    fn counted(&self, period: Period) -> Counts {
        self.tally.as_ref().map_or(Counts::UNKNOWN, |tally| tally.counts(period))
    }

    /// Returns the leases that have ended in a period.
    pub(crate) fn counts(&self, period: Period) -> Counts {
        let counted = self.counted(period);
        if !counted.is_partial {
            return counted;
        }
        let in_events = self.job.record.counts_in_events(&period.span());
        let is_cut = self.job.record.history_is_cut_at().is_some_and(|oldest| period.start() <= oldest);
        // A full server may also have evicted the events.
        let is_partial = is_cut || !counted.combine(in_events, u64::saturating_sub).is_empty();
        Counts { is_partial, ..counted.combine(in_events, u64::max) }
    }

    /// Returns how many scheduled times of a period had no success. Stops to count at `enough`.
    pub(crate) fn missed(&self, period: Period, enough: u64) -> u64 {
        let count = |missed: &Option<Missed>, span| missed.as_ref().map_or(0, |missed| missed.count_in(span, enough));
        let span = period.span();
        let stored = self.counted_misses.as_ref();
        let mut missed = stored.map_or(0, |stored| stored.get(period));
        let has_changed = self.job.schedule().is_some_and(|schedule| schedule.earlier.is_some());
        if has_changed || self.job.first_open().is_some_and(|due| due < span.end && due <= self.job.now) {
            let start = stored.map_or(span.start, |stored| stored.until.max(span.start));
            let open = self.missed_since_success.get_or_init(|| Missed::new(self.job, Gaps::default()));
            missed = missed.saturating_add(count(open, start..span.end));
        }
        if self.counted(period).is_partial {
            let in_events = || Missed::new(self.job, Gaps::of(self.job));
            missed = missed.max(count(self.missed_in_events.get_or_init(in_events), span));
        }
        missed
    }

    /// Returns the missed times that are known exactly, or `None` if the key has no schedule. [`Self::missed`] counts them, too.
    pub(crate) fn exactly_missed(&self) -> Option<Missed> {
        let mut missed = Missed::new(self.job, Gaps::of(self.job))?;
        for period in Unit::ALL.into_iter().flat_map(|unit| unit.last(unit.kept(), self.job.now)) {
            if !self.counted(period).is_partial {
                missed.limit(period, self.counted_misses.as_ref());
            }
        }
        Some(missed)
    }

    /// Returns about when the first lease that was counted has begun. A fence is a time of the store.
    pub(crate) fn counts_since(&self) -> Option<Timestamp> {
        self.tally.as_ref().map(|tally| Timestamp::from_micros(tally.fence.0))
    }

    /// Returns the last runs that have failed or were lost, oldest first.
    pub(crate) fn failures(&self) -> &[Failure] {
        self.tally.as_ref().map_or(&[], |tally| &tally.failures)
    }
}
