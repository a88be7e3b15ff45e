//! Records the system calls of dlock, for promises about their order.

use std::fs;

use super::{DLOCK, Store, command, finish, has, skipped};

impl Store {
    /// Runs dlock, which has to succeed, and returns these `calls` of all its processes, or `None` if strace cannot run.
    ///
    /// Each line begins with the id of a thread, and names the files of all descriptors.
    pub(crate) fn trace(&self, calls: &str, args: &[&str]) -> Option<String> {
        if !has("strace") {
            return None;
        }
        let log = self.path("calls");
        let mut strace = command("strace");
        strace.args(["-f", "-y", "-e", &format!("trace={calls}"), "-o"]).arg(&log);
        let done = finish(strace.arg(DLOCK).args(args).env("DLOCK_STORE", self.url()));
        if done.stderr.contains("ptrace") {
            skipped("strace may not trace here");
            return None;
        }
        done.is(0, "", "");
        Some(fs::read_to_string(log).expect("strace wrote it"))
    }
}
