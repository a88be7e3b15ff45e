//! Executes the steps of one sequence with the dlock binary, and checks what the reference expects.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use harness::observe;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::expected::{Client, Exit, Expected, KeyView, View};
use super::steps::{Ending, IfFence, KEYS, KeyRequest, Limits, Mode, Name, Once, Run, SLOTS, Step, Terms, Window};
use crate::support::{Done, Running, Store, child_of, children_of, command, finish, state, wait_for};

/// How many sequences share a prefix on a server. A new table or bucket takes time, and so does a long list of old keys.
const SEQUENCES_PER_PREFIX: usize = 20;

/// A period that no sequence outlasts.
const LONG: &str = "1h";

/// The script that stays until it gets an exit code or a signal. It first prints its id, the id of the command, its
/// key, and the variables for nested runs.
const WORK: &str = r#"trap 'exit 0' TERM USR1; read -r id _ </proc/self/stat
    echo "$id|$$|$DLOCK_KEY|$DLOCK_HELD|$DLOCK_HELD_BY"; read -r code; exit "${code:-0}""#;

/// A run that has not exited yet.
struct Process {
    dlock: Running,
    /// The process that runs [`WORK`], once it has started.
    work: Option<Pid>,
    /// The variables that a nested run inherits.
    variables: Vec<(&'static str, String)>,
}

pub(super) struct Driver<'a> {
    store: &'a Store,
    url: String,
    /// The lock directory of this sequence, if the store is one.
    directory: PathBuf,
    /// The beginning of all keys and patterns of this sequence.
    start: String,
    timeout: Duration,
    runs: BTreeMap<Client, Process>,
    /// The key and the lease id of each script.
    scripts: BTreeMap<Client, [String; 2]>,
    /// The process of each `dlock acquire --while`.
    processes: BTreeMap<Client, Running>,
    transcript: Vec<String>,
}

impl<'a> Driver<'a> {
    /// Creates a driver whose keys no sequence with another `number` has used.
    pub(super) fn new(store: &'a Store, number: usize, timeout: Duration) -> Self {
        let (directory, group) = (store.path(&format!("locks{number}")), number / SEQUENCES_PER_PREFIX);
        let url = match store.url() {
            url if url.starts_with("s3:") => url.replacen('?', &format!("/s{group}?"), 1),
            url if url.starts_with("file:") => format!("file:{}", directory.display()),
            _ if store.is_nfs() => crate::support::nfs::make_store(&directory),
            url if url.contains("prefix=") => url.replace("prefix=", &format!("prefix=s{group}p")),
            url => format!("{url}?prefix=s{group}"),
        };
        let (runs, scripts, processes, transcript) = Default::default();
        Self { store, url, directory, start: format!("s{number}/"), timeout, runs, scripts, processes, transcript }
    }

    /// Returns what has been done so far, one line for each action.
    pub(super) fn transcript(&self) -> String {
        self.transcript.join("\n").replace(&self.start, "")
    }

    /// Executes a step. Returns the first difference from `expected` as an error.
    pub(super) fn execute(&mut self, step: &Step, expected: &[Expected]) -> Result<(), String> {
        expected.iter().try_for_each(|expected| self.check(step, expected))
    }

