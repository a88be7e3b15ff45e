//! Turns the lines of a crontab into lines of `dlock run`, and checks them as that verb would. Warns of what is valid for cron,
//! but would not work as the user expects.

use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use memchr::memmem;

use super::file::CrontabFile;
use super::jobs::{ALARM, HOSTS, HostsLine, Job, JobAlarm, JobOptions, Jobs, OF_JOB, OPTIONS, Purpose, RECOVERY};
use super::user_column;
use crate::cli::args;
use crate::cli::parser::{GivenOption, JobParser};
use crate::codes::MessageCode;
use crate::config::lints::Lint;
use crate::config::settings::Settings;
use crate::config::{self, CRON_TZ, Overrides, RunOptions};
use crate::crontab::{self, Crontab, Entry, Remark, Variable, spread};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::late_success_wait;
use crate::job::{AlarmRule, GRACE, Line, MARGIN, OnBusy, Rule, Source, programs};
use crate::model::Key;
use crate::output::{self, Level};
use crate::view::job_state;

/// The most bytes in the variables of one job. They reach its command in two messages of limited size.
const MAX_VARIABLES: usize = 16 << 10;

/// What each variable adds to that besides its name and its value.
const VARIABLE_OVERHEAD: usize = 8;

/// What a crontab has turned out to be. Errors and warnings are in the order of their lines.
pub(super) struct Reading {
    /// The jobs without an error.
    pub(super) jobs: Jobs,
    /// Whether their store is known. If not, they have the default settings.
    pub(super) has_store: bool,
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
    directory: Option<String>,
    variables: BTreeMap<&'a str, &'a OsStr>,
    size_of_variables: usize,
    /// The options of the last `DLOCK_OPTIONS`.
    defaults: Vec<String>,
    /// The line of each name.
    names: BTreeMap<Key, usize>,
    lints: Lints,
}

/// Returns the jobs in the `text` of a file, and its warnings, which are printed. If it has errors, prints those and returns the exit status.
pub(super) fn load(file: &CrontabFile, text: &[u8], global: &args::Global) -> Result<(Jobs, Vec<Remark>), ExitStatus> {
    let Reading { jobs, errors, warnings, .. } = read(&Crontab::parse(text), global, None);
    file.report(&warnings, Level::Warn);
    file.report(&errors, Level::Error);
    if !errors.is_empty() {
        return Err(Code::Config.into());
    }
    file.warn_of_readers(&jobs.overrides);
    Ok((jobs, warnings))
}

/// Reads a crontab. After the first time, it must have the store of the `loaded` jobs.
pub(super) fn read(crontab: &Crontab, global: &args::Global, loaded: Option<&Jobs>) -> Reading {
    hide_secrets(crontab);
    let mut errors = Vec::new();
    let mut overrides = overrides(crontab, &mut errors);
    // An editor may have commented out the whole file.
    if let Some(loaded) = loaded.filter(|_| crontab.entries.is_empty() && !overrides.names_store()) {
        overrides = loaded.overrides.clone();
    }
    let first_job = crontab.entries.first().map_or(usize::MAX, |entry| entry.line);
    let first_override = crontab.variables.iter().find(|it| Overrides::includes(&it.name) && it.line < first_job);
    let store_line = first_override.map_or(0, |variable| variable.line);
    let found = find_store(global, &overrides, loaded).map_err(|why| errors.push(Remark::new(store_line, why))).ok();
    let identity = |settings: &Settings| settings.store.value.identity();
    let has_other_store = found.as_ref().zip(loaded).is_some_and(|(new, old)| identity(new) != identity(&old.settings));
    if has_other_store {
        let message = "the file names another store now; to change the store, stop dlock on all hosts first";
        errors.push(Remark::new(store_line, message));
    }
    let has_store = found.is_some();
    // Without a store, the other settings are unknown. The defaults still find most errors in the jobs.
    let reader = Reader::new(global, found.unwrap_or_else(Settings::defaults));
    Reading { has_store, has_other_store, ..reader.read(crontab, overrides, errors) }
}

/// Reads a crontab that need not name its store yet.
pub(super) fn read_without_store(crontab: &Crontab, global: &args::Global) -> Reading {
    hide_secrets(crontab);
    let mut errors = Vec::new();
    let overrides = overrides(crontab, &mut errors);
    Reader::new(global, Settings::defaults()).read(crontab, overrides, errors)
}

