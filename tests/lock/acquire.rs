//! Leases that scripts hold with `acquire`, `renew`, `release` and `check`.

use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::support::schema::assert_schema;
use crate::support::{DLOCK, Done, Running, Store, command, finish, unread_pipe, wait_for};

/// Runs `dlock acquire` and returns the lease id.
fn acquired(store: &Store, key: &str, options: &[&str]) -> String {
    let ttl: &[&str] = if options.contains(&"--ttl") { &[] } else { &["--ttl=30s"] };
    let done = store.run(&[&["acquire", key][..], ttl, options].concat());
    assert!(done.status.success() && done.stderr.is_empty(), "{done:?}");
    let id = done.stdout.strip_suffix('\n').expect("a line").to_owned();
    assert!(id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id:?}");
    id
}

/// Runs dlock with the key and the lease in its environment.
fn with_lease(store: &Store, args: &[&str], key: &str, lease: &str) -> Done {
    finish(store.dlock(args).env("DLOCK_KEY", key).env("DLOCK_LEASE", lease).stdin(Stdio::null()))
}

#[test]
fn a_call_that_could_seem_to_hold_a_key_is_refused() {
    let store = Store::new();
    let acquire = |options: &[&str]| store.dlock(&[&["acquire", "k"], options].concat());
    finish(&mut acquire(&["-n"])).says(64, &["'--while $$'", "'--ttl DUR'"]);
    finish(&mut acquire(&["--min-hold", "0"])).says(64, &["'--while $$'"]);
    let config = store.path("config");
    std::fs::write(&config, "ttl = \"1h\"\n").expect("a file");
    finish(acquire(&[]).env("DLOCK_CONFIG", config)).says(64, &["'--while $$'"]);
    finish(&mut acquire(&["--ttl", "1h", "-E", "0"])).says(64, &["'-E 0'", "|| { [ $? = 75 ]; exit; }"]);
    finish(acquire(&["--ttl", "1h"]).env("DLOCK_OWNER", "")).says(64, &["DLOCK_OWNER is empty"]);
    assert!(store.is_untouched());
    assert!(finish(acquire(&["-s", "--owner", "pr"]).env("DLOCK_OWNER", "")).status.success());
    assert!(finish(&mut acquire(&["-s", "--min-hold", "1m"])).status.success());
}

#[test(quick(file, redis), ci(every_store, pooler))]
fn a_script_holds_a_key_from_acquire_to_release(store: &Store) {
    let id = acquired(store, "k", &[]);
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
    store.run(&["acquire", "--ttl=30s", "-n", "-E", "5", "k"]).says(5, &["'k' is held by"]);
    store.run(&["renew", "k", &id]).is(0, "", "");
    with_lease(store, &["renew"], "k", &id).is(0, "", "");
    store.run(&["release", "k", &"0".repeat(32)]).says(76, &["'k' is not held by lease 00000000 any more"]);
    let waiter = store.waiting("k", &[], "echo got it");
    with_lease(store, &["release"], "k", &id).is(0, "", "");
    waiter.finish().is(0, "got it\n", "");
    for verb in ["release", "renew", "check"] {
        store.run(&[verb, "k", &id]).says(76, &["'k' is not held by lease", &id[..8]]);
    }
    assert_eq!(store.leftovers(), Vec::<String>::new());
}

