//! Checks whether a command could be started, without starting anything.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

use crate::child::{Program, find_program, places_of_program};
use crate::command::run::start_error::{self, Shebang};
use crate::exit::{Code, ExitError};

/// The words that dash, bash or the shell of busybox handles itself.
const BUILT_IN: &str = ". alias bg break builtin case cd command continue coproc declare echo eval exec exit export false fg for \
    function getopts hash if jobs kill let local mapfile popd printf pushd pwd read readarray readonly return select set shift \
    shopt source test time times trap true type typeset ulimit umask unalias unset until wait while";

/// Returns the file that the run would execute. For a line of shell, that is its first program if its first word tells.
pub(super) fn check(program: &Program) -> Result<PathBuf, ExitError> {
    let file = check_file(&program.name)?;
    match &program.args[..] {
        [option, line] if file.ends_with("sh") && option == "-c" => {
            line.to_str().and_then(first_program).map_or(Ok(file), |name| check_file(name.as_ref()))
        }
        _ => Ok(file),
    }
}

/// Returns the program that a line of shell begins with, or `None` if only a shell could tell.
fn first_program(line: &str) -> Option<&str> {
    let word = line.split_whitespace().next()?;
    let is_function = line.trim_start()[word.len()..].trim_start().starts_with('(');
    (is_plain(word) && !is_function && !BUILT_IN.split(' ').any(|known| known == word)).then_some(word)
}

fn is_plain(word: &str) -> bool {
    !word.starts_with('-') && word.chars().all(|c| c.is_alphanumeric() || "_-./+".contains(c))
}

/// Returns the file of a program, if this user can execute it and its interpreter.
fn check_file(name: &OsStr) -> Result<PathBuf, ExitError> {
    let error = |exists: bool| {
        let (code, message) = start_error::explain(name, if exists { Errno::EACCES } else { Errno::ENOENT });
        ExitError::new(code, message)
    };
    let is_forbidden = |file: &PathBuf| match file.metadata() {
        Ok(_) => true,
        Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied,
    };
    let file = find_program(name).ok_or_else(|| error(places_of_program(name).iter().any(is_forbidden)))?;
    let Some(line) = Shebang::read(&file).filter(|line| !line.interpreter.is_empty()) else { return Ok(file) };
    // The kernel does not look for the interpreter in PATH.
    let interpreter = Path::new(".").join(&line.interpreter);
    if line.has_crlf || find_program(interpreter.as_os_str()).is_none() {
        return Err(error(!line.has_crlf && interpreter.exists()));
    }
    if interpreter.ends_with("env")
        && let Some(wanted) = line.argument.filter(|word| is_plain(word) && find_program(word.as_ref()).is_none())
    {
        let message = format!("cannot start '{}': its interpreter '{wanted}' is not in PATH", name.to_string_lossy());
        return Err(ExitError::new(Code::NotFound, message));
    }
    Ok(file)
}
