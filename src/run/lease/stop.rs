//! The ways in which a request for a lease ends early. Each step before the command returns them as its error.

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::codes::{MessageCode, log_info};
use crate::config::RequestOptions;
use crate::exit::{ExitError, ExitStatus};
use crate::model::{BuildState, Holder, Key, Obstacle, OwnerInfo, RefusedRun, SkipReason};
use crate::store::{Cx, Edit, Store, StoreError};

/// Why a run ends without its command, or another verb without its lease.
pub(crate) enum Stop {
    /// The run is skipped. `Run::step` prints the message and stores the trace.
    Skip(Box<Skip>),
    /// dlock has reported the reason, and exits with this status.
    Status(ExitStatus),
    /// This signal has arrived.
    Signal(Signal),
    Error(ExitError),
}

impl Stop {
    /// Returns the result of the subcommand.
    pub(crate) fn into_exit(self) -> Result<ExitStatus, ExitError> {
        match self {
            Self::Skip(skip) => Ok(ExitStatus::Code(skip.exit_code)),
            Self::Status(status) => Ok(status),
            Self::Signal(signal) => Ok(ExitStatus::Signal(signal as i32)),
            Self::Error(error) => Err(error),
        }
    }
}

impl From<Skip> for Stop {
    fn from(skip: Skip) -> Self {
        Self::Skip(Box::new(skip))
    }
}

impl From<ExitError> for Stop {
    fn from(error: ExitError) -> Self {
        Self::Error(error)
    }
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Error(error.into())
    }
}

// The end of a request that is skipped: its message, its exit code, and its trace in the store.

/// How long a skipped run may take to leave a trace.
const TRACE_TIMEOUT: Duration = Duration::from_millis(500);

/// A request that ends without its key, although nothing has failed.
#[must_use]
pub(crate) struct Skip {
    /// The reason in the report and the log. Each trace has its own.
    pub(crate) reason: SkipReason,
    pub(crate) message: String,
    pub(crate) exit_code: u8,
    /// Whether the message is an error, which `-q` does not hide.
    pub(crate) is_mistake: bool,
    code: MessageCode,
    traces: Vec<Trace>,
    /// The context of the traces. A run that gives up its wait has little time for them.
    pub(crate) cx: Cx<'static>,
}

/// The note of a skipped run in the record of a key. It tells users why a job did not run.
pub(crate) struct Trace {
    key: Key,
    run: RefusedRun,
}

impl Skip {
    /// Returns a skip that leaves a trace at the key of `options`. `by` is the run or the user that has caused it.
    pub(crate) fn new(
        options: &RequestOptions,
        reason: SkipReason,
        by: Option<&OwnerInfo>,
        code: MessageCode,
        message: String,
    ) -> Self {
        let traces = vec![Trace::new(options, &reason, by)];
        Self { reason, message, exit_code: options.conflict, is_mistake: false, code, traces, cx: Cx::default() }
    }

    /// Returns the skip of a request whose key these holders still have.
    pub(crate) fn busy(options: &RequestOptions, holders: &[Holder], message: String) -> Self {
        let (reason, holder) = SkipReason::of_busy_key(holders);
        Self::new(options, reason, holder.map(|holder| &holder.info), MessageCode::Busy, message)
    }

    /// Repeats a trace at a further key at the `main` key of the run, where users and the alarm look for it.
    pub(crate) fn trace_at(&mut self, main: &RequestOptions) {
        let Some(further) = self.traces.first().filter(|trace| trace.key != main.key) else { return };
        let mut options = main.clone();
        options.requester.busy_key = Some(further.key.clone());
        let trace = Trace::new(&options, &self.reason, further.run.by.as_deref());
        self.traces.insert(0, trace);
    }

    pub(crate) fn without_trace(self) -> Self {
        Self { traces: Vec::new(), ..self }
    }

    /// Tells the user and the store. Returns the exit status.
    pub(crate) fn announce(&self, store: &dyn Store) -> ExitStatus {
        self.log();
        self.traces.iter().for_each(|trace| trace.write(store, self.cx));
        ExitStatus::Code(self.exit_code)
    }

    /// Prints the message. A warning has the reason in the JSON log.
    pub(crate) fn log(&self) {
        if self.is_mistake {
            log::error!(code = self.code; "{}", self.message);
        } else {
            log::warn!(code = self.code, reason = self.reason.reported_name(); "{}", self.message);
        }
    }
}

impl Trace {
    pub(crate) fn new(options: &RequestOptions, reason: &SkipReason, by: Option<&OwnerInfo>) -> Self {
        let run = RefusedRun::new(reason.name(), &options.requester, by);
        Self { key: options.key.clone(), run }
    }

    /// Stores the trace if there is time. The run ends either way, so an error only matters for `-v`.
    pub(crate) fn write(&self, store: &dyn Store, cx: Cx) {
        if cx.deadline.is_some_and(|end| end.left().is_zero()) {
            return;
        }
        if let Err(error) = store.edit(cx.with_timeout(TRACE_TIMEOUT), &self.key, &Edit::NoteRefusal(self.run.clone()))
        {
            log_info!(NotNotified, "cannot record the skipped run of '{}': {error}", self.key);
        }
    }
}

// Describes a request that is skipped whether or not the key is free.

/// Returns the skip of a request that meets this obstacle.
///
/// Returns `None` if the owner has a lease that the request cannot join, or has lost its lease. Both are errors.
pub(crate) fn skip_for_obstacle(obstacle: &Obstacle, options: &RequestOptions) -> Option<Skip> {
    let key = &options.key;
    Some(match obstacle {
        Obstacle::Superseded { number, state } => {
            let own = options.requester.terms.sequence.unwrap_or_default();
            let state = match state {
                BuildState::Waits => "waits for it",
                BuildState::Holds => "holds it",
                BuildState::HasHeld => "has held it",
            };
            let message = format!("'{key}': build {own} is superseded by build {number}, which {state}");
            Skip::new(options, SkipReason::Superseded, None, MessageCode::Superseded, message)
        }
        Obstacle::Removed(by) if by.terms.replace => {
            let message = format!("'{key}': superseded by a later run with '--replace', started by {}", by.with_note());
            Skip::new(options, SkipReason::Superseded, Some(by), MessageCode::Superseded, message)
        }
        Obstacle::Removed(by) => {
            let message = format!("'{key}': removed from the queue by {}", by.with_note());
            Skip::new(options, SkipReason::Removed, Some(by), MessageCode::Removed, message)
        }
        Obstacle::Owned(_) | Obstacle::Ended => return None,
    })
}

/// Returns the error of a run that `option` makes a job, if its owner holds the key.
pub(crate) fn job_inside_lease(key: &Key, option: &str) -> ExitError {
    let problem = format!("'{option}' has no effect inside the lease of the owner of '{key}'");
    ExitError::usage(format!("{problem}; leave out that option or the owner"))
}

/// Returns the error of a run that `option` makes a job, if it would enter the lease of its script.
pub(crate) fn job_inside_script(key: &Key, option: &str) -> ExitError {
    let problem = format!("'{option}' has no effect inside the lease that this script holds on '{key}'");
    ExitError::usage(format!("{problem}; leave out that option, or release the key first"))
}

/// Returns the error of `dlock acquire --while`, if its owner holds the key without a keeper.
pub(crate) fn lease_without_keeper(key: &Key) -> ExitError {
    let remedy = "leave out '--while', or release that lease first";
    ExitError::usage(format!("the owner of '{key}' has a lease without '--while' already; {remedy}"))
}
