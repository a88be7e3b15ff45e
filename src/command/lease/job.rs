//! Leaves out a run whose job is done, or may not start: `--once-per` and `--schedule`.

use std::time::Duration;

use super::job_marks::Marks;
use super::job_warnings::Warnings;
use super::report::{Reason, RunReport};
use super::schedule::{ScheduledJob, Stage};
use super::verdict::Verdict;
use super::{acquire, confirm};
use crate::cli::args;
use crate::codes::{MessageCode, log_info};
use crate::command::view::messages;
use crate::config::{AcquireOptions, Once, RunPlan, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::holder::{self, Lease};
use crate::model::{CommandExit, Occurrence, Record};
use crate::store::{Inspected, Store, StoreError};

/// The job of a key, which has to succeed once in a period or for each scheduled time.
pub(in crate::command) struct Job {
    rule: Rule,
    /// The exit code of a run that is left out, if it differs from that of a busy key.
    done_code: Option<u8>,
    /// Whether the store has answered a check.
    is_checked: bool,
}

enum Rule {
    Within(Duration, Warnings),
    Scheduled(Box<ScheduledJob>),
}

impl Job {
    /// Parses the options of a run. Returns `None` if the run is never left out.
    pub(in crate::command) fn read(run: &args::Run, settings: &Settings) -> Result<Option<Self>, ExitError> {
        let Some(once) = Once::read(run, settings)? else { return Ok(None) };
        let warnings = Warnings::new(&run.command);
        let rule = match once {
            Once::Within(period) => Rule::Within(period, warnings),
            Once::Scheduled(options) => Rule::Scheduled(Box::new(ScheduledJob::new(*options, warnings))),
        };
        Ok(Some(Self { rule, done_code: run.done_exit_code, is_checked: false }))
    }

    /// Returns whether the job has a schedule.
    pub(in crate::command) const fn is_scheduled(&self) -> bool {
        matches!(self.rule, Rule::Scheduled(_))
    }

    /// Returns the scheduled time that the run is for, as the last check has found it, and its text for the command.
    pub(in crate::command) fn occurrence(&self) -> Option<(Occurrence, String)> {
        match &self.rule {
            Rule::Within(..) => None,
            Rule::Scheduled(job) => job.occurrence(),
        }
    }

    /// Returns the number of the attempt that the holder is about to start, if the job has a schedule.
    pub(in crate::command) fn attempt(&self) -> Option<u32> {
        match &self.rule {
            Rule::Within(..) => None,
            Rule::Scheduled(job) => job.attempt(),
        }
    }

    /// Records the attempt of the holder. Returns the exit status if its command must not start after all.
    ///
    /// `objection` returns such a status for reasons of the run, which may arise while the store is asked.
    pub(super) fn begin_attempt(
        &mut self,
        plan: &RunPlan,
        store: &dyn Store,
        lease: &Lease,
        report: &mut RunReport,
        objection: impl FnOnce(&mut RunReport) -> Option<ExitStatus>,
    ) -> Result<Option<ExitStatus>, ExitError> {
        let Rule::Scheduled(job) = &mut self.rule else { return Ok(None) };
        if !job.record_start(plan, lease)? {
            return Ok(Some(confirm::report_loss(lease.key(), report)));
        }
        if let Some(status) = objection(report) {
            job.take_back_start(store, lease);
            return Ok(Some(status));
        }
        let Some(verdict) = job.too_late(&plan.terms) else { return Ok(None) };
        job.take_back_start(store, lease);
        self.conclude(verdict, &plan.terms, store, report)
    }

    /// Marks the exit of the command as one on which later runs depend.
    pub(super) fn mark(&self, exit: &mut CommandExit) {
        exit.once_per = true;
        if let Some((occurrence, _)) = self.occurrence() {
            exit.set_occurrence(occurrence);
        }
    }

    /// Returns the exit status if the run is left out, for a caller that does not hold the key.
    ///
    /// This only saves a wait, or gives a better reason. So a problem of the store is left to the next step.
    pub(super) fn check_early(
        &mut self,
        options: &AcquireOptions,
        store: &dyn Store,
        record: Inspected,
        stage: Stage,
        report: &mut RunReport,
    ) -> Result<Option<ExitStatus>, ExitError> {
        match record.and_then(|record| self.verdict(options, store, record, stage)) {
            Ok(verdict) => self.conclude(verdict, options, store, report),
            Err(error) => {
                log_info!(Retry, "cannot check whether '{}' has succeeded: {error}", options.key);
                Ok(None)
            }
        }
    }

    /// Returns the exit status if the run is left out for its job, for a caller that has not got the key.
    ///
    /// The job may have succeeded during the wait, although the key is still taken. The wait may have read the `record`.
    pub(super) fn check_when_busy(
        &mut self,
        options: &AcquireOptions,
        store: &dyn Store,
        record: Option<Box<Record>>,
        report: &mut RunReport,
    ) -> Result<Option<ExitStatus>, ExitError> {
        let has_waited = options.limits.wait != Some(Duration::ZERO);
        // The attempt that has kept a scheduled run out may have begun after the first check.
        if self.is_checked && !has_waited && !self.is_scheduled() {
            return Ok(None);
        }
        let record = match record {
            Some(record) => Ok(Some(*record)),
            None => store.inspect_head(&options.key),
        };
        self.check_early(options, store, record, Stage::Refused, report)
    }

    /// Returns the exit status if the run is left out, for the holder of the key. No other run can start meanwhile.
    pub(in crate::command) fn check(
        &mut self,
        options: &AcquireOptions,
        store: &dyn Store,
        report: &mut RunReport,
    ) -> Result<Option<ExitStatus>, ExitError> {
        let read = || self.verdict(options, store, store.inspect_head(&options.key)?, Stage::Holding);
        let verdict = holder::retry_on(store, options.limits.store, read)?;
        self.conclude(verdict, options, store, report)
    }

    fn verdict(
        &mut self,
        options: &AcquireOptions,
        store: &dyn Store,
        record: Option<Record>,
        stage: Stage,
    ) -> Result<Verdict, StoreError> {
        let verdict = match &mut self.rule {
            Rule::Within(period, warnings) => {
                let record = record.unwrap_or_else(|| Record::new(options.key.clone()));
                let verdict = verdict_within(*period, &record, store);
                if let Verdict::Done { success, .. } = &verdict {
                    warnings.report_emptied_file(Marks { record: &record, store }, &options.info, success);
                }
                verdict
            }
            Rule::Scheduled(job) => job.verdict(options, record, store, stage)?,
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
            Verdict::LeftOut { reason, message } => {
                reason.log(MessageCode::Busy, &message);
                if !matches!(&self.rule, Rule::Scheduled(job) if job.would_hide_cause(reason)) {
                    acquire::note_refusal(options, store, reason.name(), None);
                }
                report.set_left_out(reason, message);
                Ok(Some(ExitStatus::Code(options.conflict)))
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
