//! Carries out what [`crate::job`] decides for a run with `--once-per` or `--schedule`: it reads, writes and prints.

use std::io::{self, IsTerminal};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::sys::stat::{fstat, stat};
use rustix::fs::{AtFlags, StatxFlags, StatxTimestamp, statx};

use super::job_messages::JobMessages;
use super::lease::stop::{Skip, Stop, Trace};
use super::report::{self, RunReport};
use crate::child::Environment;
use crate::codes::log_info;
use crate::config::{RequestOptions, RunOptions};
use crate::exit::{ExitError, ExitStatus};
use crate::holder::{self, Lease, REQUEST_TIMEOUT, host_time};
use crate::job::{
    Cause, Check, Clocks, EmptiedFile, Finding, JobState, Line, Memory, OnBusy, Replacement, Rule, Source, Stage,
    Start, Verdict, Writes, programs,
};
use crate::model::{CommandExit, HostTime, JobNote, Key, Mark, Occurrence, Record, SkipReason, Starts, Timestamp};
use crate::store::{Cx, Edit, Inspected, Store, StoreError};
use crate::view::json::millis;

/// How long a run may take to take back an attempt whose command does not start.
const TAKE_BACK_TIMEOUT: Duration = Duration::from_millis(500);

/// The options of a run that matter for its job, besides the rule.
#[derive(Clone)]
pub(super) struct JobOptions {
    /// The option that makes the run a job.
    pub(super) name: &'static str,
    pub(super) is_catch_up: bool,
    pub(super) is_dry_run: bool,
    pub(super) emptied_file: Option<EmptiedFile>,
    pub(super) done_code: Option<u8>,
    pub(super) retry_after: Option<Duration>,
    pub(super) source: Source,
}

/// The job of a run, and what the last check has found.
pub(super) struct Job {
    key: Key,
    pub(super) line: Line,
    /// The exit code of a run whose job is done, if it differs from that of a busy key.
    done_code: Option<u8>,
    /// Whether a check has been carried out.
    pub(super) is_checked: bool,
    /// Whether the last check has found that the run would repeat one that has expired.
    pub(super) follows_expiry: bool,
    memory: Memory,
    /// The scheduled time that the run is for.
    occurrence: Option<Occurrence>,
    pub(super) replacement: Replacement,
    /// What the loop of `dlock cron` had found when it asked for the run.
    pub(super) look: Option<Finding>,
    finding: Option<Finding>,
    /// The attempt that the holder is about to record.
    start: Option<Box<Start>>,
}

/// The result of a check that has been carried out.
enum Checked {
    Due,
    Skipped(Box<Skip>),
    WrongClock(ExitError),
    /// The look that has asked for the run no longer holds.
    Outdated,
}

impl Job {
    pub(super) fn new(rule: Rule, plan: &RunOptions, options: JobOptions) -> Self {
        let JobOptions { is_catch_up, is_dry_run, emptied_file, done_code, retry_after, source, .. } = options;
        let on_busy = match plan.request.limits.wait {
            Some(Duration::ZERO) => OnBusy::GiveUp,
            _ if plan.request.requester.terms.replace => OnBusy::Replace,
            _ => OnBusy::Wait,
        };
        // If its first check fails, a scheduled run does not know its time.
        let replacement = if plan.request.requester.is_scheduled { Replacement::Nothing } else { Replacement::All };
        let line = Line {
            rule,
            info: plan.request.requester.clone(),
            on_busy,
            is_catch_up,
            is_watched: is_dry_run || io::stderr().is_terminal(),
            is_typed: io::stdin().is_terminal(),
            max_run: plan.policy.max_run,
            retry_after,
            programs: programs::checksum(&plan.program.name, &plan.program.args),
            emptied_file,
            source,
        };
        let key = plan.request.key.clone();
        Self {
            key,
            line,
            done_code,
            is_checked: false,
            follows_expiry: false,
            memory: Memory::default(),
            occurrence: None,
            replacement,
            look: None,
            finding: None,
            start: None,
        }
    }

