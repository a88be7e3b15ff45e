//! The time before the oldest event of a key, of which the store has only the numbers for each hour or day.

use std::ops::Range;

use crate::job::{JobState, Missed, Month};
use crate::model::{Counts, Period, Record, Timestamp, Unit};

/// An hour or a day, without what the events or its hours tell more exactly.
pub(super) struct Slice {
    pub(super) span: Range<Timestamp>,
    pub(super) counts: Counts,
    /// The number of scheduled times without a success.
    pub(super) missed: u64,
}

/// The slices of a key. They do not overlap.
pub(super) struct Earlier(pub(super) Vec<Slice>);

impl Earlier {
    /// Returns what the month of a key adds to its events, and to the missed times that are known `exactly`.
    pub(super) fn of(record: &Record, exactly: Option<&Missed>, now: Timestamp) -> Self {
        let month = Month::of(JobState::of(record, now));
        let oldest = record.events.iter().map(|event| event.at).min().unwrap_or(now);
        let slice = |period: Period, until: Timestamp| {
            let span = period.span();
            let counts = month.counts(period).combine(month.counts_in_events(&span), u64::saturating_sub);
            let counted = month.missed(period, 0);
            let missed = counted - exactly.map_or(0, |missed| missed.count_in(span.clone(), counted));
            Slice { span: span.start..span.end.min(until), counts, missed }
        };
        let mut slices: Vec<Slice> =
            Unit::Hour.last(Unit::Hour.kept(), now).map(|hour| slice(hour, oldest.moved(1))).collect();
        let hours = slices.len();
        let end_of_days = slices[0].span.start.min(oldest.moved(1));
        for day in Unit::Day.last(Unit::Day.kept(), now) {
            let mut rest = slice(day, end_of_days);
            for hour in slices[..hours].iter().filter(|hour| day.span().contains(&hour.span.start)) {
                rest.counts = rest.counts.combine(hour.counts, u64::saturating_sub);
                rest.missed = rest.missed.saturating_sub(hour.missed);
            }
            slices.push(rest);
        }
        let first_day = slices[hours].span.start;
        let since = month.counts_since().unwrap_or_default();
        if record.history_is_cut_at().is_some() && since < first_day {
            slices.push(Slice {
                span: Timestamp::default()..first_day.min(oldest.moved(1)),
                counts: Counts::UNKNOWN,
                missed: 0,
            });
        }
        for slice in slices.iter_mut().filter(|slice| !slice.counts.is_partial && slice.missed == 0) {
            // The store knows nothing of the time before the first run.
            if slice.counts.is_empty() || since < slice.span.end {
                slice.span.start = slice.span.start.max(month.counts_since().unwrap_or(oldest));
            }
        }
        slices.retain(|slice| !slice.span.is_empty() && (record.tally().is_some() || slice.counts.is_partial));
        Self(slices)
    }

    fn since(&self, start: Timestamp) -> impl Iterator<Item = &Slice> {
        self.0.iter().filter(move |slice| slice.span.end > start)
    }

    pub(super) fn total_since(&self, start: Timestamp) -> Counts {
        self.since(start).fold(Counts::default(), |total, slice| total.combine(slice.counts, u64::saturating_add))
    }

    /// Returns the start of the first slice with a missed time.
    pub(super) fn first_miss_since(&self, start: Timestamp) -> Option<Timestamp> {
        self.since(start).filter(|slice| slice.missed > 0).map(|slice| slice.span.start).min()
    }
}
