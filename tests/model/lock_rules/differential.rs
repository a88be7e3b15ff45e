//! Compares a store with the model. Both execute the same random operations under a clock that the test sets, and must
//! return the same results and keep the same record.

use std::collections::BTreeSet;
use std::time::Duration;

use dlock::model::{
    AcquireRequest, CommandExit, Decision, Fence, Grant, Holder, Key, LeaseId, Level, MAX_EVENTS, OwnerInfo, Record,
    Refusal, Timestamp, WAITER_TTL, WaitMode, Waiter,
};
use dlock::store::{Cx, Store, Transact};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{TestCaseResult, TestRunner};
use serde_json::json;

use super::world::{Operation, Transition, operator};
use super::{RequestParams, Simulation, Step, pause_step, step, terms};
use crate::support::calls::Calls as _;
use crate::support::{ask, property};

/// A timeout that no operation of these tests reaches.
pub(crate) const WITHIN: Duration = Duration::from_secs(20);

/// A step that the model and the store both execute.
#[derive(Clone, Debug)]
enum SharedStep {
    Operation(Step),
    /// Sets the clock back by this span.
    ClockBack(Duration),
    /// A run stores one of two schedules.
    Schedule(u64),
    /// A scheduled run requests the key, and ends with one of [`endings`] if it gets it. Without one, it stays.
    ScheduledRun(Option<Index>),
    /// A holder or a waiter records an attempt, or else a level that has ended.
    Start(Index),
    /// A level is released before its command has started.
    GiveUp(Index),
    /// A run raises one of twenty marks to this rank.
    Mark(u8, u64),
    /// A user dismisses the times until so many minutes from now.
    Dismiss(i64),
}

/// How the tickets of a store compare with those of the model.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tickets {
    Equal,
    /// Redis keeps its queue in the order of the tickets, so waiters exchange them when one moves forward.
    Rotated,
    /// On a node of a quorum, an inner level that a client restores may take the ticket of a waiter, too.
    Restored,
}

impl Tickets {
    /// Returns the part of a result that has to agree.
    pub(crate) fn in_result(self, mut result: Decision) -> Decision {
        if let Decision::Busy { holders, .. } = &mut result {
            self.remove(holders, &mut []);
        }
        without_doubt(result)
    }

    /// Returns the part of a record that has to agree.
    pub(crate) fn in_record(self, mut record: Record) -> Record {
        let levels = record.holders.iter().flat_map(|holder| &holder.levels).map(|level| level.ticket);
        let mut seen = BTreeSet::new();
        let is_unique = levels.chain(record.queue.iter().map(|waiter| waiter.ticket)).all(|ticket| seen.insert(ticket));
        assert!(is_unique && seen.last().is_none_or(|last| *last <= record.last_ticket), "{record:?}");
        self.remove(&mut record.holders, &mut record.queue);
        record
    }

    fn remove(self, holders: &mut [Holder], queue: &mut [Waiter]) {
        if self == Self::Equal {
            return;
        }
        for holder in holders {
            let lease = holder.lease;
            let has_waited = |level: &&mut Level| level.id == lease || self == Self::Restored;
            holder.levels.iter_mut().filter(has_waited).for_each(|level| level.ticket = 0);
        }
        for waiter in queue {
            waiter.ticket = 0;
        }
    }
}

/// Changes a step so that its leases and waiters end by time, as a server requires.
fn with_time_limits(step: Step) -> Step {
    let limit = |mut params: RequestParams| {
        params.ttl.get_or_insert(Duration::from_secs(2));
        if params.wait_mode == WaitMode::Attended {
            params.wait_mode = WaitMode::SignOfLife(WAITER_TTL);
        }
        params
    };
    match step {
        Step::Acquire(process, params) => Step::Acquire(process, limit(params)),
        Step::Reenter(index, params) => Step::Reenter(index, limit(params)),
        Step::Enter(index, params) => Step::Enter(index, limit(params)),
        Step::Nest(index, parent, params) => Step::Nest(index, parent, limit(params)),
        step => step,
    }
}

