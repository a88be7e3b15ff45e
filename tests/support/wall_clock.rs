//! Runs programs as on a host whose wall clock is wrong.
//!
//! faketime(1) would also shift the timers on `CLOCK_BOOTTIME`, which no wrong clock does.

use std::path::PathBuf;
use std::process::Command;
use std::time::SystemTime;

use super::{Store, command, finish};

/// The compiled `wall_clock.c`.
pub(crate) struct WallClock(PathBuf);

impl WallClock {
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
    pub(crate) fn shift<'a>(&self, command: &'a mut Command, seconds: i64) -> &'a mut Command {
        command.env("LD_PRELOAD", &self.0).env("WALL_CLOCK_SHIFT", seconds.to_string())
    }
}
