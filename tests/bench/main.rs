//! A benchmark that compares dlock with other lock tools on the same machine. Run it with `cargo bench`.
//!
//! It starts its own servers, and names the tools that are missing. The tools take turns, and all figures are medians. The
//! ratios are what counts. It prints tables for the manual, and draws the last one.
#![expect(clippy::print_stdout, reason = "a benchmark prints its figures")]

mod distance;
mod plot;
mod tools;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;

use self::tools::{Server, Tool};

/// How often each tool runs `true`.
const RUNS: usize = 200;

/// Waiters are in the queue once all of them together use less processor time than this in 30 times as long.
const SETTLED: Duration = Duration::from_millis(5);

/// How many waiters start at once. With all at once, a database would still accept connections during the first hand-overs.
const GROUP: usize = 50;

/// The numbers of waiters in long queues.
const LONG_QUEUES: [usize; 3] = [200, 500, 1000];

/// The queues that are formed before each long one. So a machine that gets slower does not look like a longer queue.
const SHORT_QUEUES: [usize; 8] = [1, 1, 1, 10, 10, 10, 50, 50];

/// How many hand-overs of a queue count. The queue gets shorter with each one, so later ones would hide the cost of a long queue.
const COUNTED: usize = 200;

/// The lengths of queues whose times show whether hand-overs grow: the long one, and the short one.
const GROWTH: [usize; 2] = [1000, 10];

/// How long a command has run when the memory is measured. By then, dlock has started its heartbeat.
const HOLD: Duration = Duration::from_secs(1);

fn main() {
    let args: Vec<String> = std::env::args().collect();
    match &args[..] {
        [_, verb, log] if verb == "stamp" => return stamp(Path::new(log), None),
        [_, verb, log, gate] if verb == "stamp" => return stamp(Path::new(log), Some(Path::new(gate))),
        _ => {}
    }
    let dir = tempfile::tempdir().expect("a directory");
    let servers: Vec<Server> = tools::SERVERS.iter().filter_map(|start| start(dir.path())).collect();
    let (tools, missing): (Vec<Tool>, Vec<Tool>) = Tool::ALL.into_iter().partition(|tool| tool.is_usable(&servers));
    for tool in missing {
        println!("Not installed: {}", tool.name());
    }
    compare_runs(&tools, dir.path());
    count_page_faults(&tools, dir.path());
    count_round_trips(&tools);
    compare_memory(&tools, dir.path());
    compare_hand_overs(&tools, dir.path());
}

