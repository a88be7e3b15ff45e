//! Describes the groups of hosts that run a crontab, for all views.

use super::key_filter::KeyFilter;
use super::messages;
use crate::job::HostGroup;
use crate::model::{Record, Timestamp};

/// Returns the group of a record, if a `filter` would select a key with the name of that group.
pub(crate) fn selected(record: &Record, filter: &KeyFilter, now: Timestamp) -> Option<HostGroup> {
    HostGroup::of(record, now).filter(|group| filter.includes(&group.name))
}

/// Returns the number of live hosts with their minimum, say `2 of 3 hosts`.
pub(crate) fn headcount(group: &HostGroup) -> String {
    let hosts = group.hosts().len();
    if hosts > group.minimum {
        format!("{hosts} hosts for a minimum of {}", group.minimum)
    } else {
        format!("{hosts} of {}", messages::count(group.minimum as u64, "host"))
    }
}
