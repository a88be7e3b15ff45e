//! Lock directories and several users: which users can share one, and which are refused. Only root can run these tests.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::Command;

use nix::unistd::geteuid;

use crate::stores::file::directory::{set_mode, used_store};
use crate::support::{DLOCK, Done, Running, Store, command, finish, is_alive, skipped, wait_for};

/// User and group ids for these tests. They need no accounts.
pub(crate) const ALICE: u32 = 41_001;
pub(crate) const BOB: u32 = 41_002;
const MALLORY: u32 = 41_003;
pub(crate) const TEAM: u32 = 41_100;

const RUN: [&str; 5] = ["run", "-n", "k", "--", "true"];

/// Returns whether tests can become other users. If not, the test is skipped by name.
pub(crate) fn is_root() -> bool {
    geteuid().is_root() || skipped("only root can become other users")
}

/// Returns whether tests can create namespaces. Root in a container often cannot, and the test is skipped then.
pub(crate) fn may_unshare() -> bool {
    if !is_root() {
        return false;
    }
    let probe = finish(command("unshare").args(["--pid", "--fork", "--mount-proc", "true"]));
    probe.status.success() || skipped("namespaces cannot be made here")
}

/// Copies dlock to `path` for other users, who may have no access to the original.
pub(crate) fn copy_dlock(path: &Path) {
    // Another process writes the copy, because a parallel test that forks would inherit the open file, and a file that
    // is open for writing cannot be executed.
    finish(command("install").args(["-m", "755", DLOCK.path()]).arg(path)).is(0, "", "");
}

/// Returns a dlock command that runs as another user, with umask 077 and `group` as its only group.
pub(crate) fn user(store: &Store, user: u32, group: u32, args: &[&str]) -> Command {
    let binary = store.path("dlock");
    if !binary.exists() {
        copy_dlock(&binary);
        set_mode(store.dir.path(), 0o755);
    }
    let mut setpriv = command("setpriv");
    setpriv.args([format!("--reuid={user}"), format!("--regid={group}"), "--clear-groups".into()]);
    setpriv.arg("sh").args(["-c", "umask 077; exec \"$@\"", "sh"]).arg(binary).args(args);
    // A change of the user resets the parent-death signal. So a command that must not outlive the test reads stdin.
    setpriv.env("DLOCK_STORE", format!("file:{}", store.path("locks").display())).current_dir("/");
    setpriv
}

pub(crate) fn as_user(store: &Store, name: u32, group: u32, args: &[&str]) -> Done {
    finish(&mut user(store, name, group, args))
}

/// Returns a store in a directory that belongs to Alice and that her team shares.
pub(crate) fn shared() -> Store {
    let store = Store::new();
    let locks = store.path("locks");
    fs::create_dir(&locks).expect("a folder");
    chown(&locks, Some(ALICE), Some(TEAM)).expect("we are root");
    set_mode(&locks, 0o2770);
    store
}

#[test(quick, ci)]
fn an_unset_home_is_bad_configuration() {
    if !is_root() {
        return;
    }
    let store = Store::new();
    let run = |script: &str| {
        let _ = as_user(&store, ALICE, ALICE, &["--version"]);
        let mut setpriv = command("setpriv");
        setpriv.args([format!("--reuid={ALICE}"), format!("--regid={ALICE}"), "--clear-groups".into()]);
        setpriv.args(["sh", "-c", script, "sh"]).arg(store.path("dlock")).args(RUN).current_dir("/");
        finish(&mut setpriv)
    };
    run("unset HOME XDG_STATE_HOME; exec \"$@\"").says(78, &["HOME is not set"]);
    run("unset HOME; XDG_STATE_HOME=relative; export XDG_STATE_HOME; exec \"$@\"").says(78, &["HOME is not set"]);
    fs::create_dir(store.path("home")).expect("a folder");
    chown(store.path("home"), Some(ALICE), None).expect("we are root");
    let home = format!("unset XDG_STATE_HOME; HOME={}; export HOME; exec \"$@\"", store.path("home").display());
    run(&home).is(0, "", "");
    assert!(store.path("home/.local/state/dlock/k.lock").exists());
}

