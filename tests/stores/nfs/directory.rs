//! Which directories are stores, who may use them, and what is in them.

use std::os::unix::fs::{chown, symlink};
use std::time::Duration;
use std::{fs, thread};

use crate::jobs::schedule::yearly;
use crate::stores::file::directory::set_mode;
use crate::stores::file::users::{ALICE, BOB, TEAM, as_user, is_root, shared};
use crate::support::nfs::names;
use crate::support::{DLOCK, Done, Running, Store, command, finish, wait_for};

const RUN: [&str; 5] = ["run", "-n", "k", "--", "true"];

fn url(scheme: &str, store: &Store) -> String {
    format!("--store={scheme}:{}", store.path("locks").display())
}

/// Runs dlock with `nfs:` for the directory of a store.
fn with_nfs(store: &Store, args: &[&str]) -> Done {
    store.run(&[&[&*url("nfs", store)], args].concat())
}

#[test(ci(nfs))]
fn only_setup_makes_a_store_and_a_local_one_only_on_demand() {
    let store = Store::new();
    for exists in [false, true] {
        if exists {
            fs::create_dir(store.path("locks")).expect("a directory");
        }
        for args in [
            &RUN[..],
            &["run", "--dry-run", "k", "--", "true"],
            &["acquire", "--ttl=30s", "k"],
            &["status"],
            &["overdue"],
            &["wait", "k"],
            &["setup"],
        ] {
            with_nfs(&store, args).says(78, &["dlock: is the share mounted? "]);
        }
        assert_eq!(fs::read_dir(store.path("locks")).ok().map(Iterator::count), exists.then_some(0));
    }
    let made = with_nfs(&store, &["setup", "--local"]);
    assert_eq!(with_nfs(&store, &["setup"]).store_id(), made.store_id());
    with_nfs(&store, &RUN).is(0, "", "");
}

#[test(ci(nfs))]
fn a_directory_is_a_store_of_only_one_kind(store: &Store) {
    store.run(&[&url("file", store), "run", "k", "--", "true"]).says(78, &["is an 'nfs:' store", store.url()]);
    assert!(store.is_untouched());
    fs::write(store.path("locks/k.lock"), "").expect("a file");
    let doctor = store.run(&["doctor"]);
    assert!(doctor.status.code() == Some(1) && doctor.stdout.contains("mixed-directory"), "{doctor:#?}");

    let files = Store::new();
    files.run(&["setup", "--local"]).says(0, &["'--local' has no effect"]);
    for args in [&RUN[..], &["setup", "--local"]] {
        with_nfs(&files, args).says(78, &["is a 'file:' store"]);
    }
    files.run(&RUN).is(0, "", "");
}

#[test(ci(nfs))]
fn a_url_names_a_mounted_directory(store: &Store) {
    for (url, words) in [
        ("nfs:", "needs a directory"),
        ("nfs://server/export", "mount the share"),
        ("nfs:server:/export", "mount the share"),
        ("nfs:/share?prefix=a", "takes no parameters"),
        ("nfs:~/locks", "write the full path"),
        ("nfs:$SHARE/locks", "as in 'nfs:/srv/locks'"),
    ] {
        store.run(&["-S", url, "status"]).says(78, &[words]);
    }
    let inner = format!("cd /; '{DLOCK}' run -n k -- '{DLOCK}' run -S '{}/' -n k -- echo inside", store.url());
    let mut outer = store.dlock(&["run", "-S", "nfs:./locks", "k", "--", "sh", "-c", &inner]);
    finish(outer.current_dir(store.dir.path())).is(0, "inside\n", "");
}

#[test(ci(nfs))]
fn a_directory_that_others_can_change_is_refused(store: &Store) {
    symlink("locks", store.path("link")).expect("a link");
    store.run(&["status", "-S", &format!("nfs:{}/", store.path("link").display())]).says(73, &["symbolic link"]);
    for (mode, words) in [(0o777, "such as 'nfs:/"), (0o770, "chmod g+s")] {
        set_mode(&store.path("locks"), mode);
        store.run(&RUN).says(73, &[words]);
    }
}

#[test(ci(nfs))]
fn the_owner_and_the_group_can_use_what_root_and_other_members_have_made() {
    if !is_root() {
        return;
    }
    for is_shared in [true, false] {
        let store = shared();
        set_mode(&store.path("locks"), if is_shared { 0o2770 } else { 0o755 });
        let run_as = |user, key| as_user(&store, user, TEAM, &[&url("nfs", &store), "run", key, "--", "true"]);
        with_nfs(&store, &["setup", "--local"]).store_id();
        with_nfs(&store, &RUN).is(0, "", "");
        as_user(&store, ALICE, ALICE, &[&url("nfs", &store), "run", "k", "--", "true"]).is(0, "", "");
        for key in ["k", "new"] {
            run_as(ALICE, key).is(0, "", "");
            if is_shared {
                run_as(BOB, key).is(0, "", "");
            }
        }
        if !is_shared {
            run_as(BOB, "k").says(73, &["it belongs to uid 41001"]);
            set_mode(&store.path("locks"), 0o2770);
            run_as(BOB, "k").says(73, &["run 'chown -R 41001:41100' and 'chmod -R g+rwXs'"]);
        }
        chown(store.path("locks/k.key"), Some(BOB), Some(BOB)).expect("we are root");
        set_mode(&store.path("locks/k.key"), 0o777);
        run_as(ALICE, "k").says(78, &["it belongs to uid 41002"]);
    }
}

