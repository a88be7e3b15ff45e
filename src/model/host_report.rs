//! What a loop of `dlock cron` tells the store about itself. It is a part of the loop's lease on the key of its group.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::{Key, Timestamp};

/// The report of one loop.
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
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

impl HostReport {
    /// The time between two reports of a loop.
    pub(crate) const INTERVAL: Duration = Duration::from_mins(5);

    /// How long the entry of a loop outlasts its last report.
    pub(crate) const TTL: Duration = Duration::from_mins(15);
}