fn hide_secrets(Crontab { entries, variables, .. }: &Crontab) {
    let own_values = variables.iter().filter(|it| it.name.starts_with("DLOCK")).map(|it| it.value.clone());
    let words = entries.iter().flat_map(|entry| &entry.words).map(OsString::from);
    output::hide_command(&own_values.chain(words).collect::<Vec<_>>());
}

/// Returns the variables that name the store and the config file.
fn overrides(crontab: &Crontab, errors: &mut Vec<Remark>) -> Overrides {
    let first_job = crontab.entries.first().map_or(usize::MAX, |entry| entry.line);
    let mut overrides = Overrides::default();
    for Variable { line, name, value } in crontab.variables.iter().filter(|it| Overrides::includes(&it.name)) {
        if *line > first_job {
            errors.push(Remark::new(*line, format!("{name} holds for all jobs; set it once, before the first job")));
            continue;
        }
        if memchr::memmem::find(value.as_bytes(), b" #").is_some() {
            errors
                .push(Remark::new(*line, "the text from '#' on is a part of the value; move it to a line of its own"));
        }
        overrides.set(name, value.clone());
    }
    overrides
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
            directory: config::working_directory(),
            variables: BTreeMap::new(),
            size_of_variables: 0,
            defaults: Vec::new(),
            names: BTreeMap::new(),
            lints: Lints::default(),
        }
    }

    /// Reads the jobs and the variables. Their errors are added to the earlier `errors`.
    fn read(mut self, crontab: &'a Crontab, overrides: Overrides, mut errors: Vec<Remark>) -> Reading {
        let Crontab { entries, variables, .. } = crontab;
        errors.extend(crontab.errors.iter().cloned());
        let mut warnings = crontab.warnings.clone();
        if crontab.is_commented_out {
            warnings.push(Remark::new(0, "all jobs are commented out, so nothing runs"));
        } else if entries.is_empty() && crontab.errors.is_empty() {
            let message = "the file has no jobs; add a line such as '0 3 * * * COMMAND' below '# dlock: NAME'";
            errors.push(Remark::new(0, message));
        }
        let mut unread = variables.iter().peekable();
        let mut all = Vec::new();
        for entry in entries {
            while let Some(variable) = unread.next_if(|variable| variable.line < entry.line) {
                errors.extend(self.set(variable).err());
            }
            errors.extend(user_column::error(entry, &self.variables));
            match self.job(entry) {
                Ok(job) => all.extend(job),
                Err(messages) => errors.extend(messages.into_iter().map(|it| Remark::new(entry.name_line, it))),
            }
        }
        errors.extend(unread.filter_map(|variable| self.set(variable).err()));
        warnings.extend(self.lints.finish(variables, entries.last().map_or(usize::MAX, |entry| entry.line)));
        let hosts = HostsLine::read(entries, variables, &mut warnings);
        errors.sort();
        errors.dedup();
        warnings.sort();
        let jobs = Jobs { settings: self.settings, overrides, all, variables: variables.clone(), hosts, former: None };
        Reading { jobs, has_store: false, errors, warnings, has_other_store: false }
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

    /// Returns the job of a line, or the errors in its name and its options. Returns `None` if the line has other errors.
    fn job(&mut self, entry: &Entry) -> Result<Option<Job>, Vec<String>> {
        let Some((name, own)) = entry.words.split_first() else { return Ok(None) };
        let mut errors = Vec::new();
        let key = self.key(name, entry.name_line).map_err(|error| errors.push(error)).ok();
        let words: Vec<String> = self.defaults.iter().chain(own).map(|word| self.with_host(word)).collect();
        let Ok(given) = self.parser.options(&words) else {
            return Err([errors, self.parser.errors(&words)].concat());
        };
        // Stand-ins let the options be checked despite the other errors.
        let key = key.unwrap_or_else(|| Key::parse("NAME").expect("it is a key"));
        let schedule = spread::resolve(entry.schedule.as_deref().unwrap_or("@daily"), key.as_str());
        let options = JobOptions::new(&schedule, given, self.global);
        match options.and_then(|options| self.resolve(entry, key, options)) {
            Ok(job) if errors.is_empty() => return Ok(entry.schedule.is_some().then_some(job)),
            Ok(_) => {}
            Err(error) => errors.push(error),
        }
        Err(errors)
    }

    /// Returns the key for the `name` in a `line`, unless an earlier job has it.
    fn key(&mut self, name: &str, line: usize) -> Result<Key, String> {
        let key = config::key(self.with_host(name).as_ref()).map_err(words)?;
        match self.names.insert(key.clone(), line) {
            Some(first) => Err(format!("the name '{key}' is in line {first}, too; give each job a name of its own")),
            None => Ok(key),
        }
    }

    /// Resolves the `options` of a job as `dlock run` would.
    fn resolve(&mut self, entry: &Entry, key: Key, options: JobOptions) -> Result<Job, String> {
        let command = [crontab::shell(&self.variables).into(), "-c".into(), entry.command.clone()];
        let grace = job_state::grace(options.grace.as_deref()).map_err(words)?.map(|grace| grace.max(MARGIN));
        let alarm = self.alarm(entry, &options, grace.unwrap_or(GRACE)).map_err(words)?;
        let (run, _) = self.parser.parse(&options.arguments(&key, &command, Purpose::Check))?;

        let mut settings = self.settings.clone();
        let named_zone = self.variables.get(CRON_TZ).and_then(|zone| config::zone_of_crontab(&zone.to_string_lossy()));
        let has_zone = named_zone.is_some() || run.time_zone.is_some();
        settings.time_zone = named_zone.or(settings.time_zone);
        let rule = config::job_rule(&run, &settings).map_err(words)?.expect("the line has a schedule");
        self.lints.check_job(entry, &run, config::lints::of_run(&run, Some(&rule), self.global, &settings));
        let retry_after = config::retry_after(&run).map_err(words)?;
        let report = run.report.clone();
        self.lints.check_retries(entry, &rule, retry_after);
        let mut resolved = RunOptions::from_args(run, &settings).map_err(words)?;
        resolved.request.requester.paths = programs::checksum_with_paths(&entry.command.to_string_lossy());
        let own_zone = match &rule {
            Rule::Scheduled(timetable) if !has_zone => Some(timetable.calendar.clone().into_zone()),
            _ => None,
        };
        let store_timeout =
            options.store_timeout.as_deref().map(|text| config::parse_duration("--store-timeout", text));
        let line = Line {
            rule,
            info: resolved.request.requester.clone(),
            on_busy: OnBusy::GiveUp,
            is_catch_up: false,
            is_watched: false,
            is_typed: false,
            max_run: resolved.policy.max_run,
            retry_after,
            programs: None,
            emptied_file: None,
            source: Source::Loop { directory: self.directory.clone(), grace, overlaps: options.overlaps },
        };
        let zone = settings.time_zone.map(|zone| zone.value);
        Ok(Job {
            key,
            per_host: entry.words[0].contains("%H").then(|| entry.words[0].clone()),
            also: resolved.also,
            number: entry.line,
            options,
            command,
            report,
            own_zone,
            zone,
            line,
            late_success_wait: late_success_wait(resolved.request.ttl),
            store_timeout: store_timeout.transpose().map_err(words)?.unwrap_or(settings.store_timeout.value),
            alarm,
        })
    }

    /// Returns the alarm of a job, or `None` if it has no alarm command.
    fn alarm(&mut self, entry: &Entry, options: &JobOptions, grace: Duration) -> Result<Option<JobAlarm>, ExitError> {
        let after = options.alarm_after.as_deref().map(|text| config::parse_duration("--alarm-after", text));
        let after = after.transpose()?.unwrap_or_default();
        let command_in = |name| self.variables.get(name).filter(|command| !command.is_empty()).map(OsString::from);
        let recovery = command_in(RECOVERY);
        let Some(command) = command_in(ALARM) else {
            // An empty value turns the alarm off on purpose.
            if !self.variables.contains_key(ALARM) {
                let given = [("'--alarm-after'", options.alarm_after.is_some()), (RECOVERY, recovery.is_some())];
                given.iter().filter(|(_, is_given)| *is_given).for_each(|(name, _)| self.lints.note_idle(entry, name));
            }
            return Ok(None);
        };
        let rule = AlarmRule { grace, after, has_recovery: recovery.is_some() };
        Ok(Some(JobAlarm { command, recovery, rule }))
    }

    fn with_host(&self, word: &str) -> String {
        word.replace("%H", &self.host)
    }
}