fn shared_step(operation: impl Strategy<Value = Step> + 'static) -> impl Strategy<Value = SharedStep> {
    let back = prop_oneof![Just(1), Just(600_000), Just(30_000_000)].prop_map(Duration::from_micros);
    prop_oneof![
        40 => operation.prop_map(with_time_limits).prop_map(SharedStep::Operation),
        1 => back.prop_map(SharedStep::ClockBack),
        3 => pause_step(Duration::ZERO).prop_map(SharedStep::Operation),
        1 => (0..2u64).prop_map(SharedStep::Schedule),
        3 => proptest::option::weighted(0.8, any::<Index>()).prop_map(SharedStep::ScheduledRun),
        2 => any::<Index>().prop_map(SharedStep::Start),
        2 => any::<Index>().prop_map(SharedStep::GiveUp),
        3 => (prop_oneof![0..2u8, 0..20u8], 8..12u64).prop_map(|(name, rank)| SharedStep::Mark(name, rank)),
        2 => (-2..8i64).prop_map(SharedStep::Dismiss),
        1 => Just(SharedStep::Operation(Step::Forget)),
    ]
}

/// Returns the request of a holder that had the key before the steps of a sequence.
pub(crate) fn one_of_the_past(number: usize) -> AcquireRequest {
    let lease = LeaseId::new(u128::MAX.wrapping_sub(number as u128).to_le_bytes());
    AcquireRequest {
        info: OwnerInfo { note: Some(format!("{{}}% \"{number}\" é\r\n")), ..OwnerInfo::default() },
        ..ask::ask(lease, Duration::from_secs(2))
    }
}

fn from_json<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).expect("it has the stored format")
}

/// Returns the ways in which a scheduled run can end.
fn endings() -> [Option<CommandExit>; 4] {
    let scheduled = json!({ "time": 1_700_000_000_000_001_u64, "next": 1_700_000_060_000_001_u64 });
    let ending = |exit| from_json(json!({ "exit": exit, "once_per": true, "scheduled": scheduled }));
    [None, ending(0), ending(3), from_json(json!({ "exit": 127, "not_started": true, "scheduled": scheduled }))]
}

/// Executes a step that the rules of the model leave out, such as one of a job, on the model and on the store. `number` is unique in the sequence.
fn execute_for_job(
    simulation: &mut Simulation,
    store: &dyn Store,
    step: &SharedStep,
    number: usize,
    tickets: Tickets,
) -> TestCaseResult {
    let (record, now) = (&mut simulation.record, simulation.world.now);
    let key = record.key.clone();
    match step {
        SharedStep::Schedule(due) => {
            let fields = json!({
                "expression": "*/5 é", "zone": "", "utc_offset": -60, "due": due, "at": now, "host": "",
                "attempts": 3, "start_within_ms": 10_800_000,
            });
            let schedule = from_json(fields);
            record.set_schedule(&schedule);
            store.set_schedule(&key, &schedule).expect("it answers");
        }
        SharedStep::ScheduledRun(ending) => {
            let mut request = AcquireRequest { min_hold: Duration::from_secs(1), ..one_of_the_past(2_000 + number) };
            request.info.is_scheduled = true;
            let answer = store.request(&key, &request, WITHIN).expect("it answers");
            prop_assert_eq!(tickets.in_result(record.acquire(&now, &request)), tickets.in_result(answer));
            if let Some(ending) = ending.map(|index| index.get(&endings()).clone()) {
                let answer =
                    store.release(Cx::within(WITHIN), &key, request.level, ending.as_ref()).expect("it answers");
                prop_assert_eq!(record.release(&now, request.level, ending), answer);
            }
        }
        SharedStep::Start(index) => {
            let held = record.holders.iter().flat_map(|holder| &holder.levels).map(|level| level.id);
            let others = record.queue.iter().map(|waiter| waiter.lease).chain([one_of_the_past(0).level]);
            let level = *index.get(&held.chain(others).collect::<Vec<_>>());
            let starts = json!({
                "time": now, "count": number, "fence": record.fence, "programs": 7, "passed_over": 1, "missed": 2,
            });
            let note = from_json(json!({ "start": { "level": level, "starts": starts } }));
            prop_assert_eq!(record.note_job(&now, &note), store.note_job(&key, &note, WITHIN).expect("it answers"));
        }
        SharedStep::GiveUp(index) => {
            let held = record.holders.iter().filter(|holder| holder.pause.is_none()).flat_map(|holder| &holder.levels);
            let level = *index.get(&held.map(|level| level.id).chain([one_of_the_past(0).level]).collect::<Vec<_>>());
            let answer = store.release(Cx::within(WITHIN), &key, level, None).expect("it answers");
            prop_assert_eq!(record.release(&now, level, None), answer);
        }
        SharedStep::Mark(name, rank) => {
            let note =
                from_json(json!({ "mark": { "name": format!("*/{name} é"), "rank": rank * 100_000_000_000_001 } }));
            prop_assert_eq!(record.note_job(&now, &note), store.note_job(&key, &note, WITHIN).expect("it answers"));
        }
        SharedStep::Dismiss(minutes) => {
            let history = json!([{ "at": now, "fence": record.fence, "by": { "host": "h", "pid": 1, "user": "u", "note": "\"é\"" } }]);
            let note =
                from_json(json!({ "dismiss": { "until": now.moved(minutes * 60_000_000), "history": history } }));
            prop_assert_eq!(record.note_job(&now, &note), store.note_job(&key, &note, WITHIN).expect("it answers"));
        }
        SharedStep::Operation(_) | SharedStep::ClockBack(_) => panic!("{step:?} is no step of a job"),
    }
    Ok(())
}

