//! A client stalls for so long that its key is used and deleted meanwhile.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use super::{behind_relay, relayed};
use crate::old_keys::{await_unused, prune};
use crate::support::relay::{Pair, Verdict, pump};
use crate::support::{Running, Store, wait_for};

fn delete(store: &Store) {
    await_unused(store, "k");
    prune(store, "k", &["--yes"]).is(0, "deleted 1 key, and spared 0\n", "");
}

#[test(all(nats, etcd))]
fn a_record_that_is_created_late_gives_no_lower_token(store: &Store) {
    let flags = Arc::new([(); 3].map(|()| AtomicBool::new(false)));
    let shared = Arc::clone(&flags);
    let (behind, _relay) = behind_relay(store, move |Pair { client, server }| {
        let flags = Arc::clone(&shared);
        let mut to_server = server.try_clone().expect("a socket");
        let requests = move |request: &mut [u8]| {
            let [is_held_back, may_arrive, has_arrived] = &*flags;
            if String::from_utf8_lossy(request).contains("\"holders\"") && !is_held_back.swap(true, Ordering::SeqCst) {
                wait_for("the deletion", || may_arrive.load(Ordering::SeqCst));
                // The client has closed this connection. etcd would drop the request if it noticed that too early.
                to_server.write_all(request).expect("the server listens");
                wait_for("the late record", || has_arrived.load(Ordering::SeqCst));
                return Verdict::Close;
            }
            if is_held_back.load(Ordering::SeqCst) {
                wait_for("the late record", || has_arrived.load(Ordering::SeqCst));
            }
            Verdict::Forward
        };
        pump((&client, &server), requests);
        pump((&server, &client), |_| Verdict::Forward);
    });
    let [is_held_back, may_arrive, has_arrived] = &*flags;
    let args =
        ["run", "-q", "--store-timeout", "60", "--ttl", "5m", "k", "--", "sh", "-c", "echo $DLOCK_FENCE; exit 3"];
    let late = Running::start(&mut behind.dlock(&args));
    wait_for("the request", || is_held_back.load(Ordering::SeqCst));
    let first = store.run(&args);
    delete(store);
    may_arrive.store(true, Ordering::SeqCst);
    wait_for("the late record", || store.keeps("k"));
    has_arrived.store(true, Ordering::SeqCst);
    let second = late.finish();
    assert!(second.status.code() == Some(3) && first.stdout < second.stdout, "{first:#?}, then {second:#?}");
}

#[test(all(nats, etcd))]
fn the_processes_of_an_owner_share_one_token_although_its_reply_is_late(store: &Store) {
    let flags = Arc::new([(); 3].map(|()| AtomicBool::new(false)));
    let shared = Arc::clone(&flags);
    let (behind, _relay) = relayed(store, move || {
        let of_requests = Arc::clone(&shared);
        let of_replies = Arc::clone(&shared);
        let requests = move |request: &mut [u8]| {
            of_requests[0].fetch_or(String::from_utf8_lossy(request).contains("\"holders\""), Ordering::SeqCst);
            Verdict::Forward
        };
        let replies = move |_: &mut [u8]| {
            let [has_written, is_back, is_stored] = &*of_replies;
            if !has_written.load(Ordering::SeqCst) || is_back.load(Ordering::SeqCst) {
                return Verdict::Forward;
            }
            // etcd would drop the request if its connection ended too early.
            wait_for("the record", || is_stored.load(Ordering::SeqCst));
            Verdict::Close
        };
        [Box::new(requests), Box::new(replies)]
    });
    let args = ["acquire", "-q", "--json", "--store-timeout", "60", "--owner", "me", "--ttl", "5m", "k"];
    let late = Running::start(&mut behind.dlock(&args));
    wait_for("the record", || store.keeps("k"));
    flags[2].store(true, Ordering::SeqCst);
    let first = store.run(&args);
    // Only a token of this age is replaced.
    thread::sleep(Duration::from_secs(11));
    flags[1].store(true, Ordering::SeqCst);
    let fences = [first, late.finish()].map(|done| {
        serde_json::from_str::<Value>(&done.stdout).unwrap_or_else(|_| panic!("{done:#?}"))["fence"].take()
    });
    assert!(!fences[0].is_null() && fences[0] == fences[1], "{fences:?}");
}

#[test(all(nfs, seaweedfs))]
fn a_waiter_that_was_stopped_does_not_write_a_deleted_record_back(store: &Store) {
    assert!(store.run(&["acquire", "k", "--owner", "me", "--ttl", "1h"]).status.success());
    let waiter = Running::start(&mut store.dlock(&["wait", "k", "-w", "50", "--store-timeout", "60"]));
    let queued = store.waiting("k", &["-q", "--store-timeout", "60"], "true");
    waiter.freeze();
    queued.freeze();
    store.run(&["release", "k", "--owner", "me"]).is(0, "", "");
    delete(store);
    for client in [waiter, queued] {
        client.signal(Signal::SIGCONT);
        client.finish().is(0, "", "");
    }
    store.run(&["status"]).is(1, "", "");
}
