//! The events of a run. They all arrive at one [loop](crate::events::event_loop).

use std::{fmt, io};

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::joint_deadline::LeaseNumber;
use crate::os::clock::Deadline;
use crate::os::sys::{self, Status};

/// An event of a run.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// dlock received a signal.
    Signal(Signal),
    /// The thread that waits for the key has news.
    Waited,
    /// A lease was renewed until this deadline.
    Renewed(LeaseNumber, Deadline),
    /// A lease was lost, for this reason.
    Lost(LeaseNumber, String),
    /// The holder was asked to release a lease, by this user if known.
    Revoked(LeaseNumber, Option<String>),
    /// The state of the command has changed.
    Child(ChildEvent),
}

/// The reason for a lost lease that was not renewed in time.
pub const NOT_IN_TIME: &str =
    "the lease was not renewed in time: dlock was suspended, or the machine was asleep or overloaded";

/// The events that the guardian reports about the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChildEvent {
    /// The command could not be started. The value is the `errno`.
    Failed(i32),
    /// The command has ended. Processes that it started may still run.
    Ended(Status),
    /// The command has ended, and so have all processes that the run waits for. Daemons may still run.
    Finished(Status),
    /// The deadline of the lease has passed, so the guardian kills the command.
    Expired,
    /// This process belongs to another user, and the guardian may not kill it. It waits for the end of that process.
    Protected(i32),
    /// The command and all processes that it started have ended.
    Gone,
    /// The guardian has ended.
    Orphaned,
}

/// A failed system call that dlock needs to guard a command: the step, and the cause.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SyscallError(String);

impl SyscallError {
    /// Creates an error from the words for a step, such as "cannot set a timer", and its cause.
    pub(crate) fn new(step: &str, error: impl Into<io::Error>) -> Self {
        Self(format!("{step}: {}", sys::words(&error.into())))
    }
}

impl fmt::Display for SyscallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