#[test(quick, ci)]
fn an_unreadable_default_config_file_matters_only_if_no_store_is_named() {
    if !is_root() {
        return;
    }
    let store = shared();
    let home = store.path("home");
    fs::create_dir(&home).expect("a folder");
    set_mode(&home, 0o700);
    let run = |change: fn(&mut Command) -> &mut Command| {
        let mut dlock = user(&store, ALICE, TEAM, &RUN);
        finish(change(dlock.env("HOME", &home).env_remove("XDG_CONFIG_HOME").env_remove("DLOCK_CONFIG")))
    };
    run(|dlock| dlock).is(0, "", "");
    run(|dlock| dlock.env_remove("DLOCK_STORE")).says(78, &["cannot read the config file"]);
    run(|dlock| dlock.env("DLOCK_STORE", "prod")).says(78, &["cannot read the config file"]);
}

#[test(quick, ci)]
fn an_inherited_default_directory_is_ignored_after_a_change_of_the_user() {
    if !may_unshare() {
        return;
    }
    let store = Store::new();
    let home = store.path("home");
    fs::create_dir(&home).expect("a folder");
    chown(&home, Some(ALICE), None).expect("we are root");
    as_user(&store, ALICE, ALICE, &["--version"]);
    let inner = "\"$0\" run inner -- sh -c 'echo $DLOCK_STORE'";
    let run = |change: &str| {
        // The directory of root is hidden from this run.
        let script = format!("mount -t tmpfs none /var/lib; exec \"$0\" run outer -- {change} sh -c \"$1\" \"$0\"");
        let mut shell = command("unshare");
        shell.args(["--mount", "sh", "-c", &script]).arg(store.path("dlock")).arg(inner).current_dir("/");
        finish(shell.env("HOME", &home).env_remove("DLOCK_STORE").env_remove("XDG_STATE_HOME"))
    };
    run("").is(0, "file:/var/lib/dlock\n", "");
    let own = format!("file:{}\n", home.join(".local/state/dlock").display());
    run(&format!("setpriv --reuid={ALICE} --regid={ALICE} --clear-groups")).is(0, &own, "");
}

#[cfg(feature = "redis")]
#[test(quick, ci)]
fn a_guard_inside_a_run_on_a_server_uses_the_default_directory() {
    if !is_root() {
        return;
    }
    let store = Store::new();
    let home = store.path("home");
    let guard = |fence: &str| {
        let mut guard = user(&store, ALICE, ALICE, &["guard", "db", "--", "echo", "in"]);
        guard.env("DLOCK_STORE", "redis://127.0.0.1:1").env("DLOCK_FENCE", fence).env("HOME", &home);
        finish(guard.env_remove("XDG_STATE_HOME"))
    };
    fs::create_dir(&home).expect("a folder");
    chown(&home, Some(ALICE), None).expect("we are root");
    guard("7").is(0, "in\n", "");
    guard("6").says(76, &["'db' has already accepted 7 in", "home/.local/state/dlock,"]);
    assert!(home.join(".local/state/dlock/db.guard").exists());
}

#[test(quick, ci)]
fn a_group_shares_its_guard_files_even_after_root_used_them() {
    if !is_root() {
        return;
    }
    let store = shared();
    let guard = |fence: &'static str| ["guard", "db", "--fence", fence, "--", "echo", "in"];
    as_user(&store, ALICE, TEAM, &guard("2")).is(0, "in\n", "");
    as_user(&store, BOB, TEAM, &guard("1")).says(76, &["'db' has already accepted 2"]);
    as_user(&store, BOB, TEAM, &guard("4")).is(0, "in\n", "");
    store.run(&guard("3")).says(76, &["'db' has already accepted 4"]);
    as_user(&store, MALLORY, MALLORY, &guard("9")).says(73, &["locks'"]);
    fs::remove_file(store.path("locks/db.guard")).expect("we are root");
    store.run(&guard("6")).is(0, "in\n", "");
    as_user(&store, BOB, TEAM, &guard("5")).says(76, &["'db' has already accepted 6"]);
}

