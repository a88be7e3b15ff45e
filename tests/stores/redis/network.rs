//! Network faults between Redis and the holders and waiters: lost, delayed or incomplete data, and an unreachable
//! server.

use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP, SIGTERM};
use socket2::{Domain, SockAddr, Socket, Type};

use super::{BOUNDED, await_beat, lease_end};
use crate::support::journal::Journal;
use crate::support::proxy::{Fault, Proxy};
use crate::support::redis::{PORT, REDIS, new_host, on_a_server, on_both};
use crate::support::{Running, Store, wait_for};

/// Returns a proxy in front of a store's server, and the same store behind the proxy.
fn behind(near: &Store) -> (Proxy, Store) {
    let proxy = Proxy::to(near.server());
    let far = Store::new().at(&proxy.url());
    (proxy, far)
}

#[test(all(redis), calm)]
fn an_unreachable_server_is_reported_in_time_and_no_command_starts() {
    const PATIENCE: Duration = Duration::from_secs(1);
    let (nobody, silent, lossy) = (new_host(), new_host(), new_host());
    let _silent = TcpListener::bind((&*silent, PORT)).expect("the address is unused");
    // A listener with a full queue drops new connections, as a firewall does.
    let full = Socket::new(Domain::IPV4, Type::STREAM, None).expect("there are sockets");
    let address: std::net::SocketAddr = format!("{lossy}:{PORT}").parse().expect("an address");
    full.bind(&SockAddr::from(address)).and_then(|()| full.listen(0)).expect("the address is unused");
    let _fill = std::net::TcpStream::connect(address).expect("there is room for one");

    let mut runs = Vec::new();
    for (host, cause) in [(nobody, "connection refused"), (silent, "did not answer"), (lossy, "")] {
        let store = Store::new().at(&format!("redis://{host}:{PORT}"));
        for options in [&[][..], &["-n"], &["-w", "0.2"], &["-w", "9"]] {
            let mut args = vec!["--store-timeout", "1", "run", "k"];
            args.extend(options);
            args.extend(["--", "echo", "started"]);
            runs.push((Instant::now(), Running::start(&mut store.dlock(&args)), host.clone(), cause));
        }
    }
    for (start, mut run, host, cause) in runs {
        assert_eq!(run.read_line(), None, "nothing was started");
        let took = start.elapsed();
        run.finish().says(69, &[&format!("redis at {host}:{PORT}"), cause, "check the store with 'dlock doctor'"]);
        assert!(took >= PATIENCE, "{took:?}");
        assert_shorter!(took, PATIENCE * 2);
    }
}

/// Runs a command through a proxy with a fault in one reply.
fn check_with_fault(near: &Store, operation: &str, fault: Fault) {
    let (proxy, far) = behind(near);
    let case = format!("{operation} {fault:?}");
    let key = case.replace(' ', "-");
    let script = "echo ready; echo $DLOCK_FENCE; cat >/dev/null; exit 7";
    proxy.inject(operation, fault);
    // The command must start. A client must not be locked out by its own earlier attempt.
    let mut run = far.holding(&key, &["-n", "--ttl", "2"], script);
    let fence: u64 = run.read_line().and_then(|line| line.parse().ok()).expect("the fence");
    let beats = proxy.seen("renew");
    wait_for("renewals", || proxy.seen("renew") >= beats + 3);
    let done = run.finish();
    assert_eq!((done.status.code(), &*done.stderr), (Some(7), ""), "{case}: {done:#?}");
    assert!(proxy.fault_occurred(), "{case}");
    let record = near.server().record(&key);
    assert_eq!((&*record["fence"], &*record["grants"]), (&*(fence + 1).to_string(), "1"), "{case}");
    assert_eq!(near.status(&key)["held"], false, "{case}");
}