/// Removes what a server may know better or worse than the record: whether the key may be paused, and the keepers.
///
/// It removes the slot and the obstacle, too, which the records that are compared show.
pub(crate) fn without_doubt(decision: Decision) -> Decision {
    match decision {
        Decision::Granted { grant, .. } => {
            Decision::Granted { grant: Grant { may_be_paused: false, ..grant }, slot: None }
        }
        Decision::Queued { place, .. } => Decision::Queued { place, kept: None },
        Decision::Obstructed(_) => Decision::Refused(Refusal::Lost),
        Decision::Busy { .. } | Decision::Refused(_) => decision,
    }
}

/// Repeats an operation of the model on the store, and returns the results of both as text.
fn results(store: &dyn Store, key: &Key, transition: &Transition, tickets: Tickets) -> (String, String) {
    let text = |result: &dyn std::fmt::Debug| format!("{result:?}");
    match &transition.operation {
        Operation::Acquire(request, result) => {
            let answer = store.request(key, request, WITHIN).expect("it answers");
            (text(&tickets.in_result(result.clone())), text(&tickets.in_result(answer)))
        }
        Operation::Renew(level, ttl, result) => {
            (text(result), text(&store.extend(key, *level, *ttl, WITHIN).expect("it answers")))
        }
        Operation::Release(level, result) => (
            text(result),
            text(&store.release(Cx::within(WITHIN), key, *level, Some(&CommandExit::default())).expect("it answers")),
        ),
        Operation::Unlock(leases, force, result) => {
            (text(result), text(&store.revoke(key, leases, *force, &operator()).expect("it answers")))
        }
        Operation::Remove(lease, result) => {
            (text(result), text(&store.remove_waiter(key, *lease, &operator()).expect("it answers")))
        }
        Operation::Pause(pause, instead_of) => {
            store.pause(key, pause, *instead_of).expect("it answers");
            Default::default()
        }
        Operation::Forget(state, result) => (text(result), text(&store.forget(key, *state).expect("it answers"))),
        Operation::Withdraw(_) => panic!("only a node of a quorum withdraws requests"),
        Operation::Read => Default::default(),
    }
}

