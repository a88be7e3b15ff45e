//! Helpers for all tests: stores of their own, dlock processes that are killed with the test, and functions that wait
//! for a condition.

pub(crate) mod activity;
pub(crate) mod address;
pub(crate) mod ask;
mod binary;
pub(crate) mod calls;
#[cfg(feature = "remote")]
pub(crate) mod certificates;
#[cfg(any(feature = "mysql", feature = "postgres"))]
pub(crate) mod commit_proxy;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod database;
#[cfg(feature = "etcd")]
pub(crate) mod etcd;
#[cfg(any(feature = "etcd", feature = "postgres", feature = "redis"))]
pub(crate) mod fake;
#[cfg(any(feature = "kubernetes", feature = "s3"))]
pub(crate) mod http_proxy;
pub(crate) mod journal;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubernetes;
#[cfg(any(feature = "etcd", feature = "nats"))]
pub(crate) mod load;
pub(crate) mod mutex;
#[cfg(feature = "mysql")]
pub(crate) mod mysql;
#[cfg(feature = "nats")]
pub(crate) mod nats;
pub(crate) mod nfs;
pub(crate) mod night;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
pub(crate) mod programs;
pub(crate) mod property;
#[cfg(feature = "redis")]
pub(crate) mod proxy;
#[cfg(any(feature = "etcd", feature = "nats"))]
pub(crate) mod race;
#[cfg(feature = "redis")]
pub(crate) mod redis;
#[cfg(feature = "remote")]
pub(crate) mod relay;
pub(crate) mod runner;
#[cfg(feature = "s3")]
pub(crate) mod s3;
pub(crate) mod schema;
#[cfg(feature = "remote")]
mod server_log;
pub(crate) mod shared;
#[cfg(all(feature = "etcd", feature = "kubernetes", feature = "redis", feature = "s3"))]
pub(crate) mod slow;
#[cfg(any(feature = "etcd", feature = "kubernetes"))]
pub(crate) mod sockets;
pub(crate) mod stores;
pub(crate) mod strace;
#[cfg(feature = "remote")]
mod tcp;
pub(crate) mod terminal;
pub(crate) mod tree;
pub(crate) mod wall_clock;

use std::fs;
use std::io::{BufRead, BufReader, PipeWriter, Read, Write};
use std::os::fd::AsFd as _;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Output, Stdio};
use std::sync::Once;
use std::time::{Duration, Instant};

use assert_cmd::assert::Assert;
use harness::observe;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigHandler, Signal, kill, signal};
use nix::unistd::{Pid, gethostname};
use tempfile::TempDir;

pub(crate) use self::binary::{DLOCK, DYNAMIC_DLOCK};
pub(crate) use self::programs::{has, install, skipped};

/// The timeout of every wait. No condition takes this long unless it never comes true.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A `-w` or `--store-timeout` of this length only keeps a test from hanging, unless the test expects it to run out.
const LONG_WAIT: Duration = Duration::from_secs(10);

/// A store that belongs to one test: a lock directory, a server, or a part of a shared server.
pub(crate) struct Store {
    /// A directory for the test's files. A file store keeps its locks in the subdirectory `locks`.
    pub(crate) dir: TempDir,
    url: String,
    #[cfg(feature = "redis")]
    servers: Option<redis::Servers>,
    #[cfg(feature = "kubernetes")]
    kubernetes: Option<kubernetes::Place>,
    #[cfg(feature = "postgres")]
    postgres: Option<postgres::Place>,
    #[cfg(feature = "s3")]
    s3: Option<s3::Place>,
    #[cfg(feature = "mysql")]
    mysql: Option<mysql::Place>,
    #[cfg(feature = "nats")]
    nats: Option<nats::Place>,
    #[cfg(feature = "etcd")]
    etcd: Option<etcd::Place>,
}

/// The exit status and the output of a process.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// A running process, which is killed when the test ends.
pub(crate) struct Running {
    pub(crate) child: Child,
    stdin: Option<ChildStdin>,
    stdout: BufReader<ChildStdout>,
}

