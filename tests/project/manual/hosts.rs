//! The hosts on which the guide and the recipes take place.

use std::fs;
use std::process::Command;

use crate::jobs::crontab::{Loop, write};
use crate::support::night::Night;
use crate::support::{DYNAMIC_DLOCK, Done, command, finish, wait_for};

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

    /// Writes `app.crontab`, with the store of these hosts in place of the manual's.
    pub(super) fn write_crontab(&self, text: &str) {
        let store = &self.night.store;
        write(store, &text.replace("redis://redis.example", store.url()));
        fs::rename(store.path("crontab"), store.path("app.crontab")).expect("it is ours");
    }

    /// Starts `dlock cron` on a host, and waits until the store has the schedule of `job`.
    pub(super) fn start_loop(&self, host: &str, job: &str) -> Loop<'_> {
        let running = Loop::of(&self.night.store, host, &mut self.shell(host, "exec dlock cron app.crontab"));
        running.await_log("loaded");
        wait_for("the schedule", || self.run(host, &format!("dlock status {job}")).stdout.contains("SCHEDULE"));
        running
    }

    /// Sets the clock, and keeps a loop running on a host until its log has these words.
    #[track_caller]
    pub(super) fn run_loop(&self, time: &str, host: &str, job: &str, words: &str) {
        let running = self.at(time).start_loop(host, job);
        running.await_log(words);
        running.stop();
    }

    /// Returns the text of a file in the home directory. The text is empty if there is no such file.
    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.night.store.path(name)).unwrap_or_default()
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
