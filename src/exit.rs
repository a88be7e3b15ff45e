//! Defines the exit codes of dlock.

use std::panic::{self, AssertUnwindSafe};
use std::{fmt, io};

use crate::codes::MessageCode;
use crate::events::event_loop::EventLoop;
use crate::os::handlers::PendingSignal;
use crate::os::sys;

/// The exit codes of dlock itself.
///
/// The numbers come from sysexits.h where it has a matching one, otherwise from timeout(1) and the shells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// The arguments or the key are invalid.
    Usage,
    /// The store cannot be reached.
    Unreachable,
    /// A bug in dlock.
    Bug,
    /// The operating system refused.
    Os,
    /// The lock directory cannot be created or trusted, or a report cannot be written.
    CannotCreate,
    /// The key was busy until the timeout.
    Busy,
    /// The lease was lost or revoked.
    Lost,
    /// The store refused the request.
    Refused,
    /// The configuration is invalid, or the store does not support the requested feature.
    Config,
    /// `--max-run` was reached.
    MaxRun,
    /// The command was found but cannot be executed.
    CannotExecute,
    /// The command was not found.
    NotFound,
}

/// The exit codes of `run` with the descriptions in the manual and the man page.
///
/// The first two rows are not codes of dlock itself.
pub const TABLE: [(&str, &str); 14] = [
    ("the command's", "the command ended by itself"),
    (
        "128 + n",
        "signal n ended the command, or arrived before the command started; dlock ends with signal n, which \
         shells show as 128 + n",
    ),
    ("64", "invalid arguments or an invalid key"),
    ("69", "the store cannot be reached; the command was not started"),
    ("70", "a bug in dlock"),
    ("71", "the operating system refused a request, such as fork"),
    ("73", "the lock directory cannot be created or trusted, or the file of --report cannot be written"),
    ("75", "busy: the key could not be acquired in time, or the run was skipped (-E changes this code)"),
    (
        "76",
        "the lease was lost or revoked while the command ran; overrides 124, which overrides the command's own code",
    ),
    ("77", "the store refused the request; the command was not started"),
    ("78", "invalid configuration, an invalid store URL, or a lock mode that the store does not support"),
    ("124", "--max-run was reached"),
    ("126", "the command was found but cannot be executed; the lease was released"),
    ("127", "the command was not found; the lease was released"),
];

impl Code {
    /// All exit codes.
    pub const ALL: [Self; 12] = [
        Self::Usage,
        Self::Unreachable,
        Self::Bug,
        Self::Os,
        Self::CannotCreate,
        Self::Busy,
        Self::Lost,
        Self::Refused,
        Self::Config,
        Self::MaxRun,
        Self::CannotExecute,
        Self::NotFound,
    ];

    /// Returns the number of the exit code.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::Usage => 64,
            Self::Unreachable => 69,
            Self::Bug => 70,
            Self::Os => 71,
            Self::CannotCreate => 73,
            Self::Busy => 75,
            Self::Lost => 76,
            Self::Refused => 77,
            Self::Config => 78,
            Self::MaxRun => 124,
            Self::CannotExecute => 126,
            Self::NotFound => 127,
        }
    }
}

impl From<Code> for MessageCode {
    fn from(code: Code) -> Self {
        match code {
            Code::Usage => Self::Usage,
            Code::Unreachable => Self::Unreachable,
            Code::Bug => Self::Bug,
            Code::Os => Self::SystemError,
            Code::CannotCreate => Self::CannotCreate,
            Code::Busy => Self::Busy,
            Code::Lost => Self::Lost,
            Code::Refused => Self::Refused,
            Code::Config => Self::Config,
            Code::MaxRun => Self::MaxRun,
            Code::CannotExecute => Self::CannotExecute,
            Code::NotFound => Self::NotFound,
        }
    }
}

/// How the dlock process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitStatus {
    /// dlock exits with this code.
    Code(u8),
    /// dlock ends itself with the signal of this number.
    Signal(i32),
}

impl ExitStatus {
    /// Success.
    pub const OK: Self = Self::Code(0);
}

impl From<Code> for ExitStatus {
    fn from(code: Code) -> Self {
        Self::Code(code.number())
    }
}

/// An error that ends dlock.
#[derive(Debug)]
pub struct ExitError {
    /// The exit code.
    pub code: Code,
    /// The error. Its text ends with the cause.
    pub error: anyhow::Error,
}

impl ExitError {
    /// Creates an error with this message.
    pub fn new(code: Code, message: impl fmt::Display) -> Self {
        Self { code, error: anyhow::anyhow!("{message}") }
    }

    /// Creates an error about invalid usage.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(Code::Usage, message)
    }

    /// Creates an error about a failed system call. `message` says what failed.
    #[must_use]
    pub fn os(message: &str, error: &io::Error) -> Self {
        Self::new(Code::Os, format_args!("{message}: {}", sys::words(error)))
    }
}

/// Prints an error, and returns its exit status.
pub(crate) fn report_error(error: &ExitError) -> ExitStatus {
    log::error!(code = MessageCode::from(error.code); "{:#}", error.error);
    error.code.into()
}

/// Runs `work` and turns a panic into exit code 70.
///
/// Unwinding stops a running command. The kernel releases the file locks.
pub(crate) fn catch_bugs(work: impl FnOnce() -> ExitStatus) -> ExitStatus {
    panic::catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Code::Bug.into())
}

/// Starts to receive signals. Returns the loop that waits for them, and the pending signal that ends dlock, if any.
pub(crate) fn listen_to_signals() -> Result<(EventLoop, PendingSignal), ExitError> {
    let listening = EventLoop::new().and_then(|mut events| {
        let signals = events.listen_to_signals()?;
        Ok((events, signals))
    });
    listening.map_err(|error| ExitError::os("cannot listen to signals", &error))
}

#[cfg(test)]
mod tests {
    use super::{Code, ExitError, ExitStatus, TABLE, catch_bugs};

    #[test]
    fn the_table_lists_every_code_once() {
        for code in Code::ALL {
            let rows = TABLE.iter().filter(|(number, _)| *number == code.number().to_string());
            assert_eq!(rows.count(), 1, "{code:?}");
        }
        assert_eq!(TABLE.len(), Code::ALL.len() + 2);
    }

    #[test]
    fn a_bug_ends_dlock_with_70() {
        assert_eq!(catch_bugs(|| panic!("a bug made for this test")), ExitStatus::Code(70));
        assert_eq!(catch_bugs(|| ExitStatus::Code(7)), ExitStatus::Code(7));
    }

    #[test]
    fn a_refusal_of_the_operating_system_ends_dlock_with_71_and_its_cause_comes_last() {
        let error = ExitError::os("cannot fork", &std::io::Error::from_raw_os_error(11));
        assert_eq!(error.code.number(), 71);
        assert_eq!(format!("{:#}", error.error), "cannot fork: try again");
    }
}
