//! The requests of dlock to its helper, and their replies. Each is a line of JSON.

use std::io;

use serde::{Deserialize, Serialize};

use crate::model::Key;
use crate::store::directory::doctor::Space;
use crate::store::directory::{FileSystem, Rights};

/// The only argument of the helper.
pub(super) const HELPER_ARGUMENT: &str = "--serve-nfs-calls";

/// A request. Its reply is a `Result` with an error or the named value.
#[derive(Serialize, Deserialize)]
pub(super) enum HelperRequest {
    /// Makes the store unless it exists.
    SetUp { may_be_local: bool },
    /// Returns the server's time.
    Time,
    /// Returns [`Listed`], from a position in the directory on.
    List { from: u64 },
    /// Returns [`Facts`].
    Examine,
    /// Returns [`Found`].
    Read { key: Key, known: Option<Head> },
    /// Returns [`Renamed`].
    Swap(Swap),
    /// Deletes a key if it has this head. Returns whether it did.
    Delete { key: Key, head: Head },
}

/// The name of one version of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::store) struct Head {
    /// The number of all writes of the key.
    pub(super) number: u64,
    pub(super) nonce: u64,
}

impl Head {
    /// Returns a new name for the version after `previous`, or for the first one.
    pub(super) fn after(previous: Option<Self>) -> io::Result<Self> {
        let number = previous.map_or(0, |head| head.number).saturating_add(1);
        Ok(Self { number, nonce: getrandom::u64().map_err(io::Error::other)? })
    }
}

/// The state of a key.
#[derive(Serialize, Deserialize)]
pub(super) enum Found {
    Nothing,
    /// The key still has the head that the caller knows.
    Known,
    Record {
        head: Head,
        contents: String,
    },
    /// The key cannot be used, for this reason. Other keys may be usable.
    Unusable(String),
}

/// A part of the directory.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Listed {
    pub(super) keys: Vec<Key>,
    /// The long keys whose records cannot be read, each with its name for a list and the reason.
    pub(super) unusable: Vec<(Key, String)>,
    /// The position after this part, unless it is the last one.
    pub(super) next: Option<u64>,
}

/// A write on the condition that the key has the head `from`, or does not exist.
#[derive(Serialize, Deserialize)]
pub(super) struct Swap {
    pub(super) key: Key,
    pub(super) from: Option<Head>,
    pub(super) to: Head,
    pub(super) contents: String,
}

/// The result of a [`Swap`].
#[derive(Serialize, Deserialize)]
pub(super) enum Renamed {
    Yes,
    /// The helper has sent no rename.
    No,
    /// The server has refused the rename. It also does that if the kernel repeats a rename whose reply was lost.
    Maybe,
}

/// What `dlock doctor` needs to know of the directory.
#[derive(Serialize, Deserialize)]
pub(super) struct Facts {
    pub(super) file_system: FileSystem,
    /// The line in `/proc/self/mountinfo`.
    pub(super) mount: Option<String>,
    pub(super) rights: Rights,
    pub(super) space: Space,
    /// A file of a `file:` store, if there is one.
    pub(super) lock_file: Option<String>,
    /// The entries that the group of a shared directory cannot use.
    pub(super) unshared: Vec<String>,
}
