//! Explains why a command could not be started.
//!
//! The kernel returns the same error for a missing program as for a missing interpreter, so this looks at the file.

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use nix::errno::Errno;

use crate::child::find_program;
use crate::codes::log_warn;
use crate::exit::Code;
use crate::output;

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
