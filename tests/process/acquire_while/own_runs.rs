//! The runs that a script starts while it holds their key.

use super::{ACQUIRE, script};
use crate::support::journal::Journal;
use crate::support::{Running, Store, finish};

/// Takes the key `k` for the shell that runs this line, and passes its id to no command.
const ACQUIRE_PRIVATELY: &str = "lease=$(\"$DLOCK\" acquire k --while $$) || exit";

const OWN_SCRIPT: &str = "the script around this dlock";

#[test(quick(file, redis), ci(each_kind, quorum), crowd)]
fn runs_take_turns_inside_the_lease_that_the_variable_names(store: &Store) {
    let journal = Journal::new(store);
    let body = journal.visit("$DLOCK_LEASE", "sleep 0.02");
    std::fs::write(store.path("visit"), body.replace("'leave $DLOCK_LEASE'", "\"leave $DLOCK_LEASE\""))
        .expect("a file");
    let lines = format!(
        r#"{ACQUIRE}; echo ready; echo $DLOCK_LEASE
        for keys in k 'a --also k' j; do "$DLOCK" run -q $keys -- "$DLOCK" run -q k -- sh visit & done; wait"#
    );
    let done = script(store, &lines).finish();
    assert_eq!((done.status.code(), &*done.stderr), (Some(0), ""));
    assert_rule_eq!((journal.entered(), journal.most_at_once()), (vec![done.stdout.trim().to_owned(); 3], 1));
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn any_other_run_says_at_once_that_its_script_holds_the_key(store: &Store) {
    let mut waiting =
        script(store, &format!(r#"{ACQUIRE_PRIVATELY}; echo ready; "$DLOCK" run -q k -- echo in & read -r"#));
    waiting.await_message("as DLOCK_LEASE");
    waiting.write_line("");
    assert_eq!(waiting.finish().stdout, "in\n");
    // After `exec`, the script cannot end first.
    for run in [r#"("$DLOCK" run -n -q k -- echo in; exit); exit"#, r#"exec "$DLOCK" run k -- echo in"#] {
        let lines = format!("{ACQUIRE_PRIVATELY}; echo ready; {run}");
        script(store, &lines).finish().says(75, &[OWN_SCRIPT, "DLOCK_LEASE"]);
    }
}

#[test(quick(file, redis), all(each_kind))]
fn a_shared_run_enters_the_shared_lease_of_its_script_ahead_of_a_writer(store: &Store) {
    let lines = r#""$DLOCK" acquire -s k --while $$ >/dev/null || exit; echo ready; read -r
        for options in '' -n '--or k'; do "$DLOCK" run -s $options k -- echo in; done; "$DLOCK" run -n k -- echo in; exit"#;
    let reader = script(store, lines);
    let writer = store.waiting("k", &[], "echo writer");
    let done = reader.finish();
    done.says(75, &[OWN_SCRIPT, "'--shared'"]);
    assert_eq!(done.stdout, "in\nin\nin\n");
    writer.finish().is(0, "writer\n", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_release_lets_the_run_inside_finish_and_later_runs_queue(store: &Store) {
    let lines = format!(
        r#"{ACQUIRE}; "$DLOCK" run k -c '"$DLOCK" release k; echo ready; cat'
        "$DLOCK" run k -c '[ "$DLOCK_LEASE" != '$DLOCK_LEASE' ]'; exit"#
    );
    let script = script(store, &lines);
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
    script.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn an_unlock_stops_a_run_inside_a_lease_without_a_keeper(store: &Store) {
    let lines =
        r#"export DLOCK_LEASE=$("$DLOCK" acquire k --ttl 1h); exec "$DLOCK" run k -c 'echo ready; exec sleep 100'"#;
    let script = script(store, lines);
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    script.finish().says(76, &["'k' was unlocked by"]);
    assert_eq!(store.status("k")["held"], false);
}

#[test]
fn a_job_does_not_enter_the_lease_of_its_script() {
    let lines = format!(r#"{ACQUIRE}; echo ready; "$DLOCK" run k --once-per 1h -- echo in; exit"#);
    script(&Store::new(), &lines).finish().says(64, &["'--once-per' has no effect inside the lease"]);
}

/// Acquires `k` for a time, and returns the id of the lease.
fn acquire(store: &Store, ttl: &str) -> String {
    store.run(&["acquire", "k", "--ttl", ttl]).stdout.trim().to_owned()
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn no_run_starts_after_the_lease_that_it_names_was_unlocked(store: &Store) {
    let lease = acquire(store, "1h");
    let run = |line| {
        let mut dlock = store.dlock(&["run", "k", "-c", line]);
        dlock.env("DLOCK_LEASE", &lease);
        dlock
    };
    let mut inside = Running::start(&mut run("echo ready; exec sleep 100"));
    inside.await_line("ready");
    let mut waiter = Running::start(&mut run("echo never"));
    waiter.await_message("waiting for it");
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    inside.finish().says(76, &["'k' was unlocked by"]);
    let done = waiter.finish();
    assert_rule_eq!((done.status.code(), &*done.stdout), (Some(76), ""));
    finish(&mut run("echo never")).says(76, &["the lease of the script on 'k'", "unset DLOCK_LEASE"]);
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_run_fails_after_the_lease_of_its_script_has_expired_but_not_after_that_of_a_run(store: &Store) {
    let run = |lease: &str| finish(store.dlock(&["run", "k", "--", "echo", "in"]).env("DLOCK_LEASE", lease));
    let of_script = acquire(store, "500ms");
    // This run waits for the expiry.
    let of_run = store.run(&["run", "k", "-c", "echo $DLOCK_LEASE; exit 3"]).stdout;
    run(&of_script).says(76, &["has expired"]);
    run(of_run.trim()).is(0, "in\n", "");
    run(&"1".repeat(32)).is(0, "in\n", "");
}

#[test(quick(file, redis))]
fn a_run_after_exec_waits_for_another_slot_or_key(store: &Store) {
    for (other, own, wanted) in [("k --slots 2", "k --slots 2", "k --slots 2"), ("b", "a", "a --or b")] {
        let other: Vec<_> = other.split(' ').collect();
        let holder = store.holding(other[0], &other[1..], "echo ready; cat >/dev/null");
        let lines = format!(
            r#""$DLOCK" acquire {own} --while $$ >/dev/null || exit; echo ready; exec "$DLOCK" run {wanted} -- echo in"#
        );
        let mut waiting = script(store, &lines);
        waiting.await_message("waiting for another holder");
        holder.finish().is(0, "", "");
        assert_eq!(waiting.finish().stdout, "in\n");
    }
}

#[test(quick(file, redis))]
fn wait_says_at_once_that_its_script_holds_the_key(store: &Store) {
    let mut waiting = script(store, &format!(r#"{ACQUIRE}; echo ready; "$DLOCK" wait k & read -r"#));
    waiting.await_message(OWN_SCRIPT);
    waiting.write_line("");
    assert!(waiting.finish().status.success());
    script(store, &format!(r#"{ACQUIRE}; echo ready; exec "$DLOCK" wait k"#)).finish().says(75, &[OWN_SCRIPT]);
}

#[test]
fn a_run_of_two_keys_of_its_script_is_told_to_use_an_owner() {
    let store = Store::new();
    let lines = r#"for key in a b; do "$DLOCK" acquire $key --while $$ >/dev/null || exit; done; echo ready
        "$DLOCK" run -n a --also b -- echo in; exit"#;
    script(&store, lines).finish().says(75, &["'--owner'"]);
    script(&store, &format!("export DLOCK_OWNER=me; {lines}")).finish().is(0, "in\n", "");
}
