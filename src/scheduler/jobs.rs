//! The jobs of a crontab, as the loop and its children use them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::mem;

use super::hosts_line::HostsLine;
use super::job_options::{JobOptions, Purpose};
use super::variables::ALARM;
use crate::config::Overrides;
use crate::config::settings::Settings;
use crate::crontab::{Variable, variables_above};
use crate::job::{AlarmRule, Line, Rule, Timetable};
use crate::model::Key;

/// The jobs of a crontab, with their store.
pub(super) struct Jobs {
    pub(super) settings: Settings,
    pub(super) overrides: Overrides,
    pub(super) all: Vec<Job>,
    pub(super) variables: Vec<Variable>,
    pub(super) hosts: Option<HostsLine>,
    /// The last version of the file that had jobs, if this one has none.
    pub(super) former: Option<Box<Self>>,
}

/// A job of a crontab.
pub(super) struct Job {
    pub(super) key: Key,
    /// Whether its name has `%H`, so that each host has a job of its own.
    pub(super) is_per_host: bool,
    /// The keys of `--also`.
    pub(super) also: Vec<Key>,
    /// The number of its line.
    pub(super) number: usize,
    pub(super) options: JobOptions,
    /// The shell, `-c` and the text.
    pub(super) command: [OsString; 3],
    /// The file of `--report`.
    pub(super) report: Option<OsString>,
    /// The name of the zone, unless that is the local one.
    pub(super) zone: Option<String>,
    pub(super) line: Line,
    pub(super) alarm: Option<JobAlarm>,
}

/// What the loop does if a job is overdue. The commands are texts for the job's shell.
pub(super) struct JobAlarm {
    pub(super) command: OsString,
    pub(super) recovery: Option<OsString>,
    pub(super) rule: AlarmRule,
}

/// Returns the names of the jobs for each alarm command, or for each recovery command.
pub(super) fn by_notifier<'a>(jobs: impl Iterator<Item = &'a Job>, is_recovery: bool) -> BTreeMap<&'a OsStr, Vec<Key>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (job, command) in jobs.filter_map(|job| Some((job, job.notifier(is_recovery)?))) {
        groups.entry(command).or_default().push(job.key.clone());
    }
    groups
}

impl Jobs {
    /// Takes the jobs of a `new` version of the file.
    pub(super) fn replace(&mut self, new: Self) {
        let mut old = mem::replace(self, new);
        if self.all.is_empty() {
            self.former = old.former.take().or_else(|| Some(Box::new(old)));
        }
    }

    /// Returns the jobs whose commands send alarms. While all are commented out, the former ones tell of a broken file.
    pub(super) fn for_alarms(&self) -> &Self {
        self.former.as_deref().unwrap_or(self)
    }

    /// Returns the names of the selected jobs, in groups whose alarms reach the same people.
    ///
    /// Such jobs have the same command, the same `MAILTO`, and the same values of the variables that the command names.
    pub(super) fn by_audience(&self, is_selected: impl Fn(&Job) -> bool) -> Vec<Vec<Key>> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for job in self.all.iter().filter(|job| is_selected(job)) {
            let Some(command) = job.notifier(false).map(OsStr::to_string_lossy) else { continue };
            let words: Vec<&str> = command.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').collect();
            let mut variables = self.variables_of(job);
            variables.retain(|name, _| [ALARM, "MAILTO"].contains(name) || words.contains(name));
            groups.entry(variables).or_default().push(job.key.clone());
        }
        groups.into_values().collect()
    }

    /// Returns the number of the line that sets the variable with this `name` for a job.
    pub(super) fn line_of(&self, name: &str, job: &Job) -> Option<usize> {
        Some(self.variables.iter().rfind(|variable| variable.name == name && variable.line < job.number)?.line)
    }

    /// Returns the variables of the file that hold for a job.
    pub(super) fn variables_of<'a>(&'a self, job: &'a Job) -> BTreeMap<&'a str, &'a OsStr> {
        let mut variables = variables_above(&self.variables, job.number);
        // As under cron, the job does not get the login shell of a service, which is often nologin.
        variables.insert("SHELL", &job.command[0]);
        variables
    }
}

impl Job {
    /// Returns the arguments of a run, beginning with `run`.
    pub(super) fn arguments(&self, purpose: Purpose) -> Vec<OsString> {
        self.options.arguments(&self.key, &self.command, purpose)
    }

    /// Returns whether it has `--overlap`.
    pub(super) const fn overlaps(&self) -> bool {
        self.options.overlaps
    }

    /// Returns the text that its shell gets.
    pub(super) fn script(&self) -> Cow<'_, str> {
        self.command[2].to_string_lossy()
    }

    /// Returns its recovery command, or else its alarm command.
    pub(super) fn notifier(&self, is_recovery: bool) -> Option<&OsStr> {
        let alarm = self.alarm.as_ref()?;
        if is_recovery { alarm.recovery.as_deref() } else { Some(&alarm.command) }
    }

    pub(super) fn alarm_rule(&self) -> Option<AlarmRule> {
        self.alarm.as_ref().map(|alarm| alarm.rule)
    }

    /// Returns its own key, and those of `--also`.
    pub(super) fn keys(&self) -> Vec<Key> {
        self.also.iter().chain([&self.key]).cloned().collect()
    }

    /// Returns whether the job needs a key of another job.
    pub(super) fn competes_with(&self, other: &Self) -> bool {
        let has_key = |key: &Key| *key == other.key || other.also.contains(key);
        self.key != other.key && (has_key(&self.key) || self.also.iter().any(has_key))
    }

    pub(super) fn timetable(&self) -> &Timetable {
        match &self.line.rule {
            Rule::Scheduled(timetable) => timetable,
            Rule::Within(_) => unreachable!("each job of a crontab has a schedule"),
        }
    }
}