    fn check(&mut self, step: &Step, expected: &Expected) -> Result<(), String> {
        match (expected, step) {
            (Expected::Exit(code), _) => return has_code(&self.subcommand(step), *code),
            (Expected::Forgets, _) => {
                let done = self.subcommand(step);
                return has_code(&done, done.stderr.contains("has no success").into());
            }
            (&Expected::Launch { client, parent, waits }, Step::Run(run, _)) => {
                self.launch(client, run, parent, (!waits).then_some("-n"));
            }
            (&Expected::Launch { client, .. }, &Step::Replace(request)) => {
                self.launch(client, &Run { request, ..Run::default() }, None, Some("--replace"));
            }
            (Expected::FindsNoKey, Step::Run(run, _)) => {
                let or = self.name(run.or.expect("the run has a pool"));
                return has_code(&self.call(&format!("run -n {} --or {or} -- true", self.options(&run.request))), 75);
            }
            (&Expected::Acquire { client, code, same_as }, Step::Acquire(request) | Step::Keep(request)) => {
                let lasts = match step {
                    Step::Keep(_) => format!("--while {}", self.start_process(client)),
                    _ => "--ttl 5m".into(),
                };
                let done = self.call(&format!("acquire -n {lasts} {}", self.options(request)));
                let id = done.stdout.trim();
                let known = self.scripts.iter().find(|(_, [_, other])| other == id && !id.is_empty());
                if code == 0 && known.map(|(client, _)| *client) != same_as {
                    return Err(format!("it should print the id of {same_as:?}, or a new one: {done:?}"));
                }
                self.scripts.insert(client, [self.name(request.key), id.into()]);
                return has_code(&done, code);
            }
            (Expected::Launch { .. } | Expected::FindsNoKey | Expected::Acquire { .. }, _) => {
                panic!("{step:?} does not cause {expected:?}")
            }
            (Expected::Release { client, code }, _) => {
                let [key, lease] = &self.scripts[client];
                return has_code(&self.call(&format!("release {key} {lease}")), *code);
            }
            (Expected::Remove(key), _) => {
                let (key, status) = (self.name(key), self.status(&self.name(key)));
                let lease = status["keys"][0]["queue"][0]["lease"].as_str().ok_or("status shows no waiter")?;
                return has_code(&self.call(&format!("unlock {key} --lease {lease} --yes")), 0);
            }
            (&Expected::End(client, ending), _) => self.end(client, ending),
            (Expected::Cancel(client), _) => {
                self.transcript.push(format!("#{client} gets SIGTERM while it waits"));
                self.runs[client].dlock.signal(Signal::SIGTERM);
            }
            (&Expected::Starts(client, key), _) => return self.await_start(client, key),
            (&Expected::ProcessEnds { client, is_stopped }, _) => return self.end_process(client, is_stopped),
            (&Expected::Exits(client, exit), _) => return self.await_exit(client, exit),
            (Expected::Shows(view), _) => return self.compare(view, Self::view, Duration::ZERO),
            (Expected::Reaches(view), _) => return self.compare(view, Self::view, self.timeout),
            (Expected::Lists(patterns), _) => return self.compare(patterns, Self::patterns, Duration::ZERO),
            (Expected::ComesToList(patterns), _) => return self.compare(patterns, Self::patterns, self.timeout),
        }
        Ok(())
    }

    /// Executes a step that only has an exit code as its result.
    fn subcommand(&mut self, step: &Step) -> Done {
        let line = match *step {
            Step::Unlock { key, force: true } => format!("unlock {} --yes --force", self.name(key)),
            Step::Unlock { key, force: false } => format!("unlock {} --yes --wait 1m", self.name(key)),
            Step::ReleaseFor { key, owner } => format!("release {} --owner {owner}", self.name(key)),
            Step::RenewFor { key, owner } => format!("renew {} --owner {owner}", self.name(key)),
            Step::Pause(name) => format!("pause {} --for {LONG}", self.name(name)),
            Step::ShortPause(name) => format!("pause {} --for 500ms", self.name(name)),
            Step::Resume(name) => format!("resume {}", self.name(name)),
            Step::Forget(key) => format!("forget {} --yes", self.name(key)),
            Step::Wait(key) => format!("wait {} -w 0", self.name(key)),
            Step::Overdue(name) => format!("overdue {}", self.name(name)),
            Step::CleanUp => {
                // Some files are only rewritten on the first day, and are cut or deleted on the second.
                let first = self.clean_up();
                return if first.status.success() { self.clean_up() } else { first };
            }
            _ => panic!("{step:?} has more than an exit code"),
        };
        self.call(&line)
    }

    /// Makes the lock directory look unused for two days, so that the next run cleans it up.
    fn clean_up(&mut self) -> Done {
        if self.directory.exists() {
            let files = fs::read_dir(&self.directory).expect("it can be listed");
            for path in files.map(|file| file.expect("a file").path()).chain([self.directory.clone()]) {
                let aged =
                    File::open(path).and_then(|file| file.set_modified(SystemTime::now() - Duration::from_hours(48)));
                aged.expect("the test owns the file");
            }
        }
        self.transcript.push("the files become two days old".into());
        self.call("run other -- true")
    }

    fn launch(&mut self, client: Client, run: &Run, parent: Option<Client>, patience: Option<&str>) {
        let limits = if run.once == Some(Once::Schedule) { run.limits } else { Limits::default() };
        let words = [
            Some(format!("run {}", self.options(&run.request))),
            patience.map(Into::into),
            run.also.map(|key| format!("--also {}", self.name(key))),
            run.or.map(|key| format!("--or {}", self.name(key))),
            run.once.map(|once| match once {
                Once::Per => format!("--once-per {LONG}"),
                // Blanks separate the words of the line, and tabs the fields of the schedule.
                Once::Schedule => crate::jobs::schedule::yearly().replace(' ', "\t"),
            }),
            limits.attempts.map(|count| format!("--attempts {count}")),
            limits
                .window
                .map(|window| format!("--start-within {}", if window == Window::Open { "400d" } else { LONG })),
            run.background.then(|| "--wait-for-background".into()),
        ];
        let line = words.into_iter().flatten().collect::<Vec<_>>().join(" ");
        let place = parent.map_or_default(|parent| format!(" inside #{parent}"));
        self.transcript.push(format!("#{client}{place}: dlock {line}"));
        let script = if run.background { format!("exec 3<&0; ({WORK}) <&3 &") } else { WORK.into() };
        let mut command = self.command(&line);
        command.args(["--log-format", "json", "--", "sh", "-c", &script]);
        // The variables make it a nested run. As a child of the test, it can outlive the outer run with any ending.
        command.envs(parent.iter().flat_map(|parent| self.runs[parent].variables.clone()));
        self.runs.insert(client, Process { dlock: Running::start(&mut command), work: None, variables: Vec::new() });
    }