// Finds what is valid for cron, but would not work as the user expects under `dlock cron`.

/// The warnings about a file, each with its lines. A warning is printed once, however many lines it has.
#[derive(Default)]
pub(super) struct Lints(Vec<Remark>);

impl Lints {
    /// Notes the lints for a job, with those that `dlock run` has `found`.
    fn check_job(&mut self, entry: &Entry, run: &args::Run, found: Vec<Lint>) {
        let command = entry.command.as_encoded_bytes().trim_ascii_end();
        // A run finds this typo only for /bin/sh.
        if memmem::find(command, b" &2>").is_some() && found.iter().all(|lint| lint.code != MessageCode::OddCommand) {
            self.add(
                entry.line,
                "the command has '&2>', which starts it in the background, so the job never fails; write '2>'",
            );
        }
        for lint in found {
            self.add(entry.line, lint.message);
        }
        if command.ends_with(b"&") && !command.ends_with(b"\\&") && !run.wait_for_background {
            self.add(entry.line, "the command ends with '&', so the job never fails; remove the '&'");
        }
        let has = |words: &str| memmem::find(command, words.as_bytes()).is_some();
        if has("dlock run") && (has("--schedule") || has("--once-per")) {
            self.add(entry.line, "the command has a schedule of its own; keep only what 'dlock run' starts, and name the job after its key");
        }
        if run.key.to_string_lossy().contains(['%', '$', '`']) {
            self.add(entry.name_line, "dlock expands only '%H' in a name; write that for the name of the host");
        }
    }

