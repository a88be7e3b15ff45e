//! `dlock cron --dry-run`: checks the file, the store and the commands. It starts, writes and creates nothing.

use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use super::fault::about_record;
use super::file::CrontabFile;
use super::jobs::{ALARM, HostsLine, Job, Jobs, RECOVERY};
use super::reader::{self, Reading};
use super::{advice, fork, user_column};
use crate::child::Program;
use crate::cli::args;
use crate::connect::{open, retry};
use crate::crontab::{self, Crontab, Remark, variables_above};
use crate::exit::{Code, ExitError, ExitStatus, report_error};
use crate::holder::host_time;
use crate::job::{Agenda, Clocks, Look, Timetable};
use crate::model::{Key, Record};
use crate::output::{self, Column, Level, Narrowing, Stream, Table, Terminal, print};
use crate::run::lease::acquire::check_order;
use crate::run::{Search, check_program, check_report_file};
use crate::store::{FileBackend, OpenMode, Store};
use crate::view::messages;

const COLUMNS: [Column; 7] = [
    Column::elastic("JOB"),
    Column::elastic("SCHEDULE"),
    Column::elastic("ZONE"),
    Column::fixed("ATTEMPTS"),
    Column::fixed("WITHIN"),
    Column::fixed("MAX RUN"),
    Column::fixed("NEXT"),
];

const NARROWING: [Narrowing; 3] =
    [Narrowing::Cut { title: "SCHEDULE", limit: 16 }, Narrowing::Drop("ZONE"), Narrowing::Drop("SCHEDULE")];

/// Prints all errors, or else the store and the jobs. Returns the code of the first fault: in the file, the store or a command.
pub(crate) fn dry_run(file: &CrontabFile, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let crontab = Crontab::parse(&file.read()?);
    let Reading { jobs, has_store, mut errors, mut warnings, .. } = reader::read(&crontab, global, None);
    let faults: Vec<_> = check_commands(&crontab, &jobs).into_iter().chain(check_alarms(&jobs)).collect();
    let mut codes = Vec::from_iter((!errors.is_empty()).then_some(Code::Config));
    errors.extend(faults.iter().map(|(line, fault)| Remark::new(*line, fault.error.to_string())));
    warnings.extend(Remark::join(advice::find(&crontab, &jobs, &errors)));
    warnings.sort();
    file.report(&warnings, Level::Warn);
    let mut unsupported = Vec::new();
    let table = has_store.then(|| {
        file.warn_of_readers(&jobs.overrides);
        let store = &*open(&jobs.settings, OpenMode::Look)?;
        unsupported = check_options(&jobs, store);
        ask_store(&jobs, store)
    });
    codes.extend((!unsupported.is_empty()).then_some(Code::Config));
    errors.extend(unsupported);
    codes.extend(table.as_ref().and_then(|table| table.as_ref().err()).map(|error| error.code));
    codes.extend(faults.iter().map(|(_, fault)| fault.code));
    errors.sort();
    file.report(&errors, Level::Error);
    match table {
        Some(Err(error)) => drop(report_error(&error)),
        Some(Ok(table)) if errors.is_empty() => {
            let store = output::escape(&output::redact(&jobs.settings.store.value.identity()));
            print(&format!("store: {store}\n{}{}", describe_hosts(&jobs), table.render(Terminal::of(Stream::Stdout))))?;
        }
        _ => {}
    }
    Ok(codes.first().map_or(ExitStatus::OK, |code| (*code).into()))
}

/// Returns the line about `DLOCK_HOSTS`, or an empty text if the file has no group.
fn describe_hosts(jobs: &Jobs) -> String {
    let Some(HostsLine { group, minimum, checksum }) = &jobs.hosts else { return String::new() };
    let has_alarm = jobs.all.iter().any(|job| job.alarm.is_some());
    let hint = if has_alarm { String::new() } else { format!("; without {ALARM}, a missing host gives no alarm") };
    output::escape(&format!("hosts: at least {minimum} in '{group}', with the checksum {checksum:04x}{hint}")) + "\n"
}

/// Returns an error for each job with an option that the store does not support.
fn check_options(jobs: &Jobs, store: &dyn Store) -> Vec<Remark> {
    let Err(fault) = check_order("--replace", store) else { return Vec::new() };
    let replacing = jobs.all.iter().filter(|job| job.options.replaces);
    replacing.map(|job| Remark::new(job.number, fault.error.to_string())).collect()
}

/// Reads the records of the jobs, and returns their table.
fn ask_store(jobs: &Jobs, store: &dyn Store) -> Result<Table, ExitError> {
    let settings = &jobs.settings;
    if let Some(directory) = settings.store.value.directory() {
        FileBackend::check_rights(directory)?;
    }
    let mut table = Table::new(&COLUMNS).narrowed_by(&NARROWING).with_keys();
    for part in jobs.all.chunks(fork::KEYS_AT_ONCE) {
        let keys: Vec<Key> = part.iter().map(|job| job.key.clone()).collect();
        let (records, clocks) = retry(settings, store, || fork::read_records(store, &keys))?;
        for (job, record) in part.iter().zip(records) {
            table.push(row(job, &record.map_err(|error| about_record(&job.key, error))?, clocks));
        }
    }
    retry(settings, store, || store.admin().missing_setup())?;
    Ok(table)
}

