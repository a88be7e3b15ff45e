//! Warns of crontab lines that do harm when their run is left out as done.

use std::ffi::OsString;
use std::io;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::sys::stat::{fstat, stat};

use super::job_marks::Marks;
use crate::codes::log_error;
use crate::model::{Event, OwnerInfo};

/// For how many seconds a file counts as just emptied.
const JUST_NOW: i64 = 60;

/// The programs that only run the script which follows them, without the numbers of their versions.
const INTERPRETERS: [&str; 10] = ["sh", "bash", "dash", "ash", "zsh", "python", "perl", "ruby", "node", "php"];

const SCRIPT_ENDINGS: [&str; 6] = [".py", ".pl", ".rb", ".js", ".mjs", ".php"];

/// The programs that run the command which follows their options.
const WRAPPERS: [&str; 10] = ["chronic", "env", "exec", "ionice", "nice", "nohup", "stdbuf", "sudo", "time", "timeout"];

/// The words in a script that the shell handles itself.
const NO_PROGRAMS: [&str; 9] = ["cd", "echo", "exit", "export", "false", "printf", "read", "set", "true"];

/// What a run knows about its own line.
pub(super) struct Warnings {
    programs: Option<u16>,
    has_emptied_file: bool,
}

impl Warnings {
    /// Examines the command and stdout. This has to happen before dlock prints anything.
    pub(super) fn new(command: &[OsString]) -> Self {
        let words: Vec<_> = command.iter().map(|word| word.to_string_lossy()).collect();
        let names = programs(&words.iter().map(|word| &**word).collect::<Vec<_>>()).join(" ");
        // A script may have a secret where a name is expected. So few bits do not give it away.
        let [high, low, ..] = crc32fast::hash(names.as_bytes()).to_be_bytes();
        let programs = (!names.is_empty()).then_some(u16::from_be_bytes([high, low]));
        Self { programs, has_emptied_file: is_stdout_emptied() }
    }

    /// Returns the checksum of the programs in the command.
    pub(super) const fn programs(&self) -> Option<u16> {
        self.programs
    }

    /// Prints the warnings for a run of `own` that is left out. One run does so for each `success`, whose scheduled time is `time`.
    pub(super) fn report(&self, marks: Marks, own: &OwnerInfo, success: &Event, time: &str) {
        let key = &marks.record.key;
        let starts = marks.record.starts.as_ref().filter(|starts| starts.fence == success.fence);
        let is_other = match (starts.and_then(|starts| starts.programs), self.programs) {
            (Some(other), Some(own)) => other != own,
            // Version 0.3.0 has run the job. It does not note what a shell runs.
            _ if starts.is_none()
                && (success.info.program.as_deref() == Some("sh") || own.program.as_deref() == Some("sh")) =>
            {
                false
            }
            _ => success.info.program != own.program,
        };
        // Users record a time as done with this program.
        let is_by_hand = success.info.program.as_deref() == Some("true");
        if is_other && !is_by_hand && marks.is_news("other program", success.fence.0) {
            let (program, host) = (success.info.program.as_deref().unwrap_or_default(), &success.info.host);
            log_error!(
                Done,
                "'{key}' has succeeded for {time} with another command ({program} on {host}), so this one is left out; \
                 give each job a key of its own"
            );
        }
        self.report_emptied_file(marks, own, success);
    }

    /// Prints only the warning about stdout. With `--once-per DUR`, any command counts as the job.
    pub(super) fn report_emptied_file(&self, marks: Marks, own: &OwnerInfo, success: &Event) {
        let key = &marks.record.key;
        // The output is on the host of the success, so another host must not use up its warning.
        let mark = if success.info.host == own.host { "emptied output" } else { "emptied file" };
        // With `2>&1`, the next run erases the warning.
        if self.has_emptied_file && (is_stderr_on_stdout() || marks.is_news(mark, success.fence.0)) {
            log_error!(
                Done,
                "'{key}' is left out as done, but the shell has emptied the file for its output; redirect inside the \
                 lock: -c 'COMMAND >FILE'"
            );
        }
    }
}

