//! Clients that are killed or frozen between two calls, and stores that change under a holder.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::nfs::make_store;
use crate::support::{DLOCK, Running, Store, activity, command, finish, has, is_alive, state, wait_for};

const HOLD: &str = "echo ready; cat >/dev/null";

fn helper_of(dlock: &Running) -> Pid {
    let found = finish(command("pgrep").args(["-P", &dlock.pid().to_string(), "lock-nfs"]));
    Pid::from_raw(found.stdout.trim().parse().expect("dlock has one helper"))
}

/// Changes a key until a sweep has had the time to finish.
fn await_sweep(store: &Store, key: &str) {
    wait_for("the end of all leftovers", || {
        store.run(&["run", "-q", key, "--", "true"]).is(0, "", "");
        store.leftovers().is_empty()
    });
}

#[test(ci(nfs), calm)]
fn a_client_that_is_killed_at_any_step_leaves_a_usable_key(store: &Store) {
    for (call, count) in [("mkdirat", 1), ("symlinkat", 1), ("fsync", 5), ("/^renameat", 2), ("unlinkat", 1)] {
        for step in 1..=count {
            let key = format!("{}{step}", call.trim_start_matches("/^"));
            let inject = format!("inject={call}:signal=KILL:when={step}");
            let run = ["run", &key, "--ttl", "1s", "--store-timeout", "200ms", "--", "true"];
            if store.under_strace(&["-f", "-e", &inject], &run).is_none() {
                return;
            }
            let calls = fs::read_to_string(store.path("calls")).expect("strace wrote it");
            assert!(calls.matches("+++ killed by SIGKILL").count() > 1, "{inject} has killed no helper");
            await_sweep(store, &key);
        }
    }
}

#[test(ci(nfs))]
fn only_an_old_draft_of_another_key_is_removed(store: &Store) {
    let drafts = ["1.00000000.1", "9000000000000000.00000000.1"];
    for draft in drafts.map(|name| store.path("locks/dlock.nfs").join(name)) {
        fs::create_dir(&draft).expect("a directory");
        fs::write(draft.join("d.1.1"), "").expect("a file");
    }
    // A client has been killed while it asked for this key.
    fs::create_dir(store.key_file("k")).expect("a directory");
    wait_for("the end of the old draft", || {
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        store.leftovers() == drafts[1..]
    });
}

#[test(ci(nfs), calm)]
fn a_late_write_takes_no_key_from_its_holder(store: &Store) {
    if !has("strace") || !has("pkill") {
        return;
    }
    // The last sync before the rename is the second one for a new key, and the first one later.
    for step in [2, 1] {
        let log = store.path(&format!("calls{step}"));
        let mut strace = command("strace");
        strace.args(["-D", "-f", "-e", &format!("inject=fsync:signal=STOP:when={step}"), "-o"]).arg(&log);
        let mut late =
            Running::start(strace.args([DLOCK.path(), "run", "-S", store.url(), "-n", "k", "--", "echo", "ran"]));
        wait_for("a frozen helper", || {
            fs::read_to_string(&log).is_ok_and(|calls| calls.contains("stopped by SIGSTOP"))
        });
        let helper = helper_of(&late);
        let holder = store.hold("k");
        wait_for("the end of the late client", || kill(helper, Signal::SIGCONT).is_err() || late.has_ended());
        late.finish().says(75, &["'k' is held by"]);
        holder.finish().is(0, "", "");
        await_sweep(store, "k");
    }
}

#[test(ci(nfs), calm)]
fn the_helper_holds_no_file_of_the_user_and_a_run_survives_its_death(store: &Store) {
    if !has("pkill") {
        return;
    }
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        let line = format!("exec '{DLOCK}' run k -- sh -c '{HOLD}' 7>&1");
        let mut holder = Running::start(command("sh").args(["-c", &line]).env("DLOCK_STORE", store.url()));
        holder.await_line("ready");
        let helper = helper_of(&holder);
        let files = activity::open_files(helper.as_raw());
        assert!(!files.iter().any(|file| file.starts_with("pipe:")), "{files:?}");
        kill(helper, signal).expect("it runs");
        holder.finish().is(0, "", "");
        assert_eq!(state(helper.as_raw()), None);
        store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    }
    let holder = store.hold("k");
    let helper = helper_of(&holder);
    holder.signal(Signal::SIGKILL);
    wait_for("the end of the helper", || !is_alive(helper.as_raw()));
}

#[test(ci(nfs), calm)]
fn a_holder_stops_if_its_path_leads_to_another_store(store: &Store) {
    let mut holder = store.holding("k", &["--ttl", "3s"], HOLD);
    fs::rename(store.path("locks"), store.path("old")).expect("it is ours");
    make_store(&store.path("locks"));
    wait_for("the end of the holder", || holder.has_ended());
    assert_eq!(holder.finish().status.code(), Some(76));
}