impl Store {
    /// Creates a store in a new lock directory.
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let url = format!("file:{}", dir.path().join("locks").display());
        Self {
            dir,
            url,
            #[cfg(feature = "redis")]
            servers: None,
            #[cfg(feature = "kubernetes")]
            kubernetes: None,
            #[cfg(feature = "postgres")]
            postgres: None,
            #[cfg(feature = "s3")]
            s3: None,
            #[cfg(feature = "mysql")]
            mysql: None,
            #[cfg(feature = "nats")]
            nats: None,
            #[cfg(feature = "etcd")]
            etcd: None,
        }
    }

    /// Replaces the URL.
    #[cfg(any(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres"))]
    pub(crate) fn at_url(mut self, url: &str) -> Self {
        self.url = url.into();
        self
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Returns whether the leases of `dlock run` expire unless they are renewed.
    pub(crate) fn beats(&self) -> bool {
        !self.url.starts_with("file:")
    }

    /// Returns whether waiters and holders poll, and so never rest.
    pub(crate) fn polls(&self) -> bool {
        self.is_nfs() || self.url.starts_with("s3:")
    }

    /// Returns the shortest lease that the store grants. It extends shorter ones to this length.
    pub(crate) fn least_ttl(&self) -> Duration {
        let has_least = ["etcd", "kubernetes", "s3:"].iter().any(|start| self.url.starts_with(start));
        Duration::from_secs(if has_least { 2 } else { 0 })
    }

    /// Returns how late other clients may see a lease end. etcd reports the remaining time in whole seconds.
    pub(crate) fn grain(&self) -> Duration {
        if self.url.starts_with("kubernetes") || self.url.starts_with("s3:") {
            // A step of its clock, and the grace for that.
            return Duration::from_millis(2250);
        }
        if self.is_nfs() { Duration::from_millis(225) } else { self.least_ttl() / 2 }
    }

    /// Returns whether the store is still empty.
    pub(crate) fn is_untouched(&self) -> bool {
        #[cfg(feature = "kubernetes")]
        if let Some(place) = &self.kubernetes {
            return place.keys().is_empty();
        }
        #[cfg(feature = "s3")]
        if let Some(place) = &self.s3 {
            return place.keys().is_empty();
        }
        #[cfg(feature = "postgres")]
        if let Some(place) = &self.postgres {
            return place.keys().is_empty();
        }
        #[cfg(feature = "mysql")]
        if let Some(place) = &self.mysql {
            return place.keys().is_empty();
        }
        #[cfg(feature = "nats")]
        if let Some(place) = &self.nats {
            return place.keys().is_empty();
        }
        #[cfg(feature = "redis")]
        if let Some(keys) = self.keys() {
            return keys.is_empty();
        }
        if self.is_nfs() {
            return nfs::names(&self.path("locks")) == ["dlock.nfs"];
        }
        !self.path("locks").exists()
    }

    /// Returns whether the store has data of a key. The key's name must need no encoding.
    pub(crate) fn keeps(&self, key: &str) -> bool {
        #[cfg(feature = "kubernetes")]
        if let Some(place) = &self.kubernetes {
            return place.keys().iter().any(|name| name == key);
        }
        #[cfg(feature = "s3")]
        if let Some(place) = &self.s3 {
            return place.keys().iter().any(|name| name == key);
        }
        #[cfg(feature = "postgres")]
        if let Some(place) = &self.postgres {
            return place.keys().iter().any(|name| name == key);
        }
        #[cfg(feature = "mysql")]
        if let Some(place) = &self.mysql {
            return place.keys().iter().any(|name| name == key);
        }
        #[cfg(feature = "nats")]
        if let Some(place) = &self.nats {
            return place.keys().iter().any(|name| name == key);
        }
        #[cfg(feature = "etcd")]
        if let Some(place) = &self.etcd {
            return place.keys().iter().any(|name| name == key);
        }
        #[cfg(feature = "redis")]
        if let Some(keys) = self.keys() {
            return keys.iter().any(|name| name.contains(&format!(":{{{key}}}:")));
        }
        self.key_file(key).exists()
    }

    /// Returns all data besides the records that keys leave behind after a release.
    pub(crate) fn leftovers(&self) -> Vec<String> {
        #[cfg(feature = "kubernetes")]
        if let Some(place) = &self.kubernetes {
            return place.leftovers();
        }
        #[cfg(feature = "s3")]
        if self.s3.is_some() {
            return Vec::new();
        }
        #[cfg(feature = "postgres")]
        if let Some(place) = &self.postgres {
            return place.leftovers();
        }
        #[cfg(feature = "mysql")]
        if let Some(place) = &self.mysql {
            return place.leftovers();
        }
        #[cfg(feature = "nats")]
        if let Some(place) = &self.nats {
            return place.leftovers();
        }
        #[cfg(feature = "etcd")]
        if let Some(place) = &self.etcd {
            return place.leftovers();
        }
        #[cfg(feature = "redis")]
        if let Some(keys) = self.keys() {
            // A cluster splits its index into several keys.
            let parts = format!("{}:index:", self.prefix());
            let stays = |name: &String| {
                // The nodes of a quorum keep the fence of a free key, and so its in-use mark, for a minute.
                name.starts_with(&parts)
                    || ["record", "events", "index", "ring", ":node", ":in_use"].iter().any(|part| name.ends_with(part))
            };
            return keys.into_iter().filter(|name| !stays(name)).collect();
        }
        if self.is_nfs() {
            return self.nfs_leftovers();
        }
        let entries = fs::read_dir(self.path("locks")).expect("keys were held");
        let names = entries.map(|entry| entry.expect("it can be listed").file_name().to_string_lossy().into_owned());
        names.filter(|name| Path::new(name).extension().is_none_or(|kind| kind != "lock")).collect()
    }

    /// Returns the name of the store in the output of `dlock status`.
    pub(crate) fn identity(&self) -> String {
        #[cfg(feature = "kubernetes")]
        if let Some(place) = &self.kubernetes {
            return place.identity();
        }
        #[cfg(feature = "s3")]
        if let Some(place) = &self.s3 {
            return format!("s3://locks/{}?endpoint={}", place.path, place.endpoint);
        }
        #[cfg(feature = "postgres")]
        if self.postgres.is_some() {
            return postgres::Place::identity(&self.url);
        }
        #[cfg(feature = "mysql")]
        if let Some(place) = &self.mysql {
            return place.identity();
        }
        #[cfg(feature = "nats")]
        if let Some(place) = &self.nats {
            return place.identity();
        }
        #[cfg(feature = "etcd")]
        if let Some(place) = &self.etcd {
            return place.identity();
        }
        #[cfg(feature = "redis")]
        match &self.servers {
            Some(redis::Servers::Own(server)) => return format!("{}/0?prefix=dlock", server.url()),
            Some(_) => {
                // The identity lists the hosts in sorted order.
                let (scheme, rest) = self.url.split_once("://").expect("a URL");
                let end = rest.find(['/', '?']).expect("it has a prefix");
                let mut hosts: Vec<&str> = rest[..end].split(',').collect();
                hosts.sort_unstable();
                return format!("{scheme}://{}{}", hosts.join(","), &rest[end..]);
            }
            None => {}
        }
        if self.is_nfs() {
            return self.url.clone();
        }
        format!("file:{}", self.path("locks").canonicalize().expect("it is there").display())
    }

    /// Returns the name of a networked store in messages.
    pub(crate) fn words(&self) -> String {
        #[cfg(feature = "kubernetes")]
        if let Some(place) = &self.kubernetes {
            return format!("kubernetes at {}:{}", place.api.host, address::PORT);
        }
        #[cfg(feature = "s3")]
        if let Some(place) = &self.s3 {
            return place.endpoint.replace("http://", "s3 at ");
        }
        let (scheme, rest) = self.url.split_once("://").unwrap_or(("", &self.url));
        match scheme {
            "postgres" | "mysql" => {
                let host = rest.rsplit('@').next().unwrap_or_default();
                format!("{scheme} at {}", host.split('/').next().unwrap_or_default())
            }
            "nats" | "etcd" => format!("{scheme} at {}", rest.split('?').next().unwrap_or_default()),
            "redis+sentinel" => "redis master 'mymaster'".into(),
            "redis+cluster" => format!("redis cluster at {}", rest.split(',').next().unwrap_or_default()),
            "redis+ring" => format!("redis ring at {}", rest.split('/').next().unwrap_or_default()),
            "redis+quorum" => format!("redis quorum at {}", rest.split('/').next().unwrap_or_default()),
            _ if self.is_nfs() => self.url.clone(),
            _ => format!("redis at {rest}"),
        }
    }

    /// Waits until a holder is notified of changes to its lease. It subscribes once its command has run for a while.
    pub(crate) fn await_listening(&self, holder: &Running) {
        let listens = || {
            #[cfg(feature = "kubernetes")]
            if let Some(place) = &self.kubernetes {
                return place.is_asleep(holder);
            }
            if self.polls() {
                return true;
            }
            #[cfg(feature = "postgres")]
            if let Some(place) = &self.postgres {
                return place.is_asleep(holder);
            }
            #[cfg(feature = "mysql")]
            if let Some(place) = &self.mysql {
                return place.is_asleep(holder);
            }
            #[cfg(feature = "nats")]
            if let Some(place) = &self.nats {
                return place.is_asleep(holder);
            }
            #[cfg(feature = "etcd")]
            if let Some(place) = &self.etcd {
                return place.is_asleep(holder);
            }
            #[cfg(feature = "redis")]
            if let Some(asleep) = self.is_asleep(holder) {
                return asleep;
            }
            activity::open_files(holder.pid().as_raw()).iter().any(|file| file.contains("inotify"))
        };
        wait_for("a holder that listens", listens);
    }

    /// Returns the path of a file in the test's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the file or the directory of a key. The key's name must need no encoding.
    pub(crate) fn key_file(&self, key: &str) -> PathBuf {
        self.path("locks").join(format!("{key}.{}", if self.is_nfs() { "key" } else { "lock" }))
    }

    /// Returns a dlock command with these arguments that uses this store.
    pub(crate) fn dlock(&self, args: &[&str]) -> Command {
        self.dlock_of(DLOCK.path(), args)
    }

    /// Returns the same command for another binary.
    pub(crate) fn dlock_of(&self, binary: &str, args: &[&str]) -> Command {
        observe::command(&self.url, args);
        let mut command = command(binary);
        command.args(args).env("DLOCK_STORE", &self.url);
        command
    }

    /// Runs dlock and waits for its end.
    pub(crate) fn run(&self, args: &[&str]) -> Done {
        finish(self.dlock(args).stdin(Stdio::null()))
    }

    /// Starts a dlock that runs `script` while it holds `key`. Returns once the script has printed `ready`.
    pub(crate) fn holding(&self, key: &str, options: &[&str], script: &str) -> Running {
        let mut args = vec!["run", key];
        args.extend(options);
        args.extend(["--", "sh", "-c", script]);
        let mut running = Running::start(&mut self.dlock(&args));
        running.await_line("ready");
        running
    }

    /// Starts a dlock that holds `key` until its stdin is closed.
    pub(crate) fn hold(&self, key: &str) -> Running {
        self.holding(key, &[], "echo ready; cat >/dev/null")
    }

    /// Returns what `dlock status --json` prints for a key.
    pub(crate) fn status(&self, key: &str) -> serde_json::Value {
        let done = self.run(&["status", "--json", key]);
        let status: serde_json::Value = serde_json::from_str(&done.stdout).expect("status prints JSON");
        status["keys"][0].clone()
    }

    /// Waits until this many clients wait for a key. Fails if their number stays the same for too long.
    #[track_caller]
    pub(crate) fn await_waiting(&self, key: &str, waiting: usize) {
        let mut seen = None;
        while seen != Some(waiting) {
            let before = seen;
            wait_for(&format!("{waiting} waiting for {key}, not {before:?}"), || {
                seen = self.status(key)["queue"].as_array().map(Vec::len);
                seen != before
            });
        }
    }
}