    /// Ends the run if the job skips it, for a caller that does not hold the key.
    ///
    /// This only saves a wait, or gives a better reason. So a problem of the store is left to the next step.
    pub(super) fn check_without_key(
        &mut self,
        record: Inspected,
        stage: Stage,
        options: &RequestOptions,
        store: &dyn Store,
        cx: Cx,
        report: &mut RunReport,
    ) -> Result<(), Stop> {
        match record.and_then(|record| self.carry_out(options, store, cx, record, stage)) {
            Ok(checked) => self.conclude(checked, options, store, cx, report),
            Err(error) => {
                log_info!(Retry, "cannot check whether '{}' has succeeded: {error}", self.key);
                Ok(())
            }
        }
    }

    /// Ends the run if the job skips it, for the holder of the key.
    pub(super) fn check_as_holder(
        &mut self,
        options: &RequestOptions,
        store: &dyn Store,
        report: &mut RunReport,
    ) -> Result<(), Stop> {
        let check = || {
            self.memory.lost_before = self.lost_before(store)?;
            self.carry_out(options, store, Cx::default(), store.inspect_head(&options.key)?, Stage::Holding)
        };
        let checked = holder::retry_on(store, options.limits.store, check)?;
        self.conclude(checked, options, store, Cx::default(), report)
    }

    /// Returns before when an attempt may be missing in the store, unless that does not matter for this run.
    fn lost_before(&self, store: &dyn Store) -> Result<Timestamp, StoreError> {
        let Rule::Scheduled(timetable) = &self.line.rule else { return Ok(Timestamp::default()) };
        if timetable.limits.attempts != Some(1) || self.look.is_some_and(|look| look.was_watched) {
            return Ok(Timestamp::default());
        }
        Ok(store.connections().recovery(Cx::default(), Some(&self.key))?.lost_before)
    }

    /// Returns both clocks. A store may tell its time only together with a record.
    pub(super) fn clocks(&self, store: &dyn Store, cx: Cx, has_record: bool) -> Result<Clocks, StoreError> {
        let is_scheduled = matches!(self.line.rule, Rule::Scheduled(_));
        let store_time = if !has_record && is_scheduled { store.clock(cx)? } else { store.now() };
        Ok(Clocks { host: host_time(), store: store_time, grain: store.connections().clock_grain() })
    }

    /// Decides by this record, and carries out the writes and the warnings.
    fn carry_out(
        &mut self,
        options: &RequestOptions,
        store: &dyn Store,
        cx: Cx,
        record: Option<Record>,
        stage: Stage,
    ) -> Result<Checked, StoreError> {
        let clocks = self.clocks(store, cx, record.is_some())?;
        let record = &record.unwrap_or_else(|| Record::new(self.key.clone()));
        let check = Check { line: &self.line, record, clocks, stage, is_first: !self.is_checked, memory: self.memory };
        let decision = check.decide();
        let is_repetition = match &decision.verdict {
            Verdict::Start(start) => start.starts.count > 1,
            _ => true,
        };
        self.follows_expiry = is_repetition && JobState::of(record, clocks.store).may_have_succeeded();
        self.memory = decision.memory;
        self.occurrence = decision.occurrence;
        self.replacement = decision.replacement;
        self.finding = Finding::of(check, &decision);
        if let Some(outdated) = self.finding.and_then(|own| own.behind(self.look?, clocks.host)) {
            self.finding = Some(outdated);
            return Ok(Checked::Outdated);
        }
        if let Some(schedule) = &decision.writes.schedule {
            store.edit(cx, &self.key, &Edit::SetSchedule(schedule.clone()))?;
        }
        self.is_checked = true;
        let messages = self.messages();
        for warning in decision.warnings {
            // In doubt, the user rather gets a warning twice.
            if warning.once.is_none_or(|mark| self.raise(store, cx, mark) != Some(false)) {
                messages.warn(warning.problem, check);
            }
        }
        let Writes { excuse, late, death, ask, pass, .. } = decision.writes;
        for mark in [excuse, late, death, ask].into_iter().flatten() {
            self.raise(store, cx, mark);
        }
        let passes = pass.is_some_and(|mark| self.raise(store, cx, mark) == Some(true));
        self.finding = self.finding.map(|finding| if passes { finding.passed(self.look, check) } else { finding });
        Ok(match if passes { Verdict::Skipped(Cause::Turn) } else { decision.verdict } {
            Verdict::Due => Checked::Due,
            Verdict::Start(start) => {
                self.start = Some(start);
                Checked::Due
            }
            Verdict::Skipped(cause) => Checked::Skipped(Box::new(self.skip(cause, options))),
            Verdict::WrongClock => Checked::WrongClock(self.messages().wrong_clock(clocks)),
        })
    }

