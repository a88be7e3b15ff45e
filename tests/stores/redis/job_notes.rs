//! The client applies the rules of a job, and writes the result only if the fields of the job are as it has read them.

use std::thread;
use std::time::Duration;

use dlock::model::{AcquireRequest, Key, LeaseId, WaitMode};
use dlock::store::{Address, Cx, RedisStore, Store as _};
use serde_json::{Value, json};

use crate::model::lock_rules::differential::WITHIN;
use crate::support::calls::Calls as _;
use crate::support::proxy::{Fault, Proxy};
use crate::support::redis::{REDIS, Server};
use crate::support::{ask, has, wait_for};

/// The time between the read of a slow client and its write.
const DELAY: Duration = Duration::from_secs(1);

fn open(url: &str) -> RedisStore {
    RedisStore::new(&Address::parse(url, "/".as_ref()).expect("a URL"), WITHIN)
}

fn key() -> Key {
    Key::parse("k").expect("a letter is a key")
}

fn mark(name: &str, rank: u64) -> Value {
    json!({ "mark": { "name": name, "rank": rank } })
}

fn dismissal(until: u64) -> Value {
    json!({ "dismiss": { "until": until, "history": [] } })
}

/// Applies a note, and returns whether it had an effect.
fn apply(store: &RedisStore, note: Value) -> bool {
    store.note_job(&key(), &serde_json::from_value(note).expect("a note"), WITHIN).expect("the server answers")
}

/// Applies a note, and runs `rival` between its read and its write. Returns whether it had an effect, and its number of writes.
fn race(server: &Server, note: Value, rival: impl FnOnce(&RedisStore)) -> (bool, usize) {
    let near = open(&server.url());
    // The server learns the script, so that the proxy sees each request once.
    near.record(&key()).expect("the server answers");
    let proxy = Proxy::to(server);
    let far = open(&proxy.url());
    proxy.inject("look", Fault::Late(DELAY));
    let has_effect = thread::scope(|scope| {
        let slow = scope.spawn(|| apply(&far, note));
        wait_for("the read", || proxy.fault_occurred());
        rival(&near);
        slow.join().expect("it does not panic")
    });
    (has_effect, proxy.seen("set"))
}

fn field(server: &Server, name: &str) -> String {
    server.try_ask(&["HGET", "dlock:{k}:record", name]).expect("the record has the field")
}

#[test(quick(redis), calm)]
fn a_note_that_loses_a_race_is_applied_to_the_result_of_the_winner() {
    if !has(REDIS) {
        return;
    }
    let server = Server::start(REDIS, &[]);
    assert_eq!(race(&server, mark("slow", 1), |rival| assert!(apply(rival, mark("fast", 1)))), (true, 2));
    assert_eq!(field(&server, "marks"), r#"[{"name":"fast","rank":"1"},{"name":"slow","rank":"1"}]"#);
    // Of two clients with the same mark, only one has an effect.
    assert_eq!(race(&server, mark("slow", 2), |rival| assert!(apply(rival, mark("slow", 2)))), (false, 2));
    assert_eq!(race(&server, dismissal(1), |rival| assert!(apply(rival, dismissal(2)))), (false, 2));
    assert_eq!(field(&server, "dismissed"), r#"{"history":[],"until":2}"#);
    // Each of the four effects has raised the ticket.
    assert_eq!(field(&server, "last_ticket"), "4");
}

#[test(quick(redis), calm)]
fn a_note_loses_no_race_to_a_heartbeat_a_waiter_or_a_hand_over() {
    if !has(REDIS) {
        return;
    }
    let server = Server::start(REDIS, &[]);
    let request =
        |number| AcquireRequest { wait_mode: WaitMode::Attended, ..ask::ask(LeaseId::new([number; 16]), WITHIN) };
    let (holder, waiter) = (request(1), request(2));
    let use_key = |store: &RedisStore| {
        store.request(&key(), &holder, WITHIN).expect("the server answers");
        store.request(&key(), &waiter, WITHIN).expect("the server answers");
        store.extend(&key(), holder.level, WITHIN, WITHIN).expect("the server answers");
        store.release(Cx::within(WITHIN), &key(), holder.level, None).expect("the server answers");
        store.request(&key(), &waiter, WITHIN).expect("the server answers");
    };
    assert_eq!(race(&server, mark("slow", 1), use_key), (true, 1));
    assert_eq!(field(&server, "grants"), "2");
}
