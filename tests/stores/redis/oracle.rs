//! The lock script in Lua and the lock model in Rust must agree.
//!
//! Random operations run on both with a clock that the test sets. They must return the same results and leave the same
//! record.

use std::time::Duration;

use dlock::model::{
    AcquireRequest, CommandExit, Fence, Key, MAX_CLOCK_SKEW, Proposal, Record, Timestamp, WAITER_TTL, WaitMode,
};
use dlock::store::{Address, Cx, RedisStore, Store};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use crate::model::lock_rules::differential::{self, Tickets, WITHIN, one_of_the_past};
use crate::model::lock_rules::terms::{Terms, terms};
use crate::model::lock_rules::world::{operator, pause};
use crate::support::calls::Calls as _;
use crate::support::redis::{REDIS, REDIS_6, REDIS_8, Server, VALKEY};
use crate::support::{has, property};

/// The number of random sequences of operations.
const CASES: u32 = 50;

/// An operation on a node of a quorum.
#[derive(Clone, Debug)]
enum Poll {
    /// One of four clients requests the key, with a fence that differs from the node's clock by `off`.
    Vote {
        who: u8,
        off: i64,
        again: bool,
        waits: bool,
        min_hold: bool,
        if_fence: Option<i64>,
    },
    Withdraw(u8),
    Renew(u8),
    Release(u8),
    Remove(u8),
    /// A pause of a second takes the place of this client, if it holds the key.
    Pause(u8),
    Pass(u32),
}

/// Generates the terms of the four clients: none at all in half of the sequences. A quorum refuses `--first` and `--replace`.
fn clients() -> impl Strategy<Value = Vec<Terms>> {
    let terms = terms().prop_map(|terms| Terms { first: false, replace: false, ..terms });
    prop_oneof![Just(vec![Terms::default(); 4]), proptest::collection::vec(terms, 4)]
}

fn poll() -> impl Strategy<Value = Poll> {
    let ahead = i64::try_from(MAX_CLOCK_SKEW.as_micros()).expect("it is some seconds");
    let off = prop_oneof![
        8 => -2_000i64..2_000,
        1 => Just(-20_000_000),
        1 => ahead - 1..ahead + 1,
    ];
    let vote = (0..4u8, off, any::<bool>(), any::<bool>(), any::<bool>(), proptest::option::weighted(0.2, -1i64..2));
    prop_oneof![
        6 => vote.prop_map(|(who, off, again, waits, min_hold, if_fence)| {
            Poll::Vote { who, off, again: again && waits, waits, min_hold, if_fence }
        }),
        3 => (0..4u8).prop_map(Poll::Withdraw),
        1 => (0..4u8).prop_map(Poll::Renew),
        2 => (0..4u8).prop_map(Poll::Release),
        1 => (0..4u8).prop_flat_map(|who| prop_oneof![Just(Poll::Remove(who)), Just(Poll::Pause(who))]),
        2 => prop_oneof![1u32..3_000, 500_000u32..3_000_000].prop_map(Poll::Pass),
    ]
}

fn agree(program: &'static str) {
    if !has(program) {
        return;
    }
    let server = Server::start(program, &[]);
    let address = Address::parse(&server.url(), "/".as_ref()).expect("a URL");
    let store = RedisStore::new(&address, WITHIN);
    let forget = || drop(server.ask(&["FLUSHALL"]));
    differential::agree(&store, &|now| store.set_clock(Some(now)), &forget, CASES);
}

fn votes_agree(sequences: &impl Strategy<Value = (Vec<Terms>, Vec<Poll>)>, cases: u32) {
    if !has(REDIS) {
        return;
    }
    let server = Server::start(REDIS, &[]);
    let address = Address::parse(&server.url(), "/".as_ref()).expect("a URL");
    let store = RedisStore::voter(&address, "", WITHIN);
    let key = Key::parse("k").expect("a letter is a key");
    let ttl = Duration::from_secs(2);
    let outcome = TestRunner::new(property::config(cases)).run(sequences, |(clients, polls)| {
        let tickets = if clients.iter().any(|terms| terms.ignore_pause) { Tickets::Restored } else { Tickets::Equal };
        harness::finish_round();
        server.ask(&["FLUSHALL"]);
        let mut record = Record::new(key.clone());
        let mut now = Timestamp::from_micros(1_700_000_000_000_000);
        for (step, poll) in polls.iter().enumerate() {
            store.set_clock(Some(now));
            let lease = |who: u8| one_of_the_past(who.into()).lease;
            let text = |answer: &dyn std::fmt::Debug| format!("{answer:?}");
            let (model, server) = match poll {
                Poll::Vote { who, off, again, waits, min_hold, if_fence } => {
                    // A second level of the same lease, as of a run inside another run.
                    let inner =
                        if *again && *min_hold { one_of_the_past(100 + usize::from(*who)).lease } else { lease(*who) };
                    let ask = AcquireRequest {
                        level: inner,
                        wait_mode: if *waits { WaitMode::SignOfLife(WAITER_TTL) } else { WaitMode::None },
                        proposal: Some(Proposal {
                            fence: Fence(now.micros().saturating_add_signed(*off)),
                            again: *again,
                        }),
                        min_hold: if *min_hold { ttl * 2 } else { Duration::ZERO },
                        if_fence: if_fence.map(|off| Fence(record.fence.0.saturating_add_signed(off))),
                        info: clients[usize::from(*who)].add_to(one_of_the_past((*who).into()).info),
                        ..one_of_the_past((*who).into())
                    };
                    let vote = store.vote(&key, &ask, WITHIN).expect("the server answers").expect("there is one list");
                    prop_assert!(vote.tenure.longest >= ttl, "{:?}", vote.tenure);
                    (text(&tickets.in_result(record.acquire(&now, &ask))), text(&tickets.in_result(vote.answer)))
                }
                Poll::Withdraw(who) => {
                    let answer = store.withdraw(&key, lease(*who), WITHIN).expect("the server answers");
                    (text(&record.withdraw(&now, lease(*who))), text(&answer))
                }
                Poll::Renew(who) => {
                    let answer = store.extend(&key, lease(*who), ttl, WITHIN).expect("the server answers");
                    (text(&record.renew(&now, lease(*who), ttl)), text(&answer))
                }
                Poll::Release(who) => {
                    let ending = Some(CommandExit::default());
                    let answer = store
                        .release(Cx::within(WITHIN), &key, lease(*who), ending.as_ref())
                        .expect("the server answers");
                    (text(&record.release(&now, lease(*who), ending)), text(&answer))
                }
                Poll::Remove(who) => {
                    let answer = store.remove_waiter(&key, lease(*who), &operator()).expect("the server answers");
                    (text(&record.remove_waiter(&now, lease(*who), &operator())), text(&answer))
                }
                Poll::Pause(who) => {
                    let (pause, instead_of) = (pause(0, ttl / 2), Some(lease(*who)));
                    record.pause(&now, &pause, instead_of);
                    store.pause(&key, &pause, instead_of).expect("the server answers");
                    Default::default()
                }
                Poll::Pass(micros) => {
                    now = now.after(Duration::from_micros((*micros).into()));
                    continue;
                }
            };
            prop_assert_eq!(model, server, "step {}: {:?}", step, poll);
            let kept = store.record(&key).expect("the server answers").unwrap_or_else(|| Record::new(key.clone()));
            let expected = tickets.in_record(record.clone().seen(&now));
            prop_assert_eq!(expected, tickets.in_record(kept), "after step {}: {:?}", step, poll);
        }
        Ok(())
    });
    if let Err(error) = outcome {
        panic!("{error}");
    }
}

