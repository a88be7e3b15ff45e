//! Carries out what [`crate::job`] decides for a run with `--once-per` or `--schedule`: it reads, writes and prints.

use std::time::{Duration, SystemTime};

use super::job_messages::{JobMessages, LeftOut};
use super::report::RunReport;
use super::{acquire, confirm};
use crate::codes::log_info;
use crate::config::{AcquireOptions, RunPlan};
use crate::exit::{ExitError, ExitStatus};
use crate::holder::{self, Lease, REQUEST_TIMEOUT};
use crate::job::{Cause, Check, Clocks, EmptiedFile, Line, Memory, Rule, Stage, Start, Verdict, programs};
use crate::model::{CommandExit, JobNote, Key, Mark, Occurrence, Record, Starts, Timestamp};
use crate::store::{Inspected, Store, StoreError};

/// How long a run may take to take back an attempt whose command does not start.
const TAKE_BACK_TIMEOUT: Duration = Duration::from_millis(500);

/// The job of a run, and what the last check has found.
pub(in crate::command) struct Job {
    key: Key,
    line: Line,
    /// The exit code of a run whose job is done, if it differs from that of a busy key.
    done_code: Option<u8>,
    /// Whether a check has been carried out.
    is_checked: bool,
    memory: Memory,
    /// The scheduled time that the run is for.
    occurrence: Option<Occurrence>,
    /// The attempt that the holder is about to record.
    start: Option<Box<Start>>,
}

/// The result of a check that has been carried out.
enum Checked {
    Due,
    LeftOut(Box<LeftOut>),
    Failed(ExitError),
}

