//! `dlock acquire --while`: a lease that lasts as long as a process.

mod commands;
mod own_runs;
mod strangers;

use std::fs;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::stores::file::users::{ALICE, TEAM, as_user, is_root, shared};
use crate::support::schema::assert_schema;
use crate::support::{
    DLOCK, KILL_WARNING, Running, Store, await_number, command, finish, is_alive, unread_pipe, wait_for,
};

/// Takes the key `k` for the shell that runs this line.
const ACQUIRE: &str = "DLOCK_LEASE=$(\"$DLOCK\" acquire k --while $$) || exit; export DLOCK_LEASE";

/// Works like [`ACQUIRE`], with a short lease. Its keeper sends SIGKILL one second after SIGTERM.
const ACQUIRE_SHORT: &str = "DLOCK_LEASE=$(\"$DLOCK\" acquire k --while $$ --ttl 3s) || exit; export DLOCK_LEASE";

/// Starts a process that has a session of its own and ignores SIGTERM. Its id is in the file `stubborn`.
const STUBBORN: &str = "setsid sh -c 'trap \"\" TERM; echo $$ >stubborn; exec sleep 100' >/dev/null 2>&1 &";

/// Starts a script in a session of its own, and waits until it prints `ready`.
fn script(store: &Store, lines: &str) -> Running {
    let mut shell = command("setsid");
    shell.args(["bash", "-c", lines]).current_dir(store.dir.path());
    let mut script =
        Running::start(shell.env("DLOCK_STORE", store.url()).env("DLOCK", DLOCK.path()).env("DLOCK_KEY", "k"));
    script.await_line("ready");
    script
}

/// Returns the keepers that use the directory of this test.
fn keepers(store: &Store) -> Vec<i32> {
    let directory = store.dir.path().canonicalize().expect("it exists");
    let entries = fs::read_dir("/proc").expect("/proc is there").flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "lock-keeper\n"))
        .filter(|pid| fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd == directory) && is_alive(*pid))
        .collect()
}

/// Returns a command that acquires `k` for `process`.
fn acquire_for(store: &Store, process: &Running, options: &[&str]) -> Command {
    let pid = process.pid().to_string();
    let mut dlock = store.dlock(&[&["acquire", "k", "--while", &pid], options].concat());
    dlock.current_dir(store.dir.path());
    dlock
}

/// Starts a process that runs until its stdin is closed.
fn process() -> Running {
    Running::start(&mut command("cat"))
}

/// Returns how the last lease of `k` has ended.
fn last_event(store: &Store) -> serde_json::Value {
    let history = assert_schema("history", &store.run(&["history", "k", "--json"]).stdout);
    history["events"].as_array().and_then(|events| events.last()).expect("an event")["event"].clone()
}

#[test(quick(file, redis), all(every_store), calm)]
fn a_script_holds_the_key_until_it_ends(store: &Store) {
    let script = script(
        store,
        &format!("{ACQUIRE_SHORT}; echo ready; read -r; \"$DLOCK\" renew && \"$DLOCK\" check >/dev/null"),
    );
    let holder = store.status("k")["holders"][0].clone();
    assert_eq!((&holder["pid"], &holder["program"]), (&script.pid().as_raw().into(), &"bash".into()));
    // The wait is longer than the ttl.
    store.run(&["run", "-w", "4s", "k", "--", "true"]).says(75, &["'k' is held by"]);
    let waiter = store.waiting("k", &[], "echo in");
    script.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
    wait_for("the end of the keeper", || keepers(store).is_empty());
    assert!(!store.run(&["history", "k"]).stdout.contains("expired"));
}

#[test(quick(file, redis), all(every_store))]
fn release_ends_the_keeper_and_spares_the_script(store: &Store) {
    let script = script(store, &format!("{ACQUIRE}; \"$DLOCK\" release || exit; echo ready; read -r; echo alive"));
    assert_eq!(last_event(store), "released");
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    wait_for("the end of the keeper", || keepers(store).is_empty());
    script.finish().is(0, "alive\n", "");
}

/// A `dlock release` on another host cannot reach the keeper.
#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_release_that_only_the_store_sees_spares_the_script(store: &Store) {
    let process = process();
    let id = finish(&mut acquire_for(store, &process, &[])).stdout;
    if store.is_nfs() {
        // The library cannot open this store. The notice to the keeper does not leave a network namespace.
        if !crate::stores::file::users::may_unshare() {
            return;
        }
        finish(command("unshare").args(["--net", DLOCK.path(), "release", "-S", store.url(), "k", id.trim()]))
            .is(0, "", "");
    } else {
        let id = dlock::model::LeaseId::parse(id.trim()).expect("a lease id");
        let url = dlock::store::StoreUrl::parse(store.url(), store.dir.path()).expect("a URL");
        let timeout = Duration::from_secs(20);
        let other = dlock::store::open(&url, dlock::store::OpenMode::Look, timeout).expect("a store");
        let key = dlock::model::Key::parse("k").expect("a key");
        other
            .release(dlock::store::Cx::default(), &key, id, Some(&dlock::model::CommandExit::default()))
            .expect("it works");
    }
    wait_for("the end of the keeper", || keepers(store).is_empty());
    process.finish().is(0, "", "");
}

