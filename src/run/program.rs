//! Checks whether a command could be started, without starting anything, and explains why it could not.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

use crate::child::{Program, find_program, is_executable, places_of_program};
use crate::codes::log_warn;
use crate::exit::{Code, ExitError};
use crate::output;

/// The words that dash, bash or the shell of busybox handles itself.
const BUILT_IN: &str = ". alias bg break builtin case cd command continue coproc declare echo eval exec exit export false fg for \
    function getopts hash if jobs kill let local mapfile popd printf pushd pwd read readarray readonly return select set shift \
    shopt source test time times trap true type typeset ulimit umask unalias unset until wait while";

/// The variables by which a shell finds programs.
pub(crate) struct Search {
    path: Option<OsString>,
    home: Option<OsString>,
}

impl Search {
    /// Takes the variables from `value_of`, or else from the environment.
    pub(crate) fn with(value_of: impl Fn(&str) -> Option<OsString>) -> Self {
        let read = |name| value_of(name).or_else(|| env::var_os(name));
        Self { path: read("PATH"), home: read("HOME") }
    }

    /// Returns the file for a name, or `None` if there is none that this user may execute.
    pub(crate) fn find(&self, name: &OsStr) -> Option<PathBuf> {
        self.places(name).into_iter().find(|file| is_executable(file))
    }

    fn places(&self, name: &OsStr) -> Vec<PathBuf> {
        places_of_program(name, self.path.as_deref())
    }
}

/// Returns the file that the run would execute. For a line of shell, it adds how much of that line is checked.
pub(crate) fn check(program: &Program, search: &Search) -> Result<String, ExitError> {
    let file = check_file(&program.name, &Search::with(|_| None))?;
    let is_shell = ["sh", "dash", "ash", "bash"].iter().any(|shell| file.ends_with(shell));
    let file = file.display();
    Ok(match &program.args[..] {
        [option, line, ..] if is_shell && option == "-c" => {
            match line.to_str().and_then(|line| first_program(line, search)) {
                Some(name) => {
                    let first = check_file(name.as_os_str(), search)?;
                    format!("{file}; the first program in its string is {}", first.display())
                }
                None => format!("{file}; the programs in its string were not checked"),
            }
        }
        _ => file.to_string(),
    })
}

/// Returns the program that a line of shell begins with, or `None` if only a shell could tell.
fn first_program(line: &str, search: &Search) -> Option<PathBuf> {
    let command = line.trim_start().split([';', '&', '|', '<', '>', '\n']).next()?;
    let is_variable = |word: &str| {
        word.split_once('=').is_some_and(|(name, value)| name != "PATH" && is_plain(name) && is_plain(value))
    };
    let mut words = command.split_whitespace().skip_while(|word| *word == "exec" || is_variable(word));
    let word = words.next()?;
    let is_function = words.next().is_some_and(|next| next.starts_with('('));
    let is_descriptor = word.parse::<u8>().is_ok();
    if is_function || is_descriptor || BUILT_IN.split(' ').any(|known| known == word) {
        return None;
    }
    match word.strip_prefix("~/") {
        Some(path) if is_plain(path) => Some(Path::new(search.home.as_ref()?).join(path)),
        _ => is_plain(word).then(|| word.into()),
    }
}

fn is_plain(word: &str) -> bool {
    !word.starts_with('-') && word.chars().all(|c| c.is_alphanumeric() || "_-./+".contains(c))
}

/// Returns the file of a program, if this user can execute it and its interpreter.
fn check_file(name: &OsStr, search: &Search) -> Result<PathBuf, ExitError> {
    let found = search.find(name);
    if found.is_none() && find_program(name).is_some() {
        let message = format!("cannot find the command '{}' in the PATH of the job", name.to_string_lossy());
        return Err(ExitError::new(Code::NotFound, message));
    }
    let error = |exists: bool| {
        // The explanation looks for a name in the PATH of dlock.
        let name =
            found.as_ref().filter(|file| find_program(name).as_ref() != Some(file)).map_or(name, |it| it.as_os_str());
        let (code, message) = explain(name, if exists { Errno::EACCES } else { Errno::ENOENT });
        ExitError::new(code, message)
    };
    let is_forbidden = |file: &PathBuf| match file.metadata() {
        Ok(_) => true,
        Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied,
    };
    let file = found.clone().ok_or_else(|| error(search.places(name).iter().any(is_forbidden)))?;
    let Some(line) = Shebang::read(&file).filter(|line| !line.interpreter.is_empty()) else { return Ok(file) };
    // The kernel does not look for the interpreter in PATH.
    let interpreter = Path::new(".").join(&line.interpreter);
    if line.has_crlf || find_program(interpreter.as_os_str()).is_none() {
        return Err(error(!line.has_crlf && interpreter.exists()));
    }
    if interpreter.ends_with("env")
        && let Some(wanted) = line.argument.filter(|word| is_plain(word) && search.find(word.as_ref()).is_none())
    {
        let message = format!("cannot start '{}': its interpreter '{wanted}' is not in PATH", name.to_string_lossy());
        return Err(ExitError::new(Code::NotFound, message));
    }
    Ok(file)
}

