//! Who holds a key, waits for it or unlocks it.

use std::fmt;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::fields::{Unknown, is_present, or_missing, sorted};
use super::{HostReport, Key, Terms};

/// The process and the user that hold a key or wait for it, and the terms of their request.
///
/// The arguments of the command are not part of it, because they may contain secrets. The fields after `process` are in the
/// order of their stored names, in which all versions write them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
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
    /// The main key and the number of a build, in its request for a further key of `--also`.
    #[serde(default, deserialize_with = "or_missing", skip_serializing_if = "Option::is_none")]
    pub build_of: Option<(Key, u64)>,
    /// The further key that a run did not get, in its trace at its own key.
    #[serde(default, deserialize_with = "or_missing", skip_serializing_if = "Option::is_none")]
    pub busy_key: Option<Key>,
    /// Whether a user takes a key out of pauses that go on for other keys.
    #[serde(rename = "exemption", default, deserialize_with = "is_present", skip_serializing_if = "Not::not")]
    pub is_exemption: bool,
    /// The report of a loop, in its request for the key of its group.
    #[serde(default, deserialize_with = "or_missing", serialize_with = "sorted")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_report: Option<Box<HostReport>>,
    /// The key of the job, in the request of a scheduled run for a further key of `--also`.
    #[serde(default, deserialize_with = "or_missing", skip_serializing_if = "Option::is_none")]
    pub job_of: Option<Key>,
    /// Whether a keeper makes the request, for the process of `dlock acquire --while`.
    #[serde(rename = "keeper", default, deserialize_with = "is_present", skip_serializing_if = "Not::not")]
    pub has_keeper: bool,
    /// The processes of a keeper's request.
    #[serde(default, deserialize_with = "or_missing", serialize_with = "sorted")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keeper_processes: Option<Box<KeeperProcesses>>,
    /// The key that a run with `--also` requests after this one.
    #[serde(default, deserialize_with = "or_missing", skip_serializing_if = "Option::is_none")]
    pub next_key: Option<Key>,
    /// A checksum of the programs of a crontab's job, with their paths. Version 0.6.0 has none.
    #[serde(default, deserialize_with = "or_missing", skip_serializing_if = "Option::is_none")]
    pub paths: Option<u16>,
    /// Whether the key is only a resource for the request: a script acquires it, or a run needs it for `--also`.
    #[serde(rename = "resource", default, deserialize_with = "is_present", skip_serializing_if = "Not::not")]
    pub is_resource: bool,
    /// Whether the request is that of a scheduled run for the key of its job.
    #[serde(rename = "scheduled", default, deserialize_with = "is_present", skip_serializing_if = "Not::not")]
    pub is_scheduled: bool,
    /// What the request demands besides its mode.
    #[serde(default, deserialize_with = "or_missing", serialize_with = "sorted")]
    #[serde(skip_serializing_if = "Terms::is_empty")]
    pub terms: Terms,
    /// Whether this is an entry in the list of pauses that may not have reached all its keys.
    #[serde(rename = "unfinished", default, deserialize_with = "is_present", skip_serializing_if = "Not::not")]
    pub is_unfinished_pause: bool,
    /// The fields of newer versions of dlock.
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// A keeper and the process that it guards, each as the text of its `ProcessIdentity`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeeperProcesses {
    pub(crate) keeper: String,
    pub(crate) guarded: String,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

/// The build that a request belongs to.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Build {
    /// The key for which the number counts, if that is not the requested one.
    pub(crate) main: Option<Key>,
    pub(crate) number: u64,
}

impl OwnerInfo {
    /// Returns the build of the request, if it has a number.
    pub(crate) fn build(&self) -> Option<Build> {
        match &self.build_of {
            Some((main, number)) => Some(Build { main: Some(main.clone()), number: *number }),
            None => Some(Build { main: None, number: self.terms.sequence? }),
        }
    }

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
