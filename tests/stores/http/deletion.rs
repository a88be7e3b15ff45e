//! A user deletes the object of a key.

use nix::sys::signal::Signal;

use super::start_runs;
use crate::support::http_proxy::{Fate, Kind, Proxy};
use crate::support::journal::Journal;
use crate::support::{Store, wait_for};

#[test(ci(kubernetes, s3))]
fn a_holder_stops_before_a_waiter_starts(store: &Store) {
    delete_under_a_waiter(store, Fate::Forward);
}

#[cfg(feature = "kubernetes")]
#[test(ci(kubernetes))]
fn a_waiter_on_kubernetes_whose_watch_is_silent_creates_the_lease_again() {
    crate::support::kubernetes::on_a_share(|store| {
        delete_under_a_waiter(store, Fate::Delay(std::time::Duration::from_secs(30)));
    });
}

fn delete_under_a_waiter(store: &Store, watch: Fate) {
    // The waiter's first write joins the queue. The server refuses its first attempt to create the record again.
    let (journal, mut writes) = (Journal::new(store), 0);
    let proxy = Proxy::before(store, move |kind| {
        writes += usize::from(kind == Kind::Write);
        match kind {
            Kind::Write if writes == 2 => Fate::Refuse(503),
            Kind::Watch => watch,
            _ => Fate::Forward,
        }
    });
    let script = journal.visit("first", "trap 'echo stopping' TERM; echo ready; until read -r line; do :; done");
    let mut holder = store.holding("k", &["--ttl", "10m", "-k", "60"], &script);
    // A client that does not know of the deletion yet must see the key as taken, too.
    holder.freeze();
    let waiter = start_runs(store, &proxy.url, &journal, 1, &[], ":").remove(0);
    wait_for("the waiter to follow the record", || {
        matches!(proxy.requests()[..], [.., Kind::Watch] | [.., Kind::Write, Kind::Read, Kind::Read, Kind::Read, _])
            || proxy.requests().len() > 12
    });
    store.delete_http_record("k");
    wait_for("the record to be back", || store.keeps("k"));
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k'"]);
    holder.signal(Signal::SIGCONT);
    holder.await_line("stopping");
    holder.write_line("end");
    holder.finish().says(76, &["'k'"]);
    waiter.finish().is(0, "", "");
    assert_eq!((journal.entered().len(), journal.most_at_once()), (2, 1));
    assert!(journal.fences().is_sorted_by(|earlier, later| earlier < later));
}

#[test(ci(kubernetes, s3))]
fn a_holder_that_comes_back_leaves_the_new_holder_alone(store: &Store) {
    let mut old = store.holding("k", &["--ttl", "10m"], "echo ready; exec cat");
    old.freeze();
    store.delete_http_record("k");
    let new = store.hold("k");
    old.signal(Signal::SIGCONT);
    wait_for("the old holder to end", || old.has_ended());
    old.finish().says(76, &["no longer has this lease"]);
    assert_eq!(store.status("k")["holders"][0]["pid"], new.pid().as_raw());
    new.finish().is(0, "", "");
}

#[test(ci(kubernetes, s3))]
fn fences_rise_across_deletions_within_a_second(store: &Store) {
    let journal = Journal::new(store);
    for _ in 0..8 {
        start_runs(store, store.url(), &journal, 1, &[], ":").remove(0).finish().is(0, "", "");
        store.delete_http_record("k");
    }
    assert!(journal.fences().is_sorted_by(|earlier, later| earlier < later), "{:?}", journal.fences());
}
