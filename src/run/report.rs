//! Writes the JSON report of `dlock run --report`, whatever the outcome of the run is.

use std::ffi::OsStr;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::time::SystemTime;
use std::{io, process};

use serde_json::{Value, json};

use super::lease::stop::Stop;
use super::report_file::Destination;
use crate::codes::log_error;
use crate::config::{self, RunOptions};
use crate::events::event::Status;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::LeaseSet;
use crate::job::Finding;
use crate::model::{Fence, Holder, Key, LeaseId, OwnerInfo, SkipReason, Timestamp};
use crate::os::clock::BootInstant;
use crate::os::sys;
use crate::output;
use crate::view::json::{SCHEMA, add, hold_json, info, millis, rfc3339, time};

/// The outcome of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The command ran to its end, with any exit code.
    Ran,
    /// The key could not be acquired.
    Busy,
    /// The lease was lost.
    Lost,
    /// A user unlocked the key.
    Revoked,
    /// The command ran longer than `--max-run`.
    MaxRun,
    /// A signal arrived before the command started.
    Signal,
    /// The store cannot be reached.
    Unreachable,
    /// The store refused access.
    Refused,
    /// Another error occurred.
    Error,
}

/// The data for the report, collected while the run proceeds.
#[derive(Default)]
pub(crate) struct RunReport {
    /// The key that a run with `--or` has acquired.
    key: Option<Key>,
    info: Option<OwnerInfo>,
    store: Option<String>,
    asked: Option<BootInstant>,
    granted: Option<(BootInstant, LeaseId, Fence)>,
    /// When a job with `--overlap` has given up the key of its running command.
    ran_on_since: Option<BootInstant>,
    /// The keys of `--also`, with their leases if the run got them.
    also: Vec<FurtherKey>,
    command: Option<Status>,
    end: Option<(Outcome, Option<String>)>,
    reason: Option<SkipReason>,
    scheduled: Option<Timestamp>,
    attempt: Option<u32>,
    holders: Option<Vec<Value>>,
    /// Whether the job was overdue when the run began.
    pub(super) is_overdue: bool,
    /// What the run has found out about its scheduled time.
    pub(crate) finding: Option<Finding>,
    /// Whether a signal has asked the command to end. It has then not done its work, whatever its exit code is.
    pub(super) was_stopped: bool,
}

/// Calls `work` to run a command under `key`, and writes a report to `file` if there is one.
pub(crate) fn with_report(
    file: Option<&OsStr>,
    key: &OsStr,
    work: impl FnOnce(&mut RunReport) -> Result<ExitStatus, ExitError>,
) -> Result<ExitStatus, ExitError> {
    let mut run = RunReport::default();
    let Some(file) = file else { return work(&mut run) };
    let file = Path::new(file);
    let destination =
        Destination::find(file.as_os_str()).and_then(Destination::tried).map_err(|error| unwritable(file, &error))?;
    let started = SystemTime::now();
    let dlock = process::id();
    let result = panic::catch_unwind(AssertUnwindSafe(|| work(&mut run)));
    // After a panic, the guardian process returns through this function, too. Only dlock itself writes the report.
    if process::id() == dlock {
        let bug = Err(ExitError::new(Code::Bug, "a bug in dlock"));
        let key = run.key.take().map_or_else(|| key.to_string_lossy().into_owned(), String::from);
        let mut report = run.into_json(result.as_ref().unwrap_or(&bug));
        let times =
            json!({ "key": output::redact(&key), "started": rfc3339(started), "ended": rfc3339(SystemTime::now()) });
        add(&mut report, &times);
        if let Err(error) = destination.write(&output::escape_json(&format!("{report:#}\n"))) {
            log_error!(ReportNotWritten, "{}", unwritable(file, &error).error);
        }
    }
    result.unwrap_or_else(|bug| panic::resume_unwind(bug))
}

/// Fails if a report cannot be written to this file. Creates nothing.
pub(crate) fn check_file(file: &OsStr) -> Result<(), ExitError> {
    Destination::find(file).and_then(Destination::check_rights).map_err(|error| unwritable(Path::new(file), &error))
}

fn unwritable(file: &Path, error: &io::Error) -> ExitError {
    ExitError::new(Code::CannotCreate, format!("cannot write the report '{}': {}", file.display(), sys::words(error)))
}

impl RunReport {
    /// Records the owner of the leases, and the keys of `--also`.
    pub(super) fn set_plan(&mut self, plan: &RunOptions) {
        self.info = Some(plan.request.requester.clone());
        self.also = plan.also.iter().map(|key| FurtherKey { key: key.clone(), lease: None, fence: None }).collect();
    }

    /// Records the key that the run has acquired, in place of the first one on the command line.
    pub(super) fn set_key(&mut self, key: &Key) {
        self.key = Some(key.clone());
    }

    /// Records the store and the start of the wait. Like `-w`, the wait includes opening the store.
    pub(super) fn set_store(&mut self, store: &str, asked: BootInstant) {
        self.store = Some(store.to_owned());
        self.asked = Some(asked);
    }

    /// Records the leases of all keys. The first key of the command line is `key`.
    pub(super) fn set_leases(&mut self, key: &Key, leases: &LeaseSet) {
        self.granted = Some((BootInstant::now(), leases[key].id(), leases[key].fence()));
        for further in &mut self.also {
            further.lease = Some(leases[&further.key].id());
            further.fence = Some(leases[&further.key].fence());
        }
    }

    /// Records the holders of a busy key. `now` is the time of the store.
    pub(super) fn set_holders(&mut self, holders: &[Holder], now: Timestamp) {
        self.holders = Some(holders.iter().map(|holder| hold_json(holder, now)).collect());
    }