    /// Returns the key and the options of a request.
    fn options(&self, request: &KeyRequest) -> String {
        let key = self.name(request.key);
        let mode = match request.mode {
            Mode::Exclusive => None,
            Mode::Shared => Some("--shared".into()),
            Mode::Slots => Some(format!("--slots {SLOTS}")),
        };
        let if_fence = request.if_fence.map(|fence| match fence {
            IfFence::Current => format!("--if-fence {}", self.status(&key)["keys"][0]["fence"]),
            IfFence::Wrong => "--if-fence 7777".into(),
        });
        let min_hold = request.min_hold.then(|| format!("--min-hold {LONG}"));
        let Terms { sequence, owner, first, ignore_pause } = request.terms;
        let terms = [
            sequence.map(|number| format!("--sequence {number}")),
            owner.map(|owner| format!("--owner {owner}")),
            first.then(|| "--first".into()),
            ignore_pause.then(|| "--ignore-pause".into()),
        ];
        [Some(key), mode, if_fence, min_hold].into_iter().chain(terms).flatten().collect::<Vec<_>>().join(" ")
    }

    fn start_process(&mut self, client: Client) -> Pid {
        self.processes.entry(client).or_insert_with(|| Running::start(&mut command("cat"))).pid()
    }

    fn end_process(&mut self, client: Client, is_stopped: bool) -> Result<(), String> {
        let process = self.processes.remove(&client).expect("it was started");
        if !is_stopped {
            self.transcript.push(format!("process {} ends", process.pid()));
        } else if !process.has_output_within(self.timeout) {
            observe::hang();
            return Err(format!("the keeper should stop process {}", process.pid()));
        }
        has_code(&process.finish(), if is_stopped { 128 + 15 } else { 0 })
    }

    fn await_start(&mut self, client: Client, expected_key: Name) -> Result<(), String> {
        let Some(line) = self.next_line(client)? else {
            return Err(format!("#{client} should start its command: {:?}", self.finish(client)));
        };
        let [work, command, key, held, held_by] = line.split('|').collect::<Vec<_>>()[..] else { panic!("{line}") };
        if key != self.name(expected_key) {
            return Err(format!("#{client} should get {expected_key}, but has got {key}"));
        }
        let [work, command] = [work, command].map(|id| id.parse().expect("a process id"));
        // A shell may miss a signal that arrives just before it reads. The command is gone once the guardian has its status.
        wait_for("work that reads", || state(work) == Some('S') && (work == command || state(command).is_none()));
        let run = self.runs.get_mut(&client).expect("the run is open");
        run.work = Some(Pid::from_raw(work));
        run.variables = vec![("DLOCK_HELD", held.into()), ("DLOCK_HELD_BY", held_by.into())];
        Ok(())
    }

