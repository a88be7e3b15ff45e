//! Prepares the command while dlock waits for the key, so that it starts sooner.

use std::ffi::{CStr, CString, NulError};
use std::os::unix::ffi::OsStrExt;

use nix::errno::Errno;
use nix::unistd::Pid;

use super::{Environment, Program};
use crate::sys::{self, SignalState};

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
        inherited.spawn(&words, &env)
    }
}
