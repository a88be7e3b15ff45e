//! Turns the lines of a crontab into lines of `dlock run`, and checks them as that verb would.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use super::file::CrontabFile;
use super::hosts_line::HostsLine;
use super::job_options::{JobOptions, Purpose};
use super::slips::{self, Slips};
use super::variables::{ALARM, OPTIONS, RECOVERY};
use crate::cli::args;
use crate::cli::parser::{GivenOption, JobParser};
use crate::command::run::Search;
use crate::command::view::job_state;
use crate::config::settings::Settings;
use crate::config::{self, CRON_TZ, Overrides, RunOptions};
use crate::crontab::{self, Crontab, Entry, Remark, Variable};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::{AlarmRule, Line, MARGIN, OnBusy, Rule, Timetable, programs};
use crate::model::Key;
use crate::output::{self, Level};

/// The most bytes in the variables of one job. They reach its command in two messages of limited size.
const MAX_VARIABLES: usize = 16 << 10;

/// What each variable adds to that besides its name and its value.
const VARIABLE_OVERHEAD: usize = 8;

/// The jobs of a crontab, with their store.
pub(super) struct Jobs {
    pub(super) settings: Settings,
    pub(super) overrides: Overrides,
    pub(super) all: Vec<Job>,
    pub(super) variables: Vec<Variable>,
    pub(super) hosts: Option<HostsLine>,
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
    options: JobOptions,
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
    command: OsString,
    recovery: Option<OsString>,
    pub(super) rule: AlarmRule,
}

/// What a crontab has turned out to be. Errors and warnings are in the order of their lines.
pub(super) struct Reading {
    /// The jobs without an error, or `None` if the store is not known.
    pub(super) jobs: Option<Jobs>,
    pub(super) errors: Vec<Remark>,
    pub(super) warnings: Vec<Remark>,
    /// Whether the file names another store than the loaded jobs have. That is one of its errors.
    pub(super) has_other_store: bool,
}

/// The state of the file at one line.
struct Reader<'a> {
    global: &'a args::Global,
    settings: Settings,
    parser: JobParser,
    host: String,
    variables: BTreeMap<&'a str, &'a OsStr>,
    size_of_variables: usize,
    /// The options of the last `DLOCK_OPTIONS`.
    defaults: Vec<String>,
    /// The line of each name.
    names: BTreeMap<Key, usize>,
    slips: Slips,
}

/// Returns the jobs in the `text` of a file, and its warnings, which are printed. If it has errors, prints those and returns the exit status.
pub(super) fn load(file: &CrontabFile, text: &[u8], global: &args::Global) -> Result<(Jobs, Vec<Remark>), ExitStatus> {
    let reading = read(text, global, None);
    file.report(&reading.warnings, Level::Warn);
    file.report(&reading.errors, Level::Error);
    match reading.jobs {
        Some(jobs) if reading.errors.is_empty() => {
            file.warn_of_readers(&jobs.overrides);
            Ok((jobs, reading.warnings))
        }
        _ => Err(Code::Config.into()),
    }
}