#[test(quick, ci)]
fn a_directory_of_another_user_is_refused() {
    if !is_root() {
        return;
    }
    let store = used_store();
    as_user(&store, ALICE, ALICE, &RUN).says(73, &["locks'"]);
    set_mode(&store.path("locks"), 0o755);
    as_user(&store, ALICE, ALICE, &RUN).says(73, &["it belongs to uid 0", "dlock runs as uid 41001"]);
}

#[test(quick, ci)]
fn a_read_only_directory_is_refused() {
    if !is_root() {
        return;
    }
    let store = used_store();
    chown(store.path("locks"), Some(ALICE), None).expect("we are root");
    set_mode(&store.path("locks"), 0o500);
    // An existing key needs no write access to the directory.
    chown(store.key_file("k"), Some(ALICE), None).expect("we are root");
    as_user(&store, ALICE, ALICE, &RUN).is(0, "", "");
    as_user(&store, ALICE, ALICE, &["run", "fresh", "--", "true"]).says(73, &["cannot create", "permission denied"]);
}

#[test(quick, ci)]
fn root_does_not_lock_users_out_of_their_own_directory() {
    if !is_root() {
        return;
    }
    let store = Store::new();
    let locks = store.path("locks");
    fs::create_dir(&locks).expect("a folder");
    set_mode(&locks, 0o700);
    chown(&locks, Some(ALICE), Some(ALICE)).expect("we are root");
    store.run(&RUN).is(0, "", "");
    as_user(&store, ALICE, ALICE, &RUN).is(0, "", "");
    let _holder = Running::start(&mut user(&store, ALICE, ALICE, &["run", "mine", "--", "cat"]));
    wait_for("the user to hold a key", || store.status("mine")["held"] == true);
    store.run(&["run", "-n", "mine", "--", "true"]).says(75, &["(uid 41001)"]);
}

#[test(quick, ci)]
fn a_group_shares_a_setgid_directory_and_others_do_not() {
    if !is_root() {
        return;
    }
    let store = shared();
    for (user, key) in [(ALICE, "a"), (BOB, "b")] {
        as_user(&store, user, TEAM, &["run", "-n", key, "--", "true"]).is(0, "", "");
        assert_eq!(fs::metadata(store.key_file(key)).expect("it was made").mode() & 0o777, 0o660);
    }
    as_user(&store, BOB, TEAM, &["run", "-n", "a", "--", "true"]).is(0, "", "");
    as_user(&store, ALICE, TEAM, &["run", "-n", "b", "--", "true"]).is(0, "", "");
    for key in ["a", "of-root"] {
        store.run(&["run", "-n", key, "--", "true"]).is(0, "", "");
        as_user(&store, BOB, TEAM, &["run", "-n", key, "--", "true"]).is(0, "", "");
        as_user(&store, ALICE, TEAM, &["run", "-n", key, "--", "true"]).is(0, "", "");
    }
    as_user(&store, BOB, BOB, &["run", "-n", "a", "--", "true"]).says(73, &["permission denied"]);
}

#[test(quick, ci)]
fn two_group_members_can_create_a_key_at_the_same_time() {
    /// If other users could find a new file before it is shared, one round in five would fail.
    const ROUNDS: u32 = 40;
    if !is_root() {
        return;
    }
    let store = shared();
    for round in 0..ROUNDS {
        let key = format!("k{round}");
        let args = ["run", &key, "--", "true"];
        let team = [ALICE, BOB].map(|name| Running::start(&mut user(&store, name, TEAM, &args)));
        for member in team {
            member.finish().is(0, "", "");
        }
    }
}