/// Returns a command with a clean environment, in UTC and the C locale. The process is killed when the test's thread
/// ends.
///
/// `setpriv` sets the parent-death signal, because the standard library copies all page tables of this process if it has
/// to run code between `fork` and `exec`. With hundreds of tests in one process, that takes longer than dlock itself.
pub(crate) fn command(program: &str) -> Command {
    command_with_death_signal(program, Signal::SIGKILL)
}

/// Returns a command as [`command`] does. The process gets `death` when the test's thread ends.
pub(crate) fn command_with_death_signal(program: &str, death: Signal) -> Command {
    static SIGNALS: Once = Once::new();
    SIGNALS.call_once(hear_all_signals);
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", death.as_str().trim_start_matches("SIG"), program]);
    for (name, _) in std::env::vars_os() {
        if ["AWS_", "DLOCK_", "HTTPS_PROXY", "KUBE", "LANG", "LC_", "https_proxy"]
            .iter()
            .any(|start| name.to_string_lossy().starts_with(start))
        {
            command.env_remove(name);
        }
    }
    // Ignore the configuration files of the machine and of the user.
    command.env("DLOCK_CONFIG", "/dev/null").env("HOME", "/nonexistent").env_remove("XDG_CONFIG_HOME");
    command.env("TZ", "UTC0").env_remove("CI");
    // No test may reach a cloud or its metadata service. A URL of S3 without an endpoint is invalid with this.
    command.env("AWS_EC2_METADATA_DISABLED", "true").env("AWS_ENDPOINT_URL", "none");
    harness::mark(&mut command);
    command
}

