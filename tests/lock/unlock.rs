//! `dlock unlock`: the holder stops before the next one starts, and only the chosen lease ends.

use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::{Store, await_number, child_of, is_alive, wait_for};

/// A script that ignores SIGTERM, with a child in another session that ignores it, too.
const STUBBORN: &str = "trap '' TERM; setsid sleep 1000 & echo $! >pid; echo ready; while :; do sleep 0.05; done";

/// The time within which a holder must learn that it was unlocked.
///
/// Behind a pooler, the holder polls, which takes most of this time. So the tests with this limit run alone.
const SOON: Duration = Duration::from_secs(1);

#[test(quick(file, redis), all(every_store, pooler), alone)]
fn unlock_stops_the_holder_within_a_second_and_frees_the_key(store: &Store) {
    let holder = store.holding("k", &[], "echo ready; exec sleep 1000");
    let start = Instant::now();
    let unlock = store.dlock(&["unlock", "k", "--yes"]).stderr(Stdio::piped()).spawn().expect("it starts");
    let user = format!(" pid {} (", unlock.id());
    assert!(unlock.wait_with_output().expect("it ends").status.success());
    assert_within!(start, SOON);
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    holder.finish().says(76, &["'k' was unlocked by", &user, "; stopping the command"]);
}

#[test(quick(file, redis), all(every_store, pooler), alone)]
fn unlock_reaches_an_idle_holder_within_a_second(store: &Store) {
    let holder = store.hold("k");
    store.await_listening(&holder);
    let start = Instant::now();
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    assert_within!(start, SOON);
    holder.finish().says(76, &["unlocked by"]);
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn unlock_kills_the_tree_of_a_stubborn_command_before_the_next_one_starts(store: &Store) {
    let mut command = store.dlock(&["run", "-k", "0.3s", "k", "--", "sh", "-c", STUBBORN]);
    let mut holder = crate::support::Running::start(command.current_dir(store.dir.path()));
    holder.await_line("ready");
    let sleeper = await_number(&store.path("pid"));
    let check = format!("kill -0 {sleeper} 2>/dev/null && echo overlap; :");
    let next = crate::support::Running::start(&mut store.dlock(&["run", "k", "--", "sh", "-c", &check]));
    store.await_waiting("k", 1);
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    next.finish().is(0, "", "");
    holder.finish().without_kill_warning().says(76, &["unlocked by"]);
}

#[test(quick(file, redis), all(each_kind, quorum, pooler))]
fn unlock_with_force_frees_the_key_before_the_holder_has_stopped(store: &Store) {
    let mut command = store.dlock(&["run", "-k", "15s", "k", "--", "sh", "-c", STUBBORN]);
    let mut holder = crate::support::Running::start(command.current_dir(store.dir.path()));
    holder.await_line("ready");
    let sleeper = await_number(&store.path("pid"));
    store.run(&["unlock", "k", "--yes", "--force"]).is(0, "", "");
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    assert!(is_alive(sleeper), "it was free before the former holder had stopped");
    // The second signal skips the `--kill-after` delay.
    holder.signal(Signal::SIGTERM);
    holder.signal(Signal::SIGTERM);
    holder.close_stdin();
    wait_for("the former holder to stop", || {
        if is_alive(sleeper) {
            let _ = kill(holder.pid(), Signal::SIGTERM);
        }
        !is_alive(sleeper)
    });
    holder.finish().says(76, &["lost 'k'"]);
}

#[test(quick(file, redis), all(every_store))]
fn unlock_frees_only_the_named_lease(store: &Store) {
    let holder = store.hold("k");
    let lease = store.status("k")["holders"][0]["lease"].as_str().expect("a lease").to_owned();
    assert_eq!(lease.len(), 8);
    let other = if lease == "00000000" { "11111111" } else { "00000000" };
    store.run(&["unlock", "k", "--yes", "--lease", other]).says(75, &["'k' is held by", "another lease"]);
    assert_eq!(store.status("k")["held"], true);
    store.run(&["unlock", "k", "--yes", "--lease", &lease]).is(0, "", "");
    holder.finish().says(76, &["unlocked by"]);
}

#[test(quick(file, redis), all(ordered_stores, pooler))]
fn unlock_stops_only_the_named_one_of_several_holders(store: &Store) {
    let one = store.holding("k", &["-s"], "echo ready; cat >/dev/null");
    let two = store.holding("k", &["-s"], "echo ready; cat >/dev/null");
    let lease = store.status("k")["holders"][1]["lease"].as_str().expect("a lease").to_owned();
    store.run(&["unlock", "k", "--yes", "--lease", &lease]).is(0, "", "");
    two.finish().says(76, &["unlocked by"]);
    one.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn unlock_reports_a_holder_that_does_not_stop_in_time(store: &Store) {
    let mut command = store.dlock(&["run", "-k", "15s", "k", "--", "sh", "-c", STUBBORN]);
    let mut holder = crate::support::Running::start(command.current_dir(store.dir.path()));
    holder.await_line("ready");
    let done = store.run(&["unlock", "k", "--yes", "-w", "0.2s"]);
    done.says(75, &["the holder of 'k' was asked to stop", "after 200ms", "'--force'"]);
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
    assert_eq!(store.status("k")["holders"][0]["revoked"], true);
    // The second signal skips the `--kill-after` delay.
    wait_for("the holder to stop", || {
        holder.signal(Signal::SIGTERM);
        holder.has_ended()
    });
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn a_frozen_holder_keeps_the_key_until_unlock_with_force(store: &Store) {
    let holder = store.hold("k");
    holder.freeze();
    store.run(&["unlock", "k", "--yes", "-w", "0.2s"]).says(75, &["the holder of 'k' was asked to stop"]);
    store.run(&["unlock", "k", "--yes", "--force"]).is(0, "", "");
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    holder.signal(Signal::SIGCONT);
    holder.finish().status.code().map_or_else(|| panic!("it died"), |code| assert_eq!(code, 76));
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn unlock_reports_a_free_key_and_creates_nothing(store: &Store) {
    store.run(&["unlock", "k", "--yes"]).says(1, &["'k' is free"]);
    assert!(store.is_untouched());
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn unlock_requires_yes_without_a_terminal(store: &Store) {
    let _holder = store.hold("k");
    store.run(&["unlock", "k"]).says(64, &["'--yes'"]);
    store.run(&["unlock", "k", "--yes", "--lease", "xyz"]).says(64, &["'xyz' is not a lease id"]);
    store.run(&["unlock", "k", "--yes", "--lease", "1234567"]).says(64, &["first 8 hex digits"]);
    assert_eq!(store.status("k")["held"], true);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn unlock_frees_a_cooling_key_at_once(store: &Store) {
    store.run(&["run", "--min-hold", "1h", "k", "--", "true"]).is(0, "", "");
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' stays taken for"]);
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn unlock_stops_a_command_despite_on_lost_continue(store: &Store) {
    let holder = store.holding("k", &["--on-lost", "continue"], "echo ready; exec sleep 1000");
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    holder.finish().says(76, &["; stopping"]);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn on_lost_continue_lets_the_command_finish_and_exits_with_76(store: &Store) {
    let holder = store.holding("k", &["--on-lost", "continue"], "echo ready; cat >/dev/null");
    let guardian = child_of(holder.pid().as_raw());
    store.run(&["unlock", "k", "--yes", "--force"]).is(0, "", "");
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    assert!(is_alive(guardian) && kill(Pid::from_raw(child_of(guardian)), None).is_ok(), "the command goes on");
    let done = holder.finish();
    assert_eq!(done.status.code(), Some(76), "{done:#?}");
    assert!(done.stderr.contains("lost 'k'"), "{done:#?}");
}
