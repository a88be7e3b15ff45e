//! The errors that keep the children of the loop from their work, and which of them belong to one outage.

use serde::{Deserialize, Serialize};

use crate::codes::MessageCode;
use crate::exit::{Code, ExitError};
use crate::model::Key;
use crate::output;
use crate::store::{ErrorKind, StoreError};

/// An error that has kept a child of the loop from its work.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) message: String,
}

/// What the faults of one outage have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct FaultKind {
    /// The exit code that a run would have.
    code: u8,
    scope: Scope,
}

/// What has failed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Scope {
    Login,
    /// The requests for some or all jobs.
    Jobs,
    /// The record of one job, which is damaged.
    Record(Key),
}

impl FaultKind {
    pub(super) fn is(&self, code: Code) -> bool {
        self.code == code.number()
    }

    /// Returns whether the error may soon be over by itself.
    pub(super) fn is_passing(&self) -> bool {
        self.is(Code::Unreachable) || self.is(Code::Os)
    }

    /// Returns whether the loop looks at no job while this goes on.
    pub(super) const fn is_of_login(&self) -> bool {
        matches!(self.scope, Scope::Login)
    }

    pub(super) const fn is_of_store(&self) -> bool {
        !matches!(self.scope, Scope::Record(_))
    }
}

/// Returns an error about the record of a job, with its key.
pub(super) fn about_record(key: &Key, mut error: StoreError) -> ExitError {
    if !error.is_temporary() && !error.message.contains(&format!("'{key}'")) {
        error.message = format!("'{key}': {}", error.message);
    }
    error.into()
}

impl Fault {
    pub(super) const fn new(code: Code, message: String) -> Self {
        Self { kind: FaultKind { code: code.number(), scope: Scope::Jobs }, message }
    }

    pub(super) fn of(error: &ExitError) -> Self {
        // Only the child knows the secrets that it has read.
        Self::new(error.code, output::redact(&format!("{:#}", error.error)))
    }

    /// Returns the fault of a read of one record.
    pub(super) fn of_record(key: &Key, error: StoreError) -> Self {
        let is_damaged = !error.is_temporary() && matches!(error.kind, ErrorKind::Unfit | ErrorKind::Untrusted);
        let mut fault = Self::of(&about_record(key, error));
        if is_damaged {
            fault.kind.scope = Scope::Record(key.clone());
        }
        fault
    }

    /// Marks a refusal as that of a whole probe. It is another outage than that of a key which is always refused.
    pub(super) fn of_probe(mut self) -> Self {
        if self.kind.is(Code::Refused) {
            self.kind.scope = Scope::Login;
        }
        self
    }

    /// Returns the code of its message in the log.
    pub(super) fn code(&self) -> MessageCode {
        Code::ALL.into_iter().find(|code| self.kind.is(*code)).unwrap_or(Code::Bug).into()
    }
}
