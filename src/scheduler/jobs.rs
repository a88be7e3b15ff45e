//! The jobs of a crontab with their options and variables, as the loop and its children use them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::mem;
use std::time::Duration;

use crate::cli::args::{self, LogFormat};
use crate::cli::parser::GivenOption;
use crate::config::settings::Settings;
use crate::config::{self, CRON_TZ, Overrides};
use crate::crontab::{Entry, Remark, Variable, variables_above};
use crate::job::{AlarmRule, Line, Rule, Timetable, Zone, programs};
use crate::model::Key;

/// The jobs of a crontab, with their store.
#[derive(Clone)]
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
#[derive(Clone)]
pub(super) struct Job {
    pub(super) key: Key,
    /// Its name as the file has it, if that has `%H`. Each host then has a job of its own.
    pub(super) per_host: Option<String>,
    /// The keys of `--also`.
    pub(super) also: Vec<Key>,
    /// The number of its line.
    pub(super) number: usize,
    pub(super) options: JobOptions,
    /// The shell, `-c` and the text.
    pub(super) command: [OsString; 3],
    /// The file of `--report`.
    pub(super) report: Option<OsString>,
    /// The zone of this host, if the file names none for the line. The calendar of the line may have the zone of another host.
    pub(super) own_zone: Option<Zone>,
    /// The name that `CRON_TZ` or the config file has for the zone.
    pub(super) zone: Option<String>,
    pub(super) line: Line,
    /// How long an alarm waits for the success of an attempt that has expired.
    pub(super) late_success_wait: Duration,
    pub(super) store_timeout: Duration,
    pub(super) alarm: Option<JobAlarm>,
}

/// What the loop does if a job is overdue. The commands are texts for the job's shell.
#[derive(Clone)]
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

    /// Returns the zone of another host, if the job follows that.
    pub(super) fn followed_zone(&self) -> Option<Zone> {
        let calendar = &self.timetable().calendar;
        (self.own_zone.as_ref()?.name != calendar.zone()).then(|| calendar.clone().into_zone())
    }

    /// Moves the times of the job to another zone, or with `None` back to that of this host.
    pub(super) fn follow(&mut self, zone: Option<Zone>) {
        if let Rule::Scheduled(timetable) = &mut self.line.rule {
            timetable.calendar = timetable.calendar.clone().with(None, zone.or_else(|| self.own_zone.clone()));
        }
    }

    /// Returns the checksum by which a report names the job, if each host has its own, and it has an alarm.
    pub(super) fn checksum_in_report(&self) -> Option<u32> {
        self.alarm.as_ref().and(self.per_host.as_ref()).map(|name| crc32fast::hash(name.as_bytes()))
    }

    /// Returns for how long a run of the loop may take until its command starts.
    pub(super) fn time_to_start(&self) -> Duration {
        let wait = if self.options.replaces { WAIT_TO_REPLACE } else { Duration::ZERO };
        self.store_timeout.saturating_mul(2).saturating_add(TIME_FOR_REQUESTS + wait)
    }

    pub(super) fn timetable(&self) -> &Timetable {
        match &self.line.rule {
            Rule::Scheduled(timetable) => timetable,
            Rule::Within(_) => unreachable!("each job of a crontab has a schedule"),
        }
    }
}

// The options of a job, and the arguments of `dlock run` that follow from them.

/// How long a run with `--replace` waits for the holders that it has asked to end. The next minute has a new run.
const WAIT_TO_REPLACE: Duration = Duration::from_secs(45);

/// How long the requests of a run may take together on a slow store, without their retries.
const TIME_FOR_REQUESTS: Duration = Duration::from_secs(60);

/// The options of a job, with their values as the user has typed them.
#[derive(Clone)]
pub(super) struct JobOptions {
    schedule: String,
    attempts: String,
    start_within: Option<String>,
    retry_after: String,
    pub(super) store_timeout: Option<String>,
    pub(super) replaces: bool,
    /// `dlock run` lacks these three options.
    pub(super) overlaps: bool,
    pub(super) grace: Option<String>,
    pub(super) alarm_after: Option<String>,
    /// The options that `dlock cron` only passes on.
    others: Vec<GivenOption>,
}

/// What the arguments of a run are for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// dlock only checks the line of the job.
    Check,
    /// A loop with these options starts the job.
    Loop(&'a args::Global),
    /// A user starts the job with `--run`.
    ByHand,
}