#[test(quick(file, redis), ci(each_kind, quorum), calm)]
fn unlock_frees_the_key_after_the_script_and_its_descendants_have_ended(store: &Store) {
    let mut script = script(store, &format!("{ACQUIRE_SHORT}; {STUBBORN} echo ready; read -r"));
    let stubborn = await_number(&store.path("stubborn"));
    let next = store.waiting("k", &[], &format!("grep -s '^State:.[RS]' /proc/{stubborn}/status; echo in"));
    store.run(&["unlock", "k", "--yes", "-w", "50s"]).is(0, "", "");
    assert!(script.has_ended() && !is_alive(stubborn));
    next.finish().is(0, "in\n", "");
    let done = script.finish();
    done.died_of(Signal::SIGTERM);
    assert!(done.stderr.contains("'k' was unlocked by") && done.stderr.contains("; stopping process"), "{done:?}");
    assert_eq!(done.stderr.matches(KILL_WARNING).count(), 1, "{done:?}");
}

#[test]
fn a_keeper_that_kills_nothing_does_not_warn() {
    let store = Store::new();
    let script = script(&store, &format!("{ACQUIRE}; echo ready; read -r"));
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    let done = script.finish();
    assert!(done.stderr.contains("; stopping process") && !done.stderr.contains(KILL_WARNING), "{done:?}");
}

