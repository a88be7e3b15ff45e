//! The ways in which a request for a lease ends early. Each step before the command returns them as its error.

use nix::sys::signal::Signal;

use super::skip::Skip;
use crate::exit::{ExitError, ExitStatus};
use crate::store::StoreError;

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
