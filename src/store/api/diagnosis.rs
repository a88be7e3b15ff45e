//! The result of `dlock doctor` for a store: facts and findings. Each backend collects its own.

use std::fmt;

use crate::codes::FindingId;
use crate::store::{ErrorKind, StoreError};

/// The facts and the findings about a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// What the store is and how it is configured, as names in `snake_case` and values. Scripts read the names, so
    /// they never change.
    pub(crate) facts: Vec<(&'static str, String)>,
    /// The problems of the store.
    pub(crate) findings: Vec<Finding>,
    /// An id of the running server process. It is new after each start and differs between servers.
    pub(crate) run: Option<String>,
}

/// A problem of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// The kind of finding.
    pub(crate) id: FindingId,
    /// The severity.
    pub(crate) severity: Severity,
    /// The problem itself.
    pub(crate) what: String,
    /// What the problem means for locks.
    pub(crate) why: String,
    /// How to solve the problem.
    pub(crate) remedy: String,
}

/// The severity of a finding. The worst comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// No lock can be taken.
    Error,
    /// A lock may be lost.
    Warning,
    /// Good to know, but no danger for locks.
    Note,
}

impl Diagnosis {
    /// The name of the fact which says that the store tells no time, and why.
    pub(crate) const UNKNOWN_CLOCK: &str = "clock";

    /// Adds a fact.
    pub(crate) fn know(&mut self, name: &'static str, value: impl Into<String>) {
        self.facts.push((name, value.into()));
    }
}

impl Finding {
    /// Creates a finding that a lock may be lost.
    pub(crate) fn warning(
        id: FindingId,
        what: impl Into<String>,
        why: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { id, severity: Severity::Warning, what: what.into(), why: why.into(), remedy: remedy.into() }
    }

    /// Creates the finding for a server that is older than dlock supports.
    #[cfg(feature = "remote")]
    pub(in crate::store) fn old_version(program: &str, version: &str, oldest: impl fmt::Display) -> Self {
        Self::warning(
            FindingId::OldVersion,
            format!("{program} {version} is too old: dlock needs {oldest} or later"),
            "this version may refuse a request of dlock while a command runs",
            format!("upgrade {program} to {oldest} or later"),
        )
    }

    /// Creates the finding for a server that is newer than those that dlock was tested with.
    #[cfg(feature = "remote")]
    pub(in crate::store) fn untested_version(program: &str, version: &str, newest: impl fmt::Display) -> Self {
        Self::note(
            FindingId::UntestedVersion,
            format!("{program} {version} is untested: this dlock was tested with {newest} at most"),
            "the newer server may have changed behavior that dlock relies on",
            "check for a newer version of dlock",
        )
    }

    /// Creates the finding for an unencrypted connection over the network. `remedy` says how to encrypt it.
    #[cfg(feature = "remote")]
    pub(in crate::store) fn not_encrypted(remedy: &str) -> Self {
        Self::warning(
            FindingId::NotEncrypted,
            "the connection to the server is not encrypted",
            "any client that can read the network traffic can release the locks of other clients",
            remedy,
        )
    }

    /// Creates a finding that is good to know.
    pub(crate) fn note(
        id: FindingId,
        what: impl Into<String>,
        why: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Note, ..Self::warning(id, what, why, remedy) }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Note => "note",
        })
    }
}

/// The finding for a store that does not answer or cannot be used.
impl From<&StoreError> for Finding {
    fn from(error: &StoreError) -> Self {
        const NO_LOCK: &str = "without its store, dlock starts no command, and stops running commands before their \
                               leases end";
        let (id, why, remedy) = match error.kind {
            ErrorKind::Unreachable | ErrorKind::Contended | ErrorKind::Crowded | ErrorKind::Recovering => (
                FindingId::Unreachable,
                NO_LOCK,
                "check that the server runs, that its address is correct, and that this machine can connect to it",
            ),
            ErrorKind::Stuck => (
                FindingId::HeldUp,
                NO_LOCK,
                "look for a stopped dlock process (state T in ps), and continue it with 'kill -CONT PID' or kill it",
            ),
            ErrorKind::Refused => (
                FindingId::Refused,
                NO_LOCK,
                "check the user, the password, the certificate and the user's rights: for Redis see \
                 man/stores/redis.md, for other servers run 'dlock setup --print'",
            ),
            ErrorKind::Unprepared => (
                FindingId::NotSetUp,
                NO_LOCK,
                "run 'dlock setup', or let an administrator run the output of 'dlock setup --print'",
            ),
            ErrorKind::Unfit => (FindingId::Unfit, NO_LOCK, "fix this problem, or name another store with --store"),
            ErrorKind::Untrusted => (
                FindingId::Untrusted,
                "dlock does not use a directory where two clients could hold the same key, or where other users could \
                 release or forge locks",
                "fix this problem, or name another directory with '--store file:DIR'",
            ),
            ErrorKind::Os => (
                FindingId::SystemError,
                NO_LOCK,
                "provide the resource that this machine lacks, such as memory or disk space",
            ),
        };
        Self { severity: Severity::Error, ..Self::warning(id, &error.message, why, remedy) }
    }
}
