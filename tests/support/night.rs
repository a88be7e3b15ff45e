//! Lets real runs of several hosts play days and nights, on a clock that jumps.

use std::cell::Cell;
use std::process::Command;

use super::terminal::Terminal;
use super::wall_clock::WallClock;
use super::{Done, Running, Store, finish, wait_for};

/// A file store whose hosts have a common clock, which the test sets.
pub(crate) struct Night {
    pub(crate) store: Store,
    clock: WallClock,
    /// The time to which the clock was last set.
    set_to: Cell<Option<jiff::Timestamp>>,
    zone: &'static str,
}

impl Night {
    pub(crate) fn new() -> Self {
        Self::in_zone("UTC")
    }

    pub(crate) fn in_zone(zone: &'static str) -> Self {
        let store = Store::new();
        Self { clock: WallClock::new(&store), store, set_to: Cell::default(), zone }
    }

    /// Sets the clock to a time in UTC, such as `03-02 04:00` in the year 2026.
    ///
    /// If that is the same time as before, the clock runs on. Setting it again could put a later run before an earlier one.
    pub(crate) fn at(&self, time: &str) -> &Self {
        self.at_second(&format!("{time}:01"))
    }

    /// Sets the clock like [`Self::at`], to a time such as `03-02 04:00:30`.
    pub(crate) fn at_second(&self, time: &str) -> &Self {
        let time: jiff::Timestamp = format!("2026-{}Z", time.replace(' ', "T")).parse().expect("a time");
        if self.set_to.replace(Some(time)) != Some(time) {
            WallClock::set(&self.store, time);
        }
        self
    }

    /// Returns dlock on a host. The words of `line` are separated by blanks, and '_' stands for one.
    pub(crate) fn dlock(&self, host: &str, line: &str) -> Command {
        let mut command = self.store.dlock(&[]);
        self.move_to(host, command.args(line.split(' ').map(|word| word.replace('_', " "))));
        command
    }

    /// Gives a command the name and the clock of a host.
    pub(crate) fn move_to(&self, host: &str, command: &mut Command) {
        self.clock.attach(&self.store, command).env(WallClock::HOST_NAME, host).env("TZ", self.zone);
    }

    pub(crate) fn run(&self, host: &str, line: &str) -> Done {
        finish(&mut self.dlock(host, line))
    }

    /// Starts a run that holds or awaits its key. [`end`] ends it.
    pub(crate) fn start(&self, host: &str, key_and_options: &str) -> Running {
        let key = key_and_options.split(' ').next().expect("a key");
        let mut run = self.dlock(host, &format!("run -q {key_and_options} -c"));
        let mut run = Running::start(run.arg("echo ready; read -r code; exit $code"));
        let mut state = String::new();
        wait_for("the request", || {
            let status = self.run(host, &format!("status {key}")).stdout;
            state =
                status.lines().find(|line| line.contains(&format!("{host} pid {}", run.pid()))).unwrap_or("").into();
            !state.is_empty()
        });
        if !state.contains("waiting") {
            run.await_line("ready");
        }
        run
    }

    /// Returns the timeline as a pipe gets it.
    #[track_caller]
    pub(crate) fn timeline(&self, options: &str) -> String {
        let done = self.run("admin", &format!("history --timeline{options}"));
        assert!(done.status.success() && done.stderr.is_empty(), "{done:#?}");
        done.stdout
    }

    /// Returns the columns and the summary of the first key.
    #[track_caller]
    pub(crate) fn line(&self, options: &str) -> (String, String) {
        let timeline = self.timeline(options);
        let cells: Vec<&str> = timeline.lines().nth(1).expect("a key").split("  ").collect();
        (cells[1].into(), cells[2].into())
    }

    /// Runs dlock at a terminal, and returns that when dlock has ended.
    pub(crate) fn at_terminal(&self, line: &str, columns: u16, variables: &[(&str, &str)]) -> Terminal {
        let mut dlock = self.dlock("admin", line);
        let mut terminal = Terminal::start_sized(&self.store, dlock.envs(variables.iter().copied()), 30, columns);
        terminal.ends();
        terminal
    }
}

pub(crate) fn end(mut run: Running, code: i32) {
    run.write_line(&code.to_string());
    assert_eq!(run.finish().status.code(), Some(code));
}
