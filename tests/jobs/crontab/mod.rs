//! `dlock cron`: one crontab on many hosts.

mod alarm;
mod alarm_state;
mod by_hand;
mod conversion;
mod file;
mod fleet;
mod hosts;
#[cfg(feature = "redis")]
mod hosts_alarm;
#[cfg(feature = "redis")]
mod outage;
mod output;
mod overlap;
mod released;
mod reload;
mod signals;
mod surroundings;
mod test_alarm;
mod times;

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::schedule::yearly;
use crate::support::wall_clock::WallClock;
use crate::support::{Done, Store, finish, wait_for};

/// A command that notes its key, its scheduled time and its attempt in the file `starts`.
const NOTE: &str = r#"echo "$DLOCK_KEY $(echo $DLOCK_SCHEDULED | cut -c12-16) $DLOCK_ATTEMPT" >>starts"#;

/// A command that runs until the test removes the file `hold`, or ends.
pub(crate) const HOLD: &str = "touch hold; echo ready; while [ -e hold ]; do sleep 0.05; done";

/// Writes the file `crontab` in one step. It does not look as if it were still being written.
pub(crate) fn write(store: &Store, text: &str) {
    write_as(store, "crontab", text);
}

/// Writes a crontab with another name, as [`write`] does.
fn write_as(store: &Store, name: &str, text: &str) {
    let new = store.path("new-crontab");
    fs::write(&new, text).expect("a file");
    fs::set_permissions(&new, Permissions::from_mode(0o644)).expect("it is ours");
    File::open(&new).and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH)).expect("it is ours");
    fs::rename(new, store.path(name)).expect("it is ours");
}

/// Returns `dlock cron crontab` in the directory of the test.
fn cron(store: &Store, options: &[&str]) -> Command {
    let mut command = store.dlock(&["cron", "crontab"]);
    command.args(options).current_dir(store.dir.path());
    command
}

/// Writes a crontab, and runs `dlock cron` with options that let it end by itself.
fn check(store: &Store, text: &str, options: &[&str]) -> Done {
    write(store, text);
    finish(&mut cron(store, options))
}

/// Returns the lines of a job that a loop starts at once, with the real clock, because a first attempt has failed.
pub(crate) fn due_job(store: &Store, name_and_options: &str, command: &str) -> String {
    let name = name_and_options.split(' ').next().expect("a name");
    store.run(&["run", name, &yearly(), "--", "false"]).is(1, "", "");
    let schedule = yearly().replace("--schedule=", "");
    format!("# dlock: {name_and_options} --attempts 2 --retry-after 0\n{schedule} {command}\n")
}

/// Returns the lines that [`NOTE`] has written.
fn starts(store: &Store) -> Vec<String> {
    fs::read_to_string(store.path("starts")).unwrap_or_default().lines().map(String::from).collect()
}

/// A running `dlock cron`, with its output in files.
pub(crate) struct Loop<'a> {
    store: &'a Store,
    name: String,
    child: Child,
}

impl<'a> Loop<'a> {
    fn start(store: &'a Store, options: &[&str]) -> Self {
        Self::of(store, "loop", &mut cron(store, options))
    }

    pub(crate) fn of(store: &'a Store, name: &str, command: &mut Command) -> Self {
        let file = |stream: &str| File::create(store.path(&format!("{name}.{stream}"))).expect("a file");
        let child = command.stdin(Stdio::null()).stdout(file("out")).stderr(file("log")).spawn().expect("it starts");
        Self { store, name: name.into(), child }
    }

    fn read(&self, stream: &str) -> String {
        let bytes = fs::read(self.store.path(&format!("{}.{stream}", self.name))).expect("it is there");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn log(&self) -> String {
        self.read("log")
    }

    fn count(&self, words: &str) -> usize {
        self.log().matches(words).count()
    }

    #[track_caller]
    pub(crate) fn await_log(&self, words: &str) {
        self.await_count(words, 1);
    }

    #[track_caller]
    fn await_count(&self, words: &str, count: usize) {
        wait_for(&format!("{count} times {words:?} in the log of {}", self.name), || self.count(words) >= count);
    }

    #[track_caller]
    fn await_output(&self, words: &str) {
        wait_for(&format!("{words:?} in the output"), || self.read("out").contains(words));
    }

    fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    /// Returns the ids and the names of its children.
    fn children(&self) -> Vec<(i32, String)> {
        let ids = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.pid())).expect("it runs");
        let name = |id: &str| fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default().trim_end().to_owned();
        ids.split_whitespace().map(|id| (id.parse().expect("a number"), name(id))).collect()
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.pid()), signal).expect("it runs");
    }

    fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("it is a child").is_some()
    }

    /// Waits until the loop has exited with 0, and returns its log.
    #[track_caller]
    fn ends(mut self) -> String {
        wait_for("the end of the loop", || self.has_ended());
        assert_eq!(self.child.wait().expect("it is a child").code(), Some(0), "{}", self.log());
        self.log()
    }

    /// Returns whether it catches or blocks SIGTERM. Just after its start, that signal would kill it.
    fn handles_sigterm(&self) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("it runs");
        let masks = status.lines().filter_map(|line| line.strip_prefix("SigCgt:").or(line.strip_prefix("SigBlk:")));
        let bit = 1 << (Signal::SIGTERM as u32 - 1);
        masks.map(|mask| u64::from_str_radix(mask.trim(), 16).expect("a mask")).any(|mask| mask & bit != 0)
    }

    #[track_caller]
    pub(crate) fn stop(self) -> String {
        wait_for("the start of the loop", || self.handles_sigterm());
        self.signal(Signal::SIGTERM);
        self.ends()
    }
}