/// Reads the `text` of a crontab. After the first time, it must have the store of the `loaded` jobs.
pub(super) fn read(text: &[u8], global: &args::Global, loaded: Option<&Jobs>) -> Reading {
    let Crontab { entries, variables, mut errors, mut warnings } = Crontab::parse(text);
    let own_values = variables.iter().filter(|it| it.name.starts_with("DLOCK")).map(|it| it.value.clone());
    let words = entries.iter().flat_map(|entry| &entry.words).map(OsString::from);
    output::hide_command(&own_values.chain(words).collect::<Vec<_>>());
    if entries.is_empty() && errors.is_empty() {
        errors
            .push(Remark::new(0, "the file has no jobs; add a line such as '0 3 * * * COMMAND' below '# dlock: NAME'"));
    }

    let first_job = entries.first().map_or(usize::MAX, |entry| entry.line);
    let mut overrides = Overrides::default();
    let mut store_line = 0;
    for Variable { line, name, value } in variables.iter().filter(|it| Overrides::includes(&it.name)) {
        if *line > first_job {
            errors.push(Remark::new(*line, format!("{name} holds for all jobs; set it once, before the first job")));
            continue;
        }
        if memchr::memmem::find(value.as_bytes(), b" #").is_some() {
            errors
                .push(Remark::new(*line, "the text from '#' on is a part of the value; move it to a line of its own"));
        }
        overrides.set(name, value.clone());
        store_line = if store_line == 0 { *line } else { store_line };
    }
    let found = find_store(global, &overrides, loaded).map_err(|why| errors.push(Remark::new(store_line, why))).ok();
    let identity = |settings: &Settings| settings.store.value.identity();
    let has_other_store = found.as_ref().zip(loaded).is_some_and(|(new, old)| identity(new) != identity(&old.settings));
    if has_other_store {
        let message = "the file names another store now; to change the store, stop dlock on all hosts first";
        errors.push(Remark::new(store_line, message));
    }

    // Without a store, the other settings are unknown. The defaults still find most errors in the jobs.
    let mut reader = Reader::new(global, found.clone().unwrap_or_else(Settings::defaults));
    let mut unread = variables.iter().peekable();
    let mut all = Vec::new();
    for entry in &entries {
        while let Some(variable) = unread.next_if(|variable| variable.line < entry.line) {
            errors.extend(reader.set(variable).err());
        }
        errors.extend(slips::user_column(entry, &reader.search()));
        match reader.job(entry) {
            Ok(job) => all.extend(job),
            Err(error) => errors.push(error),
        }
    }
    errors.extend(unread.filter_map(|variable| reader.set(variable).err()));
    warnings.extend(reader.slips.finish(&variables, entries.last().map_or(0, |entry| entry.line)));
    let hosts = HostsLine::read(&entries, &variables, &mut warnings);
    errors.sort();
    errors.dedup();
    warnings.sort();
    Reading {
        jobs: found.map(|settings| Jobs { settings, overrides, all, variables, hosts }),
        errors,
        warnings,
        has_other_store,
    }
}

/// Returns the settings with the store for a file that has these variables.
fn find_store(global: &args::Global, overrides: &Overrides, loaded: Option<&Jobs>) -> Result<Settings, String> {
    // The URL may have come from a pipe, which cannot be read again.
    if let Some(loaded) = loaded.filter(|loaded| loaded.overrides == *overrides) {
        return Ok(loaded.settings.clone());
    }
    let settings = Settings::with_variables(global, overrides).map_err(words)?;
    if settings.has_default_store() {
        return Err("no store is named, and with its default directory each host would run each job; write \
                    'DLOCK_STORE=URL' before the first job, or 'DLOCK_STORE=file:DIR' for a single host"
            .into());
    }
    Ok(settings)
}

#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
fn words(error: ExitError) -> String {
    format!("{:#}", error.error)
}

impl<'a> Reader<'a> {
    fn new(global: &'a args::Global, settings: Settings) -> Self {
        Self {
            global,
            settings,
            parser: JobParser::new(),
            host: config::info(None, None).host,
            variables: BTreeMap::new(),
            size_of_variables: 0,
            defaults: Vec::new(),
            names: BTreeMap::new(),
            slips: Slips::default(),
        }
    }

    /// Lets a variable hold for the jobs below it.
    fn set(&mut self, Variable { line, name, value }: &'a Variable) -> Result<(), Remark> {
        let size = |value: &OsStr| name.len() + value.len() + VARIABLE_OVERHEAD;
        let had_room = self.size_of_variables <= MAX_VARIABLES;
        self.size_of_variables += size(value);
        self.size_of_variables -= self.variables.insert(name, value).map_or(0, size);
        let error = |message: String| Remark::new(*line, message);
        if had_room && self.size_of_variables > MAX_VARIABLES {
            return Err(error(format!("the variables take more than {MAX_VARIABLES} bytes; let the job read a file")));
        }
        if name == OPTIONS {
            self.defaults.clear();
            let words = crontab::split_words(value.as_bytes()).map_err(|why| error(why.into()))?;
            self.defaults = self.parser.options(&words).map_err(error)?.iter().map(GivenOption::word).collect();
        }
        if name == CRON_TZ {
            let zone = config::zone_of_crontab(&value.to_string_lossy());
            if let Some(Err(failure)) = zone.map(|zone| config::load_zone(Some(&zone))) {
                self.variables.remove(CRON_TZ);
                return Err(error(words(failure)));
            }
        }
        Ok(())
    }

    fn search(&self) -> Search {
        Search::with(|name| self.variables.get(name).map(OsString::from))
    }

