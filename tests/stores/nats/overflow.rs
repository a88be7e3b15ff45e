//! The limits of the overflow queue. `tests/stores/common/long_queue.rs` has what NATS shares with databases.

use nix::sys::signal::Signal::SIGTERM;
use serde_json::{Value, json};

use crate::support::nats::{Server, usual_nats};
use crate::support::terminal::Terminal;
use crate::support::{Running, Store, has, wait_for};

/// The number of waiters in the record.
const RECORD: usize = 16;

fn store(settings: &str) -> Option<Store> {
    has(usual_nats()).then(|| Store::on_own_nats(Server::start(usual_nats(), settings)))
}

/// Starts a holder and `count` waiters.
fn queue(store: &Store, count: usize, options: &[&str]) -> Vec<Running> {
    let holder = store.hold("k");
    std::iter::once(holder).chain((0..count).map(|_| store.waiting("k", options, "true"))).collect()
}

fn finish(runs: Vec<Running>) {
    for mut run in runs {
        run.close_stdin();
        wait_for("the end of a run", || run.has_ended());
        run.finish().is(0, "", "");
    }
}

#[test(all(nats), crowd)]
fn waiters_move_up_although_the_history_fills_the_record() {
    let Some(store) = store("max_payload: 64KB") else { return };
    finish(queue(&store, 40, &["--note", &"n".repeat(900)]));
}

#[test(all(nats), calm)]
fn a_waiter_does_not_read_the_entries_of_the_others() {
    let Some(store) = store("") else { return };
    let runs = queue(&store, RECORD + 1, &[]);
    let mut listener = store.bucket().client();
    listener.subscribe("$JS.API.STREAM.MSG.GET.>");
    let logging = store.run(&["run", "-v", "-w", "1", "--once-per", "1h", "k", "--", "true"]);
    assert_rule_eq!(logging.status.code(), Some(75), "{logging:#?}");
    let mut terminal = Terminal::start(&store, &mut store.dlock(&["run", "k", "--", "true"]));
    terminal.await_screen(|screen| screen.contains("held by"));
    let requests = listener.received();
    assert!(requests.contains("more.k.end") && !requests.contains("more.k.200"), "{requests}");
    finish(runs);
    assert!(terminal.ends().success());
}

/// After a signal, a waiter has less than half a second to leave.
#[test(all(nats), calm)]
fn observers_see_waiters_join_and_leave() {
    let Some(store) = store("") else { return };
    let runs = queue(&store, RECORD + 1, &[]);
    let mut listener = store.bucket().client();
    listener.subscribe("dlock.dlock.changed.k");
    let last = store.waiting("k", &[], "true");
    wait_for("the news of the waiter", || !listener.received().is_empty());
    last.signal(SIGTERM);
    last.finish().died_of(SIGTERM);
    wait_for("the news of its end", || !listener.received().is_empty());
    finish(runs);
}

/// New waiters take the number after the end, so they would pass an entry beyond it.
#[test(all(nats))]
fn a_waiter_that_asks_again_moves_the_end_of_the_queue_to_its_entry() {
    let Some(store) = store("") else { return };
    let runs = queue(&store, RECORD + 2, &[]);
    let end = || store.bucket().value("more.k.end");
    let right_end = end().expect("two waiters have entries");
    // This state remains if the last waiter writes its entry, loses the race for the end, and then runs out of time.
    let earlier_end = format!("{:020} ", 0);
    assert_ne!(right_end, earlier_end.as_bytes());
    store.bucket().client().request("$KV.dlock.more.k.end", "", earlier_end.as_bytes()).expect("the server answers");
    wait_for("the end to move", || end().as_ref() == Some(&right_end));
    finish(runs);
}

#[test(all(nats))]
fn the_overflow_queue_works_after_a_user_has_deleted_the_record_or_the_entries() {
    let Some(store) = store("") else { return };
    store.run(&["run", "other", "--", "true"]).is(0, "", "");
    let stream = store.bucket().stream();
    let entries = format!("$KV.{}.more", stream.trim_start_matches("KV_"));
    // This remains of a key that had 5,000 waiters.
    let stored = store.bucket().client().publish(&format!("{entries}.k.end"), "", format!("{:020} ", 5000).as_bytes());
    assert_ne!(stored["seq"], Value::Null);
    for _ in 0..2 {
        let runs = queue(&store, RECORD + 2, &[]);
        assert_eq!(store.bucket().waiters_in_record("k"), RECORD);
        finish(runs);
        let filter = json!({ "filter": format!("{entries}.>") });
        assert_eq!(store.bucket().client().api(&format!("STREAM.PURGE.{stream}"), &filter)["success"], true);
    }
}