#[test(ci(nfs))]
fn doctor_names_the_keys_that_the_group_cannot_use() {
    if !is_root() {
        return;
    }
    let store = shared();
    with_nfs(&store, &["setup", "--local"]).store_id();
    with_nfs(&store, &RUN).is(0, "", "");
    let is_named = || with_nfs(&store, &["doctor", "--json"]).stdout.contains("cannot use 'k.key'");
    assert!(!is_named());
    for mode in [0o2760, 0o770] {
        set_mode(&store.path("locks/k.key"), mode);
        assert!(is_named());
    }
}

#[test(ci(nfs))]
fn a_list_reports_a_damaged_key_whose_name_is_too_long_for_its_directory(store: &Store) {
    store.run(&["run", &"é".repeat(100), "--schedule", "@yearly", "--", "true"]).is(0, "", "");
    let folder = names(&store.path("locks")).into_iter().find(|name| name.contains('+')).expect("a long name");
    let folder = store.path("locks").join(folder);
    let record = folder.join(names(&folder).into_iter().rfind(|name| name.starts_with("d.")).expect("a record"));
    fs::write(&record, "{").expect("it is ours");
    store.run(&["overdue", "-q"]).says(78, &["jobs may be missing"]);
    fs::remove_file(&record).expect("it is ours");
    store.run(&["overdue", "-q"]).says(78, &["jobs may be missing"]);
}

#[test(ci(nfs))]
fn a_damaged_key_is_not_granted_and_hides_no_other(store: &Store) {
    let long = "é".repeat(100);
    for key in ["no-head", "no-record", "cut", &long] {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
    for (key, prefix) in [("no-head", "h."), ("no-record", "d."), ("cut", "d.")] {
        let name = names(&store.key_file(key)).into_iter().rfind(|name| name.starts_with(prefix));
        let file = store.key_file(key).join(name.expect("it has one"));
        if key == "cut" { fs::write(file, "{") } else { fs::remove_file(file) }.expect("it is ours");
        store.run(&["run", key, "--", "echo", "ran"]).says(78, &[key]);
        assert!(store.run(&["status", "--all"]).stdout.contains(&long));
        fs::remove_dir_all(store.key_file(key)).expect("it is ours");
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
}

#[test(ci(nfs), calm)]
fn a_catch_up_leaves_the_trace_of_its_skip_although_its_first_read_has_outlasted_its_wait(store: &Store) {
    store.run(&["run", "k", &yearly(), "--", "true"]).is(0, "", "");
    let folder = store.path("locks/k.key");
    let record = folder.join(names(&folder).iter().find(|name| name.starts_with("d.")).expect("a record"));
    // For a reader, this is a key that other clients keep changing.
    fs::rename(&record, store.path("hidden")).expect("it is ours");
    let run = Running::start(&mut store.dlock(&["run", "--catch-up", "-w", "0.1", "k", "--", "true"]));
    for number in 0..300 {
        fs::write(folder.join(number.to_string()), "").expect("a file");
        thread::sleep(Duration::from_millis(10));
    }
    fs::rename(store.path("hidden"), &record).expect("it is ours");
    run.finish().says(75, &["has succeeded for"]);
    let history = store.run(&["history", "k"]).stdout;
    assert!(history.contains("skipped: done by"), "{history}");
}

#[test(ci(nfs))]
fn a_job_that_deletes_old_files_finds_none_of_a_key_in_use() {
    let store = Store::new();
    let id = with_nfs(&store, &["setup", "--local"]).store_id().to_owned();
    let run = || finish(store.dlock(&[&[&*url("nfs", &store)], &RUN[..]].concat()).env("DLOCK_STORE_ID", &id));
    let find = |words: &[&str]| finish(command("find").arg(store.path("locks")).args(["!", "-type", "d"]).args(words));
    run().is(0, "", "");
    find(&["-exec", "touch", "--no-dereference", "--date", "40 days ago", "{}", "+"]).is(0, "", "");
    run().is(0, "", "");
    wait_for("fresh files", || find(&["-mtime", "+30"]).stdout.is_empty());
}

#[test(ci(nfs))]
fn gfs2_and_beegfs_are_refused_for_nfs_and_get_a_warning_for_files() {
    for (name, number) in [("GFS2", 0x0116_1970_u64), ("BeeGFS", 0x1983_0326)] {
        let store = Store::new();
        // The number of the file system comes first in the result of statfs(2).
        let poke = format!("inject=statfs,fstatfs:poke_exit=@arg2={:016x}", number.swap_bytes());
        let run = |args: &[&str]| store.under_strace(&["-f", "-e", "trace=statfs,fstatfs", "-e", &poke], args);
        let Some(refused) = run(&[&url("nfs", &store), "setup", "--local"]) else { return };
        refused.says(73, &[name]);
        run(&RUN).expect("strace runs").says(0, &[&format!("is on {name}")]);
        let doctor = run(&["doctor"]).expect("strace runs");
        assert!(doctor.status.code() == Some(1) && doctor.stdout.contains("shared-file-system"), "{doctor:#?}");
    }
}