impl Drop for Loop<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            harness::observe::output(&self.log());
        }
        // It may have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Hosts with one clock, which shows a time on 1 March 2025. A directory has that clock, too.
struct Hosts<'a> {
    store: &'a Store,
    clock: WallClock,
}

impl<'a> Hosts<'a> {
    /// The job by which [`Self::pass`] knows that a loop has seen a minute.
    const TICK: &'static str = "# dlock: tick@%H\n* * * * * true\n";

    fn at(store: &'a Store, time: &str) -> Self {
        let hosts = Self { store, clock: WallClock::new(store) };
        hosts.set(time);
        hosts
    }

    fn set(&self, time: &str) {
        WallClock::set(self.store, format!("2025-03-01T{time}Z").parse().expect("a time"));
    }

    fn write(&self, jobs: &str) {
        write(self.store, &format!("{jobs}{}", Self::TICK));
    }

    /// Starts a loop, and waits until the store has its schedules.
    fn start(&self, host: &str) -> Loop<'a> {
        let running = self.start_without_store(host);
        self.await_due(&format!("tick@{host}"), "");
        running
    }

    fn start_without_store(&self, host: &str) -> Loop<'a> {
        let mut command = cron(self.store, &["--store-timeout", "2s"]);
        let running =
            Loop::of(self.store, host, self.clock.attach(self.store, &mut command).env(WallClock::HOST_NAME, host));
        running.await_log("loaded");
        running
    }

    /// Sets the clock to the start of a minute, and waits until these loops have looked at their jobs.
    #[track_caller]
    fn pass(&self, minute: &str, loops: &[&Loop]) {
        self.set(minute);
        for running in loops {
            running.await_log(&format!("'tick@{}' has started for 2025-03-01T{minute}", running.name));
            let ends = |log: &str| log.matches(&format!("'tick@{}' has succeeded", running.name)).count();
            let begins = |log: &str| log.matches(&format!("'tick@{}' has started", running.name)).count();
            wait_for("the end of the tick", || ends(&running.log()) == begins(&running.log()));
        }
    }

    fn run(&self, args: &[&str]) -> Done {
        let mut command = self.store.dlock(args);
        finish(self.clock.attach(self.store, &mut command).current_dir(self.store.dir.path()))
    }

    /// Waits until the store says that a job is due at a time that begins with `due`.
    #[track_caller]
    fn await_due(&self, key: &str, due: &str) {
        wait_for(&format!("'{key}' to be due at {due}"), || {
            let status: serde_json::Value =
                serde_json::from_str(&self.run(&["status", "--json", key]).stdout).expect("JSON");
            status["keys"][0]["schedule"]["next"].as_str().is_some_and(|stored| stored.starts_with(due))
        });
    }
}

#[test(quick(file, redis), ci(every_store))]
fn a_loop_starts_a_due_job_and_stores_a_new_one(store: &Store) {
    let new = format!("# dlock: new\n{} echo never\n", yearly().replace("--schedule=", ""));
    write(store, &(due_job(store, "k", "echo attempt $DLOCK_ATTEMPT") + &new));
    let running = Loop::start(store, &[]);
    running.await_log("'k' has succeeded after ");
    wait_for("the new schedule", || store.status("new")["schedule"].is_object());
    assert_eq!(running.read("out"), "k: attempt 2\n");
    let log = running.stop();
    assert_eq!(log.lines().count(), 4, "loaded, started, succeeded and ending: {log}");
    store.run(&["overdue", "k", "new", "--grace", "0"]).is(0, "", "");
}