#[test(quick, ci)]
fn group_members_wait_for_and_unlock_each_other() {
    if !is_root() {
        return;
    }
    let store = shared();
    let mut holder = Running::start(&mut user(&store, ALICE, TEAM, &["run", "k", "--", "sh", "-c", "echo in; cat"]));
    holder.await_line("in");
    as_user(&store, BOB, TEAM, &RUN).says(75, &["'k' is held by", "(uid 41001)"]);
    let waiter = Running::start(&mut user(&store, BOB, TEAM, &["run", "k", "--", "echo", "mine"]));
    store.await_waiting("k", 1);
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "mine\n", "");
    let args = ["run", "k", "--", "sh", "-c", "echo in; cat"];
    let mut holder = Running::start(&mut user(&store, ALICE, TEAM, &args));
    holder.await_line("in");
    let freed = as_user(&store, BOB, TEAM, &["unlock", "k", "--yes"]);
    assert_eq!(freed.status.code(), Some(0), "{freed:#?}");
    wait_for("the holder's end", || !is_alive(holder.pid().as_raw()));
    holder.finish().says(76, &["'k' was unlocked"]);
}

#[test(quick, ci)]
fn a_key_file_of_a_user_outside_the_group_is_refused_and_not_changed() {
    if !is_root() {
        return;
    }
    let store = shared();
    as_user(&store, ALICE, TEAM, &RUN).is(0, "", "");
    let file = store.key_file("k");
    chown(&file, Some(MALLORY), Some(MALLORY)).expect("we are root");
    set_mode(&file, 0o666);
    let before = fs::read(&file).expect("a record");
    for name in [ALICE, BOB] {
        for args in [&RUN[..], &["status", "k"], &["unlock", "k", "--yes"]] {
            as_user(&store, name, TEAM, args).says(73, &["k.lock'", "it belongs to uid 41003"]);
        }
    }
    store.run(&RUN).says(73, &["it belongs to uid 41003"]);
    assert!(fs::read(&file).expect("it is there") == before);
    chown(&file, Some(BOB), Some(TEAM)).expect("we are root");
    as_user(&store, ALICE, TEAM, &RUN).is(0, "", "");
}

#[test]
fn a_member_of_the_group_learns_of_the_jobs_whose_files_it_cannot_read() {
    if !is_root() {
        return;
    }
    for key in ["backup".into(), "é".repeat(90) + "backup"] {
        let store = Store::new();
        store.run(&["run", &key, "--schedule", "@yearly", "--", "true"]).is(0, "", "");
        let locks = store.path("locks");
        chown(&locks, None, Some(TEAM)).expect("we are root");
        set_mode(&locks, 0o2770);
        let as_bob = |args: &[&str]| as_user(&store, BOB, TEAM, args);
        as_bob(&["overdue", "-q"]).says(73, &["jobs may be missing"]);
        as_bob(&["run", "own-backup", "--schedule", "@yearly", "--", "true"]).is(0, "", "");
        as_bob(&["overdue", "-q", "*backup"]).says(73, &["jobs may be missing"]);
        assert!(as_bob(&["pause", "*", "--for", "1h"]).stderr.contains("permission denied"));
        let start = if key == "backup" { "backup.lock'" } else { "%C3%A9" };
        for report in [store.run(&["doctor", "--json"]), as_bob(&["doctor", "--json"])] {
            assert_eq!(report.status.code(), Some(1));
            assert_eq!(report.stdout.matches("unusable-key-files").count(), 1, "{report:#?}");
            assert!(report.stdout.contains(&format!("the group of the directory cannot use '{start}")), "{report:#?}");
        }
        finish(command("chgrp").args(["-R", &TEAM.to_string()]).arg(&locks)).is(0, "", "");
        finish(command("chmod").args(["-R", "g+rw"]).arg(&locks)).is(0, "", "");
        as_bob(&["overdue", "-q"]).is(0, "", "");
        assert!(!store.run(&["doctor", "--json"]).stdout.contains("unusable-key-files"));
    }
}
