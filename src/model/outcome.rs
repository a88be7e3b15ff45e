//! How a lease has ended. The tally, all tables, the pictures and the metrics ask here.

use super::{CommandExit, Event, EventKind, OwnerInfo};

/// The exit code that a holder reports if it has stopped its command because the lease was lost or unlocked.
const EXIT_OF_LOSS: i32 = 76;

/// How the use of a lease has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunResult {
    Ok,
    /// The command has failed, or was stopped by a signal or by `--max-run`.
    Failed,
    /// The lease of a run has expired, or was taken from it.
    Lost,
    /// The key was a resource, however the lease has ended: it belonged to a script, or was a further key of `--also`.
    Held,
}

impl OwnerInfo {
    /// Returns whether the request is that of a run for its own key. Only such runs make a key a job.
    pub(crate) fn is_of_run(&self) -> bool {
        self.program.is_some() && !self.is_resource
    }
}

impl Event {
    /// Returns how a lease was used, or `None` if this is not its end or its holder has started nothing.
    ///
    /// `count_end` in `src/store/redis/lock.lua` has the same rule.
    pub(crate) fn result(&self) -> Option<RunResult> {
        let result = match (&self.kind, &self.ending) {
            (EventKind::Expired | EventKind::Evicted, _) => RunResult::Lost,
            (_, None) => return None,
            (_, Some(ending)) if ending.is_of_resource() => RunResult::Held,
            (_, Some(CommandExit { exit: Some(EXIT_OF_LOSS), .. })) => RunResult::Lost,
            (_, Some(ending)) if ending.is_success() => RunResult::Ok,
            (_, Some(_)) => RunResult::Failed,
        };
        Some(if self.info.is_resource { RunResult::Held } else { result })
    }
}