/// Resets signals that a shell ignores if it runs the tests in the background. dlock would inherit that.
#[expect(unsafe_code, reason = "setting a signal's action is unsafe")]
fn hear_all_signals() {
    for ignored in [Signal::SIGINT, Signal::SIGQUIT, Signal::SIGHUP] {
        // SAFETY: this sets the default action and installs no handler.
        unsafe { signal(ignored, SigHandler::SigDfl) }.expect("the signal is valid");
    }
}

/// Runs a command and waits for its end.
pub(crate) fn finish(command: &mut Command) -> Done {
    Done::from(command.output().expect("the command starts"))
}

impl From<Output> for Done {
    fn from(output: Output) -> Self {
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        observe::output(&stdout);
        Self { status: output.status, stdout, stderr }
    }
}

/// The beginning of the warning that dlock has killed processes after `--kill-after`.
pub(crate) const KILL_WARNING: &str = "killed the processes that had not ended";

impl Done {
    /// Checks the exit code, stdout and stderr.
    #[track_caller]
    pub(crate) fn is(&self, code: i32, stdout: &str, stderr: &str) {
        self.observe(code, stdout);
        let output = Output {
            status: self.status,
            stdout: self.stdout.clone().into_bytes(),
            stderr: self.stderr.clone().into_bytes(),
        };
        Assert::new(output).code(code).stdout(stdout.to_owned()).stderr(stderr.to_owned());
    }