impl JobOptions {
    /// Returns the `given` options, with the defaults that make a job behave much as under cron.
    pub(super) fn new(schedule: &str, given: Vec<GivenOption>, global: &args::Global) -> Result<Self, String> {
        let mut options = Self {
            schedule: schedule.into(),
            attempts: "1".into(),
            start_within: None,
            retry_after: "1m".into(),
            store_timeout: global.store_timeout.clone(),
            replaces: false,
            overlaps: false,
            grace: None,
            alarm_after: None,
            others: Vec::new(),
        };
        for GivenOption { name, value } in given {
            match (name, value) {
                ("attempts", Some(value)) => options.attempts = value,
                ("start-within", value) => options.start_within = value,
                ("retry-after", Some(value)) => options.retry_after = value,
                ("store-timeout", value) => options.store_timeout = value,
                ("replace", _) => options.replaces = true,
                ("overlap", _) => options.overlaps = true,
                ("grace", value) => options.grace = value,
                ("alarm-after", value) => options.alarm_after = value,
                (name, value) => options.others.push(GivenOption { name, value }),
            }
        }
        if options.overlaps && options.replaces {
            return Err("'--overlap' lets the last run go on, and '--replace' stops it; give only one of them".into());
        }
        if options.overlaps && options.others.iter().any(|option| option.name == "also") {
            return Err(
                "with '--overlap', the command would go on without the keys of '--also'; give only one of them".into(),
            );
        }
        let has_retries = options.attempts.parse() != Ok(1_u32);
        if !has_retries && options.start_within.is_none() {
            options.start_within = Some("10m".into());
        }
        if let Some(timeout) = &options.store_timeout {
            config::positive_duration("--store-timeout", timeout)?;
        }
        Ok(options)
    }

    /// Returns the arguments of a run, beginning with `run`.
    pub(super) fn arguments(&self, key: &Key, command: &[OsString], purpose: Purpose) -> Vec<OsString> {
        let mut words = vec!["run".into(), key.as_str().into(), format!("--schedule={}", self.schedule)];
        words.extend(self.others.iter().map(GivenOption::word));
        if self.replaces {
            words.push("--replace".into());
        }
        // A daemon that the command has started would run on for ever, and each deploy would wait for it.
        if self.overlaps && self.others.iter().all(|option| option.name != "wait-for-background") {
            words.push("--close".into());
        }
        words.push(format!("--attempts={}", self.attempts));
        if let Some(window) = &self.start_within {
            words.push(format!("--start-within={window}"));
        }
        words.push(format!("--retry-after={}", self.retry_after));
        if let Some(timeout) = &self.store_timeout {
            words.push(format!("--store-timeout={timeout}"));
        }
        match purpose {
            Purpose::Check => {}
            Purpose::Loop(global) => {
                words.push("--cron".into());
                if self.replaces {
                    words.push(format!("--wait={}s", WAIT_TO_REPLACE.as_secs()));
                }
                if global.verbose {
                    words.push("--verbose".into());
                }
                if global.log_format == Some(LogFormat::Json) {
                    words.push("--log-format=json".into());
                }
            }
            Purpose::ByHand => words.push("--catch-up".into()),
        }
        words.push("--".into());
        words.into_iter().map(OsString::from).chain(command.iter().cloned()).collect()
    }
}

// The names of the variables that dlock reads from a crontab, besides those of the store.

/// The default options for the jobs below it.
pub(super) const OPTIONS: &str = "DLOCK_OPTIONS";

/// The alarm command for the jobs below it.
pub(super) const ALARM: &str = "DLOCK_ALARM";

/// The command for the end of their alarms.
pub(super) const RECOVERY: &str = "DLOCK_RECOVERY";

/// The group of the hosts that run the file, and their minimum number.
pub(super) const HOSTS: &str = "DLOCK_HOSTS";

/// The variables of `dlock run` that may differ from job to job.
pub(super) const OF_JOB: [&str; 2] = ["DLOCK_NOTE", "DLOCK_OWNER"];

// Reads the line `DLOCK_HOSTS=GROUP NUMBER` of a crontab, and computes the checksum by which its hosts are compared.

/// What a crontab says about the hosts that run it.
#[derive(Clone)]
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
