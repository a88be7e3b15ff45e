//! A keeper guards one process, and other scripts of its owner cannot change that.

use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{ACQUIRE, acquire_for, keepers, process, script};
use crate::stores::file::users::{ALICE, may_unshare, shared};
use crate::support::{DLOCK, Running, Store, command, finish, has, wait_for};

/// Returns a container whose process 1 is a shell with this script.
fn container(store: &Store, lines: &str) -> Command {
    let mut container = command("unshare");
    container.args(["--pid", "--kill-child", "--mount-proc", "sh", "-c", lines]).current_dir(store.dir.path());
    container.env("DLOCK_STORE", store.url()).env("DLOCK", DLOCK.path());
    container
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn only_its_own_script_can_share_or_release_the_lease_by_the_name_of_the_owner(store: &Store) {
    let lines = "export DLOCK_OWNER=pr; \"$DLOCK\" acquire k --while $$ >/dev/null || exit; echo ready; read -r
        \"$DLOCK\" acquire -n k >/dev/null && \"$DLOCK\" release k; exit";
    let script = script(store, lines);
    store.run(&["acquire", "-n", "k", "--owner", "pr"]).says(75, &["[owner pr]"]);
    store.run(&["release", "k", "--owner", "pr"]).says(76, &["'k' is not held for this script", "'dlock unlock'"]);
    assert_rule_eq!(store.status("k")["held"], true);
    script.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_release_from_another_container_spares_the_script_of_a_busy_key(store: &Store) {
    let process = process();
    let id = finish(&mut acquire_for(store, &process, &["--ttl", "5m"])).stdout;
    let [keeper] = keepers(store)[..] else { panic!("one keeper") };
    let signal = |signal| kill(Pid::from_raw(keeper), signal).expect("it runs");
    // The keeper hears of the release only after the events of the key have changed completely.
    signal(Signal::SIGSTOP);
    let mut release = store.dlock_of("unshare", &["--net", DLOCK.path(), "release", "k", id.trim()]);
    let mut nearby = store.dlock(&["release", "k", id.trim()]);
    // A server is out of reach from another network namespace.
    finish(if store.url().starts_with("file:") && may_unshare() { &mut release } else { &mut nearby }).is(0, "", "");
    for _ in 0..17 {
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
    }
    signal(Signal::SIGCONT);
    wait_for("the end of the keeper", || keepers(store).is_empty());
    process.finish().is(0, "", "");
}

#[test(quick(file, redis), calm)]
fn a_script_in_the_next_container_gets_a_keeper_of_its_own(store: &Store) {
    if !may_unshare() {
        return;
    }
    // The script is process 2 in each container, and the end of process 1 kills its keeper.
    let start = || {
        let lines = r#"sh -c '"$DLOCK" acquire k --owner pr --ttl 3s --while $$ || exit; read -r _'; :"#;
        Running::start(&mut container(store, lines))
    };
    let mut first = start();
    let lease = first.read_line().expect("acquire prints the id");
    first.signal(Signal::SIGKILL);
    let mut second = start();
    assert_rule!(second.read_line().is_some_and(|other| other != lease));
    store.run(&["run", "-w", "4s", "k", "--", "true"]).says(75, &["'k' is held by"]);
}

#[test]
fn process_1_is_refused() {
    if may_unshare() {
        let store = Store::new();
        let done = finish(&mut container(&store, "\"$DLOCK\" acquire k --while $$; exit"));
        done.says(64, &["could not stop process 1", "use 'dlock run'"]);
    }
}

#[test]
fn a_process_that_proc_hides_keeps_the_key() {
    if !may_unshare() || !has("python3") {
        return;
    }
    let store = shared();
    // A process that is not dumpable is hidden even from its own user. That also holds after `exec sudo`.
    let hidden =
        "import ctypes, sys; ctypes.CDLL(None).prctl(4, 0, 0, 0, 0); print('ready', flush=True); sys.stdin.read()";
    let dlock =
        crate::stores::file::users::user(&store, ALICE, ALICE, &[]).get_args().last().expect("the binary").to_owned();
    let lines = format!(
        "mount -o remount,hidepid=2 /proc && setpriv --reuid {ALICE} --regid {ALICE} --clear-groups sh -c \"$JOB\"; exit"
    );
    let job = "\"$DLOCK\" acquire k --while $$ >/dev/null || exit; PATH=/usr/bin:$PATH exec python3 -c \"$HIDDEN\"";
    let mut script =
        Running::start(container(&store, &lines).env("DLOCK", dlock).env("JOB", job).env("HIDDEN", hidden));
    script.await_line("ready");
    store.run(&["run", "-w", "1s", "k", "--", "true"]).says(75, &["'k' is held by"]);
    script.finish().is(0, "", "");
}

#[test]
fn a_script_that_has_restarted_itself_is_told_that_it_has_the_key() {
    let store = Store::new();
    let again = "\"$DLOCK\" acquire -n -q k --while $$; exit";
    let script = script(&store, &format!("{ACQUIRE}; echo ready; exec sh -c '{again}'"));
    script.finish().says(75, &["that is this very process"]);
}
