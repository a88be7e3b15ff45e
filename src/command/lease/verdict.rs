//! The answer to whether the job of a key has to run.

use super::report::Reason;
use crate::exit::ExitError;
use crate::model::Event;

/// The result of a check.
pub(super) enum Verdict {
    /// The command has to run.
    Due,
    /// The job is done.
    Done { success: Box<Event>, message: String },
    /// The job is not done, but this run may not start it.
    LeftOut { reason: Reason, message: String },
    /// The run ends with this error.
    Failed(ExitError),
}
