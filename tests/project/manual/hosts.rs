//! The hosts on which the guide and the recipes take place.

use std::fs;
use std::process::Command;

use crate::support::night::Night;
use crate::support::{DYNAMIC_DLOCK, Done, command, finish};

/// Hosts that share a store, a clock, a home directory and their programs.
pub(super) struct Hosts {
    pub(super) night: Night,
}

impl Hosts {
    pub(super) fn new() -> Self {
        let hosts = Self { night: Night::new() };
        let bin = hosts.night.store.path("bin");
        fs::create_dir(&bin).expect("a folder for programs");
        std::os::unix::fs::symlink(DYNAMIC_DLOCK.path(), bin.join("dlock")).expect("a link to dlock");
        hosts.install("nightly-report", "echo report written");
        hosts.install("nightly-import", "echo imported");
        hosts
    }

    /// Puts a shell script into the `PATH`.
    pub(super) fn install(&self, name: &str, script: &str) {
        // A child of another test could inherit a file that this process writes, and keep it from being executed.
        let write = r#"printf '#!/bin/sh\n%s\n' "$1" >"$2" && chmod +x "$2""#;
        let path = self.night.store.path("bin").join(name);
        finish(command("sh").args(["-c", write, "sh", script]).arg(path)).is(0, "", "");
    }

    /// Sets the clock, as [`Night::at`] does.
    pub(super) fn at(&self, time: &str) -> &Self {
        self.night.at(time);
        self
    }

    pub(super) fn shell(&self, host: &str, script: &str) -> Command {
        let store = &self.night.store;
        let path = format!("{}:{}", store.path("bin").display(), std::env::var("PATH").unwrap_or_default());
        let mut shell = store.dlock_of("sh", &["-c", script]);
        shell.env("PATH", path).env("HOME", store.dir.path()).current_dir(store.dir.path());
        self.night.move_to(host, &mut shell);
        shell
    }

    pub(super) fn run(&self, host: &str, script: &str) -> Done {
        finish(&mut self.shell(host, script))
    }

    /// Runs a line at these times on three hosts in turn. Returns all that cron would mail.
    pub(super) fn cron(&self, times: &[&str], line: &str) -> String {
        let mut mail = String::new();
        for time in times {
            for host in ["web2", "web1", "web3"] {
                let done = self.at(time).run(host, line);
                mail.extend([done.stdout, done.stderr]);
            }
        }
        mail
    }
}
