//! The timing of leases: slow replies must not shift the end of a lease, and neither must a leader with a wrong clock.

use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dlock::model::{Decision, Timestamp};
use dlock::store::{Cx, Store as _};

use super::ledger;
use super::races::replace_leader;
use crate::support::calls::Calls as _;
use crate::support::nats::proxy::Proxy;
use crate::support::nats::{Cluster, NATS_2_9, Server, on_both, shared_cluster, shared_server, usual_nats};
use crate::support::race::{WITHIN, ask, key};
use crate::support::{Store, has, wait_for};

/// Returns the time of this machine, which the servers use as well.
fn now() -> Timestamp {
    Timestamp::default().after(SystemTime::now().duration_since(UNIX_EPOCH).expect("the time is after 1970"))
}

#[test(ci(nats), calm)]
fn a_lease_starts_between_request_and_reply_even_with_slow_replies() {
    on_both(|program| {
        const DELAY: Duration = Duration::from_millis(300);
        const TTL: Duration = Duration::from_secs(10);
        let store = Store::on_nats(program);
        store.run(&["setup"]).store_id();
        let proxy = Proxy::to(&shared_server(program).host);
        let (near, far) = (ledger(store.url()), ledger(&proxy.url(store.url())));
        proxy.delay(DELAY);
        let (first, second) = (ask(1, TTL), ask(2, TTL));
        for round in 0..3 {
            let asked = now();
            let answer = far.request(&key(), &first, WITHIN).expect("the server answers");
            let answered = now();
            assert!(matches!(answer, Decision::Granted { .. }), "{answer:?}");
            let until = |record: dlock::model::Record| record.holders[0].ends_at().expect("it ends");
            let first_end = until(near.record(&key()).expect("the server answers").expect("a record"));
            assert!(first_end >= asked.after(TTL), "round {round}: others may take it before its holder stops");
            assert!(first_end <= answered.after(TTL), "round {round}");
            // A client that learns of the lease late must not consider it expired.
            assert!(matches!(far.request(&key(), &second, WITHIN), Ok(Decision::Busy { .. })));
            near.release(Cx::within(WITHIN), &key(), first.level, None).expect("the server answers");
        }
        // The end of a lease that expires during a request is judged by the server's time, not by the arrival of the
        // reply.
        let short = ask(3, Duration::from_millis(500));
        near.request(&key(), &short, WITHIN).expect("the server answers");
        let end =
            near.record(&key()).expect("the server answers").expect("a record").holders[0].ends_at().expect("it ends");
        while !matches!(far.request(&key(), &second, WITHIN).expect("the server answers"), Decision::Granted { .. }) {}
        assert!(now() >= end);
    });
}

#[test(ci(nats), calm)]
fn a_leader_with_a_wrong_clock_ends_no_lease_and_fences_still_rise() {
    const TTL: Duration = Duration::from_millis(800);
    if !has(usual_nats()) {
        return;
    }
    let store = Store::on_nats_cluster(shared_cluster(usual_nats()));
    store.run(&["setup"]).store_id();
    let year_after = |seconds| -> u32 {
        let time = humantime::format_rfc3339_seconds(SystemTime::now() + Duration::from_secs(seconds));
        time.to_string()[..4].parse().expect("a year")
    };
    wait_for("a year that outlasts the test", || year_after(0) == year_after(50));
    let year = year_after(0);
    // An old server tells its time only in the timestamps of messages.
    let field = if usual_nats() == NATS_2_9 { "time" } else { "ts" };
    let mut fence = None;
    for other in [year + 1, year - 1] {
        // The proxy simulates a new leader whose clock is a year off.
        let proxy = Proxy::to(&shared_cluster(usual_nats()).hosts()[0]);
        proxy.rewrite(&format!("\"{field}\":\"{year}-"), &format!("\"{field}\":\"{other}-"));
        proxy.rewrite("\"leader\":\"n-", "\"leader\":\"x-");
        let url = format!("{}&replicas=3", proxy.url(store.url()).replace("&replicas=3", ""));
        let (right, wrong) = (ledger(store.url()), ledger(&url));
        for (one, two) in [(&right, &wrong), (&wrong, &right)] {
            let (first, second) = (ask(1, TTL), ask(2, TTL));
            let mut granted = |answer| match answer {
                Ok(Decision::Granted { grant, .. }) => {
                    assert_rule!(fence < Some(grant.fence), "{fence:?} {grant:?}");
                    fence = Some(grant.fence);
                }
                other => panic!("{other:?}"),
            };
            granted(one.request(&key(), &first, WITHIN));
            let asked = SystemTime::now();
            assert!(matches!(two.request(&key(), &second, WITHIN), Ok(Decision::Busy { .. })), "it is held");
            assert!(
                one.extend(&key(), first.level, TTL, WITHIN)
                    .is_ok_and(|renewed| format!("{renewed:?}").contains("Until"))
            );
            // A lease that is no longer renewed lasts for at most one additional TTL after the clock has changed.
            let answer = loop {
                match two.request(&key(), &second, WITHIN) {
                    Ok(Decision::Busy { .. }) => thread::sleep(Duration::from_millis(20)),
                    answer => break answer,
                }
            };
            let held = asked.elapsed().expect("the clock does not go back");
            assert!(held >= TTL, "{held:?}");
            assert_shorter!(held, TTL * 2 + Duration::from_secs(1));
            granted(answer);
            two.release(Cx::within(WITHIN), &key(), second.level, None).expect("the server answers");
        }
    }
}

/// Checks that `disturb` changes the end of no pause and of no minimum hold time.
fn check_recorded_ends(mut store: Store, disturb: fn(&mut Store)) {
    store.run(&["run", "old", "--", "true"]).is(0, "", "");
    store.bucket().await_copies();
    store.run(&["run", "cooling", "--min-hold", "3s", "--", "true"]).is(0, "", "");
    for (pattern, span) in [("long", "1h"), ("old", "3s"), ("new*", "3s")] {
        store.run(&["pause", pattern, "--for", span]).is(0, "", "");
    }
    let end = now().after(Duration::from_secs(3));
    wait_for("the recorded ends", || now() > end);
    disturb(&mut store);
    let run = |key| store.run(&["run", "-n", "--store-timeout", "30", key, "--", "true"]);
    for key in ["old", "new", "cooling"] {
        run(key).is(0, "", "");
    }
    run("long").says(75, &["paused"]);
}

#[test(all(nats))]
fn a_pause_and_a_minimum_hold_keep_their_ends_through_a_restart() {
    on_both(|program| {
        check_recorded_ends(Store::on_own_nats(Server::start(program, "")), |store| {
            store.nats_mut()[0].kill();
            store.nats_mut()[0].start_again();
        });
    });
}

#[test(all(nats), calm)]
fn a_pause_and_a_minimum_hold_keep_their_ends_under_a_new_leader() {
    on_both(|program| {
        check_recorded_ends(Store::on_own_nats_cluster(Cluster::start(program)), |store| {
            replace_leader(store.bucket(), &store.bucket().leader());
        });
    });
}