// Explains why a command could not be started.
//
// The kernel returns the same error for a missing program as for a missing interpreter, so this looks at the file.

/// How many bytes of a script Linux reads to find its interpreter.
const HEAD_BYTES: u64 = 256;

/// Commands that only a shell has.
const SHELL_WORDS: [&str; 12] =
    [".", "cd", "eval", "exec", "exit", "export", "for", "if", "set", "source", "ulimit", "umask"];

/// The cause and the remedy for a script whose lines end with a carriage return.
const CRLF: &str = "the script has Windows line ends (CRLF); convert it with dos2unix";

/// Returns the exit code and the message for a command that could not be started.
pub(super) fn explain(program: &OsStr, errno: Errno) -> (Code, String) {
    output::hide_command(&[program.to_owned()]);
    let name = program.to_string_lossy();
    let why = errno.desc().to_lowercase();
    match errno {
        Errno::ENOENT | Errno::ENOTDIR => match find_program(program) {
            Some(file) => (Code::NotFound, format!("cannot start '{name}': {}", missing_part(&file))),
            None => (Code::NotFound, not_found(&name, &why)),
        },
        Errno::EAGAIN | Errno::ENOMEM | Errno::EMFILE | Errno::ENFILE => {
            (Code::Os, format!("cannot start '{name}': {why}"))
        }
        _ => {
            let hint = match find_program(program) {
                Some(file) => {
                    Shebang::read(&file).map(|line| format!("; check its interpreter '{}'", line.interpreter))
                }
                None => (errno == Errno::EACCES && name.contains('/') && Path::new(program).is_file())
                    .then(|| "; make it executable with 'chmod +x'".into()),
            };
            (Code::CannotExecute, format!("cannot execute '{name}': {why}{}", hint.unwrap_or_default()))
        }
    }
}

/// Warns if env(1) has exited with 127 because it took a carriage return for a part of the interpreter's name.
pub(super) fn warn_of_line_ends(program: &OsStr) {
    let line = find_program(program).and_then(|file| Shebang::read(&file));
    if line.is_some_and(|line| line.has_crlf && line.interpreter.ends_with("/env")) {
        log_warn!(NotFound, "env cannot find the interpreter of '{}': {CRLF}", program.to_string_lossy());
    }
}

/// Returns the message for a command that does not exist, with a hint if its name shows the mistake.
fn not_found(name: &str, why: &str) -> String {
    // The caller may have changed the directory.
    let folder = env::current_dir().ok().filter(|_| name.contains('/') && !name.starts_with('/'));
    let place = folder.map_or_else(String::new, |folder| format!(" in '{}'", folder.display()));
    let hint = if name.starts_with('-') {
        "; put dlock's options before '--'".into()
    } else if !name.contains('/') && Path::new(name).is_file() {
        format!("; for the file in this directory, write './{name}'")
    } else if SHELL_WORDS.contains(&name) || name.contains([' ', '=', ';', '|', '&', '>']) {
        "; for a shell command, write: dlock run KEY -c 'LINE'".into()
    } else {
        String::new()
    };
    format!("cannot find the command '{name}'{place}: {why}{hint}")
}

/// Returns what is missing to start a file that exists, and what to do.
fn missing_part(file: &Path) -> String {
    let Some(Shebang { interpreter, has_crlf, .. }) = Shebang::read(file) else {
        return "the file exists, but its loader or interpreter does not; it may be built for another system".into();
    };
    if has_crlf {
        format!("cannot find its interpreter '{interpreter}': {CRLF}")
    } else if Path::new(&interpreter).exists() {
        format!("its interpreter '{interpreter}' lacks its own loader or interpreter; correct the '#!' line")
    } else if interpreter.starts_with('/') {
        format!("its interpreter '{interpreter}' does not exist; install it, or correct the '#!' line")
    } else {
        format!("its interpreter '{interpreter}' is not looked up in PATH; write the whole path in the '#!' line")
    }
}

/// The `#!` line of a script.
pub(super) struct Shebang {
    /// The path of the interpreter, without a carriage return.
    pub(super) interpreter: String,
    /// The word after it.
    pub(super) argument: Option<String>,
    /// Whether the line ends with a carriage return.
    pub(super) has_crlf: bool,
}

impl Shebang {
    /// Reads the first line of a file. Returns `None` if it cannot be read or is no `#!` line.
    pub(super) fn read(file: &Path) -> Option<Self> {
        let mut head = Vec::new();
        File::open(file).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
        let head = String::from_utf8_lossy(&head);
        let line = head.strip_prefix("#!")?.split('\n').next()?;
        let mut words = line.split_ascii_whitespace().map(str::to_owned);
        Some(Self {
            interpreter: words.next().unwrap_or_default(),
            argument: words.next(),
            has_crlf: line.ends_with('\r'),
        })
    }
}
