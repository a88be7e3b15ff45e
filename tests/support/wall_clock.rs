//! Runs programs as on a host whose wall clock is wrong.
//!
//! faketime(1) would also shift the timers on `CLOCK_BOOTTIME`, which no wrong clock does.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::time::SystemTime;

use jiff::{SignedDuration, Timestamp};

use super::{DLOCK, DYNAMIC_DLOCK, Store, command, finish};

/// Returns the shift that sets the wall clock of a process to `time`.
pub(crate) fn shift_to(time: Timestamp) -> i64 {
    time.as_second() - Timestamp::now().as_second()
}

/// The compiled `wall_clock.c`.
pub(crate) struct WallClock(PathBuf);

impl WallClock {
    /// The variable with another name for the host of a shifted command.
    pub(crate) const HOST_NAME: &str = "WALL_CLOCK_HOST";

    /// Compiles the library in the test's directory, and checks that it works.
    pub(crate) fn new(store: &Store) -> Self {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/wall_clock.c");
        let clock = Self(store.path("wall_clock.so"));
        let options = ["-shared", "-fPIC", "-Wall", "-Wextra", "-Werror", source, "-o"];
        finish(command("cc").args(options).arg(&clock.0)).is(0, "", "");
        let shown = finish(clock.shift(command("date").arg("+%s"), 86_400)).stdout;
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs();
        assert!(shown.trim().parse::<u64>().is_ok_and(|shown| shown > now + 80_000), "{shown} is not shifted");
        clock
    }

    /// Puts the wall clock of a command and its child processes ahead by this many seconds.
    ///
    /// A static binary would ignore the library, so the dynamic one takes its place. Set the standard streams afterwards.
    pub(crate) fn shift<'a>(&self, command: &'a mut Command, seconds: i64) -> &'a mut Command {
        let mut dynamic = Command::new(command.get_program());
        dynamic.args(command.get_args().map(|word| word.to_string_lossy().replace(DLOCK.path(), DYNAMIC_DLOCK.path())));
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => dynamic.env(name, value),
                None => dynamic.env_remove(name),
            };
        }
        if let Some(folder) = command.get_current_dir() {
            dynamic.current_dir(folder);
        }
        *command = dynamic;
        command.env("LD_PRELOAD", &self.0).env("WALL_CLOCK_SHIFT", seconds.to_string())
    }

    /// Gives a command the clock that [`Self::set`] changes, even while the command runs.
    pub(crate) fn attach<'a>(&self, store: &Store, command: &'a mut Command) -> &'a mut Command {
        self.shift(command, 0).env("WALL_CLOCK_LINK", store.path("shift"))
    }

    /// Returns the path of a script that starts a `program` with the clock of [`Self::set`].
    #[cfg(feature = "redis")]
    pub(crate) fn wrap(&self, store: &Store, program: &str) -> &'static str {
        let [library, link, script] =
            [self.0.clone(), store.path("shift"), store.path(program)].map(|it| it.display().to_string());
        let text = format!("#!/bin/sh\nLD_PRELOAD='{library}' WALL_CLOCK_LINK='{link}' exec {program} \"$@\"\n");
        // A file that this process has open for writing could not be executed.
        finish(command("sh").args(["-c", "printf %s \"$1\" >\"$0\" && chmod +x \"$0\"", &script, &text])).is(0, "", "");
        script.leak()
    }

    /// Returns what the clock of [`Self::set`] shows now.
    pub(crate) fn read(store: &Store) -> Timestamp {
        let shift = fs::read_link(store.path("shift")).expect("the clock is set");
        Timestamp::now() + SignedDuration::from_secs(shift.to_string_lossy().parse().expect("a number"))
    }

    /// Sets the clock of the commands that were given to [`Self::attach`].
    pub(crate) fn set(store: &Store, time: Timestamp) {
        let new = store.path("new-shift");
        symlink(shift_to(time).to_string(), &new).expect("a link");
        fs::rename(new, store.path("shift")).expect("it is ours");
    }
}
