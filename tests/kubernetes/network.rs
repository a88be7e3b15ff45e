//! Faults between dlock and the API server.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use super::{await_renewal, run_at};
use crate::support::journal::Journal;
use crate::support::kubernetes::proxy::{Fate, Proxy};
use crate::support::kubernetes::{Server, is_installed, on_a_share};
use crate::support::{Store, finish};

const FAULTS: [Fate; 7] = [
    Fate::LoseReply,
    Fate::Refuse(409),
    Fate::Refuse(429),
    Fate::Refuse(500),
    Fate::Refuse(503),
    Fate::Replace(500),
    Fate::Replace(503),
];

fn is_write(method: &str) -> bool {
    ["POST", "PUT"].contains(&method)
}

/// Returns a script that takes this many seconds in its first run, and no time afterwards.
fn first_stays(store: &Store, seconds: u32) -> String {
    format!(
        "! mkdir '{}' 2>/dev/null || sleep {seconds}",
        tempfile::tempdir_in(&store.dir).expect("a directory").keep().join("first").display()
    )
}

/// Runs `count` commands under `k` at once. Checks that each runs once and alone, and that the key is free afterwards.
fn all_run(store: &Store, url: &str, count: usize, options: &[&str], body: &str) {
    let journal = Journal::new(store);
    thread::scope(|scope| {
        for number in 0..count {
            let script = journal.visit(&number.to_string(), body);
            let args = [&["run", "-S", url, "k"], options, &["--", "sh", "-c", &script]].concat();
            let mut dlock = store.dlock(&args);
            scope.spawn(move || finish(&mut dlock).is(0, "", ""));
        }
    });
    assert_eq!((journal.entered().len(), journal.most_at_once()), (count, 1));
    assert!(journal.fences().is_sorted_by(|earlier, later| earlier < later));
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
}

#[test]
fn a_failed_write_neither_loses_nor_doubles_a_lease() {
    on_a_share(|store| {
        // The first write of a run acquires the key, and the second one releases it.
        for (fault, failing) in FAULTS.into_iter().flat_map(|fault| [(fault, 1), (fault, 2)]) {
            store.kubernetes().clear();
            let mut writes = 0;
            let proxy = Proxy::before(store, move |method| {
                writes += usize::from(is_write(method));
                if is_write(method) && writes == failing { fault } else { Fate::Forward }
            });
            run_at(store, &proxy.url).is(0, "", "");
            let record = store.kubernetes().leases()[0]["metadata"]["annotations"]["dlock/record"].to_string();
            assert!(record.contains(r#"\"holders\":[]"#) && record.contains(r#"\"grants\":1,"#), "{fault:?}: {record}");
        }
    });
}

#[test]
fn a_missing_page_of_a_proxy_is_not_taken_for_a_free_key() {
    on_a_share(|store| {
        let proxy = Proxy::before(store, |_| Fate::Refuse(404));
        store.run(&["status", "-S", &proxy.url, "k"]).says(78, &["status 404"]);
    });
}

#[test]
#[ignore = "it takes long"]
fn a_hundred_runs_at_once_all_run() {
    on_a_share(|store| all_run(store, store.url(), 100, &[], ":"));
}

#[test]
#[ignore = "it takes long"]
fn clients_take_turns_while_every_third_write_fails() {
    on_a_share(|store| {
        for fault in FAULTS {
            let mut writes = 0;
            let proxy = Proxy::before(store, move |method| {
                writes += usize::from(is_write(method));
                if is_write(method) && writes % 3 == 0 { fault } else { Fate::Forward }
            });
            all_run(store, &proxy.url, 8, &["--ttl", "10"], &first_stays(store, 8));
        }
    });
}

#[test]
#[ignore = "it takes long"]
fn clients_take_turns_with_a_delay_of_100_ms() {
    on_a_share(|store| {
        let proxy = Proxy::before(store, |_| Fate::Delay(Duration::from_millis(100)));
        all_run(store, &proxy.url, 21, &[], &first_stays(store, 30));
    });
}

#[test]
#[ignore = "it takes long"]
fn twenty_waiters_do_not_starve_a_holder_at_one_write_a_second() {
    on_a_share(|store| {
        let mut last: Option<Instant> = None;
        let proxy = Proxy::before(store, move |method| {
            if is_write(method) && last.is_some_and(|last| last.elapsed() < Duration::from_secs(1)) {
                return Fate::Refuse(429);
            }
            last = is_write(method).then(Instant::now).or(last);
            Fate::Forward
        });
        all_run(store, &proxy.url, 21, &["--store-timeout", "2m"], &first_stays(store, 60));
    });
}

#[test]
#[ignore = "it takes long"]
fn a_run_survives_a_restart_of_the_server_and_ends_in_time_without_one() {
    if !is_installed() {
        return;
    }
    let mut server = Server::start();
    let store = Store::on_kubernetes(&server);
    let holder = store.holding("k", &["--ttl", "90"], "echo ready; cat");
    let waiter = store.waiting("k", &["--store-timeout", "60"], "echo next");
    server.kill();
    server.start_again();
    await_renewal(&store);
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "next\n", "");
    let tree = store.holding_tree(&["--ttl", "3", "-k", "0.5"]);
    server.kill();
    let end = SystemTime::now() + Duration::from_secs(3);
    assert!(tree.await_set_end(&store) < end);
    tree.dlock.finish().says(76, &["lost 'k'"]);
}
