//! Finds the lines that would behave otherwise than under cron, or that fail there in silence.
//!
//! These are guesses, so only `--add-names` and `--dry-run` print them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use nix::unistd::geteuid;

use super::jobs::{ALARM, Job, Jobs, RECOVERY};
use super::user_column::{self, Evidence};
use crate::config::CRON_TZ;
use crate::crontab::calls::{self, Call};
use crate::crontab::conversion::{DISPATCHER_OPTIONS, is_dispatcher};
use crate::crontab::wrappers::is_assignment;
use crate::crontab::{self, Crontab, Entry, Remark, Variable, is_in, variables_above};
use crate::os::sys;
use crate::run::Search;

const GUARD: &str = "if this test is false, the job fails and gives an alarm, while cron is silent; write 'if TEST; then …; \
                     fi', and add '@%H' to the name if the result depends on the host";

const FLOCK: &str = "if 'flock -n' finds its file locked, the job fails and gives an alarm, while cron is silent; give it \
                     '-E 0', or replace it with the same '--also KEY' for all jobs that lock that file";

const LOCKED_DISPATCHER: &str =
    "'schedule:run' cannot overlap under a lock, so a slow task drops later minutes; remove flock, run-one or setlock";

const FILTER: &str =
    "'grep -v' fails if it prints nothing, and the job then gives an alarm; remove the filter, or add '|| true'";

pub(super) const QUOTED: &str =
    "the whole command is in quotes, so the shell takes it for the name of a program; remove the quotes";

/// The variables that each shell has, or that dlock gives to a job.
const ALWAYS_SET: &str = "LOGNAME PATH PWD SHELL BASH DLOCK_KEY DLOCK_SCHEDULED DLOCK_ATTEMPT";

/// Returns the warnings about a `crontab` that has these `jobs` and `errors`.
pub(super) fn find(crontab: &Crontab, jobs: &Jobs, errors: &[Remark]) -> Vec<Remark> {
    let users = user_column::likely_users(crontab, Evidence::Host);
    let mut remarks = Vec::new();
    let mut syntax = Syntax::default();
    for entry in &crontab.entries {
        let variables = variables_above(&crontab.variables, entry.line);
        let mut command = entry.command.as_encoded_bytes();
        if let Some(user) = users.get(&entry.line) {
            command = &command[user.len()..];
            if user_column::error(entry, &variables).is_none() {
                remarks.push(user_column::warning(entry.line, user));
            }
        }
        let command = String::from_utf8_lossy(command);
        let mut messages = of_command(&command, &variables);
        // A line with '%' has its own error.
        if entry.schedule.is_some() || !command.contains('%') {
            messages.extend(syntax.check(&variables, "the command", command.as_ref().as_ref()));
        }
        remarks.extend(messages.into_iter().map(|message| Remark::new(entry.line, message)));
        for name in [ALARM, RECOVERY] {
            let Some(set) = crontab.variables.iter().rfind(|it| it.name == name && it.line < entry.line) else {
                continue;
            };
            remarks.extend(syntax.check(&variables, name, &set.value).map(|message| Remark::new(set.line, message)));
        }
    }
    remarks.extend(of_variables(crontab).into_iter().filter(|it| errors.iter().all(|error| error.line != it.line)));
    remarks.extend(of_dispatchers(crontab, jobs));
    remarks.extend(of_repeated_commands(jobs));
    remarks.retain(|it| !errors.iter().any(|error| error.line == it.line && error.message.ends_with(&it.message)));
    remarks
}

fn of_command(command: &str, variables: &BTreeMap<&str, &OsStr>) -> Vec<String> {
    let calls = calls::parse_with(command, variables);
    let is_locked_dispatcher = calls.iter().any(Call::is_dispatcher) && calls.iter().any(Call::is_locked);
    let is_one_word = calls.first().is_some_and(|call| matches!(&call.words[..], [word] if is_whole_command(word)));
    let findings = [
        (calls::has_guard(&calls), GUARD),
        (calls::has_nonblocking_flock(&calls) && !is_locked_dispatcher, FLOCK),
        (is_locked_dispatcher, LOCKED_DISPATCHER),
        (calls::has_last_filter(&calls), FILTER),
        (command.trim_start().starts_with(['"', '\'']) && is_one_word, QUOTED),
    ];
    let mut messages: Vec<String> =
        findings.into_iter().filter(|(is_found, _)| *is_found).map(|(_, it)| it.into()).collect();
    let is_set = |name: &&str| variables.contains_key(name) || env::var_os(name).is_some() || is_in(ALWAYS_SET, name);
    for name in first_words(&calls::parse(command)).into_iter().flat_map(needed_variables).filter(|name| !is_set(name))
    {
        messages.push(format!("the command begins with '${name}', which is not set here; set it above the job"));
    }
    messages
}