fn host_time() -> Timestamp {
    Timestamp::default().after(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

impl Job {
    pub(in crate::command) fn new(
        rule: Rule,
        plan: &RunPlan,
        emptied_file: Option<EmptiedFile>,
        done_code: Option<u8>,
    ) -> Self {
        let line = Line {
            rule,
            info: plan.terms.info.clone(),
            max_run: plan.policy.max_run,
            programs: programs::checksum(&plan.program.name, &plan.program.args),
            emptied_file,
        };
        let key = plan.terms.key.clone();
        Self { key, line, done_code, is_checked: false, memory: Memory::default(), occurrence: None, start: None }
    }

    pub(in crate::command) const fn is_scheduled(&self) -> bool {
        matches!(self.line.rule, Rule::Scheduled(_))
    }

    /// Returns the scheduled time that the run is for, as the last check has found it, and its text for the command.
    pub(in crate::command) fn occurrence(&self) -> Option<(Occurrence, String)> {
        self.occurrence.map(|occurrence| (occurrence, self.messages().format(occurrence.time)))
    }

    /// Returns the number of the attempt that the holder is about to start, from 1.
    pub(in crate::command) fn attempt(&self) -> Option<u32> {
        self.start.as_ref().map(|start| start.starts.count)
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
        let Some(start) = &self.start else { return Ok(None) };
        let note = start_note(lease, start, start.starts.count);
        let key = self.key.clone();
        let request = move |store: &dyn Store, within| store.note_job(&key, &note, within);
        if !holder::send_briefly(lease.store(), lease.ttl(), plan.terms.limits.store, request)? {
            return Ok(Some(confirm::report_loss(lease.key(), report)));
        }
        self.messages().report_missed_times(start);
        if let Some(status) = objection(report) {
            take_back(lease, start);
            return Ok(Some(status));
        }
        let Some((_, late)) = start.deadline.filter(|(deadline, _)| host_time() > *deadline) else { return Ok(None) };
        take_back(lease, start);
        let left_out = self.messages().left_out(Cause::Late(late));
        self.conclude(Checked::LeftOut(Box::new(left_out)), &plan.terms, store, report)
    }

    /// Marks the exit of the command as one on which later runs depend.
    pub(super) fn mark(&self, exit: &mut CommandExit) {
        exit.once_per = true;
        if let Some(occurrence) = self.occurrence {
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
        match record.and_then(|record| self.carry_out(store, record, stage)) {
            Ok(checked) => self.conclude(checked, options, store, report),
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
        let read = || self.carry_out(store, store.inspect_head(&options.key)?, Stage::Holding);
        let checked = holder::retry_on(store, options.limits.store, read)?;
        self.conclude(checked, options, store, report)
    }

    /// Decides by this record, and carries out the writes and the warnings.
    fn carry_out(&mut self, store: &dyn Store, record: Option<Record>, stage: Stage) -> Result<Checked, StoreError> {
        // A store may tell its time only together with a record.
        let store_time = if record.is_none() && self.is_scheduled() { store.ask_clock()? } else { store.now() };
        let clocks = Clocks { host: host_time(), store: store_time, grain: store.clock_grain() };
        let record = &record.unwrap_or_else(|| Record::new(self.key.clone()));
        let check = Check { line: &self.line, record, clocks, stage, is_first: !self.is_checked, memory: self.memory };
        let decision = check.decide();
        self.memory = decision.memory;
        self.occurrence = decision.occurrence;
        if let Some(schedule) = &decision.writes.schedule {
            store.set_schedule(&self.key, schedule)?;
        }
        self.is_checked = true;
        let messages = self.messages();
        for warning in decision.warnings {
            // In doubt, the user rather gets a warning twice.
            if warning.once.is_none_or(|mark| self.raise(store, mark) != Some(false)) {
                messages.warn(warning.problem, check);
            }
        }
        if let Some(mark) = decision.writes.ask {
            self.raise(store, mark);
        }
        let passes = decision.writes.pass.is_some_and(|mark| self.raise(store, mark) == Some(true));
        Ok(match if passes { Verdict::LeftOut(Cause::Turn) } else { decision.verdict } {
            Verdict::Due => Checked::Due,
            Verdict::Start(start) => {
                self.start = Some(start);
                Checked::Due
            }
            Verdict::LeftOut(cause) => Checked::LeftOut(Box::new(messages.left_out(cause))),
            Verdict::WrongClock => Checked::Failed(messages.wrong_clock(clocks)),
        })
    }

    /// Raises a mark. Returns whether this run is the first to do so, or `None` if the store does not tell.
    fn raise(&self, store: &dyn Store, mark: Mark) -> Option<bool> {
        let raised = store.note_job(&self.key, &JobNote::Mark(mark), REQUEST_TIMEOUT);
        if let Err(error) = &raised {
            log_info!(NotNotified, "cannot leave a note for the next run of '{}': {error}", self.key);
        }
        raised.ok()
    }

    /// Reports the result of a check, and returns the exit status if the run ends.
    fn conclude(
        &self,
        checked: Checked,
        options: &AcquireOptions,
        store: &dyn Store,
        report: &mut RunReport,
    ) -> Result<Option<ExitStatus>, ExitError> {
        report.set_scheduled(self.occurrence.map(|occurrence| occurrence.time));
        let LeftOut { code, reason, message, by, is_noted } = match checked {
            Checked::Due => return Ok(None),
            Checked::LeftOut(left_out) => *left_out,
            Checked::Failed(error) => {
                acquire::note_refusal(options, store, "clock", None);
                return Err(error);
            }
        };
        reason.log(code, &message);
        if is_noted {
            acquire::note_refusal(options, store, reason.name(), by.as_ref());
        }
        report.set_left_out(reason, message);
        let done_code = self.done_code.filter(|_| reason == super::report::Reason::Done);
        Ok(Some(ExitStatus::Code(done_code.unwrap_or(options.conflict))))
    }

    const fn messages(&self) -> JobMessages<'_> {
        JobMessages { key: &self.key, rule: &self.line.rule, occurrence: self.occurrence }
    }
}

/// Returns the note that the holder of `lease` has started the command for the `count`th time.
fn start_note(lease: &Lease, start: &Start, count: u32) -> JobNote {
    JobNote::Start { level: lease.level(), starts: Starts { count, fence: lease.fence(), ..start.starts.clone() } }
}

/// Takes a recorded attempt back, because its command does not start. If that fails, the attempt stays used.
fn take_back(lease: &Lease, start: &Start) {
    let note = start_note(lease, start, start.starts.count - 1);
    if let Err(error) = lease.store().note_job(lease.key(), &note, TAKE_BACK_TIMEOUT) {
        log_info!(NotNotified, "cannot take back the attempt of '{}': {error}", lease.key());
    }
}
