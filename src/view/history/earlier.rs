//! The past of a key that its events do not tell. The store has only its numbers for each hour or day.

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
    pub(super) fn of(job: JobState, exactly: Option<&Missed>) -> Self {
        let JobState { record, now, .. } = job;
        let month = Month::of(job);
        let mut slices = hours_and_days(record, &month, exactly, now);
        let counted_since = month.counts_since().unwrap_or(now);
        let first_day = slices[0].span.start;
        if record.history_is_cut_at().is_some() && counted_since < first_day {
            slices.push(Slice { span: counted_since..first_day, counts: Counts::UNKNOWN, missed: 0 });
        }
        let oldest_event = record.events.iter().map(|event| event.at).min().unwrap_or(now);
        for Slice { span, counts, missed } in &mut slices {
            // The events do not tell the missed times of an earlier schedule.
            if *missed == 0 {
                span.end = span.end.min(oldest_event.just_after());
            }
            // The store knows nothing of the time before the first run. But that may have had a clock that was ahead.
            if !counts.is_partial && *missed == 0 && (counts.is_empty() || counted_since < span.end) {
                span.start = span.start.max(counted_since.just_after());
            }
        }
        slices.retain(|slice| !slice.span.is_empty());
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

/// Returns the days of a month up to its first hour, and then its hours.
fn hours_and_days(record: &Record, month: &Month, exactly: Option<&Missed>, now: Timestamp) -> Vec<Slice> {
    let slice = |period: Period| {
        let span = period.span();
        let counts = month.counts(period).combine(record.counts_in_events(&span), u64::saturating_sub);
        let stored = month.missed(period, 0);
        let missed = stored - exactly.map_or(0, |missed| missed.count_in(span.clone(), stored));
        Slice { span, counts, missed }
    };
    let [hours, mut days] = Unit::ALL.map(|unit| unit.last(unit.kept(), now).map(slice).collect::<Vec<_>>());
    for day in &mut days {
        for hour in hours.iter().filter(|hour| day.span.contains(&hour.span.start)) {
            day.counts = day.counts.combine(hour.counts, u64::saturating_sub);
            day.missed = day.missed.saturating_sub(hour.missed);
        }
        day.span.end = day.span.end.min(hours[0].span.start);
    }
    days.extend(hours);
    days
}