/// Runs `cases` random sequences without terms and as many with terms on the model and on a store, and fails at the first
/// difference.
///
/// `set_clock` sets the clock of the store. `clear` deletes all its data before each sequence.
pub(crate) fn agree(store: &dyn Store, set_clock: &dyn Fn(Timestamp), clear: &dyn Fn(), cases: u32) {
    agree_on(shared_step(step()), Tickets::Equal, store, set_clock, clear, cases);
    let tickets = if store.describe().to_lowercase().starts_with("redis") { Tickets::Rotated } else { Tickets::Equal };
    agree_on(shared_step(terms::step()), tickets, store, set_clock, clear, cases);
}

fn agree_on(
    step: impl Strategy<Value = SharedStep>,
    tickets: Tickets,
    store: &dyn Store,
    set_clock: &dyn Fn(Timestamp),
    clear: &dyn Fn(),
    cases: u32,
) {
    let sequences = proptest::collection::vec(step, 1..100);
    let outcome = TestRunner::new(property::config(cases)).run(&(any::<bool>(), sequences), |(has_past, steps)| {
        harness::finish_round();
        clear();
        let mut simulation = Simulation::new(0, Fence(0));
        let key = simulation.record.key.clone();
        set_clock(simulation.world.now);
        // Each hold leaves two events. These leave room for two more before the oldest event is dropped.
        for number in 0..if has_past { MAX_EVENTS / 2 - 1 } else { 0 } {
            let request = one_of_the_past(number);
            for transition in [
                simulation.world.acquire(&mut simulation.record, &request),
                simulation.world.release(&mut simulation.record, request.level),
            ] {
                let (model, server) = results(store, &key, &transition, tickets);
                prop_assert_eq!(model, server);
            }
        }
        for (index, step) in steps.iter().enumerate() {
            let step = match step {
                SharedStep::Operation(step) => step,
                SharedStep::Schedule(_)
                | SharedStep::ScheduledRun(_)
                | SharedStep::Start(_)
                | SharedStep::GiveUp(_)
                | SharedStep::Dismiss(_)
                | SharedStep::Mark(..) => {
                    set_clock(simulation.world.now);
                    execute_for_job(&mut simulation, store, step, index, tickets)?;
                    continue;
                }
                SharedStep::ClockBack(span) => {
                    let now = simulation.world.now.micros();
                    simulation.world.now =
                        Timestamp::from_micros(now.saturating_sub(span.as_micros().try_into().unwrap_or(now)));
                    continue;
                }
            };
            let Some(transition) = simulation.step(step) else { continue };
            set_clock(simulation.world.now);
            let (model, server) = results(store, &key, &transition, tickets);
            prop_assert_eq!(model, server, "step {}: {:?}", index, step);
            let mut kept = store.record(&key).expect("it answers").unwrap_or_else(|| Record::new(key.clone()));
            // This field tells how the store notifies a waiter. The model notifies none.
            kept.queue.iter_mut().for_each(|waiter| waiter.reads_offer = false);
            let expected = simulation.record.clone().seen(&simulation.world);
            prop_assert_eq!(tickets.in_record(expected), tickets.in_record(kept), "after step {}: {:?}", index, step);
        }
        Ok(())
    });
    if let Err(error) = outcome {
        panic!("{error}");
    }
}

/// Checks that a change takes effect once if the server ends its transaction because the client was stopped.
///
/// `wait_for_row` waits until no transaction keeps the row of a key locked.
pub(crate) fn changes_once_after_a_stop(backend: &impl Transact, wait_for_row: &dyn Fn()) {
    let key = Key::parse("k").expect("a key");
    let holder = one_of_the_past(1);
    backend
        .transact(&key, Some(holder.level), |record, clock| record.acquire(clock, &holder))
        .expect("the key has a row");
    let mut tries = 0;
    let released = backend.transact(&key, None, |record, clock| {
        tries += 1;
        if tries == 1 {
            wait_for_row();
        }
        record.release(clock, holder.level, None)
    });
    released.expect("it tries again");
    let record = backend.record(&key).expect("it answers").expect("a record");
    assert_eq!((tries, record.holders.len()), (2, 0));
}