    fn end(&mut self, client: Client, ending: Ending) {
        self.transcript.push(format!("#{client} ends: {ending:?}"));
        let Process { dlock, work, .. } = self.runs.get_mut(&client).expect("the run is open");
        let kill_process = |pid| kill(pid, Signal::SIGKILL).expect("it runs");
        match ending {
            Ending::Success => dlock.write_line("0"),
            Ending::Failure => dlock.write_line("3"),
            Ending::Killed => {
                // Background work that dies before the command has exited is one of the command's own helpers.
                let (guardian, work) = (child_of(dlock.pid().as_raw()), work.expect("it has started"));
                let is_shell =
                    |pid: &i32| std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "sh\n");
                let first_shell = || children_of(guardian).into_iter().find(is_shell);
                let is_adopted = || first_shell() == Some(work.as_raw()) && state(guardian) == Some('S');
                wait_for("the guardian to watch the work", is_adopted);
                kill_process(work);
            }
            Ending::GuardianKilled => kill_process(Pid::from_raw(child_of(dlock.pid().as_raw()))),
            Ending::AskedToStop => dlock.signal(Signal::SIGTERM),
            Ending::HarmlessSignal => dlock.signal(Signal::SIGUSR1),
        }
    }

    fn await_exit(&mut self, client: Client, expected: Exit) -> Result<(), String> {
        if self.next_line(client)?.is_some() {
            return Err(format!("#{client} should exit with {expected:?}, but has started its command"));
        }
        let done = self.finish(client);
        let exit = match code(&done) {
            75 if done.stderr.contains(r#""code":"done""#) => Exit::LeftOut,
            75 if done.stderr.contains(r#""reason":"attempts""#) => Exit::NoAttempt,
            75 if done.stderr.contains(r#""reason":"late""#) => Exit::TooLate,
            1.. if expected == Exit::Failure => Exit::Failure,
            code => Exit::Code(code),
        };
        if exit == expected { Ok(()) } else { Err(format!("#{client} should exit with {expected:?}: {done:?}")) }
    }

    /// Returns the line of a command that starts, or `None` if the run ends.
    fn next_line(&mut self, client: Client) -> Result<Option<String>, String> {
        let dlock = &mut self.runs.get_mut(&client).expect("the run is open").dlock;
        if dlock.has_output_within(self.timeout) {
            Ok(dlock.read_line())
        } else {
            observe::hang();
            Err(format!("#{client} neither starts its command nor exits"))
        }
    }

    fn finish(&mut self, client: Client) -> Done {
        self.runs.remove(&client).expect("the run is open").dlock.finish()
    }

    /// Reads a state until it is the expected one, for at most `timeout`.
    fn compare<T: Debug + Eq>(&self, expected: &T, read: fn(&Self) -> T, timeout: Duration) -> Result<(), String> {
        let start = Instant::now();
        loop {
            let is_last = start.elapsed() >= timeout;
            match read(self) {
                found if found == *expected => return Ok(()),
                found if is_last => {
                    if !timeout.is_zero() {
                        observe::hang();
                    }
                    return Err(format!("status shows {found:?}\n  instead of {expected:?}"));
                }
                _ => thread::sleep((start.elapsed() / 2).min(Duration::from_millis(300))),
            }
        }
    }

    fn view(&self) -> View {
        let status = self.status(&KEYS.map(|key| self.name(key)).join(" "));
        let of_key = |key| {
            let shown = items(&status["keys"]).find(|shown| shown["key"] == self.name(key)).expect("each key is shown");
            let (pauses, leases): (Vec<_>, Vec<_>) = items(&shown["holders"]).partition(|one| one["pause"].is_string());
            assert_eq!(shown["held"], !leases.is_empty(), "{shown}");
            let owners = leases.iter().filter_map(|lease| Some(lease["owner"].as_str()?.into())).collect();
            let mut leases: Vec<_> = leases.into_iter().map(mode_and_depth).collect();
            leases.sort_unstable();
            let pauses = pauses.iter().map(|pause| self.pattern(&pause["pause"])).collect();
            let (waiters, sequence) = (items(&shown["queue"]).count(), shown["sequence"].as_u64());
            (key, KeyView { leases, pauses, waiters, sequence, owners })
        };
        KEYS.map(of_key).into()
    }

    fn patterns(&self) -> BTreeSet<String> {
        let status = self.status(&format!("--prefix {}", self.start));
        items(&status["pauses"]).map(|pause| self.pattern(&pause["keys"])).collect()
    }

    /// Returns the output of `dlock status --json`, and checks that its exit code agrees with it.
    fn status(&self, arguments: &str) -> Value {
        let done = finish(&mut self.command(&format!("status --json {arguments}")));
        let status: Value = serde_json::from_str(&done.stdout).unwrap_or_else(|error| panic!("{error}: {done:?}"));
        assert_eq!(code(&done), i32::from(items(&status["keys"]).all(|key| key["held"] == false)), "{done:?}");
        status
    }

    fn name(&self, name: &str) -> String {
        format!("{}{name}", self.start)
    }

    fn pattern(&self, shown: &Value) -> String {
        shown.as_str().expect("a pattern").replace(&self.start, "")
    }

    fn call(&mut self, line: &str) -> Done {
        self.transcript.push(format!("dlock {line}"));
        finish(&mut self.command(line))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.store.dlock(&line.split(' ').collect::<Vec<_>>());
        command.env("DLOCK_STORE", &self.url).stdin(Stdio::null());
        command
    }
}

fn mode_and_depth(holder: &Value) -> (Mode, usize) {
    let mode = match holder["mode"].as_str() {
        Some("exclusive") => Mode::Exclusive,
        Some("shared") => Mode::Shared,
        Some("slots") => Mode::Slots,
        _ => panic!("{holder} has no mode"),
    };
    (mode, serde_json::from_value(holder["depth"].clone()).expect("a number"))
}

/// Returns the items of a JSON list that may be missing.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the exit code as a shell shows it.
fn code(done: &Done) -> i32 {
    done.status.code().or(done.status.signal().map(|signal| 128 + signal)).expect("it has ended")
}

fn has_code(done: &Done, expected: i32) -> Result<(), String> {
    if code(done) == expected { Ok(()) } else { Err(format!("it should exit with {expected}: {done:?}")) }
}
