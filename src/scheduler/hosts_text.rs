//! Writes the text of an alarm or a recovery about a group of hosts.

use std::cmp::Reverse;

use super::alarm_text::Text;
use super::variables::HOSTS;
use crate::job::{HostGroup, HostState, HostsMessageKind, SHORTAGE_GRACE};
use crate::view::host_groups::headcount;
use crate::view::messages::{self, MAX_NAMES};

/// Returns which hosts the `group` has, which are gone, and what to do.
pub(super) fn of(group: &HostGroup, kind: HostsMessageKind) -> Text {
    let name = &group.name;
    let hosts = Vec::from_iter(group.hosts());
    let more = if hosts.len() > MAX_NAMES { ", and more" } else { "" };
    let live = format!("Hosts that run dlock cron: {}{more}", hosts[..hosts.len().min(MAX_NAMES)].join(", "));
    if kind == HostsMessageKind::Recovery {
        let summary = format!("'{name}' has enough hosts again");
        return Text::new(&summary, &format!("{summary}: {}.\n{live}", headcount(group)));
    }
    let span = messages::span(SHORTAGE_GRACE);
    let mut lines = vec![format!("'{name}' has had too few hosts for at least {span}: {}.", headcount(group)), live];
    // The history also has the hosts that rollouts have replaced, so only the last ones to leave are of interest.
    let mut ended: Vec<_> = group.gone.iter().filter(|entry| entry.state == HostState::Ended).collect();
    ended.sort_by_key(|entry| Reverse(entry.last_report));
    ended.truncate(group.minimum.saturating_sub(hosts.len()));
    let mut gone: Vec<_> = group.silent().chain(ended).collect();
    gone.sort_by_key(|entry| Reverse(entry.last_report));
    for entry in gone {
        let (host, at) = (&entry.info.host, messages::local_time(entry.last_report));
        lines.push(match entry.state {
            HostState::Silent => format!("{host} has been silent since {at}."),
            _ => format!("{host} has left the group at {at}."),
        });
    }
    if kind == HostsMessageKind::Reminder {
        lines.push("This is a reminder. The next one comes in a week.".into());
    }
    lines.push(format!("Start dlock cron on each missing host, or lower the number in {HOSTS} on all hosts."));
    let word = messages::quote(name.as_str());
    lines.push(format!("To list the hosts, with DLOCK_STORE as for the crontab: dlock hosts {word}"));
    let still = if kind == HostsMessageKind::Reminder { "still " } else { "" };
    Text::new(&format!("'{name}' {still}has only {}", headcount(group)), &lines.join("\n"))
}
