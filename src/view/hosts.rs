//! Describes the groups of hosts that run a crontab, for all views.

use std::time::Duration;

use serde_json::{Value, json};

use super::json::time;
use super::key_filter::KeyFilter;
use super::messages;
use crate::job::{HostEntry, HostGroup, HostState};
use crate::model::{HostReport, Record, Timestamp};
use crate::output::{self, Column, Narrowing, Stream, Table, Terminal};

const COLUMNS: [Column; 6] = [
    Column::elastic("HOST"),
    Column::fixed("STATE"),
    Column::elastic("VERSION"),
    Column::fixed("STARTED"),
    Column::fixed("LAST REPORT"),
    Column::fixed("JOBS"),
];

const NARROWING: [Narrowing; 3] =
    [Narrowing::Drop("STARTED"), Narrowing::Drop("VERSION"), Narrowing::Drop("LAST REPORT")];

/// Returns a line about a group, and the table of its loops and its silent hosts.
pub(crate) fn draw(group: &HostGroup) -> String {
    let warning = if group.is_short() { "only " } else { "" };
    let heading = output::escape(&format!("'{}' has {warning}{}", group.name, headcount(group))) + "\n";
    if group.loops.is_empty() && group.silent().next().is_none() {
        return heading;
    }
    let mut table = Table::new(&COLUMNS).narrowed_by(&NARROWING);
    for entry @ HostEntry { info, report, state, last_report } in group.loops.iter().chain(group.silent()) {
        let is_live = *state != HostState::Silent;
        let mark = if is_live && group.differs(entry) { " differs" } else { "" };
        let has_other_minimum = is_live && report.minimum as usize != group.minimum;
        let minimum = if has_other_minimum { format!(", minimum {}", report.minimum) } else { String::new() };
        table.push([
            info.host.clone(),
            word(*state).into(),
            report.version.clone(),
            messages::local_time(report.since),
            format!("{} ago", messages::span(Duration::from_secs(group.now.since(*last_report).as_secs()))),
            format!("{:04x}{mark}{minimum}", report.checksum),
        ]);
    }
    heading + &table.render(Terminal::of(Stream::Stdout))
}

const fn word(state: HostState) -> &'static str {
    match state {
        HostState::Running => "running",
        HostState::Broken => "broken",
        HostState::Ending => "ending",
        HostState::Late => "late",
        HostState::Silent => "silent",
        HostState::Ended => "ended",
    }
}

pub(crate) fn group_json(group: &HostGroup) -> Value {
    let entry_json = |entry @ HostEntry { info, report, state, last_report }: &HostEntry| {
        json!({
            "host": info.host,
            "pid": info.pid,
            "user": info.user,
            "state": word(*state),
            "version": report.version,
            "started": time(report.since),
            "last_report": time(*last_report),
            "minimum": report.minimum,
            "checksum": format!("{:04x}", report.checksum),
            "differs": *state != HostState::Silent && group.differs(entry),
            "broken": report.is_broken,
            "ending": report.is_ending,
        })
    };
    json!({
        "group": group.name.as_str(),
        "hosts": group.hosts().len(),
        "minimum": group.minimum,
        "loops": group.loops.iter().map(entry_json).collect::<Vec<_>>(),
        "silent": group.silent().map(entry_json).collect::<Vec<_>>(),
    })
}

// Describes the groups of hosts that run a crontab, for all views.

/// Returns the group of a record, if a `filter` would select a key with the name of that group.
pub(crate) fn selected(record: &Record, filter: &KeyFilter, now: Timestamp) -> Option<HostGroup> {
    HostGroup::of(record, now)
        .filter(|group| group.name.as_str() != HostReport::NO_GROUP && filter.includes(&group.name))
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
