//! Network faults between PostgreSQL and the holders and waiters: lost or delayed data, and an unreachable server.

use std::thread;
use std::time::{Duration, Instant};

use dlock::model::{Decision, Key, LeaseId};
use dlock::store::{Cx, PostgresAddress, PostgresBackend, Store as _};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{BOUNDED, lease_end};
use crate::support::calls::Calls as _;
use crate::support::commit_proxy::{Fault, Proxy};
use crate::support::postgres::{Server, has_postgres, shared_server};
use crate::support::{Running, Store, ask, wait_for};

/// Returns a store, a proxy in front of its server, and the same store behind the proxy.
fn behind() -> (Store, Proxy, Store) {
    let near = Store::on_postgres();
    let proxy = Proxy::to(shared_server());
    let far = Store::new().at_url(&format!("{}?prefix={}", proxy.url(), near.prefix_of_tables()));
    (near, proxy, far)
}

#[test(all(postgres), alone)]
fn a_client_that_stalls_in_a_transaction_blocks_others_for_at_most_a_second() {
    if !has_postgres() {
        return;
    }
    let (near, proxy, far) = behind();
    near.run(&["run", "k", "--", "true"]).is(0, "", "");
    proxy.inject(0, Fault::HeldUp);
    // This client has locked the key's row, and its commit is held back.
    let late = Running::start(&mut far.dlock(&["run", "k", "--", "true"]));
    wait_for("a commit", || proxy.fault_occurred());
    let start = Instant::now();
    near.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert_within!(start, Duration::from_millis(1300));
    late.finish().is(0, "", "");
}

#[test(all(postgres), calm)]
fn a_holder_connects_again_after_one_timeout_if_all_its_connections_have_fallen_silent() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&[]));
    let mut holder = store.holding("k", &["--ttl", "15"], "echo ready; cat");
    let sessions = "FROM pg_stat_activity WHERE application_name = 'dlock'";
    let are_at_rest = format!("SELECT count(*) = 2 AND max(state_change) < now() - interval '0.3s' {sessions}");
    wait_for("the watch", || store.sql(&are_at_rest) == "t");
    let processes = store.sql(&format!("SELECT pid {sessions}"));
    for pid in processes.lines() {
        kill(Pid::from_raw(pid.parse().expect("a number")), Signal::SIGSTOP).expect("it runs");
    }
    let before = lease_end(&store);
    wait_for("a renewal", || holder.has_ended() || lease_end(&store) > before);
    store.postgres().thaw();
    holder.finish().is(0, "", "");
}

#[test(ci(postgres), calm)]
fn a_grant_to_a_client_that_gave_up_is_taken_back() {
    if !has_postgres() {
        return;
    }
    let server = Server::start(&[]);
    let store = Store::on_own_postgres(server);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let proxy = Proxy::to(store.postgres());
    let address = PostgresAddress::parse(&proxy.url(), "/".as_ref()).expect("a URL");
    let far = PostgresBackend::new(&address, true, Duration::from_secs(5));
    let (key, lease) = (Key::parse("k").expect("a key"), LeaseId::new([7; 16]));
    let ask = ask::ask(lease, Duration::from_secs(1000));
    far.clock(Cx::default()).expect("the server answers");
    // Freeze the server just before the commit reaches it. The commit and the messages after it arrive when the server
    // resumes.
    proxy.inject(0, Fault::HeldUp);
    thread::scope(|scope| {
        scope.spawn(|| {
            wait_for("a commit", || proxy.fault_occurred());
            store.postgres().freeze();
            proxy.let_go();
        });
        let within = Duration::from_millis(250);
        assert!(far.request(&key, &ask, within).is_err_and(|error| error.maybe_done));
        assert!(far.release(Cx::within(within), &key, lease, None).is_err());
        store.postgres().thaw();
    });
    wait_for("the grant to be taken back", || {
        let record = store.sql("SELECT record->'counters'->>'grants', json_array_length(record->'holders') FROM TABLE");
        record == "2|0"
    });
    assert!(matches!(far.request(&key, &ask, Duration::from_secs(5)), Ok(Decision::Granted { .. })));
}

#[test(ci(postgres), calm)]
fn a_network_failure_longer_than_a_lease_ends_the_command_before_the_lease() {
    if !has_postgres() {
        return;
    }
    let (near, proxy, far) = behind();
    let tree = far.holding_tree(&["--ttl", "3", "-k", "0.5"]);
    let waiter = near.waiting("k", &BOUNDED, &format!("{}; echo in", far.alone()));
    proxy.drop_all();
    let end = lease_end(&near);
    let ended = tree.await_set_end(&far);
    assert!(ended < lease_end(&near).max(end), "the tree ends before the lease");
    waiter.finish().is(0, "in\n", "");
    tree.dlock
        .finish()
        .without_kill_warning()
        .says(76, &["lost 'k'", "was not renewed for", "postgres at", "stopping the command"]);
}
