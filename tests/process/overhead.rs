//! The cost of a run of a short command with the static binary, in units of a Rust program that does nothing.
//!
//! Such figures hardly depend on the machine and its load, so a small loss is noticed.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use crate::support::{DLOCK, DYNAMIC_DLOCK, Done, Store, command, finish, has, skipped, wait_for};

/// A cost, how it is measured, and its present values.
struct Cost {
    name: &'static str,
    of: fn(&[&str], &Store) -> u64,
    on_files: f64,
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "only the test of Redis reads it"))]
    on_redis: f64,
}

/// Update a value when dlock does less than before, or when it does more for a good reason.
const COSTS: [Cost; 2] = [
    Cost { name: "instructions", of: instructions, on_files: 4.43, on_redis: 3.62 },
    Cost { name: "system calls", of: system_calls, on_files: 5.12, on_redis: 5.18 },
];

/// How much more than the present value is an error.
const TOLERANCE: f64 = 1.05;

/// The number of runs after which the history of a key is full.
const HISTORY: usize = 16;

#[test(ci, alone)]
fn a_run_on_files_costs_no_more_than_before() {
    check(&Store::new(), |cost| cost.on_files);
}

#[test(ci(redis), alone)]
#[cfg(feature = "redis")]
fn a_run_on_redis_costs_no_more_than_before() {
    use crate::support::redis::{REDIS, on_a_server};
    on_a_server(REDIS, |store| check(store, |cost| cost.on_redis));
}

fn check(store: &Store, expected: fn(&Cost) -> f64) {
    if DLOCK.path() == DYNAMIC_DLOCK.path() {
        skipped("only the static binary counts: 'tests/run --ci' builds it");
        return;
    }
    if !["valgrind", "strace"].into_iter().all(has) {
        return;
    }
    let empty = &empty_program(&store.path("empty"));
    for _ in 0..HISTORY {
        store.run(&["run", "k", "--", empty]).is(0, "", "");
    }
    let mut losses = Vec::new();
    for cost in &COSTS {
        let alone = (cost.of)(&[empty], store);
        let run = (cost.of)(&[DLOCK.path(), "run", "k", "--", empty], store);
        #[expect(clippy::cast_precision_loss, reason = "the numbers are small")]
        let ratio = run as f64 / alone as f64;
        if ratio > expected(cost) * TOLERANCE {
            losses.push(format!("{}: {ratio:.2}, before {}", cost.name, expected(cost)));
        }
    }
    assert!(losses.is_empty(), "{losses:?}");
}

/// Compiles a program that does nothing.
fn empty_program(at: &Path) -> String {
    let source = at.with_extension("rs");
    fs::write(&source, "fn main() {}\n").expect("a file");
    // This command needs the home directory of the user, where rustup keeps its settings.
    let rustc = Command::new("rustc").args(["-O", "--edition", "2024", "-o"]).args([at, &source]).status();
    assert!(rustc.expect("it is there if cargo is").success());
    at.to_str().expect("UTF-8").to_owned()
}

/// Runs `words` under a tool.
fn under(tool: &[&str], words: &[&str], store: &Store) -> Done {
    let mut measured = command(tool[0]);
    // Each variable costs instructions, and with those of cargo, programs would look for libraries in more places.
    measured.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("DLOCK_STORE", store.url());
    measured.env("DLOCK_CONFIG", "/dev/null").args(&tool[1..]).args(words);
    let done = finish(&mut measured);
    assert!(done.status.success(), "{done:#?}");
    done
}

/// Counts the instructions of a program and its forks. Those of the command are left out.
fn instructions(words: &[&str], store: &Store) -> u64 {
    let profiles = tempfile::tempdir_in(store.dir.path()).expect("a directory");
    let files = format!("--callgrind-out-file={}/%p", profiles.path().display());
    // dlock would kill its guardian before that has written its profile. On a server, the guardian ends only after dlock.
    let without_kill =
        ["strace", "-o", "/dev/null", "--trace=kill,wait4", "--inject=kill:retval=0", "--inject=wait4:error=ECHILD"];
    let callgrind = ["valgrind", "--tool=callgrind", "--dump-before=fork", &files];
    under(&[&without_kill[..], &callgrind].concat(), words, store);
    let total = |file: io::Result<fs::DirEntry>| {
        let profile = fs::read_to_string(file.expect("a file").path()).expect("it is text");
        profile.lines().find_map(|line| line.strip_prefix("totals: "))?.parse::<u64>().ok()
    };
    let sum = || fs::read_dir(&profiles).expect("a directory").map(total).sum::<Option<u64>>();
    wait_for("complete profiles", || sum().is_some());
    sum().expect("the profiles are complete")
}

fn system_calls(words: &[&str], store: &Store) -> u64 {
    let log = store.dir.path().join("calls");
    under(&["strace", "-f", "-o", log.to_str().expect("UTF-8")], words, store);
    let log = fs::read_to_string(log).expect("strace wrote it");
    // The other lines are about signals, the ends of processes and the second halves of calls.
    let is_call = |line: &&str| !line.contains(" +++ ") && !line.contains(" --- ") && !line.contains(" resumed>");
    log.lines().filter(is_call).count() as u64
}