fn row(job: &Job, record: &Record, clocks: Clocks) -> [String; COLUMNS.len()] {
    let Timetable { calendar, limits } = job.timetable();
    let look = Agenda::new(host_time()).look(&job.line, record, Clocks { host: host_time(), ..clocks });
    let next = match look {
        Some(Look { asks: true, .. }) => "now".into(),
        Some(Look { next_run: Some(time), .. }) => calendar.format(time),
        _ => "-".into(),
    };
    [
        job.key.to_string(),
        calendar.expression().into(),
        calendar.zone().into(),
        limits.attempts.unwrap_or_default().to_string(),
        limits.start_within().map_or_else(|| "next time".into(), messages::span),
        job.line.max_run.map_or_else(|| "-".into(), messages::span),
        next,
    ]
}

/// Returns the lines whose command cannot be started, or whose report cannot be written. That includes lines with other errors.
fn check_commands(crontab: &Crontab, jobs: &Jobs) -> Vec<(usize, ExitError)> {
    let mut faults = Vec::new();
    for job in &jobs.all {
        faults.extend(job.report.as_deref().and_then(|file| check_report_file(file).err()).map(|it| (job.number, it)));
    }
    for entry in &crontab.entries {
        let variables = variables_above(&crontab.variables, entry.line);
        // A user column has its own error.
        if user_column::error(entry, &variables).is_none() {
            faults.extend(check_text(&variables, entry.command.clone()).err().map(|fault| (entry.line, fault)));
        }
    }
    faults.sort_by_key(|(line, _)| *line);
    faults
}

/// Returns the lines whose alarm command or recovery command cannot be started for one of their jobs.
fn check_alarms(jobs: &Jobs) -> BTreeMap<usize, ExitError> {
    let fault = |job: &Job, variable: &str| {
        let fault = check_text(&jobs.variables_of(job), job.notifier(variable == RECOVERY)?.into()).err()?;
        Some((jobs.line_of(variable, job)?, fault))
    };
    jobs.all.iter().flat_map(|job| [fault(job, ALARM), fault(job, RECOVERY)]).flatten().collect()
}

/// Fails if the shell of a job with these `variables`, or the first program in a `text` for that shell, cannot be started.
fn check_text(variables: &BTreeMap<&str, &OsStr>, text: OsString) -> Result<(), ExitError> {
    let value_of = |name: &str| variables.get(name).map(OsString::from).or_else(|| env::var_os(name));
    let search = Search::with(value_of);
    // Users put a whole command into quotes, which makes it the name of a program.
    if let Some(text) = text.to_str().filter(|text| text.starts_with(['"', '\'']) && !text.contains(['$', '`']))
        && let Some([name]) = shlex::split(text).as_deref()
    {
        let explain = |fault: ExitError| match fault.code {
            Code::NotFound if advice::is_whole_command(name) => {
                ExitError::new(fault.code, format!("cannot find the command '{name}': {}", advice::QUOTED))
            }
            _ => fault,
        };
        check_program(&Program { name: name.into(), args: Vec::new() }, &search).map_err(explain)?;
    }
    if text.as_encoded_bytes().starts_with(b"{{") {
        return Err(ExitError::new(Code::NotFound, "the command begins with '{{'; fill in the template"));
    }
    let text = match text.to_str() {
        Some(text) => first_command(text, &value_of)?.into(),
        None => text,
    };
    check_program(&Program { name: crontab::shell(variables).into(), args: vec!["-c".into(), text] }, &search).map(drop)
}

/// Returns a line of shell without a first `cd DIR &&`, and with the whole path of the program after that.
fn first_command(text: &str, value_of: &dyn Fn(&str) -> Option<OsString>) -> Result<String, ExitError> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let (folder, program, after_cd) = match words[..] {
        ["cd", folder, "&&", program, ..] => (expand(folder, value_of), program, Some(&words[3..])),
        [program, ..] => (Some(PathBuf::new()), program, None),
        [] => (None, "", None),
    };
    let Some(folder) = folder else { return Ok(text.into()) };
    if !folder.as_os_str().is_empty() && !folder.is_dir() {
        let message = format!("cannot find the directory '{}' that the command changes to", folder.display());
        return Err(ExitError::new(Code::NotFound, message));
    }
    Ok(match (expand(program, value_of), after_cd) {
        (Some(path), _) if path.components().count() > 1 => folder.join(path).to_string_lossy().into_owned(),
        (Some(_), Some(command)) => command.join(" "),
        _ => text.into(),
    })
}

/// Returns the path in a word that may begin with `~` or a variable. Returns `None` if only a shell could tell.
fn expand(word: &str, value_of: &dyn Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let (first, rest) = word.split_at(word.find('/').unwrap_or(word.len()));
    let mut path = match first.strip_prefix('$') {
        Some(name) => value_of(name.trim_matches(['{', '}']))?,
        None if first == "~" => value_of("HOME")?,
        None => first.into(),
    };
    path.push(OsStr::new(rest));
    let is_plain =
        |text: &str| !text.starts_with('-') && text.chars().all(|c| c.is_alphanumeric() || "_-./+".contains(c));
    path.to_str().is_some_and(is_plain).then(|| Path::new(&path).to_owned())
}
