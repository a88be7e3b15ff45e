//! The messages between dlock and the guardian.

use std::ffi::OsString;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::events::event::{ChildEvent, SyscallError};

/// A message from dlock to the guardian.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum GuardianMessage {
    /// Start the command with these changes to its environment and this deadline, see `Deadline`.
    ///
    /// The message may carry file descriptors that show the store that the holder is alive. The guardian keeps them
    /// until all processes of the command have ended.
    Start { env: Vec<(String, Option<Value>)>, deadline: Option<Duration> },
    /// Kill all processes of the command at this time since boot, or never. This replaces the previous deadline.
    Deadline(Option<Duration>),
    /// Close the file descriptors of `Start`, because dlock is about to release the leases of a running command.
    CloseSignsOfLife,
    /// Forward the signal with this number to the command. dlock has received it at this time since boot.
    Pass { number: i32, at: Duration },
    /// Ask all processes of the command to end, and kill the remaining ones after this time.
    Stop(Duration),
    /// Kill all processes of the command.
    Kill,
}

/// The value of a variable. In JSON, an `OsString` is a list of numbers, which takes much longer to write and read than text.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Value {
    Text(String),
    Bytes(OsString),
}

impl From<OsString> for Value {
    fn from(value: OsString) -> Self {
        value.into_string().map_or_else(Self::Bytes, Self::Text)
    }
}

impl From<Value> for OsString {
    fn from(value: Value) -> Self {
        match value {
            Value::Text(text) => text.into(),
            Value::Bytes(bytes) => bytes,
        }
    }
}

/// A process that the command has left behind, and that still has its output.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Work {
    pub(crate) pid: i32,
    pub(crate) name: String,
}

/// A message from the guardian to dlock.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The command runs. These are the process ids.
    Started { command: i32, witness: Option<i32> },
    /// The state of the command has changed.
    Event(ChildEvent),
    /// The guardian cannot guard the command any more, and stops it.
    Stopping(SyscallError),
    /// The guardian cannot guard the command, and does not start it.
    NotStarted(SyscallError),
    /// The signal with this number has killed or cancelled the work that the command has left behind.
    BackgroundKilled(i32),
    /// The run has been waiting for that work for a while.
    Awaiting(Work),
    /// This step of a cancelled command belongs to another user. The guardian waits for its end.
    ProtectedStep(i32),
    /// The guardian has killed a process whose time to end was over.
    KilledOverdue,
}