/// Returns whether a word is a command with arguments, and no path such as `/srv/my app/run`.
pub(super) fn is_whole_command(word: &str) -> bool {
    let Some((start, end)) = word.split_once(' ') else { return false };
    let is_path =
        start.contains('/') && end.contains('/') && end.starts_with(char::is_alphanumeric) && !end.contains(" /");
    !is_path && !Path::new(word).exists()
}

/// Returns the first word of a line, or the directory of each first `cd` and the word after them. No command has set a variable by then.
fn first_words(calls: &[Call]) -> Vec<&str> {
    let mut words: Vec<&str> = calls.iter().map_while(Call::directory).collect();
    let first = calls.get(words.len()).and_then(|call| call.words.iter().find(|word| !is_assignment(word)));
    words.extend(first.map(String::as_str));
    words
}

/// Returns the variables in a word that have no default.
fn needed_variables(word: &str) -> impl Iterator<Item = &str> {
    // The rest of a word with a substitution may be any command.
    let word = word.split("$(").next().and_then(|word| word.split('`').next()).unwrap_or_default();
    word.split('$').skip(1).filter_map(|piece| {
        let inner = piece.strip_prefix('{');
        let text = inner.unwrap_or(piece);
        let (name, rest) =
            text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()));
        let has_default = inner.is_some() && !rest.starts_with('}');
        (name.starts_with(|c: char| !c.is_ascii_digit()) && !has_default).then_some(name)
    })
}

/// Returns the warnings about the variables that other crons obey.
fn of_variables(Crontab { entries, variables, .. }: &Crontab) -> Vec<Remark> {
    let mut remarks = Vec::new();
    for (index, Variable { line, name, value }) in variables.iter().enumerate().filter(|(_, it)| !it.value.is_empty()) {
        let jobs = || {
            let end =
                variables[index + 1..].iter().find(|next| next.name == *name).map_or(usize::MAX, |next| next.line);
            entries.iter().filter(move |entry| (*line..end).contains(&entry.line))
        };
        let message = match &**name {
            "RANDOM_DELAY" if value != "0" => {
                "dlock ignores RANDOM_DELAY; to spread the starts, write '~' or a range such as '0~29' for the minute"
            }
            "HOME" if !jobs().all(changes_directory) => {
                "unlike cron, dlock does not start the jobs in HOME; start dlock there, or begin each command with 'cd ~ &&'"
            }
            CRON_TZ if !entries.is_empty() && jobs().next().is_none() => {
                "CRON_TZ holds only for the jobs below it, and has none; move it above them"
            }
            _ => continue,
        };
        remarks.push(Remark::new(*line, message));
    }
    remarks
}

fn changes_directory(entry: &Entry) -> bool {
    let calls = calls::parse(&entry.command.to_string_lossy());
    calls.first().and_then(Call::directory).is_some_and(|directory| directory.starts_with(['/', '~', '$']))
}

fn of_dispatchers<'a>(crontab: &'a Crontab, jobs: &Jobs) -> impl Iterator<Item = Remark> + use<'a> {
    let exclusive: BTreeSet<usize> = jobs.all.iter().filter(|job| !job.overlaps()).map(|job| job.number).collect();
    let is_affected = move |entry: &&Entry| exclusive.contains(&entry.line) && is_dispatcher(crontab, entry);
    crontab.entries.iter().filter(is_affected).map(|entry| {
        let message =
            format!("one slow task of 'schedule:run' would drop the tasks of later minutes; add '{DISPATCHER_OPTIONS}' to its name");
        Remark::new(entry.line, message)
    })
}

