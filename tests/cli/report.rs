//! `dlock run --report`: the JSON report of a run, however it ended.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use serde_json::Value;

use crate::support::schema::assert_schema;
use crate::support::{DLOCK, Done, Running, Store, child_of, command, finish, is_alive, wait_for};

/// Runs `dlock run` with a report, and returns its output and the report.
#[track_caller]
fn reported(store: &Store, args: &[&str]) -> (Done, Value) {
    let file = store.path("report.json");
    let before = SystemTime::now();
    let done = store.run(&[&["run", "--report", path(&file)], args].concat());
    let report = read(&file);
    let time = |name: &str| humantime::parse_rfc3339(report[name].as_str().expect("a time")).expect("a time");
    // The report has whole milliseconds.
    let (started, ended) = (time("started"), time("ended"));
    assert!(
        before - Duration::from_millis(1) <= started && started <= ended && ended <= SystemTime::now(),
        "{report:#}"
    );
    let exits = (report["exit"].as_i64(), report["signal"].as_i64());
    let status = (done.status.code(), std::os::unix::process::ExitStatusExt::signal(&done.status));
    assert_eq!((status.0.map(i64::from), status.1.map(i64::from)), exits, "{report:#}");
    (done, report)
}

#[track_caller]
fn read(file: &Path) -> Value {
    let report = assert_schema("report", &fs::read_to_string(file).expect("there is a report"));
    let folder = fs::read_dir(file.parent().expect("a folder")).expect("it can be listed");
    let names = folder.map(|entry| entry.expect("it can be listed").file_name().to_string_lossy().into_owned());
    assert!(names.into_iter().all(|name| !name.starts_with(".dlock")), "a temporary file is left");
    report
}

