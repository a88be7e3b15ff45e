//! How a lease has ended, and the words that each view has for that.

use crate::model::{Event, EventKind, RunResult};

/// The end of a lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseEnd {
    Succeeded,
    /// The command of a job with `--overlap` has gone on without its key. That counts as a success.
    RanOn,
    /// The command has exited with 0 after a signal has asked it to end.
    Stopped,
    /// The command has failed with this code. The code is 0 after a success that does not count for this key.
    Exited(i32),
    /// The signal with this number has ended the command.
    Signalled(i32),
    /// The release has told neither an exit code nor a signal.
    Killed,
    Expired,
    /// The lease was taken from its holder, or was released without a command.
    Unlocked,
}

impl LeaseEnd {
    pub(crate) fn of(end: &Event) -> Self {
        let ending = match (&end.kind, &end.ending) {
            (EventKind::Released, Some(ending)) => ending,
            (EventKind::Expired, _) => return Self::Expired,
            _ => return Self::Unlocked,
        };
        match (ending.exit, ending.signal) {
            (Some(0), _) if ending.stopped => Self::Stopped,
            (Some(0), _) if ending.has_run_on => Self::RanOn,
            _ if ending.is_success() => Self::Succeeded,
            (Some(code), _) => Self::Exited(code),
            (None, Some(number)) => Self::Signalled(number),
            (None, None) => Self::Killed,
        }
    }

    /// Returns the `result` of an attempt in JSON.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Succeeded | Self::RanOn => "succeeded",
            Self::Stopped | Self::Exited(_) | Self::Signalled(_) | Self::Killed => "failed",
            Self::Expired => "expired",
            Self::Unlocked => "unlocked",
        }
    }

    /// Returns the words for messages and tables, say `exit 3`.
    pub(crate) fn words(self) -> String {
        match self {
            Self::Succeeded => "exit 0".into(),
            Self::RanOn => "ran on".into(),
            Self::Stopped => "stopped by a signal".into(),
            Self::Exited(code) => format!("exit {code}"),
            Self::Signalled(number) => format!("signal {number}"),
            Self::Killed => "killed".into(),
            Self::Expired => "expired: its dlock died or lost the store".into(),
            Self::Unlocked => "unlocked".into(),
        }
    }

    /// Returns the words if the command has an exit code or a signal. The history has its own words for other ends.
    pub(super) fn exit_words(self) -> Option<String> {
        match self {
            Self::Killed | Self::Expired | Self::Unlocked => None,
            _ => Some(self.words()),
        }
    }
}

/// Returns how a run has ended, in the short words of `dlock jobs`. Returns `None` if it has succeeded.
pub(super) fn cause(end: &Event) -> Option<String> {
    match LeaseEnd::of(end) {
        _ if end.result() == Some(RunResult::Ok) => None,
        LeaseEnd::Succeeded | LeaseEnd::RanOn | LeaseEnd::Stopped | LeaseEnd::Exited(0) => Some("stopped".into()),
        LeaseEnd::Expired => Some("lost".into()),
        other => Some(other.words()),
    }
}
