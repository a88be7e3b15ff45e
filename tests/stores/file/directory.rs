//! The lock directory and its files: what dlock trusts, what it refuses, and how users recover from damage.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use dlock::store::FileBackend;

use crate::support::terminal::Terminal;
use crate::support::{DLOCK, Done, Running, Store, command, finish, skipped, wait_for};

/// Sets the permission bits of a file or directory.
pub(crate) fn set_mode(path: &Path, bits: u32) {
    fs::set_permissions(path, Permissions::from_mode(bits)).expect("it is ours");
}

const RUN: [&str; 5] = ["run", "-n", "k", "--", "true"];

/// Returns a store in which `k` was held once.
pub(crate) fn used_store() -> Store {
    let store = Store::new();
    store.run(&RUN).is(0, "", "");
    store
}

#[test]
fn files_and_directories_are_created_for_the_user_only() {
    let store = Store::new();
    finish(
        command("sh")
            .args(["-c", "umask 0; exec \"$@\"", "sh", DLOCK.path()])
            .args(RUN)
            .env("DLOCK_STORE", format!("file:{}", store.path("deep/er/locks").display())),
    )
    .is(0, "", "");
    let bits = |path: &str| fs::metadata(store.path(path)).expect("it was made").mode() & 0o7777;
    assert_eq!((bits("deep/er/locks"), bits("deep/er/locks/k.lock")), (0o700, 0o600));
}

#[test]
fn a_directory_writable_by_others_is_refused_until_its_mode_is_fixed() {
    let store = used_store();
    let locks = store.path("locks");
    for (bits, words) in
        [(0o777, "all users may write"), (0o1777, "all users may write"), (0o770, "its group may write")]
    {
        set_mode(&locks, bits);
        store.run(&RUN).says(73, &["cannot be trusted", words]);
        set_mode(&locks, 0o700);
        store.run(&RUN).is(0, "", "");
    }
}

#[test]
fn a_lock_directory_that_is_a_symlink_or_a_file_is_refused() {
    let store = used_store();
    symlink(store.path("locks"), store.path("link")).expect("a link");
    fs::write(store.path("file"), "").expect("a file");
    for (name, words) in [("link", "symbolic link"), ("link/", "symbolic link"), ("file", "not a directory")] {
        let url = format!("file:{}", store.dir.path().join(name).display());
        finish(store.dlock(&RUN).env("DLOCK_STORE", url)).says(73, &[words]);
    }
    finish(store.dlock(&RUN).env("DLOCK_STORE", "file:/proc/nonexistent")).says(73, &["cannot create"]);
}

#[test]
fn a_damaged_or_foreign_record_is_refused_and_not_changed() {
    let store = used_store();
    let file = store.key_file("k");
    let good = fs::read(&file).expect("a record");
    store.run(&["run", "other", "--", "true"]).is(0, "", "");
    let other = fs::read(store.key_file("other")).expect("a record");
    let mut torn = good.clone();
    // The file has two slots. dlock falls back to the older record if one slot is damaged, so this damages both.
    torn[60] ^= 1;
    torn[1_048_576 + 60] ^= 1;
    let newer = newer_layout(&good);
    let cases: [(&[u8], i32, &str); 9] = [
        (&good[..1], 73, "is damaged or not dlock's"),
        (&good[..47], 73, "is damaged or not dlock's"),
        (&good[..100], 73, "is damaged or not dlock's"),
        (&good[..30], 73, "is damaged or not dlock's"),
        (&torn, 73, "is damaged or not dlock's"),
        (b"#!/bin/sh\necho hello\n", 73, "is damaged or not dlock's"),
        (&[0; 5000], 73, "is damaged or not dlock's"),
        (&other, 73, "it is the record of 'other'"),
        (&newer, 78, "a newer dlock (layout 99)"),
    ];
    for (bytes, code, words) in cases {
        fs::write(&file, bytes).expect("it is ours");
        for args in [&RUN[..], &["status", "k"], &["fence", "k"], &["unlock", "k", "--yes"]] {
            store.run(args).says(code, &["k.lock'", words]);
        }
        assert!(fs::read(&file).expect("it is there") == bytes, "{words}: it was touched");
    }
    fs::remove_file(&file).expect("it is ours");
    store.run(&RUN).is(0, "", "");
}