fn median<T: Ord + Copy>(mut values: Vec<T>) -> T {
    values.sort_unstable();
    values[values.len() / 2]
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// Measures whole runs of `true`, in turns with the first tool.
///
/// A loop runs the same tool again and again. Larger programs in between would clear the caches of the processor.
fn compare_runs(tools: &[Tool], dir: &Path) {
    let time = |tool: &Tool| {
        let mut run = tool.command(dir, "single", &["true"]);
        let start = Instant::now();
        assert!(run.status().expect("it starts").success());
        start.elapsed()
    };
    println!("\n| run of `true` | time | ratio |\n|---|---|---|");
    for tool in tools {
        let (first, times) = (0..RUNS).map(|_| (time(&tools[0]), time(tool))).unzip();
        let (first, median): (f64, f64) = (millis(median(first)), millis(median(times)));
        println!("| {} | {median:.2} ms | {:.2} |", tool.name(), median / first);
    }
}

/// Counts the page faults of a run of `true`. They depend on the kernel, and on how it has cached the program.
fn count_page_faults(tools: &[Tool], dir: &Path) {
    let count = |tool: &Tool| {
        let run = |_| {
            let before = page_faults_of_children();
            assert!(tool.command(dir, "single", &["true"]).status().expect("it starts").success());
            page_faults_of_children() - before
        };
        f64::from(median((0..41).map(run).collect()))
    };
    let counts: Vec<f64> = tools.iter().map(count).collect();
    println!("\n| run of `true` | page faults | ratio |\n|---|---|---|");
    for (tool, count) in tools.iter().zip(&counts) {
        println!("| {} | {count} | {:.2} |", tool.name(), count / counts[0]);
    }
}

/// Returns the minor page faults of all children that have ended: `cminflt` in proc(5).
fn page_faults_of_children() -> u32 {
    let stat = fs::read_to_string("/proc/self/stat").expect("/proc is mounted");
    let (_name, fields) = stat.rsplit_once(')').expect("the name is in parentheses");
    fields.split_whitespace().nth(8).and_then(|faults| faults.parse().ok()).expect("a number")
}

/// Measures how many round trips a run takes. With a distant server, they take most of the time.
fn count_round_trips(tools: &[Tool]) {
    println!("\n| round trips of a run | |\n|---|---|");
    for (tool, server) in tools.iter().filter_map(|tool| Some((tool, tool.server()?))) {
        let time = |address: &str| {
            let run = |_| {
                let start = Instant::now();
                assert!(tool.distant_run(address).status().expect("it starts").success());
                start.elapsed()
            };
            median((0..9).map(run).collect())
        };
        let (near, far) = (time(server), time(&distance::start_proxy(server)));
        println!(
            "| {} | {:.1} |",
            tool.name(),
            far.saturating_sub(near).as_secs_f64() / distance::ROUND_TRIP.as_secs_f64()
        );
    }
}

/// Measures the memory that a tool uses while its command runs: its share of all pages, without the command.
fn compare_memory(tools: &[Tool], dir: &Path) {
    println!("\n| memory of a holder | MiB |\n|---|---|");
    // This one replaces itself with the command.
    for tool in tools.iter().filter(|tool| **tool != Tool::Setlock) {
        let gate = dir.join(format!("memory-{tool:?}"));
        let mut holder = hold(*tool, dir, "memory", &gate, &dir.join("memory.log"));
        sleep(HOLD);
        let mut processes = vec![holder.id()];
        let mut kilobytes = 0;
        while let Some(process) = processes.pop() {
            let read = |file: &str| fs::read_to_string(format!("/proc/{process}/{file}")).unwrap_or_default();
            let children = read(&format!("task/{process}/children"));
            processes.extend(children.split_whitespace().filter_map(|child| child.parse::<u32>().ok()));
            if !read("cmdline").contains("\0stamp\0") || process == holder.id() {
                let share = read("smaps_rollup");
                let share = share.lines().find_map(|line| line.strip_prefix("Pss:")).unwrap_or_default();
                kilobytes += share.trim().trim_end_matches(" kB").parse::<u32>().unwrap_or_default();
            }
        }
        println!("| {} | {:.1} |", tool.name(), f64::from(kilobytes) / 1024.0);
        fs::write(gate, "").expect("the gate opens");
        assert!(holder.wait().expect("it ends").success());
    }
}

/// Measures the time from the end of one command to the start of the next, with queues of different lengths.
///
/// Each time is followed by its ratio to that of the first tool.
fn compare_hand_overs(tools: &[Tool], dir: &Path) {
    let tools: Vec<Tool> = tools.iter().copied().filter(|tool| tool.longest_queue() > 0).collect();
    let mut curves: Vec<(&str, Vec<(usize, f64)>)> = tools.iter().map(|tool| (tool.name(), Vec::new())).collect();
    let names: Vec<&str> = tools.iter().map(|tool| tool.name()).collect();
    println!("\n| waiting | {} |\n|---|{}", names.join(" | "), "---|".repeat(names.len()));
    let mut rows: BTreeMap<usize, Vec<Vec<Duration>>> = BTreeMap::new();
    let queues = LONG_QUEUES.into_iter().flat_map(|long| SHORT_QUEUES.into_iter().chain([long]));
    for (round, waiting) in queues.enumerate() {
        let row = rows.entry(waiting).or_insert_with(|| vec![Vec::new(); tools.len()]);
        for (tool, gaps) in tools.iter().zip(row).filter(|(tool, _)| waiting <= tool.longest_queue()) {
            gaps.extend(hand_overs(*tool, dir, waiting, round).into_iter().take(COUNTED));
        }
    }
    for (waiting, gaps) in rows {
        let first = millis(median(gaps[0].clone()));
        let mut cells = Vec::new();
        for ((_, curve), gaps) in curves.iter_mut().zip(gaps) {
            let time = (!gaps.is_empty()).then(|| millis(median(gaps)));
            curve.extend(time.map(|time| (waiting, time)));
            cells.push(time.map_or_else(String::new, |time| format!("{time:.1} ms ({:.1})", time / first)));
        }
        println!("| {waiting} | {} |", cells.join(" | "));
    }
    let cells: Vec<String> = curves.iter().map(|(_, curve)| growth(curve).unwrap_or_default()).collect();
    println!("| {} against {} | {} |", GROWTH[0], GROWTH[1], cells.join(" | "));
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("hand-over.svg");
    fs::write(&file, plot::draw(&curves)).expect("a plot");
    println!("\nThe plot is in {}", file.display());
}

/// Returns the ratio of the times for the queues of [`GROWTH`], or `None` if the tool was not measured with both.
fn growth(curve: &[(usize, f64)]) -> Option<String> {
    let [long, short] = GROWTH.map(|length| curve.iter().find(|(waiting, _)| *waiting == length));
    Some(format!("{:.2}", long?.1 / short?.1))
}

/// Starts a command that holds the key until the file `gate` exists, and waits until it runs.
fn hold(tool: Tool, dir: &Path, key: &str, gate: &Path, log: &Path) -> Child {
    let program = std::env::current_exe().expect("this program has a path");
    let words = [&*program.to_string_lossy(), "stamp", &*log.to_string_lossy(), &*gate.to_string_lossy()];
    let holder = tool.command(dir, key, &words).spawn().expect("it starts");
    let begun = gate.with_extension("begun");
    while !begun.exists() {
        sleep(Duration::from_millis(2));
    }
    holder
}

/// Returns the times from the end of one command to the start of the next, with `waiting` commands in the queue at
/// first.
fn hand_overs(tool: Tool, dir: &Path, waiting: usize, round: usize) -> Vec<Duration> {
    // With a new key for each queue, short queues would gain from a short history.
    let key = format!("{tool:?}");
    let (log, gate) = (dir.join(format!("{key}-{round}.log")), dir.join(format!("{key}-{round}.gate")));
    let mut holder = hold(tool, dir, &key, &gate, &log);
    let program = std::env::current_exe().expect("this program has a path");
    let stamp = [&*program.to_string_lossy(), "stamp", &*log.to_string_lossy()];
    let start = |_| tool.command(dir, &key, &stamp).stdin(Stdio::null()).spawn().expect("it starts");
    let mut waiters: Vec<Child> = Vec::new();
    for first in (0..waiting).step_by(GROUP) {
        waiters.extend((first..waiting).take(GROUP).map(start));
        wait_until_queued(&waiters[first..]);
    }
    fs::write(gate, "").expect("the gate opens");
    for mut child in waiters {
        assert!(child.wait().expect("it ends").success());
    }
    assert!(holder.wait().expect("it ends").success());
    let text = fs::read_to_string(log).expect("the commands wrote their times");
    let mut spans: Vec<(u64, u64)> = text.lines().filter_map(span).collect();
    assert_eq!(spans.len(), waiting + 1, "each of them got the key");
    spans.sort_unstable();
    let gap = |pair: &[(u64, u64)]| {
        assert!(pair[0].1 <= pair[1].0, "two commands overlapped");
        Duration::from_nanos(pair[1].0 - pair[0].1)
    };
    spans.windows(2).map(gap).collect()
}

/// Waits until these processes are in the queue. They are once they use little processor time.
fn wait_until_queued(waiters: &[Child]) {
    let mut last: Option<Duration> = None;
    loop {
        let used = waiters.iter().map(processor_time).sum();
        if last.is_some_and(|last| used < last + SETTLED) {
            return;
        }
        last = Some(used);
        sleep(SETTLED * 30);
    }
}

/// Returns the time that the threads of a process have run on a processor.
fn processor_time(process: &Child) -> Duration {
    let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(process.id().cast_signed()));
    clock.and_then(clock_gettime).expect("the process is a child").into()
}

fn span(line: &str) -> Option<(u64, u64)> {
    let (start, end) = line.split_once(' ')?;
    Some((start.parse().ok()?, end.parse().ok()?))
}

/// Records the start and the end of this process, which ends when the file `gate` exists. This is the command that runs
/// under the lock.
fn stamp(log: &Path, gate: Option<&Path>) {
    let now = || {
        let now: Duration = clock_gettime(ClockId::CLOCK_MONOTONIC).expect("there is a clock").into();
        now.as_nanos()
    };
    let start = now();
    let mut log = fs::File::options().append(true).create(true).open(log).expect("the log opens");
    if let Some(gate) = gate {
        fs::write(gate.with_extension("begun"), "").expect("a file");
        while !gate.exists() {
            sleep(Duration::from_millis(2));
        }
    }
    log.write_all(format!("{start} {}\n", now()).as_bytes()).expect("the log takes a line");
}

/// Returns the path of a program, or `None` if it is not installed.
fn find_program(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|folder| folder.join(name)).find(|path| path.is_file())
}
