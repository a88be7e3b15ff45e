//! Reads what versions before 0.7.0 have stored for a job. `src/model/legacy.rs` has the same for single fields of a record.

use std::ops::RangeInclusive;

use super::backlog::Backlog;
use super::change::covers;
use super::{Calendar, JobState, Success, Zone};
use crate::model::{Event, Fence, Occurrence, Schedule, Starts, Timestamp};

impl JobState<'_> {
    /// Returns the backlog of a `schedule` that does not say from which time on it counts, by the rules of version 0.6.0.
    ///
    /// The next run of this version adds that time.
    pub(super) fn legacy_backlog(self, schedule: &Schedule) -> Backlog {
        let first = due(self, schedule);
        match &schedule.earlier {
            Some(earlier) if !self.is_far_ahead(earlier.until) => Backlog { first, from: first.max(earlier.until) },
            _ => Backlog::since(first),
        }
    }

    /// Returns whether `was_overdue` of these `starts` is wrong for a `time`.
    ///
    /// Version 0.6.0 also sets that flag for a time that has passed during a success.
    pub(super) fn is_wrongly_overdue(self, starts: &Starts, time: Timestamp) -> bool {
        time == starts.time && self.last_failure().is_none() && self.first_undismissed() < Some(time)
    }

    /// Returns the failure that an alarm `at` this moment has told of. Version 0.6.0 does not note it.
    pub(super) fn failure_before_alarm(self, at: Timestamp) -> Option<Fence> {
        self.due_failure().filter(|end| end.at <= at).map(|end| end.fence)
    }

    /// Returns whether a `failure` in the tally may be the lost lease of a script, which is no job. Version 0.5.0 counts those.
    pub(super) fn may_be_of_script(self, failure: &Event) -> bool {
        failure.ending.is_none() && self.record.last_success().is_none()
    }
}

fn due(job: JobState, schedule: &Schedule) -> Timestamp {
    let Some(Success { end, occurrence: done }) = job.success() else { return schedule.due };
    // A host with another time or zone has stored its schedule while the run went on.
    let is_shifted = end.at > schedule.at && covers(done, schedule.due, job.starts());
    if done.time < schedule.due && !is_shifted {
        return schedule.due;
    }
    next_after_change(done, end.began()..=end.at, schedule).unwrap_or(done.next)
}

/// Returns when a job is due after a successful `run`, if the `schedule` was stored in the `span` of that run.
///
/// Returns `None` if the next time of the run itself holds. Both ends of the span count, because a store's clock may be coarse.
fn next_after_change(run: Occurrence, span: RangeInclusive<Timestamp>, schedule: &Schedule) -> Option<Timestamp> {
    if !span.contains(&schedule.at) || schedule.at >= run.next {
        return None;
    }
    // If this host lacks the zone, the calendar is an hour off after a change of the clocks.
    Zone::named_or_rule(&schedule.zone)?;
    let calendar = Calendar::of(schedule)?;
    let first_possible = schedule.limits.first_possible(calendar.occurrence_at(schedule.at)?, schedule.at);
    // For `dlock cron`, a time from before the change does not count even within its window.
    let first_counted = schedule.earlier.as_ref().and_then(|earlier| calendar.first_from(earlier.until));
    Some(calendar.next_after(calendar.counts_for(run))?.max(first_possible).max(first_counted.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::next_after_change;
    use crate::job::simulation::script::{at, calendar};

    #[test]
    fn a_change_in_the_first_or_the_last_moment_of_a_run_is_a_change_during_that_run() {
        let run = calendar("*/5 * * * *").occurrence_at(at("04T00:45")).expect("it occurs");
        let (start, end) = (at("04T00:45:01"), at("04T00:47"));
        for (expression, next) in [("*/15 * * * *", "04T01:00"), ("*/5 * * * *", "04T00:50")] {
            for moment in [start, end] {
                let stored = json!({
                    "expression": expression, "zone": "UTC", "utc_offset": 0, "due": run.time, "at": moment, "host": "b",
                });
                let schedule = serde_json::from_value(stored).expect("this is a schedule");
                assert_eq!(next_after_change(run, start..=end, &schedule).unwrap_or(run.next), at(next));
            }
        }
    }
}