#[test]
fn a_list_reports_each_file_that_may_hide_a_job() {
    let store = Store::new();
    store.run(&["run", &"é".repeat(100), "--schedule", "@yearly", "--", "true"]).is(0, "", "");
    let mut files = fs::read_dir(store.path("locks")).expect("a directory").map(|entry| entry.expect("a file").path());
    let long = files.find(|path| path.to_string_lossy().contains("%C3%A9")).expect("the file of the job");
    fs::create_dir(store.key_file("mkdir")).expect("a directory");
    symlink("4711", store.key_file("ln")).expect("a link");
    store.run(&["overdue", "-q"]).is(0, "", "");
    symlink(&long, store.key_file("moved")).expect("a link");
    store.run(&["overdue", "-q"]).says(73, &["jobs may be missing"]);
    fs::remove_file(store.key_file("moved")).expect("it is ours");
    fs::write(&long, "text").expect("it is ours");
    store.run(&["overdue", "-q"]).says(73, &["jobs may be missing"]);
    assert!(store.run(&["status", "--all"]).stderr.contains("is damaged"));
}

/// Returns the same record with a layout that no released dlock knows.
fn newer_layout(page: &[u8]) -> Vec<u8> {
    const HEADER: usize = 48;
    let slot = page.len() - 1_048_576;
    let mut newest = page[1_048_576..].to_vec();
    assert!(slot > HEADER, "the first record is in the second slot");
    let text = String::from_utf8(newest.split_off(HEADER)).expect("a record is JSON");
    let text = text.replace("\"layout\":1,", "\"layout\":99,\"holders\":7,").replacen("\"holders\":[", "\"h\":[", 1);
    newest[40..44].copy_from_slice(&u32::try_from(text.len()).expect("short").to_le_bytes());
    let mut sum = crc32fast::Hasher::new();
    sum.update(&newest[..44]);
    sum.update(text.as_bytes());
    newest[44..48].copy_from_slice(&sum.finalize().to_le_bytes());
    newest.extend(text.into_bytes());
    let mut file = vec![0; 1_048_576];
    file.extend(newest);
    file
}

#[test]
fn a_record_of_a_newer_version_is_not_taken_for_a_free_key() {
    let store = used_store();
    fs::write(store.key_file("k"), newer_layout(&fs::read(store.key_file("k")).expect("a record")))
        .expect("it is ours");
    for (args, code) in [
        (&["status"][..], 78),
        (&["status", "-v"], 78),
        (&["status", "--all"], 78),
        (&["status", "--json"], 78),
        (&["status", "k"], 78),
        (&["metrics"], 0),
        (&["doctor"], 1),
    ] {
        let done = store.run(args);
        assert_eq!(done.status.code(), Some(code), "{args:?}: {done:#?}");
        let output = done.stdout.clone() + &done.stderr;
        assert!(output.contains("a newer dlock"), "{args:?}: {done:#?}");
        assert!(!output.contains("no key is held") && !output.contains("sound"), "{args:?}: {done:#?}");
    }
    // On a terminal, dlock says so if there is nothing to show.
    let mut terminal = Terminal::start(&store, &mut store.dlock(&["status"]));
    terminal.shows("a newer dlock");
    assert_eq!(terminal.ends().code(), Some(78));
    assert!(!terminal.screen().contains("no key is held"));
}

#[test]
fn an_empty_file_is_a_new_key() {
    let store = used_store();
    fs::write(store.key_file("k"), "").expect("it is ours");
    store.run(&["fence", "k"]).is(0, "0\n", "");
    store.run(&RUN).is(0, "", "");
}