#[test(ci(redis), crowd)]
fn lua_and_model_agree_on_votes() {
    votes_agree(&(clients(), proptest::collection::vec(poll(), 1..200)), 2 * CASES);
}

#[test(quick(redis))]
fn lua_and_model_agree_on_a_pause_in_place_of_a_lease_that_was_used_before() {
    let vote = |again, min_hold| Poll::Vote { who: 3, off: 2, again, waits: again, min_hold, if_fence: None };
    let polls = vec![
        vote(false, true),
        vote(true, true),
        Poll::Release(3),
        Poll::Pass(2_500_000),
        vote(true, false),
        Poll::Pass(1_500_000),
        Poll::Pause(3),
    ];
    votes_agree(&Just((vec![Terms::default(); 4], polls)), 1);
}

#[test(ci(redis), crowd)]
fn lua_and_model_agree_on_redis() {
    agree(REDIS);
}

#[test(all(redis), crowd)]
fn lua_and_model_agree_on_redis_8() {
    agree(REDIS_8);
}

#[test(all(redis), crowd)]
fn lua_and_model_agree_on_redis_6() {
    agree(REDIS_6);
}

#[test(ci(redis), crowd)]
fn lua_and_model_agree_on_valkey() {
    agree(VALKEY);
}

#[test(quick(redis))]
fn lua_and_model_agree_on_months_with_a_clock_that_jumps_and_uncounted_leases() {
    const HOUR: i64 = 3_600_000_000;
    if !has(REDIS) {
        return;
    }
    let server = Server::start(REDIS, &[]);
    let store = RedisStore::new(&Address::parse(&server.url(), "/".as_ref()).expect("a URL"), WITHIN);
    let key = Key::parse("k").expect("a letter is a key");
    let jump = prop_oneof![4 => 0..HOUR, 4 => -30 * HOUR..60 * HOUR, 1 => -1000 * HOUR..1000 * HOUR];
    let exit = proptest::option::weighted(0.8, proptest::sample::select(&[0, 0, 3, 76][..]));
    let runs = proptest::collection::vec((jump, exit, proptest::bool::weighted(0.1)), 1..60);
    let outcome = TestRunner::new(property::config(10)).run(&runs, |runs| {
        server.ask(&["FLUSHALL"]);
        let mut record = Record::new(key.clone());
        let mut now = Timestamp::from_micros(1_700_000_000_000_000);
        for (number, (jump, exit, is_uncounted)) in runs.into_iter().enumerate() {
            let request = AcquireRequest { wait_mode: WaitMode::None, ..one_of_the_past(number) };
            now = now.moved(jump);
            store.set_clock(Some(now));
            record.acquire(&now, &request);
            store.request(&key, &request, WITHIN).expect("it answers");
            now = now.moved(jump.rem_euclid(500_000));
            store.set_clock(Some(now));
            if exit.is_some() {
                let ending = Some(CommandExit { exit, ..CommandExit::default() });
                record.release(&now, request.level, ending.clone());
                store.release(Cx::within(WITHIN), &key, request.level, ending.as_ref()).expect("it answers");
            }
            if is_uncounted {
                record.counters.grants += 1;
                server.ask(&["HINCRBY", "dlock:{k}:record", "grants", "1"]);
            }
            prop_assert_eq!(Some(record.clone().seen(&now)), store.record(&key).expect("it answers"));
        }
        Ok(())
    });
    if let Err(error) = outcome {
        panic!("{error}");
    }
}