    /// Notes a job whose window has no room for its second attempt.
    fn check_retries(&mut self, entry: &Entry, rule: &Rule, retry_after: Option<Duration>) {
        let Rule::Scheduled(timetable) = rule else { return };
        let window = timetable.limits.start_within();
        if timetable.limits.attempts > Some(1) && window.is_some() && retry_after >= window {
            self.add(entry.name_line, "no retry can start in time; make '--retry-after' shorter than '--start-within'");
        }
    }

    /// Notes a job that has a `setting` for its alarm, but no alarm.
    fn note_idle(&mut self, entry: &Entry, setting: &str) {
        self.add(entry.name_line, format!("{setting} has no effect without an alarm; set {ALARM} above the job"));
    }

    /// Checks the `variables`, and returns all warnings. `last_job` is the line of the last job.
    pub(super) fn finish(mut self, variables: &[Variable], last_job: usize) -> Vec<Remark> {
        for Variable { line, name, value } in variables {
            let is_command = name == ALARM || name == RECOVERY;
            let is_read = name == OPTIONS
                || name == HOSTS
                || is_command
                || Overrides::includes(name)
                || OF_JOB.contains(&&**name);
            if name == "MAILTO" && !value.is_empty() {
                self.add(
                    *line,
                    format!(
                        "dlock ignores MAILTO, and mails no output; remove it, and let {ALARM} tell you of failed jobs"
                    ),
                );
            } else if is_command && *line > last_job {
                self.add(*line, format!("{name} holds only for the jobs below it; move it up"));
            } else if is_command && is_address(value.as_encoded_bytes()) {
                self.add(*line, format!("{name} needs a command; write 'mail' before an address, or 'curl --data-binary @-' before a URL"));
            } else if !is_read
                && name.starts_with("DLOCK")
                && let Some(intended) = config::nearest(name, [ALARM, RECOVERY, HOSTS].into_iter())
            {
                self.add(*line, format!("dlock does not read {name}; did you mean {intended}?"));
            } else if let Some(intended) = config::intended_variable(name) {
                self.add(*line, format!("dlock does not read {name}; did you mean {intended}?"));
            } else if name.starts_with("DLOCK_") && !is_read {
                self.add(
                    *line,
                    format!("dlock does not read {name}; put options into {OPTIONS}, or after a job's name"),
                );
            }
        }
        for name in [OPTIONS, ALARM, RECOVERY, HOSTS] {
            if env::var_os(name).is_some() && variables.iter().all(|variable| variable.name != name) {
                self.add(0, format!("dlock reads {name} only from the crontab; set it there"));
            }
        }
        Remark::join(self.0)
    }

    fn add(&mut self, line: usize, message: impl Into<String>) {
        self.0.push(Remark::new(line, message));
    }
}

/// Returns whether a value begins with a mail address or a URL.
fn is_address(value: &[u8]) -> bool {
    let word = value.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    let has = |part: &str| memmem::find(word, part.as_bytes()).is_some();
    !has("=") && (has("://") || has("@") && !has("/"))
}