#[test]
fn a_key_file_that_is_a_link_or_no_regular_file_is_refused() {
    let store = used_store();
    let file = store.key_file("k");
    let cases: [(&str, &str); 4] = [
        ("ln -s target", "symbolic link"),
        ("ln target", "hard link"),
        ("mkfifo", "not a regular file"),
        ("mkdir", ""),
    ];
    for (make, words) in cases {
        let script = format!("rm -rf {0} target; cp {0} target 2>/dev/null || : >target; {make} {0}", file.display());
        finish(Command::new("sh").args(["-c", &script]).current_dir(store.dir.path()));
        store.run(&RUN).says(73, &["k.lock'", words]);
        finish(Command::new("rm").arg("-rf").arg(&file)).is(0, "", "");
        store.run(&RUN).is(0, "", "");
    }
}

#[test]
fn a_full_disk_is_reported_and_loses_no_record() {
    let store = used_store();
    // A file size limit makes writes fail as on a full disk.
    let limited = |script: &str| {
        let script = format!("ulimit -f 16; exec '{DLOCK}' {script}");
        let mut shell = command("sh");
        shell.args(["-c", &script]).env("DLOCK_STORE", format!("file:{}", store.path("locks").display()));
        finish(&mut shell)
    };
    for _ in 0..2 {
        let done = limited("run -n k -- true");
        if done.status.code() != Some(0) {
            done.says(71, &["cannot write", "k.lock'"]);
        }
    }
    limited("run -n fresh -- true").says(71, &["cannot write", "fresh.lock'"]);
    store.run(&RUN).is(0, "", "");
    store.run(&["run", "-n", "fresh", "--", "true"]).is(0, "", "");
}

#[test]
fn a_holder_stops_its_command_if_the_key_file_is_deleted() {
    let store = Store::new();
    let holder = store.holding("k", &["--ttl", "1h"], "echo ready; exec sleep 1000");
    fs::remove_file(store.key_file("k")).expect("it is ours");
    let start = Instant::now();
    store.run(&RUN).is(0, "", "");
    holder.finish().says(76, &["lost 'k'", "stopping the command"]);
    // Long before the next heartbeat.
    assert_within!(start, Duration::from_secs(10));
    let short = store.holding("k", &[], "echo ready; cat >/dev/null");
    fs::remove_file(store.key_file("k")).expect("it is ours");
    let done = short.finish();
    assert_eq!(done.status.code(), Some(76), "{done:#?}");
}

#[test]
fn programs_that_delete_old_files_skip_a_directory_with_a_held_key() {
    let store = used_store();
    // systemd-tmpfiles takes this lock before it deletes anything.
    let clean = || finish(command("flock").arg("-n").arg(store.path("locks")).arg("true")).status.code();
    assert_eq!(clean(), Some(0));
    let holder = store.hold("k");
    assert_eq!(clean(), Some(1));
    holder.finish().is(0, "", "");
    assert_eq!(clean(), Some(0));
}

/// Makes a file or a directory look as if it was not changed for `days` days.
fn age(path: &Path, days: u64) {
    let time = SystemTime::now() - Duration::from_secs(days * 86_400);
    fs::File::open(path).and_then(|file| file.set_modified(time)).expect("it is ours");
}

