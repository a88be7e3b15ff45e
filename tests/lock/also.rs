//! `--also`: one run that holds several keys.

use std::fs;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::support::schema::assert_schema;
use crate::support::{DLOCK, Running, Store, await_number, command, finish, wait_for};

/// The number of rounds of two jobs that compete for the same keys.
const ROUNDS: usize = 25;

/// Checks that each of the keys is free.
#[track_caller]
fn are_free(store: &Store, keys: &[&str]) {
    for key in keys {
        store.run(&["run", "-n", key, "--", "true"]).is(0, "", "");
    }
}

/// Waits until a client holds the key.
#[track_caller]
fn await_held(store: &Store, key: &str) {
    wait_for(&format!("a holder of {key}"), || store.status(key)["held"] == true);
}

#[test(quick(file, redis), all(every_store))]
fn a_run_holds_all_its_keys_and_names_the_first_one_to_the_command(store: &Store) {
    let script = "echo $DLOCK_KEY $DLOCK_FENCE; echo ready; cat >/dev/null";
    let mut holder =
        Running::start(&mut store.dlock(&["run", "b", "--also", "c", "--also", "a", "--", "sh", "-c", script]));
    let first = holder.read_line().expect("the command prints its key");
    assert_eq!(first, format!("b {}", store.run(&["fence", "b"]).stdout.trim()));
    holder.await_line("ready");
    for key in ["a", "b", "c"] {
        store.run(&["run", "-n", key, "--", "true"]).says(75, &[&format!("'{key}' is held by")]);
    }
    holder.finish().is(0, "", "");
    are_free(store, &["a", "b", "c"]);
}

