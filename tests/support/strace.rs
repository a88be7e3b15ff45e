//! Records the system calls of dlock, for promises about their order, and makes them fail or slow.

use std::fs;
use std::process::Child;
use std::time::Duration;

use tempfile::NamedTempFile;

use super::{DLOCK, Done, Store, command, finish, has, skipped, wait_for};

/// Makes some system calls of a running thread fail or slow, until this is dropped.
pub(crate) struct Injection {
    strace: Child,
    log: NamedTempFile,
}

impl Store {
    /// Runs dlock under strace with these options. Returns `None` if strace cannot run.
    pub(crate) fn under_strace(&self, options: &[&str], args: &[&str]) -> Option<Done> {
        if !has("strace") {
            return None;
        }
        let mut strace = command("strace");
        strace.args(options).arg("-o").arg(self.path("calls"));
        let done = finish(strace.arg(DLOCK.path()).args(args).env("DLOCK_STORE", self.url()));
        (!done.stderr.contains("ptrace") || skipped("strace may not trace here")).then_some(done)
    }

    /// Runs dlock, which has to succeed, and returns these `calls` of all its processes, or `None` if strace cannot run.
    ///
    /// Each line begins with the id of a thread, and names the files of all descriptors.
    pub(crate) fn trace(&self, calls: &str, args: &[&str]) -> Option<String> {
        self.under_strace(&["-f", "-y", "-e", &format!("trace={calls}")], args)?.is(0, "", "");
        Some(fs::read_to_string(self.path("calls")).expect("strace wrote it"))
    }
}

impl Injection {
    /// Makes `calls` of the main thread of a process fail with `errno`. Returns `None` if strace cannot attach to it.
    pub(crate) fn start(pid: i32, calls: &str, errno: &str) -> Option<Self> {
        Self::attach(pid, &["-e", &format!("inject={calls}:error={errno}")])
    }

    /// Works like [`Self::start`], but delays the calls, also in new children of the process.
    pub(crate) fn delay(pid: i32, calls: &str, delay: Duration) -> Option<Self> {
        Self::attach(pid, &["-f", "-e", &format!("inject={calls}:delay_enter={}", delay.as_micros())])
    }

    fn attach(pid: i32, options: &[&str]) -> Option<Self> {
        if !has("strace") {
            return None;
        }
        let log = NamedTempFile::new().expect("a temporary file");
        let mut strace = command("strace");
        strace.args(["-p", &pid.to_string()]).args(options);
        let strace = strace.stderr(log.reopen().expect("it is there")).spawn().expect("strace starts");
        let injection = Self { strace, log };
        // The first line says whether strace has attached. The next one begins when it has seen a call.
        let is_refused = || injection.text().contains("ptrace");
        wait_for("strace to attach", || is_refused() || injection.text().lines().count() > 1);
        (!is_refused() || skipped("strace may not attach here")).then_some(injection)
    }

    /// Returns how many calls have failed.
    pub(crate) fn count(&self) -> usize {
        self.text().matches("(INJECTED)").count()
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.log).expect("it is text")
    }
}

impl Drop for Injection {
    fn drop(&mut self) {
        // Ignore errors: strace ends with the process that it traces.
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}
