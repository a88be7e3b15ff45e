//! The steps of a wait, their results, and the ways in which a wait ends.

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::store::StoreError;

/// What the caller of [`State`](super::State) has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Send the next request, with this timeout.
    Try(Duration),
    /// Sleep for this time, and then until the key may be free.
    Watch(Duration),
    Sleep(Duration),
    /// Send no more requests. [`State::end`](super::State::end) tells why.
    Stop,
}

/// The result of a step.
#[derive(Debug)]
pub(super) enum News {
    Granted,
    /// The store has given an answer that no wait can change.
    Refused,
    /// The key is busy.
    Taken,
    /// Some keys of a pool are busy. The servers of the others have not answered.
    SomeTaken,
    /// The store has answered, and another request has to follow at once.
    Again,
    /// A watch or a sleep is over.
    Woken,
    Failed(StoreError),
}

/// Why a wait has ended.
#[derive(Clone, Debug)]
pub(crate) enum End {
    /// The result is that of the last try.
    Answered,
    /// The caller does not wait any longer for the busy key.
    GaveUp,
    /// `-w` is over. The key was busy, but the store has failed with this error since.
    InDoubt(StoreError),
    Failed(StoreError),
    Signal(Signal),
}