#[test(all(redis), calm)]
fn leases_that_were_renewed_while_others_were_acquired_do_not_stop_the_command() {
    on_a_server(REDIS, |near| {
        let (proxy, far) = behind(near);
        let late = Duration::from_millis(400);
        (0..6).for_each(|_| proxy.inject("acquire", Fault::Late(late)));
        // All replies together take longer than a lease lasts.
        let also = ["--also", "b", "--also", "c", "--also", "d", "--also", "e", "--also", "f"];
        far.run(&[&["run", "--ttl", "2s", "a"][..], &also, &["--", "echo", "in"]].concat()).is(0, "in\n", "");
        assert!(proxy.fault_occurred());
    });
}

#[test(all(redis), calm)]
fn a_build_with_a_further_key_does_not_count_if_it_is_cancelled_just_before_its_start() {
    on_a_server(REDIS, |near| {
        let (proxy, far) = behind(near);
        // The third request confirms the number.
        for delay in [0, 0, 400] {
            proxy.inject("acquire", Fault::Late(Duration::from_millis(delay)));
        }
        let build = Running::start(&mut far.dlock(&["run", "k", "--also=z", "--sequence=9", "--", "echo", "in"]));
        wait_for("the confirmation", || proxy.fault_occurred());
        build.signal(SIGTERM);
        build.finish().died_of(SIGTERM);
        near.run(&["run", "-n", "k", "--sequence=8", "--", "true"]).is(0, "", "");
    });
}

#[test(ci(redis), calm)]
fn a_request_with_a_lost_late_or_torn_reply_is_repeated_without_side_effects() {
    on_both(|near| {
        thread::scope(|scope| {
            for operation in ["acquire", "renew", "release"] {
                for fault in [Fault::Swallowed, Fault::Torn, Fault::Late(Duration::from_millis(250))] {
                    scope.spawn(move || check_with_fault(near, operation, fault));
                }
            }
        });
    });
}

#[test(ci(redis), calm)]
fn a_grant_that_arrives_after_its_lease_starts_no_command() {
    on_both(|near| {
        let (proxy, far) = behind(near);
        let journal = Journal::new(near);
        // In this time another client can get the key after the end of the lease.
        proxy.inject("acquire", Fault::Late(Duration::from_millis(1500)));
        let late = ["run", "-w", "40", "k", "--ttl", "0.5", "-k", "0.05", "--", "sh", "-c", &journal.stay("late")];
        let mut late = Running::start(&mut far.dlock(&late));
        wait_for("the grant", || proxy.fault_occurred());
        let other =
            Running::start(&mut near.dlock(&["run", "-w", "40", "k", "--", "sh", "-c", &journal.stay("other")]));
        journal.await_entry("other");
        wait_for("the late client in the queue", || near.queue("k") == [late.pid().as_raw()]);
        other.finish().is(0, "", "");
        journal.await_entry("late");
        // The late client now has a valid lease.
        await_beat(near);
        late.close_stdin();
        late.finish().is(0, "", "");
        journal.assert_order(&["other", "late"]);
        assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
    });
}

#[test(all(redis), calm)]
fn a_long_wait_alone_is_no_reason_to_renew_a_new_lease() {
    on_a_server(REDIS, |near| {
        let (proxy, far) = behind(near);
        let holder = near.hold("k");
        let waiter = far.waiting("k", &["--ttl", "16s"], "exit 7");
        wait_for("a wait of more than a quarter of the TTL", || {
            near.status("k")["queue"][0]["waiting_ms"].as_u64() > Some(4100)
        });
        holder.finish().is(0, "", "");
        waiter.finish().is(7, "", "");
        assert_eq!(proxy.seen("renew"), 0);
    });
}

