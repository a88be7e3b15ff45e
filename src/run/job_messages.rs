//! Puts the verdicts and the warnings of a job into words.

use super::lease::stop::Skip;
use crate::codes::{MessageCode, log_error, log_warn};
use crate::config::RequestOptions;
use crate::exit::{Code, ExitError};
use crate::job::{Calendar, Cause, Check, Clocks, Late, Line, MAX_PASSED_OVER, Problem, Rule, Start};
use crate::model::{Key, Occurrence, SkipReason, Timestamp};
use crate::output::{self, Level};
use crate::view::lease_end::LeaseEnd;
use crate::view::messages;

/// The advice for jobs that share a key, as they have shared a lock file.
const OWN_KEYS: &str = "give each job a key of its own, and use a common '--also KEY' to keep them apart";

/// The messages about one job.
pub(super) struct JobMessages<'a> {
    pub(super) key: &'a Key,
    pub(super) line: &'a Line,
    /// The scheduled time that the run is for.
    pub(super) occurrence: Option<Occurrence>,
}

impl JobMessages<'_> {
    /// Returns the skip of the run with these options.
    pub(super) fn skip(&self, cause: Cause, options: &RequestOptions) -> Skip {
        let (code, reason, by) = match cause {
            Cause::Done { success, .. } => (MessageCode::Done, SkipReason::Done, Some(&success.end.info)),
            Cause::DoneWithin { success, .. } => (MessageCode::Done, SkipReason::Done, Some(&success.info)),
            Cause::Exhausted { .. } | Cause::LaterAttempt | Cause::MayBeLost { .. } => {
                (MessageCode::Busy, SkipReason::Attempts, None)
            }
            Cause::Dismissed { .. } => (MessageCode::Busy, SkipReason::Dismissed, None),
            Cause::Late(_) => (MessageCode::Busy, SkipReason::Late, None),
            Cause::Turn => (MessageCode::Busy, SkipReason::Turn, None),
            Cause::JustFailed { .. } => (MessageCode::JustFailed, SkipReason::Turn, None),
        };
        let mut skip = Skip::new(options, reason, by, code, self.describe(cause));
        // The job may never have run. So cron has to mail this once, although `--cron` hides other skips.
        skip.is_mistake = matches!(cause, Cause::MayBeLost { is_reported: false });
        match cause {
            // A new trace would replace the one that says why the job has missed its window.
            Cause::Late(Late { is_explained: true, .. }) => skip.without_trace(),
            // No reason of a trace fits, and the failure itself tells why the job waits.
            Cause::JustFailed { .. } if self.line.retry_after.is_some() => skip.without_trace(),
            _ => skip,
        }
    }

    /// Returns why the run is skipped.
    pub(super) fn describe(&self, cause: Cause) -> String {
        let key = self.key;
        let own = |time: fn(Occurrence) -> Timestamp| self.format(self.occurrence.map_or_default(time));
        match cause {
            Cause::Done { success, next } => format!(
                "'{key}' has {} for the scheduled time {}, on {}; the job is due again at {}",
                if success.end.has_run_on() { "run on" } else { "succeeded" },
                self.format(success.occurrence.time),
                success.end.info,
                self.format(next)
            ),
            Cause::DoneWithin { success, ago, left } => format!(
                "'{key}' has succeeded already, {} ago on {}; the job is due again in {}",
                messages::span(ago),
                success.info,
                messages::span(left)
            ),
            Cause::Exhausted { count, failure } => {
                let attempts = messages::count(count.into(), "attempt");
                let time = own(|occurrence| occurrence.time);
                let failure = failure.map(|end| format!(" ({} on {})", LeaseEnd::of(end).words(), end.info.host));
                format!(
                    "'{key}' has had {attempts} for {time} without a success{}; to run it again, add '--catch-up'",
                    failure.unwrap_or_default()
                )
            }
            Cause::Dismissed { by } => format!(
                "'{key}' was dismissed by {}, so the run for {} is skipped",
                by.with_note(),
                own(|occurrence| occurrence.time)
            ),
            Cause::LaterAttempt => {
                format!(
                    "'{key}' has had an attempt for a later time than {}, so this run is skipped",
                    own(|occurrence| occurrence.time)
                )
            }
            Cause::MayBeLost { .. } => format!(
                "'{key}' may have had its one attempt for {} before a restart or a failover of the store, so this run is \
                 skipped; if it has not, add '--catch-up'",
                own(|occurrence| occurrence.time)
            ),
            Cause::Late(late) => format!(
                "'{key}' had to start within {} after {}, so this run is skipped; the job is due again at {}",
                messages::span(late.window),
                own(|occurrence| occurrence.time),
                own(|occurrence| occurrence.next)
            ),
            Cause::Turn => {
                format!(
                    "'{key}' has failed on this host while another host asked for it; this run is skipped so that the \
                     other host goes next"
                )
            }
            Cause::JustFailed { failure, left } if self.line.retry_after.is_some() => format!(
                "'{key}' has just failed ({} on {}); '--retry-after' allows the next attempt in {}",
                LeaseEnd::of(failure).words(),
                failure.info.host,
                messages::span(left)
            ),
            Cause::JustFailed { failure, left } => format!(
                "'{key}' has just failed ({} on {}); other hosts skip it for {} more, so that they do not use up all \
                 attempts at once",
                LeaseEnd::of(failure).words(),
                failure.info.host,
                messages::span(left)
            ),
        }
    }

    /// Returns the error of a host whose clock is far ahead.
    pub(super) fn wrong_clock(&self, clocks: Clocks) -> ExitError {
        let message = format!("cannot run '{}' by its schedule: {}", self.key, self.compare(clocks));
        ExitError::new(Code::Config, message)
    }

    /// Prints a warning. Most are printed even with `-q`, because the job may never run.
    pub(super) fn warn(&self, problem: Problem, check: Check) {
        let key = self.key;
        match problem {
            Problem::OtherSchedule { stored, next_run } => log_error!(
                OtherSchedule,
                "'{key}' has the schedule '{}' in {} here, but had '{}' in {} on {} in an earlier run; give all hosts \
                 the same schedule and zone{}{}",
                self.calendar().map_or_default(Calendar::expression),
                self.calendar().map_or_default(Calendar::zone),
                stored.expression,
                stored.zone,
                stored.host,
                next_run.map_or_default(|time| format!("; the next attempt is for {}", self.format(time))),
                if self.calendar().is_some_and(|own| own.expression() != stored.expression) {
                    format!("; if these are two jobs, {OWN_KEYS}")
                } else {
                    String::new()
                }
            ),
            Problem::IgnoredSuccess => messages::report_ignored_success(check.record, check.clocks.store),
            Problem::ClockOff => {
                log_warn!(ClockOff, "'{key}' may run at the wrong time: {}", self.compare(check.clocks));
            }
            Problem::OtherCommand(success) => log_error!(
                Done,
                "'{key}' has succeeded for the scheduled time {} with another command ({} on {}), so this run is \
                 skipped; {OWN_KEYS}",
                self.format(success.occurrence.time),
                success.end.info.program.as_deref().unwrap_or_default(),
                success.end.info.host
            ),
            Problem::WindowNotMet(window) => {
                let message = format!(
                    "'{key}' has not run, because no run came within {} after its last scheduled times; unless the hosts \
                     were down, start dlock more often, or raise '--start-within'",
                    messages::span(window)
                );
                output::print_always(Level::Warn, MessageCode::WindowClosed, &message);
            }
            Problem::EmptiedFile => log_error!(
                Done,
                "'{key}' is done and this run is skipped, but the shell has emptied the file that the output is \
                 redirected to; redirect inside the lock: -c 'COMMAND >FILE'"
            ),
        }
    }

    /// Reports the scheduled times without a success that an attempt is the first to pass over.
    pub(super) fn report_missed_times(&self, start: &Start) {
        let Some(oldest) = start.passes_over else { return };
        let count = start.starts.passed_over;
        let at_least = if count == MAX_PASSED_OVER as u64 { "at least " } else { "" };
        log_error!(
            Retry,
            "'{}' has missed {at_least}{}: it has had no success since it was due at {}",
            self.key,
            messages::count(count, "scheduled time"),
            self.format(oldest)
        );
    }

    /// Returns both times and what to do about their difference.
    fn compare(&self, clocks: Clocks) -> String {
        let host = self.format(clocks.host.reading());
        let store = self.format(clocks.store);
        format!(
            "the clock of this host shows {host}, but the store's clock shows {store}; correct the clock that is wrong"
        )
    }

    /// Formats a time in the zone of the schedule.
    pub(super) fn format(&self, time: Timestamp) -> String {
        self.calendar().map_or_else(|| messages::local_time(time), |calendar| calendar.format(time))
    }

    fn calendar(&self) -> Option<&Calendar> {
        match &self.line.rule {
            Rule::Within(_) => None,
            Rule::Scheduled(timetable) => Some(&timetable.calendar),
        }
    }
}