fn path(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

/// Returns the first line on stderr without its prefix `dlock: `.
fn message(done: &Done) -> &str {
    let line = done.stderr.lines().next().unwrap_or_default();
    line.strip_prefix("dlock: ").expect("it says something")
}

#[test(quick(file, redis))]
fn a_report_says_how_the_command_ended(store: &Store) {
    let script = "echo $DLOCK_LEASE $DLOCK_FENCE $PPID; exit 3";
    let (done, report) = reported(store, &["k", "--note", "the note", "--", "sh", "-c", script]);
    let words: Vec<&str> = done.stdout.split_whitespace().collect();
    assert_eq!((&report["outcome"], &report["error"]), (&"ran".into(), &Value::Null));
    assert_eq!((&report["key"], &report["store"]), (&"k".into(), &store.identity().into()));
    assert_eq!((report["lease"].as_str(), report["fence"].to_string()), (Some(&words[0][..8]), words[1].to_owned()));
    assert_eq!((&report["exit"], &report["command_exit"]), (&3.into(), &3.into()));
    assert_eq!((&report["program"], &report["note"]), (&"sh".into(), &"the note".into()));
    let history = store.run(&["history", "--json", "k"]).stdout;
    let history: Value = serde_json::from_str(&history).expect("it is JSON");
    for name in ["host", "pid", "user", "program", "note", "lease", "fence"] {
        assert_eq!(history["events"][0][name], report[name], "{name}");
    }
    let (done, report) = reported(store, &["k", "--", "sh", "-c", "kill -KILL $$"]);
    done.died_of(Signal::SIGKILL);
    assert_eq!((&report["outcome"], &report["signal"]), (&"ran".into(), &9.into()));
    assert_eq!((&report["command_signal"], &report["command_exit"]), (&9.into(), &Value::Null));
    let (_, report) = reported(store, &["k", "--", "sleep", "0.2"]);
    assert!(report["held_ms"].as_u64() >= Some(200), "{report:#}");
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_busy_run_reports_the_holders_of_the_key(store: &Store) {
    let holder = store.holding("k", &["--note", "mine"], "echo ready; cat >/dev/null");
    for (options, code) in [(&["-n"][..], 75), (&["-n", "-q", "-E", "0"], 0), (&["-w", "0.3"], 75)] {
        let (done, report) = reported(store, &[options, &["k", "--", "true"]].concat());
        assert_rule_eq!((&report["outcome"], &report["exit"]), (&"busy".into(), &code.into()));
        let hold = &report["holders"][0];
        assert_eq!((&hold["pid"], &hold["note"]), (&holder.child.id().into(), &"mine".into()));
        assert_eq!((&report["lease"], &report["program"]), (&Value::Null, &"true".into()));
        assert_eq!(report["waited_ms"].as_u64() >= Some(300), options[0] == "-w", "{report:#}");
        if code == 75 {
            assert_eq!(report["error"], message(&done));
        }
    }
}

#[cfg(feature = "redis")]
#[test(quick(redis))]
fn the_reported_wait_includes_a_slow_check_of_the_store_id() {
    use crate::support::redis::{REDIS, Server};
    if !crate::support::has(REDIS) {
        return;
    }
    let store = Store::on(Server::start(REDIS, &[]));
    let id = store.run(&["setup", "-q"]).store_id().to_owned();
    let _holder = store.holding("k", &[], "echo ready; cat >/dev/null");
    let file = store.path("report.json");
    store.server().ask(&["CLIENT", "PAUSE", "500", "ALL"]);
    let mut run = store.dlock(&["run", "-q", "-w", "2", "--report", path(&file), "k", "--", "true"]);
    finish(run.env("DLOCK_STORE_ID", id)).is(75, "", "");
    let report = read(&file);
    assert!(report["waited_ms"].as_u64() >= Some(2000), "{report:#}");
}

#[test(quick(file, redis))]
fn a_failed_fence_comparison_is_reported_as_busy(store: &Store) {
    let (done, report) = reported(store, &["k", "--if-fence", "7", "--", "true"]);
    assert_eq!((&report["outcome"], &report["exit"]), (&"busy".into(), &75.into()));
    assert_eq!((&report["error"], &report["holders"]), (&message(&done).into(), &Value::Null));
    let file = store.path("inner.json");
    let inner = [DLOCK.path(), "run", "--report", path(&file), "--max-reentry", "0", "k", "--", "true"];
    assert_rule_eq!(store.run(&[&["run", "k", "--"][..], &inner].concat()).status.code(), Some(75));
    assert_eq!(read(&file)["outcome"], "busy");
}

/// Returns a shell command that makes a store lose the lease of `k`.
fn loss(store: &Store) -> String {
    if store.is_nfs() {
        return format!("mv '{}' '{}'$$", store.key_file("k").display(), store.path("lost").display());
    }
    #[cfg(feature = "kubernetes")]
    if store.url().starts_with("kubernetes") {
        return store.kubernetes().loss("k");
    }
    #[cfg(feature = "s3")]
    if store.url().starts_with("s3") {
        return store.s3().loss("k");
    }
    #[cfg(feature = "nats")]
    if store.url().starts_with("nats") {
        return store.bucket().loss("k");
    }
    #[cfg(feature = "etcd")]
    if store.url().starts_with("etcd") {
        return store.etcd().loss("k");
    }
    #[cfg(feature = "postgres")]
    if store.url().starts_with("postgres") {
        return store.place().loss("k");
    }
    #[cfg(feature = "mysql")]
    if store.url().starts_with("mysql") {
        return store.mysql_loss("k");
    }
    #[cfg(feature = "redis")]
    if store.beats() {
        return store.loss("k");
    }
    format!("rm '{}'", store.key_file("k").display())
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_lost_lease_is_reported_even_if_the_command_continues(store: &Store) {
    let stopped = format!("{}; exec sleep 60", loss(store));
    let (done, report) = reported(store, &["k", "--ttl", "1500ms", "--", "sh", "-c", &stopped]);
    assert_eq!((&report["outcome"], &report["exit"]), (&"lost".into(), &76.into()));
    assert_eq!((&report["error"], &report["command_signal"]), (&message(&done).into(), &15.into()));
    // dlock may send SIGTERM before the command exits by itself.
    let late = format!("trap '' TERM; {}; exit 3", loss(store));
    for options in [&[][..], &["--on-lost", "continue"]] {
        let (done, report) = reported(store, &[&["k"], options, &["--", "sh", "-c", &late]].concat());
        assert_eq!((&report["outcome"], &report["exit"]), (&"lost".into(), &76.into()), "{done:#?}");
        assert_eq!((&report["error"], &report["command_exit"]), (&message(&done).into(), &3.into()));
    }
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn an_unlocked_run_reports_who_unlocked_it(store: &Store) {
    let file = store.path("report.json");
    let holder =
        store.holding("k", &["--report", path(&file)], "trap 'exit 5' TERM; echo ready; while :; do sleep 0.05; done");
    store.await_listening(&holder);
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    let done = holder.finish();
    let report = read(&file);
    assert_eq!((&report["outcome"], &report["exit"]), (&"revoked".into(), &76.into()));
    assert_eq!((&report["error"], &report["command_exit"]), (&message(&done).into(), &5.into()));
    assert!(report["error"].as_str().is_some_and(|error| error.contains("was unlocked by ")), "{report:#}");
}

#[test(quick(file, redis))]
fn a_command_stopped_by_max_run_is_reported(store: &Store) {
    let (done, report) = reported(store, &["k", "--max-run", "0.1s", "--", "sleep", "60"]);
    assert_eq!((&report["outcome"], &report["exit"]), (&"max-run".into(), &124.into()));
    assert_eq!((&report["error"], &report["command_signal"]), (&message(&done).into(), &15.into()));
}

#[test(quick(file, redis), ci(file, redis))]
fn a_signal_before_the_command_starts_is_reported(store: &Store) {
    let file = store.path("report.json");
    let holder = store.hold("k");
    let waiter = Running::start(&mut store.dlock(&["run", "k", "--report", path(&file), "--", "true"]));
    store.await_waiting("k", 1);
    waiter.signal(Signal::SIGTERM);
    waiter.finish().died_of(Signal::SIGTERM);
    let report = read(&file);
    assert_eq!((&report["outcome"], &report["signal"]), (&"signal".into(), &15.into()));
    assert_eq!((&report["lease"], report["waited_ms"].is_u64()), (&Value::Null, true));
    drop(holder);
    // Once the command runs, it decides what the signal does.
    let script = "trap 'exit 4' TERM; echo ready; while :; do sleep 0.05; done";
    let run = store.holding("other", &["--report", path(&file)], script);
    run.signal(Signal::SIGTERM);
    assert_eq!(run.finish().status.code(), Some(4));
    assert_eq!((&read(&file)["outcome"], &read(&file)["exit"]), (&"ran".into(), &4.into()));
}

#[test(quick(file, redis))]
fn a_failure_to_start_the_command_is_reported(store: &Store) {
    let cases: [(&[&str], i32, &str); 5] = [
        (&["", "--", "true"], 64, ""),
        (&["k", "--ttl", "0", "--", "true"], 64, "k"),
        (&["k", "--store-timeout", "0", "--", "true"], 64, "k"),
        (&["k", "-S", "gopher:x", "--", "true"], 78, "k"),
        (&["k", "-S", "file:/proc/none", "--", "true"], 73, "k"),
    ];
    for (args, code, key) in cases {
        let (done, report) = reported(store, args);
        assert_eq!((&report["outcome"], &report["exit"]), (&"error".into(), &code.into()));
        assert_eq!((&report["error"], &report["key"]), (&message(&done).into(), &key.into()));
        assert_eq!(
            (&report["store"], &report["waited_ms"], &report["lease"]),
            (&Value::Null, &Value::Null, &Value::Null)
        );
    }
    assert!(store.is_untouched());
    let (done, report) = reported(store, &["k", "--", "/none"]);
    assert_eq!((&report["outcome"], &report["exit"]), (&"error".into(), &127.into()));
    assert_eq!((&report["error"], report["lease"].is_string()), (&message(&done).into(), true));
}

#[test(quick(file, redis))]
fn a_report_does_not_follow_a_link_of_another_user_in_a_sticky_directory(store: &Store) {
    if !(nix::unistd::geteuid().is_root() || crate::support::skipped("only root can make links of other users")) {
        return;
    }
    let (folder, target) = (store.path("tmp"), store.path("precious"));
    fs::create_dir(&folder).expect("a folder");
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o1777)).expect("it is ours");
    fs::write(&target, "precious").expect("a file");
    let link = folder.join("report");
    symlink(&target, &link).expect("a link");
    lchown(&link, Some(65534), None).expect("we are root");
    store.run(&["run", "k", "--report", path(&link), "--", "echo", "ran"]).says(73, &["permission denied"]);
    assert_eq!(fs::read_to_string(&target).expect("it is there"), "precious");
    lchown(&link, Some(0), None).expect("we are root");
    store.run(&["run", "k", "--report", path(&link), "--", "true"]).is(0, "", "");
    read(&target);
}

#[test(quick(file, redis))]
fn a_run_does_not_start_if_its_report_cannot_be_written(store: &Store) {
    fs::write(store.path("file"), "").expect("a file");
    fs::create_dir(store.path("shut")).expect("a folder");
    let loops = store.path("loop");
    symlink(&loops, &loops).expect("a link");
    for name in ["none/report", "file/report", "shut", "loop"] {
        let name = store.path(name);
        let done = store.run(&["run", "k", "--report", path(&name), "--", "echo", "ran"]);
        done.says(73, &["cannot write the report", path(&name)]);
        assert_eq!(done.stdout, "");
    }
    store.run(&["run", "k", "--report", "", "--", "true"]).says(73, &["''"]);
    assert!(store.is_untouched());
}

#[test(quick(file, redis))]
fn a_killed_dlock_leaves_the_old_report_unchanged(store: &Store) {
    let (_, before) = reported(store, &["k", "--note", "the old one", "--", "true"]);
    let file = store.path("report.json");
    let run = store.holding("k", &["--report", path(&file)], "echo ready; cat >/dev/null");
    let guardian = child_of(run.pid().as_raw());
    run.signal(Signal::SIGKILL);
    wait_for("the end of the guardian", || !is_alive(guardian));
    assert_eq!(read(&file), before);
}

#[test]
fn a_report_replaces_the_whole_file_and_follows_links() {
    let store = Store::new();
    let (file, link) = (store.path("report.json"), store.path("link"));
    fs::write(&file, "old").expect("a file");
    // A process that has the old report open can read it to its end.
    let old = fs::File::open(&file).expect("it is there");
    symlink("report.json", store.path("inner")).expect("a link");
    symlink(store.path("inner"), &link).expect("a link");
    let report = |file: &std::path::Path| {
        let mut shell = command("sh");
        shell.args([
            "-c",
            "umask 027; exec \"$@\"",
            "sh",
            DLOCK.path(),
            "run",
            "k",
            "--report",
            path(file),
            "--",
            "true",
        ]);
        finish(shell.env("DLOCK_STORE", store.url())).is(0, "", "");
    };
    report(&link);
    assert_eq!(read(&file)["outcome"], "ran");
    assert_eq!(std::io::read_to_string(old).expect("it can be read"), "old");
    assert!(fs::symlink_metadata(&link).expect("it is there").is_symlink());
    let new = store.path("new.json");
    report(&new);
    let mode = fs::metadata(&new).expect("it is there").permissions().mode();
    assert_eq!(mode & 0o777, 0o640, "as the umask has it");
}

#[test]
fn a_report_creates_the_target_of_a_dangling_link() {
    let store = Store::new();
    symlink("there.json", store.path("link")).expect("a link");
    let mut dlock = store.dlock(&["run", "k", "--report", "link", "--", "true"]);
    finish(dlock.current_dir(store.dir.path())).is(0, "", "");
    assert_eq!(read(&store.path("there.json"))["outcome"], "ran");
    assert!(fs::symlink_metadata(store.path("link")).expect("it is there").is_symlink());
}

#[test]
fn a_report_to_a_pipe_or_device_is_written_in_place() {
    let store = Store::new();
    let fifo = store.path("fifo");
    mkfifo(&fifo, Mode::S_IRWXU).expect("a fifo");
    let reader = Running::start(command("cat").arg(&fifo));
    store.run(&["run", "k", "--report", path(&fifo), "--", "true"]).is(0, "", "");
    assert_eq!(assert_schema("report", &reader.finish().stdout)["outcome"], "ran");
    // dlock does not wait for a reader.
    store.run(&["run", "k", "--report", path(&fifo), "--", "true"]).says(0, &["cannot write the report"]);
    store.run(&["run", "k", "--report", "/dev/full", "--", "true"]).says(0, &["cannot write the report", "no space"]);
    store.run(&["run", "k", "--report", "/dev/null", "--", "true"]).is(0, "", "");
    assert!(!fs::metadata("/dev/null").expect("it is there").is_file());
}

#[test]
fn a_report_to_a_standard_stream_is_appended() {
    let store = Store::new();
    let log = store.path("log");
    for stream in ["/dev/stderr", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/2"] {
        fs::write(&log, "first\n").expect("a file");
        let inode = fs::metadata(&log).expect("it is there").ino();
        let file = fs::File::options().append(true).open(&log).expect("it is there");
        let mut dlock = store.dlock(&["run", "k", "--report", stream, "--", "sh", "-c", "echo second >&2"]);
        let both = file.try_clone().expect("a descriptor");
        let status = dlock.stdin(Stdio::null()).stdout(file).stderr(both).status().expect("it starts");
        assert!(status.success());
        let text = fs::read_to_string(&log).expect("it is there");
        // The guardian has the same options, but must not add a second report.
        let report = text.strip_prefix("first\nsecond\n").expect("what was there before");
        assert_eq!(assert_schema("report", report)["outcome"], "ran");
        assert_eq!(fs::metadata(&log).expect("it is there").ino(), inode);
    }
}

#[test]
fn a_failed_report_does_not_change_the_exit_code() {
    let store = Store::new();
    let folder = store.path("folder");
    fs::create_dir(&folder).expect("a folder");
    let script = format!("rm -r '{}'; exit 3", folder.display());
    let file = folder.join("report.json");
    let done = store.run(&["run", "k", "--report", path(&file), "-q", "--", "sh", "-c", &script]);
    done.says(3, &["cannot write the report", "no such file"]);
}

#[cfg(feature = "redis")]
mod on_redis {
    use serde_json::json;

    use super::{message, path, read, reported};
    use crate::support::redis::on_both;

    #[test(all(redis))]
    fn a_report_of_an_unreachable_or_refusing_server_hides_the_password() {
        on_both(|store| {
            let (done, report) =
                reported(store, &["k", "-S", "redis://:hush@127.0.0.1:1", "--store-timeout", "100ms", "--", "true"]);
            assert_eq!((&report["outcome"], &report["exit"]), (&"unreachable".into(), &69.into()));
            assert_eq!((&report["error"], report["waited_ms"].as_u64() >= Some(100)), (&message(&done).into(), true));
            assert!(report["store"].as_str().is_some_and(|store| store.contains("127.0.0.1:1")), "{report:#}");
            assert!(!report.to_string().contains("hush"), "{report:#}");
            store.server().ask(&["ACL", "SETUSER", "guest", "on", ">hush", "~other:*"]);
            let url = store.url().replace("//", "//guest:hush@");
            let (done, report) = reported(store, &["k", "-S", &url, "--", "true"]);
            assert_eq!((&report["outcome"], &report["exit"]), (&"refused".into(), &77.into()));
            assert_eq!(report["error"], message(&done));
            assert!(!report.to_string().contains("hush"), "{report:#}");
        });
    }

    #[test(all(redis), calm)]
    fn a_lease_that_cannot_be_renewed_is_reported_as_lost() {
        on_both(|store| {
            let file = store.path("report.json");
            let options = ["--ttl", "2s", "--report", path(&file)];
            let run = store.holding("k", &options, "echo ready; exec sleep 60");
            store.server().freeze();
            let done = run.finish();
            let report = read(&file);
            assert_eq!((&report["outcome"], &report["exit"]), (&json!("lost"), &json!(76)));
            assert!(report["error"].as_str().is_some_and(|error| done.stderr.contains(error)), "{report:#}");
            store.server().thaw();
        });
    }
}

#[test]
fn a_new_report_keeps_the_file_mode_of_the_last_one() {
    let store = Store::new();
    let file = store.path("report.json");
    fs::write(&file, "").and_then(|()| fs::set_permissions(&file, fs::Permissions::from_mode(0o600))).expect("a file");
    store.run(&["run", "--report", path(&file), "k", "--", "true"]).is(0, "", "");
    assert_eq!(fs::metadata(&file).expect("the report").permissions().mode() & 0o777, 0o600);
    assert_eq!(assert_schema("report", &fs::read_to_string(&file).expect("the report"))["outcome"], "ran");
}
