//! Who holds a key, waits for it or unlocks it, and on which terms.

use std::fmt;
use std::ops::Not;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::fields::{Unknown, is_present, or_missing, sorted};
use super::{Fence, Key, LevelId, Occurrence, Timestamp};

/// How the terms begin in JSON. Quotes in strings are escaped, so no text of a user looks like this.
pub(super) const TERMS_START: &str = r#""terms":{"#;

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
    /// The attempt whose command has this side lease.
    #[serde(default, deserialize_with = "or_missing", serialize_with = "sorted")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs_on: Option<Box<RunsOn>>,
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

/// An attempt of a job with `--overlap`, whose command goes on without the key of that job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunsOn {
    pub(crate) job: Key,
    /// The fence that the attempt had there.
    pub(crate) attempt: Fence,
    #[serde(flatten)]
    pub(crate) occurrence: Occurrence,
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

    /// Returns the key of the job, if this is the request of a scheduled run for `key`.
    pub(crate) fn job<'a>(&'a self, key: &'a Key) -> Option<&'a Key> {
        if self.is_scheduled { Some(key) } else { self.job_of.as_ref() }
    }

    /// Returns a copy for the past of a key. The identity of a process matters only as long as it runs.
    pub(super) fn without_process(&self) -> Self {
        Self { process: None, ..self.clone() }
    }

    /// Returns the process and the user with their note, if they left one.
    pub(crate) fn with_note(&self) -> String {
        self.note.as_ref().map_or_else(|| self.to_string(), |note| format!("{self} '{note}'"))
    }

    /// Returns whether both describe one process. Containers repeat host names and process ids, so the programs count, too.
    pub(crate) fn is_same_process(&self, other: &Self) -> bool {
        self.host == other.host && self.pid == other.pid && self.program == other.program
    }

    /// Returns whether the request is that of a run for its own key. Only such runs make a key a job.
    pub(crate) fn is_of_run(&self) -> bool {
        self.program.is_some() && !self.is_resource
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

/// What a request demands besides its mode: its build number, the name of its owner, and its rights in the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a stored field")]
pub struct Terms {
    /// The number of the build. A request is refused if a higher one waits for the key, or has got it.
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "write_digits",
        deserialize_with = "read_digits"
    )]
    pub(crate) sequence: Option<u64>,
    /// Whether the build still needs another key. Its number then counts only from a re-entry without this term.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) tentative: bool,
    /// The name of the owner. No two holders of a key have the same one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<String>,
    /// The ttl in milliseconds of a lease that belongs to its owner, and not to one run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_ms: Option<u64>,
    /// Whether the request queues ahead of all that lack this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) first: bool,
    /// Whether the request passes a pause, and the waiters that the pause keeps out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ignore_pause: bool,
    /// Whether the request goes first in the queue, and asks the holders to stop. It has `first`, too, for older versions.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) replace: bool,
    /// Whether it replaces only the holders and the waiters of its own job; see [`OwnerInfo::job`].
    #[serde(rename = "own_job", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) replaces_own_job: bool,
    /// The time from which holders are not replaced; see [`Record::is_for_time_before`](super::Record::is_for_time_before).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) spares_since: Option<Timestamp>,
    /// Whether the request is that of a nested run, which takes turns with the runs that are not around it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) nested: bool,
    /// The levels around a nested run. It enters the lease of an owner only while one of them is there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) inside: Vec<LevelId>,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

impl Terms {
    /// Returns whether the request has no terms, not even those of a newer version.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the ttl of a lease that belongs to its owner.
    pub(crate) fn ttl(&self) -> Option<Duration> {
        self.ttl_ms.map(Duration::from_millis)
    }

    /// Returns the build number that counts for the key once the request is granted.
    pub(crate) fn counted_sequence(&self) -> Option<u64> {
        self.sequence.filter(|_| !self.tentative)
    }

    /// Returns whether a re-entry with these terms is that of a run into the lease of its owner.
    pub(crate) const fn is_step(&self) -> bool {
        self.owner.is_some() && self.ttl_ms.is_none()
    }

    /// Returns whether a re-entry with these terms starts a command.
    pub(crate) const fn is_inner_run(&self) -> bool {
        self.nested || self.is_step()
    }

    /// Returns the rank of a waiter while the key is paused. A lower rank stands further ahead.
    pub(super) const fn rank_in_pause(&self) -> u8 {
        match (self.ignore_pause, self.first) {
            (true, true) => 0,
            (true, false) => 1,
            (false, _) => 2,
        }
    }
}

/// Writes a number as text, since the script of Redis would round it.
#[expect(clippy::ref_option, reason = "serde passes a reference")]
fn write_digits<S: Serializer>(number: &Option<u64>, serializer: S) -> Result<S::Ok, S::Error> {
    number.map(|number| number.to_string()).serialize(serializer)
}

fn read_digits<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    String::deserialize(deserializer)?.parse().map(Some).map_err(de::Error::custom)
}

/// What a loop of `dlock cron` tells the store about itself, in its lease on the key of its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    pub(crate) group: Key,
    /// How many hosts the group must have.
    pub(crate) minimum: u32,
    pub(crate) version: String,
    /// When the loop has started, by the clock of its host.
    pub(crate) since: Timestamp,
    /// The checksum of the jobs that it has loaded.
    pub(crate) checksum: u16,
    /// Whether it cannot load its present file.
    pub(crate) is_broken: bool,
    /// Whether it only waits for its running jobs.
    pub(crate) is_ending: bool,
    /// The checksums of the names that have `%H`, before that is replaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) own_jobs: Vec<u32>,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

impl HostReport {
    /// The time between two reports of a loop.
    pub(crate) const INTERVAL: Duration = Duration::from_mins(5);

    /// How long the entry of a loop outlasts its last report.
    pub(crate) const TTL: Duration = Duration::from_mins(15);

    /// The group of all loops that have jobs of their own, but no `DLOCK_HOSTS`. No crontab can give a group this name.
    pub(crate) const NO_GROUP: &str = "%H";
}
