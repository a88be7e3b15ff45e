//! Leaves out a run whose job is done: `--once-per` and `--schedule`.

use std::time::Duration;

use super::acquire;
use super::report::{Reason, RunReport};
use super::schedule::ScheduledJob;
use super::verdict::Verdict;
use crate::cli;
use crate::command::view::messages;
use crate::config::{AcquireOptions, Once, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::holder;
use crate::message_code::{MessageCode, log_info};
use crate::model::{CommandExit, Occurrence, Record};
use crate::store::{Store, StoreError};

/// The job of a key, which has to succeed once in a period or for each scheduled time.
pub(in crate::command) struct Job {
    rule: Rule,
    /// The exit code of a run that is left out, if it differs from that of a busy key.
    done_code: Option<u8>,
    /// Whether the store has answered a check.
    is_checked: bool,
}

enum Rule {
    Within(Duration),
    Scheduled(Box<ScheduledJob>),
}

impl Job {
    /// Parses the options of a run. Returns `None` if the run is never left out.
    pub(in crate::command) fn read(run: &cli::Run, settings: &Settings) -> Result<Option<Self>, ExitError> {
        let rule = Once::read(run, settings)?.map(|once| match once {
            Once::Within(period) => Rule::Within(period),
            Once::Scheduled(calendar) => Rule::Scheduled(Box::new(ScheduledJob::new(*calendar))),
        });
        Ok(rule.map(|rule| Self { rule, done_code: run.done_exit_code, is_checked: false }))
    }

    /// Returns whether the job has a schedule.
    pub(in crate::command) const fn is_scheduled(&self) -> bool {
        matches!(self.rule, Rule::Scheduled(_))
    }

    /// Returns the scheduled time that the run is for, as the last check has found it, and its text for the command.
    pub(in crate::command) fn occurrence(&self) -> Option<(Occurrence, String)> {
        match &self.rule {
            Rule::Within(_) => None,
            Rule::Scheduled(job) => job.occurrence(),
        }
    }

    /// Marks the exit of the command as one on which later runs depend.
    pub(super) fn mark(&self, exit: &mut CommandExit) {
        exit.once_per = true;
        if let Some((occurrence, _)) = self.occurrence() {
            exit.set_occurrence(occurrence);
        }
    }

    /// Returns the exit status if the job is done, for a caller that does not hold the key.
    ///
    /// This only saves a wait, or gives a better reason. So a problem of the store is left to the next step.
    pub(in crate::command) fn check_early(
        &mut self,
        options: &AcquireOptions,
        store: &dyn Store,
        report: &mut RunReport,
    ) -> Result<Option<ExitStatus>, ExitError> {
        match self.verdict(options, store) {
            Ok(verdict) => self.conclude(verdict, options, store, report),
            Err(error) => {
                log_info!(Retry, "cannot check whether '{}' has succeeded: {error}", options.key);
                Ok(None)
            }
        }
    }

    /// Returns the exit status if the job is done, for a caller that has not got the key.
    ///
    /// The job may have succeeded during the wait, although the key is still taken.
    pub(super) fn check_when_busy(
        &mut self,
        options: &AcquireOptions,
        store: &dyn Store,
        report: &mut RunReport,
    ) -> Result<Option<ExitStatus>, ExitError> {
        let has_waited = options.limits.wait != Some(Duration::ZERO);
        if has_waited || !self.is_checked { self.check_early(options, store, report) } else { Ok(None) }
    }

    /// Returns the exit status if the job is done, for the holder of the key. No other run can succeed meanwhile.
    pub(in crate::command) fn check(
        &mut self,
        options: &AcquireOptions,
        store: &dyn Store,
        report: &mut RunReport,
    ) -> Result<Option<ExitStatus>, ExitError> {
        let verdict = holder::retry_on(store, options.limits.store, || self.verdict(options, store))?;
        self.conclude(verdict, options, store, report)
    }

    fn verdict(&mut self, options: &AcquireOptions, store: &dyn Store) -> Result<Verdict, StoreError> {
        let record = store.inspect_head(&options.key)?;
        let verdict = match &mut self.rule {
            Rule::Within(period) => record.map_or(Verdict::Due, |record| verdict_within(*period, &record, store)),
            Rule::Scheduled(job) => job.verdict(options, record, store)?,
        };
        self.is_checked = true;
        Ok(verdict)
    }

    /// Reports a verdict, and returns the exit status if the run ends.
    fn conclude(
        &self,
        verdict: Verdict,
        options: &AcquireOptions,
        store: &dyn Store,
        report: &mut RunReport,
    ) -> Result<Option<ExitStatus>, ExitError> {
        report.set_scheduled(self.occurrence().map(|(occurrence, _)| occurrence.time));
        match verdict {
            Verdict::Due => Ok(None),
            Verdict::Done { success, message } => {
                Reason::Done.log(MessageCode::Done, &message);
                acquire::note_refusal(options, store, "done", Some(&success.info));
                report.set_left_out(Reason::Done, message);
                Ok(Some(ExitStatus::Code(self.done_code.unwrap_or(options.conflict))))
            }
            Verdict::Failed(error) => Err(error),
        }
    }
}

/// Decides whether a run of the key has succeeded within `period`.
fn verdict_within(period: Duration, record: &Record, store: &dyn Store) -> Verdict {
    let Some(success) = record.last_success() else { return Verdict::Due };
    let now = store.now();
    let ago = now.since(success.at);
    // Clocks of whole seconds may disagree by one. Another clock was wrong if the success lies far in the future.
    if ago >= period + store.clock_grain() * 2 || success.at.since(now) >= period {
        return Verdict::Due;
    }
    let (key, ago, left) = (&record.key, messages::span(ago), messages::span(period.saturating_sub(ago)));
    let message = format!("'{key}' has succeeded {ago} ago, for {}; the next run is due in {left}", success.info);
    Verdict::Done { success: Box::new(success.clone()), message }
}
