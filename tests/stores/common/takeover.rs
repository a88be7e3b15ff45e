//! A server that is frozen, replaced behind its address, and then answers the requests that it has got before.

use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::support::fake::Fake;
use crate::support::redis::{PORT, REDIS, Server};
use crate::support::relay::{Verdict, pump};
use crate::support::{Running, Store, has, wait_for};

/// A master and its replica behind one address.
struct Pair {
    master: Server,
    replica: Server,
    state: Arc<State>,
    store: Store,
    _balancer: Fake,
}

#[derive(Default)]
struct State {
    has_switched: AtomicBool,
    drops_replies: AtomicBool,
}

impl Pair {
    fn start() -> Option<Self> {
        let master = has(REDIS).then(|| Server::start(REDIS, &["--repl-diskless-sync-delay", "0"]))?;
        let replica = Server::start(REDIS, &["--replicaof", &master.host, &PORT.to_string()]);
        let (hosts, state) = ([master.host.clone(), replica.host.clone()], Arc::<State>::default());
        let shared = Arc::clone(&state);
        let balancer = Fake::new(move |client| {
            let host = &hosts[usize::from(shared.has_switched.load(Ordering::Relaxed))];
            let server = TcpStream::connect((&**host, PORT)).expect("it runs");
            let state = Arc::clone(&shared);
            let pass = move || !state.drops_replies.load(Ordering::Relaxed);
            pump((&client, &server), |_| Verdict::Forward);
            pump((&server, &client), move |_| if pass() { Verdict::Forward } else { Verdict::Discard });
        });
        Some(Self { master, replica, state, store: Store::new().at(&balancer.url()), _balancer: balancer })
    }

    /// Starts a job with this `ttl`, and waits until the replica has its lease.
    fn job(&self, ttl: &str) -> Running {
        wait_for("the replica", || self.master.try_ask(&["WAIT", "1", "100"]) == Ok(1));
        let job = self.store.holding("k", &["--ttl", ttl, "-k", "1", "--once-per", "1h"], "echo ready; cat");
        wait_for("the copy of the lease", || !self.replica.record("k").is_empty());
        job
    }

    fn promote(&self) {
        self.replica.ask(&["REPLICAOF", "NO", "ONE"]);
        self.state.has_switched.store(true, Ordering::Relaxed);
    }

    #[track_caller]
    fn has_success(&self) {
        self.store.run(&["run", "-n", "--once-per", "1h", "k", "--", "echo", "again"]).says(75, &["has succeeded"]);
    }
}

#[test(ci(redis), calm)]
fn a_late_answer_does_not_lead_a_holder_back_to_the_former_master() {
    let Some(pair) = Pair::start() else { return };
    let job = pair.job("15");
    let granted = pair.replica.record("k");
    // The heartbeat has its connection by then.
    wait_for("a renewal", || pair.replica.record("k") != granted);
    pair.master.freeze();
    pair.promote();
    let renewed = pair.replica.record("k");
    wait_for("a renewal on the new master", || pair.replica.record("k") != renewed);
    pair.master.thaw();
    wait_for("the renewal on the former master", || pair.master.record("k") != renewed);
    job.finish().is(0, "", "");
    pair.has_success();
}

#[test(ci(redis), calm)]
fn a_success_that_a_former_master_answers_late_is_repeated() {
    let Some(pair) = Pair::start() else { return };
    let mut job = pair.job("15");
    pair.master.freeze();
    job.close_stdin();
    let ended = Instant::now();
    wait_for("more time than a slow store may take", || ended.elapsed() > Duration::from_millis(4500));
    pair.promote();
    pair.master.thaw();
    job.finish().is(0, "", "");
    pair.has_success();
}

#[test(ci(redis), calm)]
fn a_success_is_tried_for_as_long_as_a_renewal_without_an_answer_may_last() {
    let Some(pair) = Pair::start() else { return };
    let mut job = pair.job("12");
    let (granted, at) = (pair.master.record("k"), Instant::now());
    pair.state.drops_replies.store(true, Ordering::Relaxed);
    wait_for("a renewal", || pair.master.record("k") != granted);
    job.close_stdin();
    wait_for("the end of the lease without that renewal", || at.elapsed() > Duration::from_millis(12_300));
    pair.state.drops_replies.store(false, Ordering::Relaxed);
    job.finish().is(0, "", "");
    pair.has_success();
}