#[test(quick(file, redis), ci(each_kind, quorum), crowd)]
fn runs_that_name_their_keys_in_opposite_orders_never_deadlock(store: &Store) {
    let files = ["a", "b"].map(|key| store.path(key));
    for file in &files {
        fs::write(file, "0\n").expect("the test's directory is writable");
    }
    // Without the lock, some of these changes would be lost.
    let count = |keys: &[usize]| {
        let step = |key: &usize| format!("read n <'{0}'; echo $((n + 1)) >'{0}'; ", files[*key].display());
        keys.iter().map(step).collect::<String>()
    };
    let job = |options: &str, keys: &[usize]| {
        // The limit ends a deadlock.
        let line = format!("'{DLOCK}' run -w 50s {options} -- sh -c \"$1\" || exit");
        let script = format!("i=0; while [ $i -lt {ROUNDS} ]; do {line}; i=$((i + 1)); done");
        let mut shell = command("sh");
        Running::start(shell.args(["-c", &script, "sh", &count(keys)]).env("DLOCK_STORE", store.url()))
    };
    let jobs = [job("a --also b", &[0, 1]), job("b --also a", &[1, 0]), job("a", &[0]), job("b", &[1])];
    for job in jobs {
        job.finish().is(0, "", "");
    }
    for file in &files {
        assert_rule_eq!(fs::read_to_string(file).expect("the counter"), format!("{}\n", 3 * ROUNDS));
    }
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_busy_key_leaves_the_others_free(store: &Store) {
    let holder = store.hold("b");
    let done = store.run(&["run", "-n", "c", "--also", "b", "--also", "a", "--", "echo", "in"]);
    done.says(75, &["'b' is held by"]);
    are_free(store, &["a", "c"]);
    let waiter = Running::start(&mut store.dlock(&["run", "a", "--also", "b", "--also", "c", "--", "echo", "in"]));
    store.await_waiting("b", 1);
    store.run(&["run", "-n", "a", "--", "true"]).says(75, &["'a' is held by"]);
    are_free(store, &["c"]);
    waiter.signal(Signal::SIGTERM);
    waiter.finish().died_of(Signal::SIGTERM);
    are_free(store, &["a", "c"]);
    holder.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_lost_key_stops_the_command_and_is_named(store: &Store) {
    for (key, options, words) in [
        ("a", &[][..], "'a' was unlocked by"),
        ("c", &["--force"][..], "lost 'c'"),
        ("b", &[][..], "'b' was unlocked by"),
    ] {
        let holder = store.holding("b", &["--also", "a", "--also", "c"], "echo ready; exec sleep 1000");
        store.run(&[&["unlock", key, "--yes"], options].concat()).is(0, "", "");
        holder.finish().says(76, &[words, "; stopping the command"]);
        are_free(store, &["a", "b", "c"]);
    }
}

#[test(quick(file, redis), ci(each_kind, quorum), calm)]
fn a_killed_dlock_frees_all_keys_after_its_command_has_ended(store: &Store) {
    let pid = store.path("pid");
    let script = format!("trap '' TERM; echo $$ >'{}'; echo ready; while :; do sleep 0.05; done", pid.display());
    let holder = store.holding("b", &["--also", "a", "--ttl", "3s", "-k", "1s"], &script);
    let check = format!("kill -0 {} 2>/dev/null && echo overlap; :", await_number(&pid));
    let next = ["a", "b"].map(|key| Running::start(&mut store.dlock(&["run", key, "--", "sh", "-c", &check])));
    for key in ["a", "b"] {
        store.await_waiting(key, 1);
    }
    holder.signal(Signal::SIGKILL);
    for run in next {
        run.finish().is(0, "", "");
    }
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn an_inner_run_enters_each_key_again(store: &Store) {
    let inner = format!(
        "for key in a b c; do '{DLOCK}' run -n $key -- echo $key || exit; done; \
         '{DLOCK}' run -n c --also d --also a -- echo all; \
         '{DLOCK}' run -n d --also b -- '{DLOCK}' run -n b --also d -- echo deeper"
    );
    let done = store.run(&["run", "b", "--also", "a", "--also", "c", "--", "sh", "-c", &inner]);
    done.is(0, "a\nb\nc\nall\ndeeper\n", "");
    are_free(store, &["a", "b", "c", "d"]);
}

#[test(quick(file, redis), all(each_kind), calm)]
fn a_run_that_loses_a_key_while_it_waits_starts_again(store: &Store) {
    let holder = store.hold("b");
    let waiter = Running::start(&mut store.dlock(&["run", "a", "--also", "b", "--", "echo", "in"]));
    store.await_waiting("b", 1);
    store.run(&["unlock", "a", "--yes"]).is(0, "", "");
    await_held(store, "a");
    store.await_waiting("b", 1);
    let next = Running::start(&mut store.dlock(&["run", "a", "--", "sh", "-c", "echo ready; cat >/dev/null"]));
    store.await_waiting("a", 1);
    store.run(&["unlock", "a", "--yes", "--force"]).is(0, "", "");
    // The other client is ahead now, so the run waits for the first key again, and holds none.
    let mut next = next;
    next.await_line("ready");
    store.await_waiting("a", 1);
    store.await_waiting("b", 0);
    holder.finish().is(0, "", "");
    are_free(store, &["b"]);
    next.finish().is(0, "", "");
    let done = waiter.finish();
    assert_eq!((done.status.code(), &*done.stdout), (Some(0), "in\n"), "{done:#?}");
    assert_eq!(done.stderr.matches("lost 'a'").count(), 2, "{done:#?}");
}

#[test(quick(file, redis), ci(each_kind), calm)]
fn a_run_never_starts_without_a_key_that_it_lost_while_it_was_frozen(store: &Store) {
    let ran = store.path("ran");
    let holder = store.hold("b");
    let script = format!("echo >'{}'", ran.display());
    let waiter = Running::start(&mut store.dlock(&["run", "a", "--also", "b", "--", "sh", "-c", &script]));
    store.await_waiting("b", 1);
    waiter.freeze();
    store.run(&["unlock", "a", "--yes", "--force"]).is(0, "", "");
    let other = store.hold("a");
    holder.finish().is(0, "", "");
    waiter.signal(Signal::SIGCONT);
    store.await_waiting("a", 1);
    assert!(!ran.exists(), "the command ran while another client had one of its keys");
    other.finish().is(0, "", "");
    assert_eq!(waiter.finish().status.code(), Some(0));
    assert!(ran.exists());
}

#[test(quick(file, redis), ci(each_kind), calm)]
fn keys_are_renewed_while_the_run_waits_for_another_one(store: &Store) {
    let holder = store.hold("b");
    let start = Instant::now();
    let ttl = Duration::from_secs(5);
    let waiter = Running::start(&mut store.dlock(&["run", "a", "--also", "b", "--ttl", "5s", "--", "echo", "in"]));
    store.await_waiting("b", 1);
    let lease = store.status("a")["holders"][0]["lease"].clone();
    wait_for("two leases to pass", || start.elapsed() > 2 * ttl + store.grain());
    assert_eq!(store.status("a")["holders"][0]["lease"], lease);
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[test(quick(file, redis), calm)]
fn a_run_that_gives_up_leaves_no_min_hold(store: &Store) {
    let holder = store.hold("b");
    for options in [&["-n"][..], &["-w", "0.2s"]] {
        let args = [&["run"], options, &["--min-hold", "1h", "a", "--also", "b", "--", "true"]].concat();
        store.run(&args).says(75, &["'b' is held by"]);
        are_free(store, &["a"]);
    }
    let waiter = Running::start(&mut store.dlock(&["run", "--min-hold", "1h", "a", "--also", "b", "--", "true"]));
    store.await_waiting("b", 1);
    waiter.signal(Signal::SIGINT);
    waiter.finish().died_of(Signal::SIGINT);
    are_free(store, &["a"]);
    let args = ["run", "--ttl", "2s", "--kill-after", "100ms", "--min-hold", "1h", "a", "--also", "b", "--", "true"];
    let waiter = Running::start(&mut store.dlock(&args));
    store.await_waiting("b", 1);
    waiter.signal(Signal::SIGKILL);
    drop(waiter);
    store.run(&["run", "-w", "20s", "a", "--", "true"]).is(0, "", "");
    holder.finish().is(0, "", "");
}

#[test(quick(file, redis), all(every_store))]
fn min_hold_keeps_all_keys_taken(store: &Store) {
    store.run(&["run", "--min-hold", "1h", "a", "--also", "b", "--also", "c", "--", "true"]).is(0, "", "");
    for key in ["a", "b", "c"] {
        store.run(&["run", "-n", key, "--", "true"]).says(75, &[&format!("'{key}' stays taken for")]);
    }
}

#[test(quick(file, redis), all(every_store))]
fn a_longer_min_hold_of_an_inner_run_counts(store: &Store) {
    store.run(&["run", "k", "--", DLOCK.path(), "run", "--min-hold", "1h", "k", "--", "true"]).is(0, "", "");
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' stays taken for"]);
}

#[test(quick(file, redis), calm)]
fn the_limit_of_a_wait_is_that_of_all_keys_together(store: &Store) {
    let (first, second) = (store.hold("a"), store.hold("b"));
    let start = Instant::now();
    let waiter = Running::start(&mut store.dlock(&["run", "-w", "3s", "a", "--also", "b", "--", "true"]));
    store.await_waiting("a", 1);
    wait_for("half of the time to pass", || start.elapsed() > Duration::from_millis(1500));
    first.finish().is(0, "", "");
    waiter.finish().says(75, &["'b' is held by", "gave up after 3s"]);
    let total = start.elapsed();
    assert!(total >= Duration::from_secs(3), "{total:?}");
    assert_shorter!(total, Duration::from_millis(4400));
    second.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn a_key_that_is_given_twice_is_taken_once(store: &Store) {
    let args =
        ["run", "-n", "--max-reentry", "0", "b", "--also", "a", "--also", "b", "--also", "a", "--", "echo", "in"];
    store.run(&args).is(0, "in\n", "");
    for key in ["a", "b"] {
        let history: serde_json::Value =
            serde_json::from_str(&store.run(&["history", "--json", key]).stdout).expect("history prints JSON");
        assert_eq!(history["events"].as_array().map(Vec::len), Some(2), "{history:#}");
    }
}

#[test(quick(file, redis))]
fn once_per_concerns_the_first_key(store: &Store) {
    let once = |key: &str, other: &str| {
        store.run(&["run", "-n", "--once-per", "1h", key, "--also", other, "--", "echo", "in"])
    };
    once("a", "b").is(0, "in\n", "");
    once("a", "c").says(75, &["'a' has succeeded"]);
    // The success was that of 'a'. The job of 'b' has not run yet.
    store.run(&["run", "-n", "--once-per", "1h", "b", "--", "echo", "in"]).is(0, "in\n", "");
    are_free(store, &["a", "b", "c"]);
}

#[test(quick(file, redis))]
fn the_report_lists_the_other_keys(store: &Store) {
    let file = store.path("report.json");
    let path = file.to_str().expect("a path in UTF-8");
    let report = || crate::support::schema::assert_schema("report", &fs::read_to_string(&file).expect("a report"));
    let run = |args: &[&str]| store.run(&[&["run", "--report", path], args].concat());
    run(&["-n", "b", "--also", "c", "--also", "a", "--", "true"]).is(0, "", "");
    let done = report();
    assert_eq!(
        (&done["key"], &done["also"][0]["key"], &done["also"][1]["key"]),
        (&"b".into(), &"a".into(), &"c".into())
    );
    for (number, key) in [(0, "a"), (1, "c")] {
        let history: serde_json::Value =
            serde_json::from_str(&store.run(&["history", "--json", key]).stdout).expect("history prints JSON");
        for name in ["lease", "fence"] {
            assert_eq!(done["also"][number][name], history["events"][0][name], "{done:#}");
        }
    }
    let holder = store.hold("a");
    run(&["-n", "b", "--also", "a", "--", "true"]).says(75, &["'a' is held by"]);
    let busy = report();
    assert_eq!((&busy["outcome"], &busy["also"][0]["lease"]), (&"busy".into(), &serde_json::Value::Null));
    assert_eq!(busy["holders"][0]["pid"], holder.child.id());
    run(&["-n", "b", "--", "true"]).is(0, "", "");
    assert_eq!(report().get("also"), None);
}

#[test]
fn a_fence_belongs_to_one_key_and_the_number_of_keys_is_limited() {
    let store = Store::new();
    let done = store.run(&["run", "a", "--also", "b", "--if-fence", "0", "--", "true"]);
    done.says(64, &["'--also <KEY>'", "'--if-fence <N>'"]);
    store.run(&["run", "a", "--also", "", "--", "true"]).says(64, &["key"]);
    let many: Vec<String> = (0..40).map(|number| format!("--also=k{number}")).collect();
    let mut command = store.dlock(&["run", "a"]);
    finish(command.args(&many[..31]).args(["--", "echo", "in"])).is(0, "in\n", "");
    let mut command = store.dlock(&["run", "a"]);
    finish(command.args(&many).args(["--", "echo", "in"])).says(64, &["at most 32 keys"]);
}

#[test(quick(file, redis), all(every_store))]
fn status_shows_for_which_key_a_holder_waits(store: &Store) {
    let holder = store.hold("c");
    let script = "echo ready; cat >/dev/null";
    let mut run =
        Running::start(&mut store.dlock(&["run", "c", "--also", "b", "--also", "a", "--", "sh", "-c", script]));
    store.await_waiting("c", 1);
    let status = assert_schema("status", &store.run(&["status", "--json"]).stdout);
    let waits: Vec<_> = (0..3).map(|index| status["keys"][index]["holders"][0]["waiting_for"].as_str()).collect();
    assert_eq!(waits, [Some("c"), Some("c"), None]);
    assert_eq!(store.status("a")["holders"][0]["waiting_for"], "c");
    for (args, rows) in [(&["status"][..], 2), (&["status", "a"], 1), (&["status", "--prefix", "b"], 1)] {
        let table = store.run(args).stdout;
        assert_eq!(table.matches("exclusive, waits for c ").count(), rows, "{table}");
    }
    holder.finish().is(0, "", "");
    run.await_line("ready");
    // Another run that waits for the last key is not mistaken for this one.
    let _waiter = store.waiting("c", &[], "true");
    assert_eq!(store.status("a")["holders"][0].get("waiting_for"), None);
    assert!(!store.run(&["status"]).stdout.contains("waits for"));
    run.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn status_watch_shows_when_a_holder_begins_and_ends_to_wait(store: &Store) {
    let holder = store.hold("b");
    let mut watch = Running::start(&mut store.dlock(&["status", "--watch", "--json"]));
    let mut await_wait = |wanted: Option<&str>| loop {
        let status = assert_schema("status", &watch.read_line().expect("a change"));
        let is_wanted =
            |key: &serde_json::Value| key["key"] == "a" && key["holders"][0]["waiting_for"].as_str() == wanted;
        if status["keys"].as_array().is_some_and(|keys| keys.iter().any(is_wanted)) {
            return;
        }
    };
    let run = Running::start(&mut store.dlock(&["run", "a", "--also", "b", "--", "cat"]));
    await_wait(Some("b"));
    holder.finish().is(0, "", "");
    await_wait(None);
    run.finish().is(0, "", "");
}