/// Returns the names of the programs and scripts that a command runs. Other arguments may change from run to run.
fn programs<'a>(words: &[&'a str]) -> Vec<&'a str> {
    let file_name = |path: &'a str| path.rsplit('/').next().unwrap_or(path);
    let is_interpreter = |path| INTERPRETERS.contains(&file_name(path).trim_end_matches(|c: char| !c.is_alphabetic()));
    let is_no_program =
        |word: &&str| word.contains('=') || word.starts_with(|c: char| "-<>".contains(c) || c.is_ascii_digit());
    let is_script = |word: &&str| SCRIPT_ENDINGS.iter().any(|ending| word.ends_with(ending));
    let [program, ref arguments @ ..] = *words else { return Vec::new() };
    let (options, operands) = arguments.split_at(arguments.iter().take_while(|word| word.starts_with('-')).count());
    let has_option = |letter| options.iter().any(|word| !word.starts_with("--") && word.ends_with(letter));
    match (file_name(program), operands.first()) {
        (name, _) if WRAPPERS.contains(&name) => {
            programs(&arguments[arguments.iter().copied().take_while(is_no_program).count()..])
        }
        (name, Some(script)) if name.ends_with("sh") && has_option('c') => {
            let words_of = |command: &'a str| command.split_whitespace().skip_while(is_no_program).collect::<Vec<_>>();
            commands(script)
                .flat_map(|command| programs(&words_of(command)))
                .filter(|name| !NO_PROGRAMS.contains(name))
                .collect()
        }
        (name, Some(script)) if is_interpreter(program) && (options.is_empty() || name.ends_with("sh")) => {
            vec![file_name(script)]
        }
        (name, Some(module)) if name.starts_with("python") && has_option('m') => vec![module],
        // Only its ending tells a script from the value of an option.
        (name, _) if is_interpreter(program) => {
            let operand = operands.iter().copied().find(|word| !is_no_program(word));
            vec![operand.filter(is_script).map_or(name, file_name)]
        }
        (name, _) => vec![name],
    }
}

/// Splits a shell script into its commands.
fn commands(script: &str) -> impl Iterator<Item = &str> {
    let mut quote = None;
    script.split(move |character| {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
        quote.is_none() && ";&|\n".contains(character)
    })
}

fn is_stderr_on_stdout() -> bool {
    matches!((fstat(io::stdout()), fstat(io::stderr())), (Ok(out), Ok(err)) if (out.st_dev, out.st_ino) == (err.st_dev, err.st_ino))
}

/// Returns whether stdout is a file that `>` has just emptied.
fn is_stdout_emptied() -> bool {
    let (Ok(file), Ok(flags)) = (fstat(io::stdout()), fcntl(io::stdout(), FcntlArg::F_GETFL)) else { return false };
    let is_empty_file = file.st_mode & libc::S_IFMT == libc::S_IFREG && file.st_size == 0 && file.st_nlink > 0;
    if !is_empty_file || OFlag::from_bits_retain(flags).contains(OFlag::O_APPEND) {
        return false;
    }
    // The kernel dates this directory by the same clock as the file.
    stat("/proc/self").map_or(true, |process| process.st_mtime - file.st_mtime < JUST_NOW)
}

#[cfg(test)]
mod tests {
    use super::programs;

    #[test]
    fn a_command_is_known_by_its_programs_and_scripts() {
        for (command, names) in [
            (&["/usr/bin/report", "--date", "2027-01-01"][..], &["report"][..]),
            (&["/bin/sh", "-c", "LANG=C report --all >/srv/report.txt 2>&1"], &["report"]),
            (&["sh", "-c", "cd /srv && python3.12 bin/import.py | gzip"], &["import.py", "gzip"]),
            (&["bash", "vacuum.sh", "orders"], &["vacuum.sh"]),
            (&["nice", "-n", "10", "timeout", "1h", "env", "A=1", "vacuum", "orders"], &["vacuum"]),
            (&["bash", "-lc", "exec psql -c 'vacuum; analyze' &>log"], &["psql"]),
            (&["sh", "-e", "vacuum.sh"], &["vacuum.sh"]),
            (&["python3", "-m", "jobs"], &["jobs"]),
            (&["python3", "-u", "bin/a.py", "2027-01-01"], &["a.py"]),
            (&["php", "-d", "memory_limit=1G", "cron.php"], &["cron.php"]),
            (&["python3", "-u", "job", "bundle-1.js"], &["python3"]),
            (&["perl", "-e", "print 1"], &["perl"]),
        ] {
            assert_eq!(programs(command), names);
        }
    }
}
