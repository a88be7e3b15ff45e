//! Reads the line `DLOCK_HOSTS=GROUP NUMBER` of a crontab, and computes the checksum by which its hosts are compared.

use super::variables::{HOSTS, OPTIONS};
use crate::config::CRON_TZ;
use crate::crontab::{Entry, Remark, Variable};
use crate::job::programs;
use crate::model::Key;

/// What a crontab says about the hosts that run it.
pub(super) struct HostsLine {
    pub(super) group: Key,
    pub(super) minimum: u32,
    pub(super) checksum: u16,
}

impl HostsLine {
    /// Returns `None` if the file has no such line. An invalid line only adds a warning, because version 0.6.0 accepts it.
    pub(super) fn read(entries: &[Entry], variables: &[Variable], warnings: &mut Vec<Remark>) -> Option<Self> {
        let mut lines = variables.iter().filter(|variable| variable.name == HOSTS);
        let last = lines.next_back()?;
        let repeated = format!("{HOSTS} holds for the whole file, so only line {} counts; remove this one", last.line);
        warnings.extend(lines.map(|variable| Remark::new(variable.line, repeated.clone())));
        let value = last.value.to_string_lossy();
        let found = match value.split_whitespace().collect::<Vec<_>>()[..] {
            [] => return None,
            [group, number] if !group.contains(['%', '$', '*']) => {
                Key::parse(group).ok().zip(number.parse().ok().filter(|number| *number > 0))
            }
            _ => None,
        };
        let Some((group, minimum)) = found else {
            let message = format!(
                "dlock ignores this line, so no alarm comes for a missing host; write only a name and a number of at least 1, as in \
                 '{HOSTS}=shop 3'"
            );
            warnings.push(Remark::new(last.line, message));
            return None;
        };
        Some(Self { group, minimum, checksum: checksum(entries, variables) })
    }
}

/// Returns a checksum of the jobs with their options and zones. Their order, comments and other variables do not count.
fn checksum(entries: &[Entry], variables: &[Variable]) -> u16 {
    let describe = |entry: &Entry| {
        let value_of = |name: &str| {
            let variable = variables.iter().rfind(|variable| variable.name == name && variable.line < entry.line);
            variable.map_or_default(|variable| variable.value.to_string_lossy())
        };
        let (words, command) = (entry.words.join("\0"), entry.command.to_string_lossy());
        [
            &words,
            entry.schedule.as_deref().unwrap_or_default(),
            command.trim_end(),
            &value_of(OPTIONS),
            &value_of(CRON_TZ),
            "",
        ]
        .join("\n")
    };
    let mut jobs: Vec<String> = entries.iter().map(describe).collect();
    jobs.sort_unstable();
    programs::checksum_of(&[&jobs.concat()]).unwrap_or_default()
}
