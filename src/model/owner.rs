//! Who holds a key, waits for it or unlocks it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::unknown::Unknown;

/// The process and the user that hold a key or wait for it, and the terms of their request.
///
/// The arguments of the command are not part of it, because they may contain secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerInfo {
    /// The name of the host.
    pub host: String,
    /// The id of the dlock process on that host.
    pub pid: u32,
    /// The name of the user.
    pub user: String,
    /// The name of the person who has become that user with sudo(8), if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sudo_user: Option<String>,
    /// The name of the command's program, without arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// The note that the user gave with the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The `ProcessIdentity` of a `dlock run`, as text. It tells a nested run who holds the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<String>,
    /// The fields that were added after this type was released, such as the build number, and those of newer versions of dlock.
    #[serde(flatten)]
    pub unknown: Unknown,
}

impl OwnerInfo {
    /// Returns the process and the user with their note, if they left one.
    #[must_use]
    pub fn with_note(&self) -> String {
        self.note.as_ref().map_or_else(|| self.to_string(), |note| format!("{self} '{note}'"))
    }

    /// Returns whether both describe one process. Containers repeat host names and process ids, so the programs count, too.
    pub(crate) fn is_same_process(&self, other: &Self) -> bool {
        self.host == other.host && self.pid == other.pid && self.program == other.program
    }
}

impl fmt::Display for OwnerInfo {
    /// Formats as `web3 pid 4121 (alice)` or `web3 pid 4121 (alice as root)`. The values come from other clients and are
    /// not escaped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} pid {} (", self.host, self.pid)?;
        if let Some(person) = &self.sudo_user {
            write!(f, "{person} as ")?;
        }
        write!(f, "{})", self.user)
    }
}
