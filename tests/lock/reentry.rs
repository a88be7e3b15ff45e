//! Re-entry of leases by nested runs, `--if-fence` and `--min-hold`.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::support::{DLOCK, Running, Store, await_number, finish, wait_for};

/// Returns the arguments for `depth` nested runs of `k`, the innermost of which runs the script `last`.
fn nested(depth: usize, last: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for _ in 0..depth {
        if !words.is_empty() {
            words.push(DLOCK.path().into());
        }
        words.extend(["run", "k", "--"].map(String::from));
    }
    words.extend(["sh", "-c", last].map(String::from));
    words
}

fn run(store: &Store, words: &[String]) -> crate::support::Done {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    store.run(&words)
}

#[test(quick(file, redis), all(every_store, pooler))]
fn a_nested_run_of_the_same_key_reenters_its_lease(store: &Store) {
    let inner = format!("echo $DLOCK_FENCE $DLOCK_LEASE; '{DLOCK}' run -n k -- sh -c 'echo $DLOCK_FENCE $DLOCK_LEASE'");
    let done = store.run(&["run", "k", "--", "sh", "-c", &inner]);
    let lines: Vec<&str> = done.stdout.lines().collect();
    assert!(lines.len() == 2 && lines[0] == lines[1], "{done:#?}");
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn max_reentry_limits_the_depth_of_nested_runs(store: &Store) {
    run(store, &nested(17, "echo in")).is(0, "in\n", "");
    run(store, &nested(18, "echo in")).says(75, &["'k' can be reentered at most 16 levels deep"]);
    let inner = format!("'{DLOCK}' run -E 9 --max-reentry 0 k -- echo in");
    store.run(&["run", "k", "--", "sh", "-c", &inner]).says(9, &["cannot be reentered"]);
    let inner = format!("'{DLOCK}' run --max-reentry 1 k -- echo in");
    store.run(&["run", "k", "--", "sh", "-c", &inner]).is(0, "in\n", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_nested_run_in_the_background_keeps_the_lease_until_it_ends(store: &Store) {
    let fifo = store.path("fifo");
    nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::from_bits_truncate(0o600)).expect("a fifo");
    let inner = format!(
        "'{DLOCK}' run k -- sh -c 'echo $$ >pid; read x <fifo' >/dev/null 2>&1 & until [ -s pid ]; do sleep 0.01; done"
    );
    finish(store.dlock(&["run", "k", "--", "sh", "-c", &inner]).current_dir(store.dir.path())).is(0, "", "");
    let _ = await_number(&store.path("pid"));
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
    std::fs::write(&fifo, "go\n").expect("it reads");
    store.run(&["run", "-w", "20s", "k", "--", "true"]).is(0, "", "");
}

#[test(quick(file, redis), all(each_kind))]
fn a_shared_run_reenters_an_exclusive_lease_but_not_the_reverse(store: &Store) {
    let inner = format!("'{DLOCK}' run -s k -- echo in");
    store.run(&["run", "k", "--", "sh", "-c", &inner]).is(0, "in\n", "");
    let inner = format!("'{DLOCK}' run k -- echo in");
    store.run(&["run", "-s", "k", "--", "sh", "-c", &inner]).says(75, &["as shared", "entered as exclusive"]);
}

#[test(quick(file, redis), all(each_kind, quorum, pooler))]
fn a_nested_run_takes_no_new_lease_if_the_outer_command_was_killed(store: &Store) {
    let done = store.run(&["run", "k", "--", "sh", "-c", "printf %s \"$DLOCK_HELD\"; kill $$"]);
    let held = done.stdout;
    let late = finish(store.dlock(&["run", "k", "--", "echo", "in"]).env("DLOCK_HELD", &held));
    late.says(76, &["'k' is no longer held", "unset DLOCK_HELD"]);
    let other_key = finish(store.dlock(&["run", "j", "--", "echo", "in"]).env("DLOCK_HELD", &held));
    other_key.is(0, "in\n", "");
    let garbage = finish(store.dlock(&["run", "k", "--", "echo", "in"]).env("DLOCK_HELD", "garbage"));
    garbage.says(78, &["DLOCK_HELD"]);
}

#[test]
fn a_nested_run_reenters_by_store_identity_and_not_by_path() {
    let store = Store::new();
    std::os::unix::fs::symlink(store.dir.path(), store.path("alias")).expect("a link");
    let other = format!("'{DLOCK}' -S 'file:{}' run -n k -- echo in", store.path("other").display());
    store.run(&["run", "k", "--", "sh", "-c", &other]).is(0, "in\n", "");
    let same = format!("'{DLOCK}' -S 'file:{}' run -n k -- echo in", store.path("alias/locks").display());
    store.run(&["run", "k", "--", "sh", "-c", &same]).is(0, "in\n", "");
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn min_hold_keeps_the_key_taken_after_dlock_exits(store: &Store) {
    let start = Instant::now();
    store.run(&["run", "--min-hold", "2s", "k", "--", "true"]).is(0, "", "");
    assert_within!(start, Duration::from_secs(1));
    let busy = store.run(&["run", "-n", "k", "--", "true"]);
    busy.says(75, &["'k' stays taken for"]);
    let shown =
        busy.stderr.split("stays taken for ").nth(1).and_then(|rest| rest.split(" more").next()).expect("a span");
    let shown = humantime::parse_duration(shown).expect("a span");
    let left = Duration::from_secs(2).saturating_sub(start.elapsed());
    // The message has whole seconds.
    assert!(shown + Duration::from_secs(1) > left && shown <= Duration::from_secs(2), "{shown:?}");
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let taken = start.elapsed();
    assert!(taken >= Duration::from_secs(2), "{taken:?}");
    assert_shorter!(taken, Duration::from_secs(4));
}

#[test(quick(file, redis), ci(every_store), calm)]
fn min_hold_applies_if_the_holder_is_killed(store: &Store) {
    let start = Instant::now();
    // Longer than the lease, including the delay with which others see its end.
    let shortest = Duration::from_secs(2) + store.least_ttl() + store.grain();
    let options = ["--ttl", "1s", "--min-hold", &humantime::format_duration(shortest).to_string()];
    let holder = store.holding("k", &options, "echo ready; exec sleep 1000");
    let next = Running::start(&mut store.dlock(&["run", "k", "--", "true"]));
    store.await_waiting("k", 1);
    holder.signal(Signal::SIGKILL);
    wait_for("the key to cool", || store.status("k")["holders"][0]["cooling"] == true);
    next.finish().is(0, "", "");
    let taken = start.elapsed();
    assert!(taken >= shortest, "{taken:?}");
    assert_shorter!(taken, shortest + Duration::from_secs(2));
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn if_fence_refuses_an_outdated_fence(store: &Store) {
    let fence = |store: &Store| store.run(&["fence", "k"]).stdout.trim().to_owned();
    assert_eq!(fence(store), "0");
    let before = fence(store);
    store.run(&["run", "--if-fence", &before, "k", "--", "echo", "in"]).is(0, "in\n", "");
    let done = store.run(&["run", "--if-fence", &before, "k", "--", "echo", "in"]);
    done.says(75, &["'k' has fencing token", "not 0", "it was held in the meantime"]);
    let holder = store.hold("k");
    let during = fence(store);
    store.run(&["run", "--if-fence", &during, "k", "--", "echo", "in"]).says(75, &["'k' is held by"]);
    holder.finish().is(0, "", "");
    let done = store.run(&["run", "--if-fence", &during, "-E", "3", "k", "--", "echo", "in"]);
    done.says(3, &["it was held in the meantime"]);
    let now = fence(store);
    store.run(&["run", "--if-fence", &now, "new", "--", "echo", "in"]).says(75, &["belongs to another key or store"]);
    store.run(&["run", "--if-fence", &now, "k", "--", "echo", "in"]).is(0, "in\n", "");
}