    /// Records that the command goes on without its key.
    pub(super) fn set_ran_on(&mut self) {
        self.ran_on_since = Some(BootInstant::now());
    }

    pub(crate) const fn has_run_on(&self) -> bool {
        self.ran_on_since.is_some()
    }

    /// Records how the command ended, if that is known.
    pub(super) fn set_command_status(&mut self, status: Option<Status>) {
        self.command = status;
    }

    /// Records the outcome and the message that the user saw. The last call counts.
    pub(super) fn set_outcome(&mut self, outcome: Outcome, message: impl Into<Option<String>>) {
        self.end = Some((outcome, message.into()));
    }

    /// Turns the `result` of a run into that of its subcommand. Records a signal or a skip.
    pub(crate) fn conclude(&mut self, result: Result<ExitStatus, Stop>) -> Result<ExitStatus, ExitError> {
        match &result {
            Err(Stop::Signal(_)) => self.set_outcome(Outcome::Signal, None),
            Err(Stop::Skip(skip)) => {
                self.set_outcome(Outcome::Busy, skip.message.clone());
                self.reason = Some(skip.reason.clone());
            }
            _ => {}
        }
        result.or_else(Stop::into_exit)
    }

    /// Records the scheduled time that the run is for.
    pub(super) fn set_scheduled(&mut self, time: Option<Timestamp>) {
        self.scheduled = time;
    }

    /// Records which start of the command this is for its scheduled time.
    pub(super) fn set_attempt(&mut self, number: u32) {
        self.attempt = Some(number);
    }

    /// Returns how a command has failed whose run has this `status`, or `None` if it has succeeded.
    pub(crate) fn failure(&self, status: ExitStatus) -> Option<String> {
        match status {
            _ if self.was_stopped => Some("it was stopped".into()),
            ExitStatus::OK => None,
            ExitStatus::Code(code) => Some(format!("exit {code}")),
            ExitStatus::Signal(number) => Some(format!("signal {number}")),
        }
    }

    /// Returns the reason and the message if the run was skipped.
    pub(super) fn skip(&self) -> Option<(Option<&SkipReason>, &str)> {
        let Some((Outcome::Busy, Some(message))) = &self.end else { return None };
        Some((self.reason.as_ref(), message))
    }

    /// Returns the report after the run.
    fn into_json(self, result: &Result<ExitStatus, ExitError>) -> Value {
        let (outcome, error) = match (result, self.end) {
            (Err(failure), _) => (outcome_of(failure.code), Some(format!("{:#}", failure.error))),
            (Ok(_), Some(end)) => end,
            (Ok(_), None) => (Outcome::Ran, None),
        };
        let (exit, signal) = match *result {
            Ok(ExitStatus::Code(code)) => (Some(code), None),
            Ok(ExitStatus::Signal(number)) => (None, Some(number)),
            Err(ExitError { code, .. }) => (Some(code.number()), None),
        };
        let (command_exit, command_signal) = exit_and_signal(self.command);
        let now = BootInstant::now();
        let granted = self.granted.map_or(now, |(granted, ..)| granted);
        let mut report = json!({
            "schema": SCHEMA,
            "outcome": outcome.name(),
            "error": error.map(|message| output::redact(&message)),
            "store": self.store,
            "lease": self.granted.map(|(_, lease, _)| lease.short()),
            "fence": self.granted.map(|(_, _, fence)| fence),
            "waited_ms": self.asked.map(|asked| millis(granted.since(asked))),
            "held_ms": self.granted.map(|_| millis(self.ran_on_since.unwrap_or(now).since(granted))),
            "exit": exit,
            "signal": signal,
            "command_exit": command_exit,
            "command_signal": command_signal,
            "holders": self.holders,
        });
        if let Some(reason) = self.reason {
            report["reason"] = reason.reported_name().into();
        }
        if let Some(scheduled) = self.scheduled {
            report["scheduled"] = time(scheduled).into();
        }
        if let Some(attempt) = self.attempt {
            report["attempt"] = attempt.into();
        }
        if self.ran_on_since.is_some() {
            report["ran_on"] = true.into();
        }
        if !self.also.is_empty() {
            add(&mut report, &json!({ "also": self.also.iter().map(also_json).collect::<Vec<_>>() }));
        }
        add(&mut report, &info(&self.info.unwrap_or_else(|| config::info(None, None))));
        report
    }
}

/// A key of `--also`. It has a lease and a fencing token if the run got it.
struct FurtherKey {
    key: Key,
    lease: Option<LeaseId>,
    fence: Option<Fence>,
}

/// Returns a key of `--also` as a JSON object.
fn also_json(FurtherKey { key, lease, fence }: &FurtherKey) -> Value {
    json!({
        "key": output::redact(key.as_str()),
        "lease": lease.map(LeaseId::short),
        "fence": fence,
    })
}

/// Returns the exit code or the signal with which a command ended.
pub(super) fn exit_and_signal(status: Option<Status>) -> (Option<i32>, Option<i32>) {
    match status {
        Some(Status::Exited(code)) => (Some(code), None),
        Some(Status::Killed(number)) => (None, Some(number)),
        None => (None, None),
    }
}

fn outcome_of(code: Code) -> Outcome {
    match code {
        Code::Unreachable => Outcome::Unreachable,
        Code::Refused => Outcome::Refused,
        _ => Outcome::Error,
    }
}

impl Outcome {
    const fn name(self) -> &'static str {
        match self {
            Self::Ran => "ran",
            Self::Busy => "busy",
            Self::Lost => "lost",
            Self::Revoked => "revoked",
            Self::MaxRun => "max-run",
            Self::Signal => "signal",
            Self::Unreachable => "unreachable",
            Self::Refused => "refused",
            Self::Error => "error",
        }
    }
}
