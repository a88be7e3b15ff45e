//! Measures whether a process did any work, from its context switches and processor time.

use std::collections::BTreeMap;
use std::fs;
use std::thread;
use std::time::Duration;

use super::wait_for;

/// A process counts as idle if it does nothing for this long. A wake-up in progress takes microseconds.
const IDLE_TIME: Duration = Duration::from_millis(60);

/// The work that a process has done so far.
///
/// Two values are equal if none of its threads ran in between.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Activity {
    /// Context switches of each thread.
    switches: BTreeMap<String, u64>,
    /// Processor time in ticks.
    ticks: u64,
    /// Whether a thread has work, and runs or waits for a processor or a disk.
    is_busy: bool,
}

impl Activity {
    #[track_caller]
    pub(crate) fn of(pid: i32) -> Self {
        let mut switches = BTreeMap::new();
        let mut is_busy = false;
        for entry in fs::read_dir(format!("/proc/{pid}/task")).expect("the process is there") {
            let entry = entry.expect("its threads can be listed");
            // A thread may end at any time.
            let Ok(status) = fs::read_to_string(entry.path().join("status")) else { continue };
            is_busy |= status.contains("State:\tR") || status.contains("State:\tD");
            let counts = status.lines().filter(|line| line.contains("ctxt_switches:"));
            let count = |line: &str| line.split_whitespace().last().and_then(|n| n.parse::<u64>().ok());
            switches.insert(entry.file_name().to_string_lossy().into_owned(), counts.filter_map(count).sum());
        }
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process is there");
        let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
        // utime and stime, which include threads that have ended (proc_pid_stat(5)).
        let ticks = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
        Self { switches, ticks, is_busy }
    }

    pub(crate) fn threads(&self) -> usize {
        self.switches.len()
    }
}

/// Waits until all of these processes are idle, and returns what each has done so far.
#[track_caller]
pub(crate) fn at_rest(pids: &[i32]) -> Vec<Activity> {
    let measure = || pids.iter().map(|pid| Activity::of(*pid)).collect::<Vec<_>>();
    let mut now = measure();
    wait_for("processes at rest", || {
        thread::sleep(IDLE_TIME);
        let before = std::mem::replace(&mut now, measure());
        before == now && !now.iter().any(|activity| activity.is_busy)
    });
    now
}

/// Waits until a process that polls is between two looks, and returns what it has done so far.
#[track_caller]
pub(crate) fn between_looks(pid: i32) -> Activity {
    let mut now = Activity::of(pid);
    wait_for("a pause of the process", || {
        let before = Activity::of(pid);
        thread::sleep(IDLE_TIME);
        now = Activity::of(pid);
        before == now && !now.is_busy
    });
    now
}

/// Returns the targets of a process's open file descriptors.
#[track_caller]
pub(crate) fn open_files(pid: i32) -> Vec<String> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).expect("the process is there");
    let target = |entry: fs::DirEntry| fs::read_link(entry.path()).ok().map(|path| path.display().to_string());
    entries.filter_map(Result::ok).filter_map(target).collect()
}