#[test(calm)]
fn the_first_release_of_a_day_makes_the_files_of_free_keys_small() {
    // All steps have to happen on one day in UTC.
    wait_for("a time that is not close to midnight", || {
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970");
        (1..86_400 - 30).contains(&(now.as_secs() % 86_400))
    });
    let store = Store::new();
    let holder = store.hold("held");
    for key in ["fresh", "unused", &"é".repeat(90)] {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
    let locks = store.path("locks");
    let is_small = |key: &str| fs::metadata(store.key_file(key)).expect("a file").len() < 10_000;
    for key in ["held", "unused"] {
        age(&store.key_file(key), 2);
    }
    let history = store.run(&["history", "unused"]);
    store.run(&["run", "fresh", "--", "true"]).is(0, "", "");
    assert!(!is_small("unused"), "the directory was cleaned up today");
    age(&locks, 1);
    store.run(&["run", "fresh", "--", "true"]).is(0, "", "");
    assert_eq!(["fresh", "held", "unused"].map(is_small), [false, false, true]);
    store.run(&["history", "unused"]).is(0, &history.stdout, "");
    store.run(&["run", "unused", "--", "true"]).is(0, "", "");
    holder.finish().is(0, "", "");
}

#[test(calm)]
fn only_files_of_free_keys_are_deleted_for_their_age() {
    let store = Store::new();
    let holder = store.hold("held");
    for key in ["old", &"é".repeat(90)] {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
    store.run(&["run", "--min-hold", "1h", "cooling", "--", "true"]).is(0, "", "");
    let locks = store.path("locks");
    // A file of flock(1) never changes, however often it is used.
    for (name, text) in [("flock.lock", ""), ("Cargo.lock", "version = 4")] {
        fs::write(locks.join(name), text).expect("a file");
    }
    let directory = FileBackend::open(&locks, false).expect("it is ours");
    let files = || {
        let names = fs::read_dir(&locks).expect("it can be listed").map(|file| file.expect("a file").file_name());
        names.map(|name| name.into_string().expect("UTF-8")).collect::<BTreeSet<_>>()
    };
    directory.clean_up(Duration::ZERO, Duration::from_secs(3600));
    assert_eq!(files().len(), 6);
    directory.clean_up(Duration::ZERO, Duration::ZERO);
    let left = ["Cargo.lock", "cooling.lock", "flock.lock", "held.lock"];
    assert_eq!(files(), left.map(String::from).into());
    holder.finish().is(0, "", "");
}

#[test]
fn doctor_notes_a_directory_that_only_one_unit_sees() {
    if !crate::stores::file::users::may_unshare() {
        return;
    }
    let store = used_store();
    assert!(!store.run(&["doctor", "--json"]).stdout.contains("private-directory"));
    fs::create_dir_all(store.path("systemd-private-5f2e-cron.service-x/tmp")).expect("a folder");
    let mount = "mount --make-rprivate / && mount --bind systemd-private-*/tmp locks && exec \"$@\"";
    let mut doctor = command("unshare");
    doctor.args(["-m", "sh", "-c", mount, "sh", DLOCK.path(), "doctor", "--json"]).current_dir(store.dir.path());
    let done = finish(doctor.env("DLOCK_STORE", store.url()));
    assert!(done.stdout.contains("private-directory"), "{done:#?}");
}

#[test]
fn a_mutex_that_is_never_released_times_out() {
    let store = used_store();
    let stuck = store.keep_mutex("k");
    store.run(&RUN).says(69, &["k.lock' is kept locked by another dlock"]);
    assert_eq!(store.run(&["status", "k"]).status.code(), Some(1));
    drop(stuck);
    store.run(&RUN).is(0, "", "");
}

#[test(calm)]
fn a_key_file_deleted_during_the_mutex_wait_is_not_locked() {
    let store = used_store();
    let mutex = store.keep_mutex("k");
    let late = Running::start(&mut store.dlock(&RUN));
    let pid = late.pid();
    wait_for("a thread that waits for the mutex", || {
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let name = |task: fs::DirEntry| fs::read_to_string(task.path().join("comm")).unwrap_or_default();
        tasks.map(name).any(|name| name == "mutex\n")
    });
    fs::remove_file(store.key_file("k")).expect("it is ours");
    let _holder = store.hold("k");
    drop(mutex);
    late.finish().says(75, &["'k' is held by"]);
}

/// Runs a shell script in a new mount namespace and in the test's directory. `$1` is the path of dlock.
///
/// Returns `None` if this machine does not allow mount namespaces.
pub(crate) fn with_mounts(store: &Store, script: &str) -> Option<Done> {
    let mut probe = command("unshare");
    let allowed = probe.args(["-m", "true"]).output().is_ok_and(|output| output.status.success());
    if !allowed && !skipped("mount namespaces cannot be made here") {
        return None;
    }
    let mut shell = command("unshare");
    shell.args(["-m", "sh", "-c", script, "sh", DLOCK.path()]).current_dir(store.dir.path());
    Some(finish(&mut shell))
}

#[test(calm)]
fn a_full_file_system_refuses_new_keys_and_serves_existing_ones() {
    let store = Store::new();
    fs::create_dir(store.path("full")).expect("a folder");
    // The first run of a day cuts the file of `a`, which keeps its space.
    let script = "mount -t tmpfs -o size=128m,mode=700 none full; export DLOCK_STORE=file:$PWD/full
        for key in a b; do \"$1\" run -n $key -- true; echo $key $?; done
        touch -d '2 days ago' full/a.lock full; \"$1\" run -n b -- true; stat -c %s full/a.lock | wc -c
        cat /dev/zero >full/filler 2>/dev/null
        for key in c a a c; do \"$1\" run -n $key -- true 2>>said; echo $key $?; done
        rm full/filler; \"$1\" run -n c -- true; echo c $?; \"$1\" status --all | wc -l";
    let Some(done) = with_mounts(&store, script) else { return };
    done.is(0, "a 0\nb 0\n4\nc 71\na 0\na 0\nc 71\nc 0\n4\n", "");
    let said = fs::read_to_string(store.path("said")).expect("what dlock said");
    let line = format!(
        "dlock: cannot write '{}': no space left on device; 'dlock prune' deletes old keys\n",
        store.path("full/c.lock").display()
    );
    assert_eq!(said, line.repeat(2));
}

#[test]
fn status_works_in_a_read_only_directory() {
    let store = Store::new();
    let _holder = store.hold("k");
    let script = "mkdir ro; mount --bind locks ro; mount -o remount,bind,ro ro; export DLOCK_STORE=file:$PWD/ro
        \"$1\" status | grep -c exclusive; \"$1\" fence k >fence; echo $?
        \"$1\" run -n k -- true 2>said; echo $?; \"$1\" run -n other -- true 2>>said; echo $?";
    let Some(done) = with_mounts(&store, script) else { return };
    done.is(0, "1\n0\n73\n73\n", "");
    let said = fs::read_to_string(store.path("said")).expect("what dlock said");
    assert!(said.lines().all(|line| line.ends_with("read-only file system")) && said.lines().count() == 2, "{said}");
    store.run(&["run", "-n", "other", "--", "true"]).is(0, "", "");
}

#[test]
fn status_shows_other_keys_beside_an_unreadable_record() {
    let store = used_store();
    let file = store.key_file("k");
    let newer = newer_layout(&fs::read(&file).expect("a record"));
    let _holder = store.hold("held");
    let assert_status_shows_others = |words: &str| {
        for args in [&["status"][..], &["status", "--all"], &["status", "--prefix", ""], &["status", "--json"]] {
            let done = store.run(args);
            done.says(0, &["k.lock'", words]);
            assert!(done.stdout.contains("held"), "{done:#?}");
        }
        // It is an error if the user names the unreadable key.
        assert!(matches!(store.run(&["status", "k", "held"]).status.code(), Some(73 | 78)));
    };
    fs::write(&file, newer).expect("it is ours");
    assert_status_shows_others("a newer dlock");
    fs::write(&file, "#!/bin/sh\n").expect("it is ours");
    assert_status_shows_others("is damaged or not dlock's");
    fs::remove_file(&file).expect("it is ours");
    symlink("/etc/passwd", &file).expect("a link");
    assert_status_shows_others("symbolic link");
    fs::remove_file(&file).expect("it is ours");
    finish(command("mkfifo").arg(&file)).is(0, "", "");
    assert_status_shows_others("not a regular file");
    fs::remove_file(&file).expect("it is ours");
    store.run(&RUN).is(0, "", "");
}

#[test]
fn damage_to_a_held_record_does_not_stop_the_command() {
    let store = Store::new();
    let holder = store.holding("k", &["--ttl", "500ms"], "echo ready; cat >/dev/null; exit 3");
    fs::write(store.key_file("k"), "garbage").expect("it is ours");
    store.run(&RUN).says(73, &["if no process holds 'k', remove the file"]);
    holder.finish().says(3, &["cannot release 'k'", "is damaged"]);
    fs::remove_file(store.key_file("k")).expect("it is ours");
    store.run(&RUN).is(0, "", "");
}