    /// Raises a mark. Returns whether this run is the first to do so, or `None` if the store does not tell.
    fn raise(&self, store: &dyn Store, cx: Cx, mark: Mark) -> Option<bool> {
        let raised = store.edit(cx.with_timeout(REQUEST_TIMEOUT), &self.key, &Edit::mark(mark));
        if let Err(error) = &raised {
            log_info!(NotNotified, "cannot leave a note for the next run of '{}': {error}", self.key);
        }
        raised.ok().map(|edited| edited.has_effect)
    }

    /// Reports the result of a check, and ends the run unless its job is due.
    fn conclude(
        &self,
        checked: Checked,
        options: &RequestOptions,
        store: &dyn Store,
        cx: Cx,
        report: &mut RunReport,
    ) -> Result<(), Stop> {
        report.set_scheduled(self.occurrence.map(|occurrence| occurrence.time));
        report.finding = self.finding;
        match checked {
            Checked::Due => Ok(()),
            Checked::Skipped(skip) => Err(Stop::Skip(skip)),
            Checked::Outdated => Err(Stop::Status(ExitStatus::OK)),
            Checked::WrongClock(error) => {
                Trace::new(options, &SkipReason::Clock, None).write(store, cx);
                Err(error.into())
            }
        }
    }

    fn skip(&self, cause: Cause, options: &RequestOptions) -> Skip {
        let mut skip = self.messages().skip(cause, options);
        if let Some(code) = self.done_code
            && skip.reason == SkipReason::Done
        {
            skip.exit_code = code;
        }
        skip
    }

    /// Returns the variables that tell the command which attempt it is.
    pub(super) fn environment(&self) -> Environment {
        let Some(occurrence) = self.occurrence else { return Vec::new() };
        // A command that a user repeats after its success is no attempt.
        let count = self.start.as_ref().map_or(0, |start| start.starts.count);
        vec![
            ("DLOCK_SCHEDULED".into(), Some(self.messages().format(occurrence.time).into())),
            ("DLOCK_ATTEMPT".into(), Some(count.to_string().into())),
        ]
    }

    /// Returns the end of a message that tells which attempt starts.
    pub(super) fn describe_attempt(&self) -> Option<String> {
        let time = self.messages().format(self.occurrence?.time);
        Some(match self.start.as_ref()?.starts.count {
            1 => format!(" for {time}"),
            count => format!(" for {time}, as attempt {count}"),
        })
    }

