//! The reasons for which a request is skipped. Reports, JSON logs and the record name them.

use crate::codes::MessageCode;
use crate::model::Holder;

/// Why a request was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::command) enum Reason {
    /// The job has succeeded already.
    Done,
    /// The job has had all attempts for its scheduled time.
    Attempts,
    /// The window of `--start-within` has closed.
    Late,
    /// The job has failed, and this host does not get the next attempt now.
    Turn,
    /// The key was still taken when the time of `-n` or `-w` was over.
    Timeout,
    /// The key was still paused at that time.
    Paused,
    /// A build with a higher number waits for the key, or has got it.
    Superseded,
    /// A user has removed the run from the queue.
    Removed,
}

impl Reason {
    /// Returns why a run does not get a key with these holders.
    pub(in crate::command) fn of(holders: &[Holder]) -> Self {
        if holders.iter().any(|holder| holder.pause.is_some()) { Self::Paused } else { Self::Timeout }
    }

    /// Prints a warning, which has this reason in the JSON log.
    pub(in crate::command) fn log(self, code: MessageCode, message: &str) {
        log::warn!(code = code, reason = self.name(); "{message}");
    }

    pub(in crate::command) const fn name(self) -> &'static str {
        match self {
            Self::Superseded => "superseded",
            Self::Removed => "removed",
            Self::Done => "done",
            Self::Attempts => "attempts",
            Self::Late => "late",
            Self::Turn => "turn",
            Self::Timeout => "timeout",
            Self::Paused => "paused",
        }
    }
}
