//! A journal that commands write while they hold a lock, and helpers for the queue of a key.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::thread;

use harness::observe;

use super::{Running, Store, wait_for};

/// A file to which commands append lines in the order of events.
///
/// A command writes `enter NAME FENCE` first and `leave NAME` last.
pub(crate) struct Journal {
    path: PathBuf,
    reader: File,
}

impl Journal {
    pub(crate) fn new(store: &Store) -> Self {
        let path = store.path("journal");
        File::create(&path).expect("the test's directory is writable");
        Self { reader: File::open(&path).expect("the journal is there"), path }
    }

    /// Returns a script that writes the enter line, runs `body`, and writes the leave line.
    pub(crate) fn visit(&self, name: &str, body: &str) -> String {
        let path = self.path.display();
        format!("echo \"enter {name} $DLOCK_FENCE\" >>'{path}'; {body}; echo 'leave {name}' >>'{path}'")
    }

    /// Returns a script that stays under the lock until its stdin is closed.
    pub(crate) fn stay(&self, name: &str) -> String {
        self.visit(name, "cat >/dev/null")
    }

    /// Appends a line from the test itself.
    pub(crate) fn write(&self, line: &str) {
        let mut file = OpenOptions::new().append(true).open(&self.path).expect("the journal is there");
        file.write_all(format!("{line}\n").as_bytes()).expect("the journal is writable");
    }

    /// Returns the lines so far, each split into words.
    pub(crate) fn lines(&self) -> Vec<Vec<String>> {
        let text = fs::read_to_string(&self.path).expect("the journal is there");
        text.lines().map(|line| line.split_whitespace().map(str::to_owned).collect()).collect()
    }

    /// Returns the names of the commands that have entered, in order.
    pub(crate) fn entered(&self) -> Vec<String> {
        self.lines().into_iter().filter(|line| line[0] == "enter").map(|mut line| line.swap_remove(1)).collect()
    }

    /// Checks that exactly these commands have entered, in this order.
    #[track_caller]
    pub(crate) fn assert_order(&self, expected: &[impl AsRef<str>]) {
        assert_order(&self.entered(), expected);
    }

    /// Returns the fencing tokens of the commands that have entered, in order.
    pub(crate) fn fences(&self) -> Vec<u64> {
        let entries = self.lines().into_iter().filter(|line| line[0] == "enter");
        let fences: Vec<u64> = entries.map(|line| line[2].parse().expect("a fence is a number")).collect();
        observe::fences(&fences);
        fences
    }

    /// Waits until the command with this name has entered.
    #[track_caller]
    pub(crate) fn await_entry(&self, name: &str) {
        wait_for(&format!("{name} to enter"), || self.entered().iter().any(|entered| entered == name));
    }

    /// Returns, for each line, the names of the commands under the lock after it.
    pub(crate) fn inside(&self) -> Vec<Vec<String>> {
        let mut inside: Vec<String> = Vec::new();
        let step = |line: Vec<String>| {
            match &*line[0] {
                "enter" => inside.push(line[1].clone()),
                "leave" => inside.retain(|name| *name != line[1]),
                _ => {}
            }
            inside.clone()
        };
        let steps: Vec<_> = self.lines().into_iter().map(step).collect();
        observe::holders(steps.iter().map(Vec::len).max().unwrap_or(0));
        steps
    }

    /// Returns the highest number of commands that were under the lock at once.
    pub(crate) fn most_at_once(&self) -> usize {
        self.inside().iter().map(Vec::len).max().unwrap_or(0)
    }
}

impl Drop for Journal {
    /// Tells the harness of overlapping holders, because a test may fail for another reason before it looks for them.
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        // The directory of the test may be deleted by now, but the file is still open.
        let text = io::read_to_string(&self.reader).unwrap_or_default();
        let mut last_entered = None;
        for (event, name) in text.lines().filter_map(|line| line.split_once(' ')) {
            match event {
                "enter" => last_entered = name.split(' ').next(),
                // A command that was stopped writes no such line, so this one was still running when another one entered.
                "leave" if last_entered != Some(name) => return observe::commands_at_once(),
                _ => {}
            }
        }
    }
}

/// Checks that the commands with these names have entered in the expected order. Tells the harness if they have not.
#[track_caller]
pub(crate) fn assert_order(entered: &[impl AsRef<str>], expected: &[impl AsRef<str>]) {
    let entered: Vec<&str> = entered.iter().map(AsRef::as_ref).collect();
    let expected: Vec<&str> = expected.iter().map(AsRef::as_ref).collect();
    if entered.len() > expected.len() {
        observe::violation("a command ran too often");
    } else if entered != expected {
        observe::disorder();
    }
    assert_eq!(entered, expected);
}

impl Store {
    /// Returns the process ids of the waiters of a key, in queue order.
    pub(crate) fn queue(&self, key: &str) -> Vec<i32> {
        let status = self.status(key);
        let queue = status["queue"].as_array().expect("status names the queue");
        let pid = |waiter: &serde_json::Value| waiter["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
        queue.iter().map(|waiter| pid(waiter).expect("a waiter has a pid")).collect()
    }

    /// Starts a dlock that runs `script` once it has `key`. Returns when it is in the queue.
    #[track_caller]
    pub(crate) fn waiting(&self, key: &str, options: &[&str], script: &str) -> Running {
        let mut args = vec!["run", key];
        args.extend(options);
        args.extend(["--", "sh", "-c", script]);
        let mut waiter = Running::start(&mut self.dlock(&args));
        let pid = waiter.pid().as_raw();
        wait_for(&format!("{pid} in the queue of {key}"), || {
            if let Some(status) = waiter.child.try_wait().expect("the process is a child") {
                // A success means that it got the key without waiting.
                observe::expectation((75, ""), (status, ""));
                panic!("the waiter has ended with {status}");
            }
            self.queue(key).contains(&pid)
        });
        waiter
    }
}
