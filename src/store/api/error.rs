//! The errors of stores.

use std::fmt;

#[cfg(feature = "remote")]
use crate::model::{Key, RecordError};

/// How much of a server's message is shown, in characters.
#[cfg(feature = "remote")]
const MAX_MESSAGE: usize = 200;

/// What the message of a full store suggests.
pub(in crate::store) const PRUNE_ADVICE: &str = "'dlock prune' deletes old keys";

/// What an error of the kind [`ErrorKind::Recovering`] says about its store.
pub(in crate::store) const GRACE_MESSAGE: &str =
    "it has just started or taken over, and waits for the holders whose leases it may have lost";

/// The kind of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The store cannot be reached. A retry may help.
    Unreachable,
    /// The store answers, but other clients changed the data first, again and again. A retry helps.
    Contended,
    /// The store answers, but has no connection left for another client. A retry helps once others have disconnected.
    Crowded,
    /// The store may have lost leases, and gives their holders a grace of some seconds to store them again. A retry helps.
    Recovering,
    /// Another client blocks the store.
    Stuck,
    /// The store refused the request.
    Refused,
    /// The store is not prepared for locks; see [`set_up`](crate::store::Admin::set_up).
    Unprepared,
    /// The store or its data cannot be used, or is from a newer version of dlock.
    Unfit,
    /// The lock directory or a file in it is not safe to use.
    Untrusted,
    /// The operating system reported an error.
    Os,
}

/// The error of a store that did not do what it was asked for.
#[derive(Clone, Debug)]
pub struct StoreError {
    /// The kind of error.
    pub kind: ErrorKind,
    /// The message. It ends with the cause.
    pub message: String,
    /// Whether the store may have done what it was asked for, although there was no answer.
    pub maybe_done: bool,
    /// Why a server has rejected the request, even if that is not why it failed.
    pub rejection: Option<Rejection>,
}

/// Why a server has rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The server has refused the credentials or a permission.
    Access,
    /// dlock does not know the reason, which may pass.
    Unknown,
    /// Another session has locked a table.
    LockedTable,
}

impl StoreError {
    /// Creates an error with a message. The store may have done what it was asked for.
    pub fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        let rejection = (kind == ErrorKind::Refused).then_some(Rejection::Access);
        Self { kind, message: message.to_string(), maybe_done: true, rejection }
    }

    /// Returns whether a retry may help.
    #[must_use]
    pub const fn is_temporary(&self) -> bool {
        matches!(self.kind, ErrorKind::Unreachable | ErrorKind::Contended | ErrorKind::Crowded | ErrorKind::Recovering)
            || self.is_unknown()
    }

    /// Returns whether dlock does not know the error of the server. If it lasts, the store counts as unfit.
    pub(crate) const fn is_unknown(&self) -> bool {
        matches!(self.rejection, Some(Rejection::Unknown))
    }

    /// Returns whether a server has refused the credentials or a permission.
    pub(crate) const fn is_denied(&self) -> bool {
        matches!(self.rejection, Some(Rejection::Access))
    }

    /// Returns whether another session has locked a table of the store.
    pub(crate) const fn is_blocked(&self) -> bool {
        matches!(self.rejection, Some(Rejection::LockedTable))
    }

    /// Returns the same error, with the knowledge that the store has done nothing.
    #[must_use]
    pub fn before_anything(self) -> Self {
        Self { maybe_done: false, ..self }
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for StoreError {}

/// Returns a server's message on one line, cut to a readable length.
#[cfg(feature = "remote")]
pub(in crate::store) fn shown(message: &str) -> String {
    let clean = message.chars().map(|c| if c.is_control() { ' ' } else { c });
    clean.take(MAX_MESSAGE).collect::<String>().trim_end().to_owned()
}

/// Returns why the bytes at `place` are not the record of a key. `place` follows the key in the message.
#[cfg(feature = "remote")]
pub(in crate::store) fn no_record(key: &Key, place: &str, why: &RecordError) -> String {
    match why {
        RecordError::Newer(layout) => {
            format!(
                "the record of '{key}' was written by a newer version of dlock (layout {layout}); upgrade dlock on \
                 this host"
            )
        }
        RecordError::Corrupt(why) => format!("the record of '{key}'{place} is not a valid dlock record: {why}"),
    }
}