#[test(quick(file, redis), ci(every_store), calm)]
fn an_unrenewed_lease_expires_after_its_ttl(store: &Store) {
    let start = Instant::now();
    let id = acquired(store, "k", &["--ttl", "500ms"]);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let waited = start.elapsed();
    assert!(waited >= Duration::from_millis(450), "{waited:?}");
    assert_within!(start, Duration::from_secs(3) + store.grain());
    store.run(&["renew", "k", &id]).says(76, &["not held"]);
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_renewal_extends_from_now_and_never_shortens_the_lease(store: &Store) {
    let left = |id: &str| store.run(&["check", "k", id]).stdout.trim().parse::<u64>().expect("seconds");
    let id = acquired(store, "k", &["--ttl", "1h"]);
    store.run(&["renew", "k", &id, "--ttl", "1m"]).is(0, "", "");
    assert!((3500..3570).contains(&left(&id)), "{}", left(&id));
    store.run(&["renew", "k", &id, "--ttl", "2h"]).is(0, "", "");
    assert!((7000..7140).contains(&left(&id)), "{}", left(&id));
    store.run(&["renew", "k", &id, "--ttl", "1ms"]).says(64, &["--ttl must be at least 500ms"]);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn acquire_releases_the_lease_if_its_id_cannot_be_written(store: &Store) {
    let done = finish(store.dlock(&["acquire", "k", "--min-hold", "1h"]).stdout(unread_pipe()));
    done.says(71, &["the lease was released", "broken pipe"]);
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    let full = std::fs::File::options().write(true).open("/dev/full").expect("it is there");
    finish(store.dlock(&["acquire", "--ttl=30s", "k"]).stdout(full)).says(71, &["the lease was released", "no space"]);
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn acquire_takes_no_key_if_stdout_is_unwritable(store: &Store) {
    for stdout in [">&-", "1</dev/null", ">\"$FILE\""] {
        let mut shell = command("bash");
        // With a file size limit of 0, every write to a file fails.
        let limit = if stdout.contains("FILE") { "ulimit -f 0;" } else { "" };
        shell.args(["-c", &format!("{limit} exec '{DLOCK}' acquire --ttl=30s k {stdout}")]);
        // The limit also fails the writes of the file store. The exit code is the same, but the message differs.
        let done = finish(shell.env("DLOCK_STORE", store.url()).env("FILE", store.path("id")));
        assert_eq!(done.status.code(), Some(71), "{stdout}: {done:?}");
        store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    }
}

#[test(quick(file, redis), ci(file, redis), all(each_kind, quorum))]
fn a_signal_during_acquire_leaves_no_lease_and_no_waiter(store: &Store) {
    let holder = store.hold("k");
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let waiter = Running::start(&mut store.dlock(&["acquire", "--ttl=30s", "k"]));
        store.await_waiting("k", 1);
        waiter.signal(signal);
        let done = waiter.finish();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&done.status), Some(signal as i32));
        assert_eq!((&*done.stdout, &*done.stderr), ("", ""));
        store.await_waiting("k", 0);
    }
    holder.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn check_prints_the_remaining_seconds_of_a_lease(store: &Store) {
    let id = acquired(store, "k", &["--ttl", "100s"]);
    let left: u64 = with_lease(store, &["check"], "k", &id).stdout.trim().parse().expect("seconds");
    assert!((80..99).contains(&left), "{left}");
    // The time is rounded down, so that a script that sleeps for it does not outlive the lease.
    let short = acquired(store, "short", &["--ttl", "900ms"]);
    let done = store.run(&["check", "short", &short]);
    let most = store.least_ttl().as_secs().saturating_sub(1);
    let left = done.stdout.trim().parse::<u64>();
    assert!(left.is_ok_and(|left| left <= most) || done.status.code() == Some(76), "{done:?}");
    wait_for("the end of the lease", || store.run(&["check", "short", &short]).status.code() == Some(76));
    // Inside a run, the environment names the key and the lease.
    let inside = store.run(&["run", "--ttl", "100s", "r", "--", crate::support::DLOCK.path(), "check"]);
    if store.beats() {
        let left: u64 = inside.stdout.trim().parse().expect("seconds");
        assert!((80..99).contains(&left), "{left}");
    } else {
        inside.is(0, "inf\n", "");
    }
    store.run(&["check"]).says(64, &["DLOCK_KEY", "DLOCK_LEASE"]);
    store.run(&["check", "k"]).says(64, &["LEASE"]);
    let by_key = finish(store.dlock(&["check", "k"]).env("DLOCK_LEASE", &id).stdin(Stdio::null()));
    assert!(by_key.status.success(), "{by_key:?}");
    store.run(&["check", "k", "12345678"]).says(64, &["invalid lease id"]);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn scripts_cannot_renew_or_release_the_lease_of_a_run(store: &Store) {
    let mut holder = store.holding("k", &[], "echo ready; echo $DLOCK_LEASE; cat >/dev/null");
    let id = holder.read_line().expect("the lease id");
    for verb in ["renew", "release"] {
        store.run(&[verb, "k", &id]).says(64, &["'dlock run'"]);
    }
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
    holder.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum, pooler), calm)]
fn unlock_ends_the_lease_of_a_script_at_once(store: &Store) {
    let id = acquired(store, "k", &["--ttl", "1h"]);
    let start = Instant::now();
    store.run(&["unlock", "k", "--yes"]).says(0, &["'k' was held by a script, which dlock cannot stop"]);
    assert_within!(start, Duration::from_secs(1));
    store.run(&["check", "k", &id]).says(76, &["not held"]);
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn min_hold_applies_after_a_release(store: &Store) {
    let id = acquired(store, "k", &["--min-hold", "1h"]);
    store.run(&["release", "k", &id]).is(0, "", "");
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' stays taken for"]);
    store.run(&["release", "k", &id]).says(76, &["not held"]);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn acquire_does_not_wait_for_its_enclosing_run(store: &Store) {
    let done = store.run(&["run", "k", "--", crate::support::DLOCK.path(), "acquire", "--ttl=30s", "k"]);
    done.says(75, &["'k' is already held by the enclosing dlock run"]);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn acquire_json_has_key_lease_fence_and_end(store: &Store) {
    let done = store.run(&["acquire", "--json", "--ttl", "1m", "k"]);
    let object = assert_schema("acquire", &done.stdout);
    let mut names: Vec<&str> = object.as_object().expect("an object").keys().map(String::as_str).collect();
    names.sort_unstable();
    assert_eq!(names, ["fence", "key", "lease", "schema", "until"]);
    assert_eq!((&object["schema"], &object["key"]), (&1.into(), &"k".into()));
    assert_eq!(object["fence"], store.status("k")["fence"]);
    let until = humantime::parse_rfc3339(object["until"].as_str().expect("a time")).expect("a time");
    let left = until.duration_since(std::time::SystemTime::now()).expect("it is ahead");
    assert!((Duration::from_secs(40)..Duration::from_secs(60)).contains(&left), "{left:?}");
    store.run(&["release", "k", object["lease"].as_str().expect("an id")]).is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn acquire_records_the_calling_script_as_the_holder(store: &Store) {
    let script = format!("'{}' acquire --ttl=30s k >/dev/null; echo $$; cat >/dev/null", crate::support::DLOCK.path());
    let mut shell = crate::support::command("sh");
    shell.args(["-c", &script]).env("DLOCK_STORE", store.url());
    let mut script = Running::start(&mut shell);
    let pid = script.read_line().expect("its number");
    let hold = store.status("k")["holders"][0].clone();
    assert_eq!((hold["pid"].to_string(), &hold["program"]), (pid, &"sh".into()));
    assert_eq!(hold["attended"], false);
}
