//! The answer to whether the job of a key has to run.

use crate::exit::ExitError;
use crate::model::Event;

/// The result of a check.
pub(super) enum Verdict {
    /// The command has to run.
    Due,
    /// The job is done.
    Done { success: Box<Event>, message: String },
    /// The run ends with this error.
    Failed(ExitError),
}