#[test(all(redis), calm)]
fn a_lost_renewal_does_not_affect_the_command() {
    on_a_server(REDIS, |near| {
        let (proxy, far) = behind(near);
        let hold = far.holding("k", &["--ttl", "3"], "echo ready; cat >/dev/null; exit 7");
        for is_cut in [false, true] {
            let beats = proxy.seen("renew");
            if is_cut {
                proxy.refuse();
                let end = lease_end(near);
                // A renewal is due after less than a third of the lease.
                let left = || end.duration_since(SystemTime::now()).unwrap_or_default();
                wait_for("a renewal to be due", || left() < Duration::from_millis(2200));
                proxy.admit();
            } else {
                proxy.drop_all();
                wait_for("a dropped renewal", || proxy.seen("renew") > beats);
                proxy.heal();
            }
            await_beat(near);
        }
        hold.finish().is(7, "", "");
    });
}

#[test(ci(redis), calm)]
fn a_holder_that_is_cut_off_for_longer_than_the_ttl_ends_its_command_before_the_lease() {
    on_both(|near| {
        let (proxy, far) = behind(near);
        let tree = far.holding_tree(&["--ttl", "1.5"]);
        let next = near.waiting("k", &BOUNDED, "date +%s%6N");
        await_beat(near);
        proxy.drop_all();
        let beats = proxy.seen("renew");
        wait_for("a dropped renewal", || proxy.seen("renew") > beats);
        let end = lease_end(near);
        let gone = tree.await_set_end(&far);
        assert!(gone <= end, "the tree lived for {:?} too long", gone.duration_since(end));
        tree.is_gone();
        let started = next.finish().stdout;
        let started = Duration::from_micros(started.trim_end().parse().expect("a time"));
        assert!(SystemTime::UNIX_EPOCH + started >= end, "the key was not free before {end:?}: {started:?}");
        let done = tree.dlock.finish();
        assert_eq!(done.status.code(), Some(76), "{done:#?}");
        assert!(done.stderr.starts_with("dlock: lost 'k': its lease of "), "{done:#?}");
        assert!(!done.stderr.contains("within 1ms"), "the last timeout is too short: {done:#?}");
    });
}

#[test(ci(redis), calm)]
fn a_command_gets_sigterm_before_its_lease_ends() {
    on_a_server(REDIS, |near| {
        let (proxy, far) = behind(near);
        let script = "exec 2>&-; trap 'date +%s%6N; exit 3' TERM; echo ready; while :; do sleep 0.01; done";
        let mut hold = far.holding("k", &["--ttl", "2", "-k", "1", "--max-run", "40s"], script);
        await_beat(near);
        proxy.drop_all();
        let asked: u64 = hold.read_line().and_then(|line| line.parse().ok()).expect("the command got SIGTERM");
        let left = lease_end(near).duration_since(SystemTime::UNIX_EPOCH + Duration::from_micros(asked));
        assert!(left.as_ref().is_ok_and(|left| *left > Duration::from_millis(800)), "{left:?}");
        // The connection is back in time for the release. So other clients need not wait for the end of the lease.
        proxy.heal();
        hold.finish().says(76, &["lost 'k'"]);
        assert_eq!(near.status("k")["held"], false);
    });
}

#[test(all(redis), calm)]
fn a_waiter_keeps_its_place_when_its_connection_ends() {
    on_both(|near| {
        let (proxy, far) = behind(near);
        let journal = Journal::new(near);
        // In the first round the waiter is back before the key is offered to it. In the second round it is offline at
        // that time.
        for is_away in [false, true] {
            let holder = near.hold("k");
            let first = far.waiting("k", &BOUNDED, &journal.visit("first", ":"));
            let second = near.waiting("k", &BOUNDED, &journal.visit("second", ":"));
            let sleeps = proxy.seen("blpop");
            if is_away {
                proxy.refuse();
                holder.finish().is(0, "", "");
                wait_for("an offer", || near.server().has_offered("k"));
                proxy.admit();
            } else {
                wait_for("the first to sleep", || proxy.seen("blpop") > 0);
                proxy.cut();
                wait_for("the first to sleep again", || proxy.seen("blpop") > sleeps);
                assert_eq!(near.queue("k"), [first.pid().as_raw(), second.pid().as_raw()]);
                holder.finish().is(0, "", "");
            }
            for waiter in [first, second] {
                waiter.finish().is(0, "", "");
            }
        }
        journal.assert_order(&["first", "second", "first", "second"]);
    });
}