    /// Removes one [`KILL_WARNING`], for a command that ignores SIGTERM.
    pub(crate) fn without_kill_warning(mut self) -> Self {
        if let Some(line) = self.stderr.split_inclusive('\n').find(|line| line.contains(KILL_WARNING)) {
            self.stderr = self.stderr.replacen(line, "", 1);
        }
        self
    }

    /// Checks that `dlock setup` has succeeded without a message, and returns the id that it has printed.
    #[track_caller]
    pub(crate) fn store_id(&self) -> &str {
        let id = self.stdout.trim_end();
        assert!(id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{self:#?}");
        self.is(0, &format!("{id}\n"), "");
        id
    }

    /// Checks the exit code, and that stderr is one line that begins with `dlock: ` and contains all of `words`.
    #[track_caller]
    pub(crate) fn says(&self, code: i32, words: &[&str]) {
        self.observe(code, &self.stdout);
        assert_eq!(self.status.code(), Some(code), "{self:#?}");
        assert!(self.stderr.starts_with("dlock: ") && self.stderr.lines().count() == 1, "{self:#?}");
        for word in words {
            assert!(self.stderr.contains(word), "{word:?} is missing: {self:#?}");
        }
    }

    /// Tells the harness what the test expects. If dlock should not have given up after a long time, that is a hang.
    fn observe(&self, code: i32, stdout: &str) {
        observe::expectation((code, stdout), (self.status, &self.stdout));
        let waited = self.stderr.split("gave up after ").nth(1).and_then(|rest| rest.split([';', ' ', '\n']).next());
        let waited = waited.and_then(|time| humantime::parse_duration(time).ok());
        if self.status.code() != Some(code) && waited >= Some(LONG_WAIT) {
            observe::hang();
        }
    }

    /// Checks that a signal killed the process.
    #[track_caller]
    pub(crate) fn died_of(&self, signal: Signal) {
        assert_eq!(self.status.signal(), Some(signal as i32), "{self:#?}");
    }
}

impl Running {
    /// Starts a command with pipes on stdin, stdout and stderr.
    pub(crate) fn start(command: &mut Command) -> Self {
        let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = pipes.spawn().expect("the command starts");
        let stdin = child.stdin.take();
        let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        Self { child, stdin, stdout }
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).expect("it runs");
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("the process is a child").is_some()
    }

    /// Stops the process, and waits until all of its threads have stopped.
    ///
    /// The other threads may run until the first one stops.
    #[track_caller]
    pub(crate) fn freeze(&self) {
        self.signal(Signal::SIGSTOP);
        let pid = self.pid().as_raw();
        wait_for(&format!("{pid} to stop"), || state(pid) == Some('T'));
    }

    /// Reads lines until one equals `line`. Fails if the output ends before that.
    #[track_caller]
    pub(crate) fn await_line(&mut self, line: &str) {
        while let Some(read) = self.read_line() {
            if read == line {
                return;
            }
        }
        let mut stderr = String::new();
        let _ = self.child.stderr.take().map(|mut pipe| pipe.read_to_string(&mut stderr));
        panic!("the process ended without printing {line:?}: {stderr}");
    }

    /// Reads messages until one contains `words`. Fails if they end before that.
    #[track_caller]
    pub(crate) fn await_message(&mut self, words: &str) {
        let (stderr, mut messages) = (self.child.stderr.as_mut().expect("stderr is piped"), Vec::new());
        while !String::from_utf8_lossy(&messages).contains(words) {
            let mut bytes = [0; 1024];
            let length = stderr.read(&mut bytes).expect("stderr can be read");
            assert!(length > 0, "the process ended without {words:?}: {}", String::from_utf8_lossy(&messages));
            messages.extend(&bytes[..length]);
        }
    }

    /// Waits for output or its end. Returns `false` after `timeout`.
    pub(crate) fn has_output_within(&self, timeout: Duration) -> bool {
        let mut asked = [PollFd::new(self.stdout.get_ref().as_fd(), PollFlags::POLLIN)];
        let timeout = PollTimeout::try_from(timeout).expect("the timeout is short");
        !self.stdout.buffer().is_empty() || poll(&mut asked, timeout).expect("stdout can be polled") > 0
    }

    /// Returns the next line of output, or `None` at its end.
    #[track_caller]
    pub(crate) fn read_line(&mut self) -> Option<String> {
        let mut line = String::new();
        let length = self.stdout.read_line(&mut line).expect("stdout can be read");
        observe::output(&line);
        (length > 0).then(|| line.trim_end_matches('\n').to_owned())
    }

    pub(crate) fn write_line(&mut self, line: &str) {
        writeln!(self.stdin.as_mut().expect("stdin is open"), "{line}").expect("the process reads its stdin");
    }

    pub(crate) fn close_stdin(&mut self) {
        self.stdin = None;
    }

    /// Closes its stdin, and waits for its end.
    #[track_caller]
    pub(crate) fn finish(mut self) -> Done {
        self.stdin = None;
        let mut stdout = Vec::new();
        self.stdout.read_to_end(&mut stdout).expect("stdout can be read");
        Done::from(Output { stdout, ..self.child.wait_with_output().expect("the process is a child") })
    }
}

/// Waits until `condition` is true.
///
/// The slower the condition is to evaluate, the longer the pauses: all tests share the machine.
#[track_caller]
pub(crate) fn wait_for(description: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    let mut last_check = start;
    while !condition() {
        if start.elapsed() >= TIMEOUT {
            give_up(description);
        }
        let pause = last_check.elapsed() * 24;
        std::thread::sleep(pause.clamp(Duration::from_millis(2), Duration::from_millis(200)));
        last_check = Instant::now();
    }
}

/// Fails the test as one that hangs: it is not repeated, and shows its processes.
#[track_caller]
pub(crate) fn give_up(waiting_for: &str) -> ! {
    observe::hang();
    panic!("timed out waiting for {waiting_for}\n{}", harness::describe_test());
}

/// Returns a pipe without a reader.
///
/// A process that another test starts inherits the reading end until it calls exec, so this waits until that has
/// happened.
pub(crate) fn unread_pipe() -> PipeWriter {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    wait_for("the pipe to have no reader", || {
        let mut asked = [PollFd::new(writer.as_fd(), PollFlags::empty())];
        poll(&mut asked, PollTimeout::ZERO).is_ok_and(|count| count == 1)
    });
    writer
}

/// Waits until a file contains a number, for example a process id that a script wrote.
#[track_caller]
pub(crate) fn await_number(path: &Path) -> i32 {
    let mut number = None;
    wait_for(&format!("a number in {}", path.display()), || {
        let text = fs::read_to_string(path).unwrap_or_default();
        number = text.strip_suffix('\n').and_then(|text| text.trim().parse().ok());
        number.is_some()
    });
    number.expect("the condition was met")
}

/// Returns the name of this host.
pub(crate) fn host_name() -> String {
    gethostname().expect("a host has a name").to_string_lossy().into_owned()
}

/// Returns whether a process exists and still runs. Zombies and exiting processes do not count.
pub(crate) fn is_alive(pid: i32) -> bool {
    /// `PF_EXITING` in include/linux/sched.h.
    const EXITING: u64 = 0x4;
    let flags = stat(pid).get(6).and_then(|flags| flags.parse().ok()).unwrap_or(0);
    state(pid).is_some_and(|state| !['Z', 'X'].contains(&state)) && flags & EXITING == 0
}

/// Returns the children of the main thread of a process, oldest first.
pub(crate) fn children_of(pid: i32) -> Vec<i32> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    children.split_whitespace().map(|child| child.parse().expect("a process id")).collect()
}

/// Waits for the first child of a process, and returns it. For `dlock run`, that is the guardian.
#[track_caller]
pub(crate) fn child_of(pid: i32) -> i32 {
    let mut child = None;
    wait_for(&format!("a child of {pid}"), || {
        child = children_of(pid).first().copied();
        child.is_some()
    });
    child.expect("the condition was met")
}

/// Returns the state of a process as in proc(5), or `None` if there is no such process.
pub(crate) fn state(pid: i32) -> Option<char> {
    stat(pid).first().and_then(|state| state.chars().next())
}

/// Returns the fields of `/proc/PID/stat` after the name: state, parent, process group, session, terminal, foreground
/// process group, flags and so on.
fn stat(pid: i32) -> Vec<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let (_, rest) = stat.rsplit_once(')').unwrap_or_default();
    rest.split_whitespace().map(str::to_owned).collect()
}
