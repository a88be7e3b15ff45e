//! Writes the JSON report of `dlock run --report`, whatever the outcome of the run is.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::process;
use std::time::SystemTime;

use nix::errno::Errno;
use nix::libc::{O_NOCTTY, O_NONBLOCK};
use nix::unistd::{AccessFlags, access, geteuid};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::lease::stop::Stop;
use crate::codes::log_error;
use crate::config::{self, RunOptions};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::LeaseSet;
use crate::job::Finding;
use crate::model::{Fence, Holder, Key, LeaseId, OwnerInfo, SkipReason, Timestamp};
use crate::os::clock::BootInstant;
use crate::os::sys::{self, Status};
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

/// Reports that the store has refused the last write before the start.
pub(super) fn report_loss(key: &Key, report: &mut RunReport) -> Stop {
    let message = format!("'{key}' was lost or unlocked before the command started");
    log_error!(Lost, "{message}");
    report.set_outcome(Outcome::Lost, message);
    Stop::Status(Code::Lost.into())
}

// Finds and writes the file of `--report`, which may also be a pipe, a device or an inherited descriptor.

/// The maximum number of symbolic links to follow, as in the kernel.
const MAX_LINKS: usize = 40;

/// The destination of a report.
pub(super) enum Destination {
    /// A regular file, which is created or replaced.
    Replace(PathBuf),
    /// An existing pipe or device.
    Existing(PathBuf),
    /// An inherited descriptor, such as `/dev/stderr`.
    Descriptor(File),
}

impl Destination {
    /// Follows symbolic links and checks that a pipe or a device is writable.
    pub(super) fn find(file: &OsStr) -> io::Result<Self> {
        let mut path = PathBuf::from(file);
        for _ in 0..MAX_LINKS {
            let errno = if path.as_os_str().is_empty() { Errno::ENOENT } else { Errno::EISDIR };
            let name = path.file_name().ok_or(errno)?.to_owned();
            let folder = match path.parent() {
                Some(folder) if !folder.as_os_str().is_empty() => folder.canonicalize()?,
                _ => Path::new(".").canonicalize()?,
            };
            path = folder.join(&name);
            if folder.starts_with("/proc") && folder.ends_with("fd") {
                return open_descriptor(&folder, &name).map(Self::Descriptor);
            }
            match fs::symlink_metadata(&path) {
                Ok(metadata) if metadata.is_symlink() => {
                    check_link_owner(&metadata, &folder)?;
                    path = folder.join(fs::read_link(&path)?);
                }
                Ok(metadata) if metadata.is_dir() => return Err(Errno::EISDIR.into()),
                Ok(metadata) if metadata.file_type().is_socket() => return Err(Errno::ENXIO.into()),
                Ok(metadata) if !metadata.is_file() => {
                    access(&path, AccessFlags::W_OK)?;
                    return Ok(Self::Existing(path));
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => return Ok(Self::Replace(path)),
            }
        }
        Err(Errno::ELOOP.into())
    }

    /// Proves with a temporary file that the report can be created later.
    pub(super) fn tried(self) -> io::Result<Self> {
        if let Self::Replace(path) = &self {
            temporary_file(path)?;
        }
        Ok(self)
    }

    /// Checks only the right to create the report.
    pub(super) fn check_rights(self) -> io::Result<()> {
        let Self::Replace(path) = &self else { return Ok(()) };
        Ok(access(path.parent().unwrap_or(path), AccessFlags::W_OK | AccessFlags::X_OK)?)
    }

    pub(super) fn write(&self, text: &str) -> io::Result<()> {
        match self {
            Self::Replace(path) => {
                let mut file = temporary_file(path)?;
                // The new report keeps the permissions of the previous one.
                if let Ok(last) = fs::metadata(path) {
                    file.as_file().set_permissions(last.permissions())?;
                }
                file.as_file_mut().write_all(text.as_bytes())?;
                file.persist(path).map(drop).map_err(|error| error.error)
            }
            Self::Existing(path) => append_options().open(path)?.write_all(text.as_bytes()),
            Self::Descriptor(file) => (&*file).write_all(text.as_bytes()),
        }
    }
}

/// Checks that a symbolic link may be followed.
///
/// In a folder where all users may create links, the link must belong to this user or to the owner of the folder. The
/// kernel has the same rule (`fs.protected_symlinks`), but it does not apply here, because dlock reads the links
/// itself.
fn check_link_owner(link: &Metadata, folder: &Path) -> io::Result<()> {
    let destination = fs::metadata(folder)?;
    let is_shared = destination.mode() & 0o1002 == 0o1002;
    if is_shared && ![geteuid().as_raw(), destination.uid()].contains(&link.uid()) {
        return Err(Errno::EACCES.into());
    }
    Ok(())
}

/// Creates a temporary file in the same folder, which is deleted when it is dropped.
fn temporary_file(path: &Path) -> io::Result<NamedTempFile> {
    let folder = path.parent().unwrap_or(Path::new("/"));
    // The process's umask applies, as for any new file.
    let make = |path: &Path| File::options().write(true).create_new(true).mode(0o666).open(path);
    tempfile::Builder::new().prefix(".dlock-report-").make_in(folder, make)
}

/// Opens an inherited descriptor before the run, because stdout is another file at its end.
fn open_descriptor(folder: &Path, name: &OsStr) -> io::Result<File> {
    let ours = folder == Path::new(&format!("/proc/{}/fd", process::id()));
    match name.to_str().filter(|_| ours) {
        Some("1") => io::stdout().as_fd().try_clone_to_owned().map(File::from),
        Some("2") => io::stderr().as_fd().try_clone_to_owned().map(File::from),
        _ => append_options().open(folder.join(name)),
    }
}

/// Returns options that append to an existing file.
///
/// Opening a pipe without a reader fails, and a terminal does not become the controlling terminal.
fn append_options() -> fs::OpenOptions {
    let mut options = File::options();
    options.append(true).custom_flags(O_NONBLOCK | O_NOCTTY);
    options
}
