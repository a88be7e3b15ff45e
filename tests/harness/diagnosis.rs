//! Finds the processes of a test and the logs of its servers.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::attempt::{Attempt, lock};

/// The number of lines that are shown of each log.
const LOG_LINES: usize = 15;

/// The number of processes that are shown. Some tests start hundreds.
const MAX_PROCESSES: usize = 50;

/// The variable that marks the processes of an attempt. It still identifies a process whose parent was killed.
const MARK: &str = "ATTEMPT_OF_TEST";

/// The logs of the servers that tests share, each with the address of the server.
pub(crate) static SHARED_LOGS: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());

/// A process of a test.
struct Process {
    pid: i32,
    /// The number of its ancestors below the test.
    depth: usize,
}

/// Marks a command, so that its processes count as those of the calling test even after their parent has ended.
pub fn mark(command: &mut Command) {
    command.envs(Attempt::current().map(|attempt| (MARK, attempt.mark())));
}

/// Returns the processes of the calling test and the ends of its servers' logs, as text for a failure.
#[must_use]
pub fn describe_test() -> String {
    Attempt::current().map_or_default(|attempt| describe(&attempt))
}

pub(crate) fn describe(attempt: &Attempt) -> String {
    let processes = processes(attempt);
    let mut text = format!("its processes ({}), with their states:\n", processes.len());
    for Process { pid, depth } in processes.into_iter().take(MAX_PROCESSES) {
        let read = |name: &str| read_text(Path::new(&format!("/proc/{pid}/{name}")));
        let state = read("stat").rsplit(") ").next().and_then(|fields| fields.chars().next()).unwrap_or('?');
        let words: String = read("cmdline").replace(['\0', '\n'], " ").chars().take(200).collect();
        let _ = writeln!(text, "  {pid:>7} {state} {}{}", "  ".repeat(depth), words.trim_end());
    }
    for (log, host) in logs(attempt) {
        let all = read_text(&log);
        let lines: Vec<&str> = all.lines().collect();
        let _ = writeln!(text, "the end of the log of the server at {host}:");
        for line in &lines[lines.len().saturating_sub(LOG_LINES)..] {
            let _ = writeln!(text, "  {line}");
        }
    }
    text
}

/// Kills all processes of an attempt.
pub(crate) fn kill_processes(attempt: &Attempt) {
    for Process { pid, .. } in processes(attempt) {
        // Ignore the error: the process has ended.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
}

/// Kills the processes that the runs of all finished attempts have left behind. They would try to reach their servers for ever.
pub(crate) fn kill_late_releases() {
    let is_left = |process: &PathBuf| {
        read_text(&process.join("comm")) == "lock-release\n"
            && mark_of(process).is_some_and(|it| Attempt::has_ended(&it))
    };
    for pid in entries("/proc").filter(is_left).filter_map(|process| process.file_name()?.to_str()?.parse().ok()) {
        // Ignore the error: the process has ended.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
}

fn mark_of(process: &Path) -> Option<String> {
    let variables = read_text(&process.join("environ"));
    variables.split('\0').find_map(|entry| entry.strip_prefix(MARK)?.strip_prefix('=')).map(String::from)
}

/// Returns the remaining time of a process's timer, or `None` if no timer is running.
#[must_use]
pub fn timer_of(pid: i32) -> Option<Duration> {
    let left = entries(&format!("/proc/{pid}/fdinfo")).find_map(|descriptor| {
        let known = read_text(&descriptor);
        let (_, left) = known.split_once("it_value: (")?;
        let (seconds, nanos) = left.split_once(')')?.0.split_once(", ")?;
        Some(Duration::new(seconds.parse().ok()?, nanos.parse().ok()?))
    })?;
    (!left.is_zero()).then_some(left)
}

/// Returns the logs of the attempt's own servers, and of the shared servers that its URLs name.
fn logs(attempt: &Attempt) -> BTreeMap<PathBuf, String> {
    let notes = attempt.notes();
    let mut logs = lock(&SHARED_LOGS).clone();
    logs.retain(|_, host| notes.urls.iter().any(|url| url.contains(&format!("{host}:"))));
    logs.extend(notes.logs.clone());
    // The log of a server that the test has stopped is deleted.
    logs.retain(|log, _| log.exists());
    logs
}

/// Returns the descendants of the attempt's threads and the processes with its mark, each before its children.
fn processes(attempt: &Attempt) -> Vec<Process> {
    let mut found = Vec::new();
    let is_own = |thread: &PathBuf| read_text(&thread.join("comm")).trim_end() == attempt.thread_name;
    for child in entries("/proc/self/task").filter(is_own).flat_map(|thread| children(&thread)) {
        add_tree(child, 0, &mut found);
    }
    let is_marked = |process: &PathBuf| mark_of(process) == Some(attempt.mark());
    for pid in entries("/proc").filter(is_marked).filter_map(|process| process.file_name()?.to_str()?.parse().ok()) {
        add_tree(pid, 0, &mut found);
    }
    found
}

/// Adds a process and its descendants, unless it has been found already.
fn add_tree(pid: i32, depth: usize, found: &mut Vec<Process>) {
    if found.iter().all(|process| process.pid != pid) {
        found.push(Process { pid, depth });
        for child in entries(&format!("/proc/{pid}/task")).flat_map(|thread| children(&thread)) {
            add_tree(child, depth + 1, found);
        }
    }
}

fn children(thread: &Path) -> Vec<i32> {
    read_text(&thread.join("children")).split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

/// Returns the paths in a directory of `/proc`. There are none if the process has ended.
fn entries(directory: &str) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns the text of a file. It is empty if the file is gone.
fn read_text(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
