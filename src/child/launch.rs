//! Prepares the command while dlock waits for the key, so that it starts sooner.

use std::ffi::{CStr, CString, NulError, OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{env, io};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use nix::unistd::{AccessFlags, Pid, access, dup2_stdin, dup2_stdout};

use crate::os::sys::{self, SignalState};

/// A program with its arguments and environment, as exec(3) takes them.
pub(super) struct Launch {
    words: Vec<CString>,
    env: Vec<&'static CStr>,
}

impl Launch {
    /// Prepares to start `program` in the environment of this process.
    pub(super) fn new(program: &Program) -> Result<Self, NulError> {
        let words = std::iter::once(&program.name).chain(&program.args);
        let words = words.map(|word| CString::new(word.as_bytes())).collect::<Result<_, _>>()?;
        Ok(Self { words, env: sys::environment().collect() })
    }

    /// Starts the program with `changes` to its environment and with the signal settings `inherited`.
    ///
    /// # Errors
    /// The `errno` of the system call that failed, or `EINVAL` if a change contains a zero byte.
    pub(super) fn start(&self, changes: Environment, inherited: SignalState) -> Result<Pid, Errno> {
        let (mut env, mut added) = (self.env.clone(), Vec::<CString>::new());
        for (name, value) in changes {
            let start = name + "=";
            let is_other = |entry: &CStr| !entry.to_bytes().starts_with(start.as_bytes());
            env.retain(|entry| is_other(entry));
            added.retain(|entry| is_other(entry));
            if let Some(value) = value {
                added.push(CString::new([start.as_bytes(), value.as_bytes()].concat()).map_err(|_| Errno::EINVAL)?);
            }
        }
        env.extend(added.iter().map(CString::as_c_str));
        let words: Vec<&CStr> = self.words.iter().map(CString::as_c_str).collect();
        match inherited.spawn(&words, &env) {
            // A script without an interpreter line runs in the shell, as POSIX demands. The execvpe(3) of musl does not do that.
            Err(Errno::ENOEXEC) => {
                let script = find_program(OsStr::from_bytes(words[0].to_bytes())).ok_or(Errno::ENOEXEC)?;
                let script = CString::new(script.as_os_str().as_bytes()).map_err(|_| Errno::EINVAL)?;
                inherited.spawn(&[&[c"/bin/sh", &script], &words[1..]].concat(), &env)
            }
            started => started,
        }
    }
}

/// Returns the file that execvp(3) takes for a name, or `None` if there is none that this user may execute.
pub(crate) fn find_program(name: &OsStr) -> Option<PathBuf> {
    places_of_program(name, env::var_os("PATH").as_deref()).into_iter().find(|file| is_executable(file))
}

pub(crate) fn is_executable(file: &Path) -> bool {
    file.is_file() && access(file, AccessFlags::X_OK).is_ok()
}

/// Returns the files that execvp(3) tries for a name, with this value of `PATH`.
pub(crate) fn places_of_program(name: &OsStr, path: Option<&OsStr>) -> Vec<PathBuf> {
    if name.as_bytes().contains(&b'/') {
        return vec![name.into()];
    }
    let folders = path.unwrap_or(OsStr::new("/usr/local/bin:/bin:/usr/bin"));
    env::split_paths(folders).map(|folder| folder.join(name)).collect()
}

/// The program to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    /// The name or the path of the program.
    pub(crate) name: OsString,
    /// The arguments of the program.
    pub(crate) args: Vec<OsString>,
}

/// Changes to the environment of the command. The value `None` removes a variable.
pub(crate) type Environment = Vec<(String, Option<OsString>)>;

/// Replaces stdin with `/dev/null`. If this process kept a pipe open, the writer would not notice that the command has closed it.
pub(super) fn release_stdin() {
    let _ = open("/dev/null", OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty()).and_then(dup2_stdin);
}

/// Replaces stdout with the `/dev/null` of [`release_stdin`], for the reader of a pipe.
pub(super) fn release_stdout() {
    let _ = dup2_stdout(io::stdin());
}