/// Returns a warning for each group of jobs that have the same command and the same variables, but no common key.
fn of_repeated_commands(jobs: &Jobs) -> Vec<Remark> {
    let mut groups: BTreeMap<_, Vec<&Job>> = BTreeMap::new();
    for job in jobs.all.iter().filter(|job| !job.overlaps()) {
        let calls = calls::parse(&job.script());
        if calls.iter().all(Call::is_set_up) {
            continue;
        }
        let words = calls
            .into_iter()
            .flat_map(|call| call.words.into_iter().chain(call.files.into_iter().filter(|file| !is_log(file))));
        let mut variables = jobs.variables_of(job);
        variables.retain(|name, _| !name.starts_with("DLOCK_") && !["MAILTO", CRON_TZ].contains(name));
        groups.entry((words.collect::<Vec<_>>(), variables)).or_default().push(job);
    }
    let has_common_key =
        |group: &[&Job]| group[0].keys().iter().any(|key| group.iter().all(|job| job.keys().contains(key)));
    let groups = groups.into_values().filter(|group| !has_common_key(group));
    let remark = |group: Vec<&Job>| {
        let message = format!(
            "several lines have the command of '{}', so it can overlap itself; to prevent that, add the same '--also KEY' to their names",
            group[0].key
        );
        Remark { line: group[0].number, message, further_lines: group[1..].iter().map(|job| job.number).collect() }
    };
    groups.map(remark).collect()
}

/// Returns whether the target of a redirection only takes messages. Another log makes no other command.
fn is_log(file: &str) -> bool {
    let mut words = file.split(|c: char| !c.is_ascii_alphabetic());
    words.any(|word| is_in("err log logs out", word)) || file.starts_with("/dev/") || file.parse::<u8>().is_ok()
}

/// The shells that may be asked, and their answers.
#[derive(Default)]
struct Syntax {
    shells: BTreeMap<OsString, Option<PathBuf>>,
    answers: BTreeMap<(PathBuf, OsString), Result<bool, String>>,
}

impl Syntax {
    /// Returns a warning if the shell of a job with these `variables` cannot parse a `text`.
    fn check(&mut self, variables: &BTreeMap<&str, &OsStr>, subject: &str, text: &OsStr) -> Option<String> {
        let name = crontab::shell(variables);
        let shell = self.shells.entry(name.into()).or_insert_with(|| find_shell(name)).as_ref()?;
        let ask = || shell_accepts(shell, text).map_err(|error| sys::words(&error));
        let name = name.display();
        match self.answers.entry((shell.clone(), text.into())).or_insert_with(ask) {
            Ok(true) => None,
            Ok(false) => Some(format!(
                "{name} cannot parse {subject}, so it always fails; check its quotes and brackets, and SHELL"
            )),
            Err(why) => Some(format!("cannot ask {name} for the syntax of {subject}: {why}")),
        }
    }
}

// Asks a shell whether it can parse a line. The shell runs nothing.

/// The shells whose `-n` is known to run nothing.
const SHELLS: [&str; 3] = ["bash", "dash", "sh"];

/// Returns the file of a shell that may be asked.
///
/// The crontab may come from another user, who must not choose the program. A script could ignore the option.
fn find_shell(shell: &OsStr) -> Option<PathBuf> {
    let is_known = |path: &Path| SHELLS.iter().any(|name| path.ends_with(name));
    let path = Search::with(|_| None).find(shell).filter(|path| is_known(path))?;
    let real = path.canonicalize().ok().filter(|real| is_known(real) || real.ends_with("busybox"))?;
    let is_trusted = [0, geteuid().as_raw()].contains(&real.metadata().ok()?.uid());
    (is_trusted && fs::read(real).ok()?.starts_with(b"\x7fELF")).then_some(path)
}

/// Returns whether the `shell` can parse a `text`.
fn shell_accepts(shell: &Path, text: &OsStr) -> io::Result<bool> {
    // Both the list of processes and the message of the shell would show a secret in the text.
    let mut command = Command::new(shell);
    command.arg("-n").env_clear().stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn()?;
    let written = child.stdin.take().expect("it has a pipe").write_all(text.as_encoded_bytes());
    let status = child.wait()?;
    match written {
        // The shell stops reading at the first error.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error),
        _ => Ok(status.success()),
    }
}
