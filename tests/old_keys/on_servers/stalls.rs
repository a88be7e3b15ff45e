//! A client stalls for so long that its key is used and deleted meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::Signal;

use super::relayed;
use crate::old_keys::{await_unused, prune};
use crate::support::relay::Verdict;
use crate::support::{Running, Store, wait_for};

fn delete(store: &Store) {
    await_unused(store, "k");
    prune(store, "k", &["--yes"]).is(0, "deleted 1 key, and spared 0\n", "");
}

#[test(all(nats, etcd))]
fn a_record_that_is_created_late_gives_no_lower_token(store: &Store) {
    let flags = Arc::new([(); 3].map(|()| AtomicBool::new(false)));
    let shared = Arc::clone(&flags);
    let (behind, _relay) = relayed(store, move || {
        let flags = Arc::clone(&shared);
        let requests = move |request: &mut [u8]| {
            let [is_held_back, may_arrive, has_arrived] = &*flags;
            if String::from_utf8_lossy(request).contains("\"holders\"") && !is_held_back.swap(true, Ordering::SeqCst) {
                wait_for("the deletion", || may_arrive.load(Ordering::SeqCst));
            } else if is_held_back.load(Ordering::SeqCst) {
                wait_for("the late record", || has_arrived.load(Ordering::SeqCst));
            }
            Verdict::Forward
        };
        [Box::new(requests), Box::new(|_| Verdict::Forward)]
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