    /// Records the attempt of the holder of `lease`, if the job has a schedule.
    ///
    /// Takes it back if `check` then ends the run, or if the window has closed meanwhile.
    pub(super) fn record_attempt(
        &self,
        lease: &Lease,
        options: &RequestOptions,
        report: &mut RunReport,
        check: impl FnOnce() -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let Some(start) = &self.start else { return Ok(()) };
        let note = start_note(lease, start, start.starts.count);
        let key = self.key.clone();
        let request = move |store: &dyn Store, cx: Cx| store.edit(cx, &key, &Edit::NoteJob(note.clone()));
        if !holder::send_briefly(lease.store(), options.limits.release, options.limits.store, request)?.has_effect {
            return Err(report::report_loss(&self.key, report));
        }
        self.messages().report_missed_times(start);
        check().inspect_err(|_| take_back(lease, start))?;
        if let Some((deadline, late)) = start.deadline
            && host_time() > deadline
        {
            take_back(lease, start);
            return Err(self.skip(Cause::Late(late), options).into());
        }
        report.set_attempt(start.starts.count);
        report.finding = self.finding.map(|finding| finding.started(lease.fence()));
        Ok(())
    }

    /// Marks the exit of the command as one on which later runs depend.
    pub(super) fn mark(&self, mut exit: CommandExit) -> CommandExit {
        exit.once_per = true;
        if let Rule::Within(period) = self.line.rule {
            exit.once_per_ms = Some(millis(period));
        }
        CommandExit { scheduled: self.occurrence.map(Into::into), ..exit }
    }

    const fn messages(&self) -> JobMessages<'_> {
        JobMessages { key: &self.key, line: &self.line, occurrence: self.occurrence }
    }
}

/// Returns the note that the holder of `lease` has started the command for the `count`th time.
fn start_note(lease: &Lease, start: &Start, count: u32) -> JobNote {
    JobNote::Start { level: lease.level(), starts: Starts { count, fence: lease.fence(), ..start.starts.clone() } }
}

/// Takes a recorded attempt back, because its command does not start. If that fails, the attempt stays used.
fn take_back(lease: &Lease, start: &Start) {
    let note = start_note(lease, start, start.starts.count - 1);
    if let Err(error) = lease.store().edit(Cx::within(TAKE_BACK_TIMEOUT), lease.key(), &Edit::NoteJob(note.clone())) {
        log_info!(
            NotNotified,
            "cannot take back the attempt of '{}', which counts although the command did not start: {error}",
            lease.key()
        );
    }
}

// Finds out whether the shell has just emptied the file for the output of dlock, as `>FILE` does.

/// For how many seconds a file counts as just emptied.
const JUST_NOW: i64 = 60;

/// Examines stdout. This has to happen before dlock prints anything.
pub(super) fn find_emptied_file() -> Option<EmptiedFile> {
    let file = fstat(io::stdout()).ok()?;
    let flags = OFlag::from_bits_retain(fcntl(io::stdout(), FcntlArg::F_GETFL).ok()?);
    let is_empty_file = file.st_mode & libc::S_IFMT == libc::S_IFREG && file.st_size == 0 && file.st_nlink > 0;
    if !is_empty_file || flags.contains(OFlag::O_APPEND) {
        return None;
    }
    // The kernel dates this directory by the same clock as the file.
    if stat("/proc/self").is_ok_and(|process| process.st_mtime - file.st_mtime >= JUST_NOW) {
        return None;
    }
    let has_stderr = fstat(io::stderr()).is_ok_and(|other| (other.st_dev, other.st_ino) == (file.st_dev, file.st_ino));
    Some(EmptiedFile { created: creation_of_stdout()?, has_stderr })
}

/// Returns when the file was created, or `None` if the shell has just done that, or if the file system does not tell.
fn creation_of_stdout() -> Option<HostTime> {
    let file = statx(io::stdout(), "", AtFlags::EMPTY_PATH, StatxFlags::BTIME | StatxFlags::MTIME).ok()?;
    if !StatxFlags::from_bits_retain(file.stx_mask).contains(StatxFlags::BTIME) {
        return None;
    }
    let created = timestamp(file.stx_btime)?;
    (created < timestamp(file.stx_mtime)?).then_some(created)
}

fn timestamp(time: StatxTimestamp) -> Option<HostTime> {
    Some(HostTime::default().after(Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec)))
}