    /// Returns the job of a line, or `None` if it has no name.
    fn job(&mut self, entry: &Entry) -> Result<Option<Job>, Remark> {
        let shell = self.variables.get("SHELL").filter(|shell| !shell.is_empty());
        let command = [shell.map_or("/bin/sh".into(), OsString::from), "-c".into(), entry.command.clone()];
        let Some((name, own)) = entry.words.split_first() else { return Ok(None) };
        let error = |message: String| Remark::new(entry.line - 1, message);
        let key = config::key(self.with_host(name).as_ref()).map_err(words).map_err(error)?;
        if let Some(first) = self.names.insert(key.clone(), entry.line - 1) {
            return Err(error(format!("the name '{key}' is in line {first}, too; give each job a name of its own")));
        }
        let options = self.options(entry, own).map_err(error)?;
        let alarm = self.alarm(entry, &options).map_err(words).map_err(error)?;
        let (run, _) = self.parser.parse(&options.arguments(&key, &command, Purpose::Check)).map_err(error)?;

        let mut settings = self.settings.clone();
        let named_zone = self.variables.get(CRON_TZ).and_then(|zone| config::zone_of_crontab(&zone.to_string_lossy()));
        settings.time_zone = named_zone.or(settings.time_zone);
        let rule = config::job_rule(&run, &settings).map_err(words).map_err(error)?.expect("the line has a schedule");
        self.slips.check_job(entry, &run, config::slips::of_run(&run, Some(&rule), self.global, &settings));
        let retry_after = config::retry_after(&run).map_err(words).map_err(error)?;
        let report = run.report.clone();
        self.slips.check_retries(entry, &rule, retry_after);
        let mut resolved = RunOptions::from_args(run, &settings).map_err(words).map_err(error)?;
        resolved.request.details.paths = programs::checksum_with_paths(&entry.command.to_string_lossy());
        let line = Line {
            rule,
            info: resolved.request.info(),
            on_busy: OnBusy::GiveUp,
            is_catch_up: false,
            is_watched: false,
            is_typed: false,
            max_run: resolved.policy.max_run,
            retry_after,
            programs: None,
            emptied_file: None,
        };
        let zone = settings.time_zone.map(|zone| zone.value);
        Ok(Some(Job {
            key,
            is_per_host: name.contains("%H"),
            also: resolved.also,
            number: entry.line,
            options,
            command,
            report,
            zone,
            line,
            alarm,
        }))
    }

    /// Returns the alarm of a job, or `None` if it has no alarm command.
    fn alarm(&mut self, entry: &Entry, options: &JobOptions) -> Result<Option<JobAlarm>, ExitError> {
        let grace = job_state::grace(options.grace.as_deref())?.max(MARGIN);
        let after = options.alarm_after.as_deref().map(|text| config::parse_duration("--alarm-after", text));
        let after = after.transpose()?.unwrap_or_default();
        let command_in = |name| self.variables.get(name).filter(|command| !command.is_empty()).map(OsString::from);
        let recovery = command_in(RECOVERY);
        let Some(command) = command_in(ALARM) else {
            // An empty value turns the alarm off on purpose.
            if !self.variables.contains_key(ALARM) {
                let given = [
                    ("'--grace'", options.grace.is_some()),
                    ("'--alarm-after'", options.alarm_after.is_some()),
                    (RECOVERY, recovery.is_some()),
                ];
                given.iter().filter(|(_, is_given)| *is_given).for_each(|(name, _)| self.slips.note_idle(entry, name));
            }
            return Ok(None);
        };
        let rule = AlarmRule { grace, after, has_recovery: recovery.is_some() };
        Ok(Some(JobAlarm { command, recovery, rule }))
    }

    /// Returns the options of a job: its `own`, and those of `DLOCK_OPTIONS`.
    fn options(&mut self, entry: &Entry, own: &[String]) -> Result<JobOptions, String> {
        let words: Vec<String> = self.defaults.iter().chain(own).map(|word| self.with_host(word)).collect();
        JobOptions::new(&entry.schedule, self.parser.options(&words)?, self.global)
    }

    fn with_host(&self, word: &str) -> String {
        word.replace("%H", &self.host)
    }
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
        let above = self.variables.iter().take_while(|variable| variable.line < job.number);
        // As under cron, the job does not get the login shell of a service, which is often nologin.
        above.map(|variable| (&*variable.name, &*variable.value)).chain([("SHELL", &*job.command[0])]).collect()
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