#[test(quick(file, redis), ci(each_kind, quorum), calm)]
fn a_lost_lease_stops_the_script_and_its_descendants(store: &Store) {
    let lines = format!("{ACQUIRE_SHORT}; trap 'echo term' TERM; {STUBBORN} echo ready; while :; do sleep 0.05; done");
    let script = script(store, &lines);
    let stubborn = await_number(&store.path("stubborn"));
    store.run(&["unlock", "k", "--yes", "--force"]).is(0, "", "");
    let done = script.finish();
    done.died_of(Signal::SIGKILL);
    assert!(done.stdout == "term\n" && done.stderr.contains("dlock: lost 'k'"), "{done:?}");
    wait_for("the end of all processes", || !is_alive(stubborn) && keepers(store).is_empty());
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn acquire_leaves_the_queue_when_the_process_ends(store: &Store) {
    let (holder, mut process) = (store.hold("k"), process());
    let waiter = Running::start(&mut acquire_for(store, &process, &[]));
    store.await_waiting("k", 1);
    // The process stays a zombie.
    process.close_stdin();
    waiter.finish().says(75, &[&format!("process {} has ended", process.pid())]);
    assert_eq!(store.status("k")["queue"], serde_json::json!([]));
    holder.finish().is(0, "", "");
}

#[test(quick(file, redis), ci(file, redis))]
fn the_keeper_has_no_descriptor_and_no_argument_of_its_caller(store: &Store) {
    // The substitution ends when no process has its pipe open any more.
    let lines =
        "id=$(\"$DLOCK\" acquire k --while $$ --note marker --json 2>&1 7>&1); echo ready; echo \"$id\"; read -r; :";
    let mut script = script(store, lines);
    assert_schema("acquire", &script.read_line().expect("the lease"));
    let [keeper] = keepers(store)[..] else { panic!("one keeper") };
    assert!(!fs::read_to_string(format!("/proc/{keeper}/cmdline")).expect("it runs").contains("marker"));
    script.finish().is(0, "", "");
}

#[test(quick(file, redis), ci(file, redis))]
fn signals_to_the_group_of_the_script_do_not_end_the_lease(store: &Store) {
    let lines = format!("{ACQUIRE}; trap 'echo got' INT HUP TERM; echo ready; until [ -e end ]; do sleep 0.02; done");
    let mut script = script(store, &lines);
    let [keeper] = keepers(store)[..] else { panic!("one keeper") };
    for signal in [Signal::SIGINT, Signal::SIGHUP, Signal::SIGTERM] {
        killpg(script.pid(), signal).expect("it runs");
        // A service manager signals each process.
        kill(Pid::from_raw(keeper), signal).expect("it runs");
        script.await_line("got");
    }
    store.run(&["run", "-w", "1s", "k", "--", "true"]).says(75, &["'k' is held by"]);
    killpg(script.pid(), Signal::SIGKILL).expect("it runs");
    wait_for("a free key", || store.status("k")["held"] == false);
    assert_eq!(last_event(store), "released");
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn a_signal_to_a_waiting_acquire_leaves_no_waiter(store: &Store) {
    let (holder, process) = (store.hold("k"), process());
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGKILL] {
        let waiter = Running::start(&mut acquire_for(store, &process, &[]));
        store.await_waiting("k", 1);
        waiter.signal(signal);
        waiter.finish().died_of(signal);
        wait_for("the end of the keeper", || keepers(store).is_empty());
        assert!(signal == Signal::SIGKILL || store.status("k")["queue"] == serde_json::json!([]));
    }
    holder.finish().is(0, "", "");
    process.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn a_busy_key_and_an_unread_id_end_acquire_as_usual(store: &Store) {
    let (holder, process) = (store.hold("k"), process());
    finish(&mut acquire_for(store, &process, &["-n", "-E", "5"])).says(5, &["'k' is held by"]);
    holder.finish().is(0, "", "");
    finish(acquire_for(store, &process, &[]).stdout(unread_pipe())).says(71, &["the lease was released"]);
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    process.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn min_hold_applies_after_the_end_of_the_process(store: &Store) {
    let process = process();
    assert!(finish(&mut acquire_for(store, &process, &["--min-hold", "1h"])).status.success());
    process.finish().is(0, "", "");
    wait_for("the end of the keeper", || keepers(store).is_empty());
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' stays taken for"]);
}

#[test(quick(file, redis))]
fn a_trap_cannot_release_the_key_while_the_script_is_stopped(store: &Store) {
    let script =
        script(store, &format!("{ACQUIRE}; trap '\"$DLOCK\" -q release; exit' TERM; echo ready; sleep 100 & wait"));
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    script.finish().says(76, &["'k' was unlocked by"]);
}

#[test]
fn the_process_must_exist() {
    let store = Store::new();
    for pid in ["x", "", "0", "-1", "99999999999"] {
        store.run(&["acquire", "k", "--while", pid]).says(64, &["--while"]);
    }
    let mut zombie = Running::start(&mut command("true"));
    wait_for("a zombie", || !is_alive(zombie.pid().as_raw()));
    finish(&mut acquire_for(&store, &zombie, &[])).says(64, &["there is no process"]);
    assert!(zombie.has_ended());
    store.run(&["acquire", "k", "--while", "2147483647"]).says(64, &["there is no process 2147483647"]);
    let mut shell = command("sh");
    shell.args(["-c", "exec \"$0\" acquire k --while $$", DLOCK.path()]).env("DLOCK_STORE", store.url());
    finish(&mut shell).says(64, &["is this dlock itself"]);
    assert!(store.is_untouched());
}

#[test]
fn the_process_of_another_user_is_refused() {
    if is_root() {
        let process = process();
        let done = as_user(&shared(), ALICE, TEAM, &["acquire", "k", "--while", &process.pid().to_string()]);
        done.says(64, &["could not stop process"]);
    }
}

#[cfg(feature = "redis")]
mod outage {
    use super::{ACQUIRE_SHORT, STUBBORN, keepers, script};
    use crate::support::redis::{REDIS, Server};
    use crate::support::{Store, await_number, has, is_alive, wait_for};

    #[test(quick(redis), calm)]
    fn a_silent_store_stops_the_script() {
        if has(REDIS) {
            let store = Store::on(Server::start(REDIS, &[]));
            let mut script = script(&store, &format!("{ACQUIRE_SHORT}; {STUBBORN} echo ready; read -r"));
            let stubborn = await_number(&store.path("stubborn"));
            store.server().freeze();
            wait_for("the end of all processes", || script.has_ended() && !is_alive(stubborn));
            assert!(script.finish().stderr.contains("dlock: lost 'k'"));
        }
    }

    #[test(quick(redis), calm)]
    fn a_release_that_fails_still_spares_the_script() {
        if has(REDIS) {
            let mut store = Store::on(Server::start(REDIS, &[]));
            let lines = format!(
                "{ACQUIRE_SHORT}; echo ready; read -r; \"$DLOCK\" release --store-timeout 4s; echo $?; read -r; :"
            );
            let mut script = script(&store, &lines);
            store.server_mut().kill();
            script.write_line("");
            script.await_line("69");
            wait_for("the end of the keeper", || keepers(&store).is_empty());
            assert_eq!(script.finish().status.code(), Some(0));
        }
    }
}