#[test(all(redis), calm)]
fn a_waiter_that_misses_its_wake_up_checks_at_the_end_of_the_lease() {
    on_a_server(REDIS, |near| {
        let (proxy, far) = behind(near);
        let holder = near.holding("k", &["--ttl", "2"], "echo ready; cat >/dev/null");
        let waiter = far.waiting("k", &BOUNDED, "echo mine");
        proxy.inject("blpop", Fault::Swallowed);
        let released = Instant::now();
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "mine\n", "");
        assert!(proxy.fault_occurred(), "a wake-up was lost");
        // The lease takes two seconds. The server may be one second late, and connections may take another one.
        assert_within!(released, Duration::from_secs(4));
    });
}

#[test(all(redis), calm)]
fn a_waiter_that_misses_a_notification_notices_with_its_next_sign_of_life_that_all_before_it_are_dead() {
    on_a_server(REDIS, |near| {
        let (proxy, far) = behind(near);
        let holder = near.holding("k", &["--ttl", "1"], "echo ready; cat >/dev/null");
        let head = near.waiting("k", &BOUNDED, "");
        let waiter = far.waiting("k", &BOUNDED, "echo mine");
        let waiting = Instant::now();
        proxy.inject("blpop", Fault::Swallowed);
        for dead in [head, holder] {
            dead.signal(SIGKILL);
            assert_eq!(dead.finish().status.signal(), Some(SIGKILL as i32));
        }
        waiter.finish().is(0, "mine\n", "");
        assert_within!(waiting, Duration::from_secs(18));
    });
}

#[test(ci(redis), calm)]
fn a_waiter_that_was_frozen_at_its_grant_starts_no_command_after_the_lease() {
    on_a_server(REDIS, |near| {
        let (proxy, far) = behind(near);
        let journal = Journal::new(near);
        let holder = near.hold("k");
        let mut frozen = far.waiting("k", &["-w", "40", "--ttl", "1"], &journal.stay("frozen"));
        let pid = frozen.pid().as_raw();
        proxy.inject("acquire", Fault::Late(Duration::from_millis(1500)));
        holder.finish().is(0, "", "");
        wait_for("the grant", || near.status("k")["holders"][0]["pid"] == pid);
        frozen.signal(SIGSTOP);
        let granted = Instant::now();
        let other =
            Running::start(&mut near.dlock(&["run", "-w", "40", "k", "--", "sh", "-c", &journal.stay("other")]));
        journal.await_entry("other");
        wait_for("twice the ttl", || granted.elapsed() > Duration::from_secs(2));
        frozen.signal(SIGCONT);
        wait_for("the frozen waiter to queue again", || near.queue("k") == [pid]);
        other.finish().is(0, "", "");
        journal.await_entry("frozen");
        frozen.close_stdin();
        frozen.finish().is(0, "", "");
        journal.assert_order(&["other", "frozen"]);
        assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
    });
}

#[test(all(redis), calm)]
fn a_grant_brings_its_slot_and_a_refusal_its_reason_without_a_read() {
    on_a_server(REDIS, |near| {
        let (proxy, store) = behind(near);
        store.run(&["run", "--slots", "2", "--sequence", "5", "k", "-c", "echo $DLOCK_SLOT"]).is(0, "1\n", "");
        store.run(&["run", "--sequence", "4", "k", "--", "true"]).says(75, &["by build 5, which has held it"]);
        assert_eq!(proxy.seen("look"), 0);
        store.run(&["fence", "k"]);
        assert_eq!(proxy.seen("look"), 1);
    });
}
