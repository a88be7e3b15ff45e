//! Finds the loops that have fallen silent with jobs of their own. No other host runs a job with `%H` in its name, or watches it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::{EventKind, Fence, HostReport, OwnerInfo, Record, Timestamp};

/// For how long a silent loop is news. A store keeps the note of its alarm for longer than that.
const MAX_AGE: Duration = Duration::from_hours(7 * 24);

/// For how long a loop must have had its own entry.
const PRESENCE: Duration = Duration::from_mins(10);

/// How long the other loops get for their reports after an outage. A loop whose login was refused tries it every 16 minutes.
const TIME_TO_RETURN: Duration = Duration::from_mins(25);

/// For how long the alarm waits while the group has too few hosts. The alarm for the group comes within that time.
const TIME_FOR_GROUP: Duration = Duration::from_mins(90);

/// A loop whose entry has expired.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SilentLoop {
    pub(crate) host: String,
    /// When the loop has started.
    pub(crate) started: Timestamp,
    pub(crate) last_report: Timestamp,
    /// Those of its [`HostReport::own_jobs`] that no later loop on its host has had.
    pub(crate) jobs: Vec<u32>,
}

/// What a loop knows about its group.
#[derive(Clone, Copy)]
pub(crate) struct Witness {
    pub(crate) now: Timestamp,
    /// Since when the loop has had its own entry.
    pub(crate) present_since: Timestamp,
    /// Since when it has had no outage.
    pub(crate) working_since: Timestamp,
    /// Whether the group has too few hosts, and when it had its last alarm for that.
    pub(crate) is_short: bool,
    pub(crate) last_alarm: Timestamp,
}

impl SilentLoop {
    /// Returns the silent loops in the `record` of a group.
    pub(crate) fn find(record: &Record, now: Timestamp) -> Vec<Self> {
        let present = record.holders.iter().map(|holder| (Fence(u64::MAX), &holder.info));
        let entries: Vec<(Fence, &OwnerInfo)> =
            record.events.iter().map(|it| (it.fence, &it.info)).chain(present).collect();
        let mut all = Vec::new();
        for end in record.events.iter().filter(|end| end.kind == EventKind::Expired && now.since(end.at) < MAX_AGE) {
            let Some(report) = &end.info.host_report else { continue };
            let mut jobs = report.own_jobs.clone();
            for (_, later) in entries.iter().filter(|(fence, info)| *fence > end.fence && info.host == end.info.host) {
                jobs.retain(|job| later.host_report.as_ref().is_none_or(|report| !report.own_jobs.contains(job)));
            }
            if !jobs.is_empty() {
                let last_report = end.at.before(HostReport::TTL);
                all.push(Self { host: end.info.host.clone(), started: report.since, last_report, jobs });
            }
        }
        all
    }

    /// Returns whether a `witness` has to send the alarm for this loop now.
    pub(crate) fn needs_alarm(&self, witness: Witness) -> bool {
        let Witness { now, present_since, working_since, is_short, last_alarm } = witness;
        if self.last_report < working_since && now.since(working_since) < TIME_TO_RETURN {
            return false;
        }
        let expired_at = self.last_report.after(HostReport::TTL);
        let awaits_group = is_short && now.since(expired_at.max(present_since)) < TIME_FOR_GROUP;
        now.since(present_since) >= PRESENCE && last_alarm < expired_at && !awaits_group
    }
}
