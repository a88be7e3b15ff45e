//! The rules for build numbers, owners, slots, urgent requests and removed waiters, checked on the model.

use std::collections::BTreeSet;
use std::time::Duration;

use dlock::model::{
    AcquireRequest, Decision, Fence, Holder, Level, LevelId, LevelState, Mode, Obstacle, OwnerInfo, Record, Refusal,
    WaitMode, Waiter,
};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use super::world::{Operation, Transition};
use super::{PROCESSES, RequestParams, Simulation, Step, Target, params, pause_step, rules, target};

/// Build numbers that differ in length, and two that are equal as floating-point numbers.
const NUMBERS: [u64; 7] = [0, 2, 9, 9, 10, u64::MAX - 1, u64::MAX];

/// The names of the owners. One needs escapes in JSON, and looks like the field that it is in.
const OWNERS: [&str; 2] = ["pr-1", "\"terms\":{é/"];

/// The terms of a request. The model keeps its own type private, so this one reads and writes the stored format.
#[derive(Clone, Debug, Default, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option")]
pub(crate) struct Terms {
    pub(crate) sequence: Option<u64>,
    /// Whether the build still needs a further key of `--also`.
    pub(crate) tentative: bool,
    pub(crate) owner: Option<String>,
    /// Whether the lease belongs to its owner, as after `dlock acquire --owner`.
    pub(crate) is_for_owner: bool,
    pub(crate) first: bool,
    pub(crate) ignore_pause: bool,
    pub(crate) replace: bool,
    /// Whether a keeper holds the lease, as after `dlock acquire --while`.
    pub(crate) keeper: bool,
    /// The levels around a nested run.
    pub(crate) inside: Option<Vec<LevelId>>,
}

/// Returns the levels around the run that has entered with this level.
pub(super) fn around(level: &Level) -> Vec<LevelId> {
    serde_json::from_value(json!(level)["run"]["info"]["terms"]["inside"].clone()).unwrap_or_default()
}

impl Terms {
    pub(crate) fn of(info: &OwnerInfo) -> Self {
        let terms = json!(info.terms);
        Self {
            sequence: terms["sequence"].as_str().map(|digits| digits.parse().expect("a number")),
            tentative: terms["tentative"] == true,
            owner: terms["owner"].as_str().map(String::from),
            is_for_owner: terms["ttl_ms"].is_u64(),
            first: terms["first"] == true,
            ignore_pause: terms["ignore_pause"] == true,
            replace: terms["replace"] == true,
            keeper: info.has_keeper,
            inside: (terms["nested"] == true)
                .then(|| serde_json::from_value(terms["inside"].clone()).unwrap_or_default()),
        }
    }

    /// Returns `info` with these terms.
    pub(crate) fn add_to(&self, mut info: OwnerInfo) -> OwnerInfo {
        let fields = [
            ("sequence", self.sequence.map(|number| json!(number.to_string()))),
            ("tentative", self.tentative.then_some(json!(true))),
            ("owner", self.owner.as_ref().map(|owner| json!(owner))),
            ("ttl_ms", self.is_for_owner.then(|| json!(2_000))),
            ("first", self.first.then_some(json!(true))),
            ("ignore_pause", self.ignore_pause.then_some(json!(true))),
            ("replace", self.replace.then_some(json!(true))),
            ("nested", self.inside.as_ref().map(|_| json!(true))),
            ("inside", self.inside.as_ref().filter(|levels| !levels.is_empty()).map(|levels| json!(levels))),
        ];
        info.has_keeper |= self.keeper;
        if fields.iter().any(|(_, value)| value.is_some()) {
            let terms: Value = fields.into_iter().filter_map(|(name, it)| Some((name, it?))).collect();
            info.terms = serde_json::from_value(terms).expect("terms");
        }
        info
    }
}

pub(crate) fn terms() -> impl Strategy<Value = Terms> {
    use proptest::{bool::weighted as chance, option::weighted as maybe};
    let owner = maybe(0.4, select(&OWNERS[..]).prop_map(String::from));
    (maybe(0.3, select(&NUMBERS[..])), chance(0.15), owner, any::<bool>(), chance(0.3), chance(0.3), chance(0.15))
        .prop_map(|(sequence, needs_more, owner, acquires, first, ignore_pause, replace)| {
            let is_for_owner = acquires && owner.is_some();
            let tentative = needs_more && sequence.is_some();
            Terms {
                sequence,
                tentative,
                owner,
                is_for_owner,
                first: first || replace,
                ignore_pause,
                replace,
                keeper: false,
                inside: None,
            }
        })
}

/// Generates the steps of [`super::step`] with terms, and the steps that only matter with terms.
///
/// The strategies are boxed, since their values would not fit on the stack of a test.
pub(crate) fn step() -> BoxedStrategy<Step> {
    let with = |params: RequestParams, terms: Terms| RequestParams {
        attended: params.attended && !terms.is_for_owner,
        terms,
        ..params
    };
    let params = move || (params(), terms()).prop_map(move |(params, terms)| with(params, terms));
    let usual = (super::step(), terms()).prop_map(move |(step, terms)| match step {
        Step::Acquire(process, params) => Step::Acquire(process, with(params, terms)),
        Step::Reenter(index, params) => Step::Reenter(index, with(params, terms)),
        step => step,
    });
    let of_keeper = params().prop_map(|params| {
        let terms = Terms { is_for_owner: params.terms.owner.is_some(), keeper: true, ..params.terms };
        RequestParams { attended: true, terms, ..params }
    });
    // A run with `--or` requests a key without waiting for it.
    let of_pool = params().prop_map(|params| {
        let terms = Terms { sequence: None, is_for_owner: false, first: false, replace: false, ..params.terms };
        RequestParams { wait_mode: WaitMode::None, if_fence: None, attended: true, terms, ..params }
    });
    let new = prop_oneof![3 => params().boxed(), 2 => of_keeper.boxed(), 1 => of_pool.boxed()];
    let nested = (any::<Index>(), proptest::option::weighted(0.9, any::<Index>()), super::params());
    prop_oneof![
        8 => nested.prop_map(|(index, parent, params)| Step::Nest(index, parent, params)).boxed(),
        28 => usual.boxed(),
        16 => (0..PROCESSES, new).prop_map(|(process, params)| Step::Acquire(process, params)).boxed(),
        5 => (any::<Index>(), params()).prop_map(|(index, params)| Step::Enter(index, params)).boxed(),
        2 => target().prop_map(Step::Remove),
        3 => pause_step(Duration::from_millis(1)),
        1 => Just(Step::Forget),
    ]
    .boxed()
}

const RULES: &[(&str, rules::Rule)] = rules::rules![
    the_modes_of_all_leases_are_compatible,
    no_two_holders_have_the_same_owner,
    each_holder_of_a_slot_has_a_number_of_its_own,
    only_a_request_that_ignores_pauses_is_granted_during_one,
    only_an_urgent_request_passes_a_waiter,
    no_ordinary_waiter_is_ahead_of_an_urgent_one,
    a_pause_does_not_delay_a_request_that_ignores_it,
    no_superseded_build_waits,
    only_a_grant_raises_the_build_number,
    a_request_is_refused_exactly_if_it_is_superseded_removed_or_owned,
    a_waiter_only_leaves_for_a_reason,
    a_removed_waiter_stays_out_until_it_releases,
    a_run_only_enters_a_lease_that_belongs_to_its_owner,
    only_shared_runs_or_a_chain_of_runs_are_inside_together,
    an_owner_is_known_from_its_grant_on,
    only_force_ends_a_lease_with_a_run_inside,
    only_force_takes_a_lease_from_its_keeper,
    a_request_that_does_not_wait_blocks_nothing,
    each_run_of_an_owner_gets_a_higher_fence,
    a_new_request_stops_exactly_the_holders_that_it_replaces,
    a_replacement_starts_after_the_holders_have_ended,
];

/// Returns a field that the model keeps private.
fn stored(value: &impl serde::Serialize, name: &str) -> Value {
    json!(value)[name].take()
}

fn sequence(record: &Record) -> Option<u64> {
    stored(record, "sequence").as_u64()
}

fn leases(record: &Record) -> impl Iterator<Item = &Holder> {
    record.holders.iter().filter(|holder| holder.pause.is_none())
}

fn is_paused(record: &Record) -> bool {
    record.pauses().next().is_some()
}

fn belongs_to(holder: &Holder, owner: Option<&String>) -> bool {
    let terms = Terms::of(&holder.info);
    let has_first_level = holder.levels.iter().any(|level| level.id == holder.lease);
    terms.is_for_owner && terms.owner.as_ref() == owner && has_first_level && !holder.revoked
}

/// Returns the request of a transition, its terms and its result, unless its level had the key before.
fn request(t: &Transition) -> Option<(&AcquireRequest, Terms, &Decision)> {
    let Operation::Acquire(request, result) = &t.operation else { return None };
    let is_known = matches!(t.current.standing(request.level), LevelState::Holding { .. });
    (!is_known).then(|| (&**request, Terms::of(&request.info), result))
}

/// Returns the request and its terms if the transition has granted a lease or a further level.
fn grant(t: &Transition) -> Option<(&AcquireRequest, Terms)> {
    request(t)
        .and_then(|(request, terms, result)| matches!(result, Decision::Granted { .. }).then_some((request, terms)))
}

fn the_modes_of_all_leases_are_compatible(t: &Transition) -> bool {
    rules::are_compatible(leases(&t.after).map(|holder| holder.mode))
}

fn no_two_holders_have_the_same_owner(t: &Transition) -> bool {
    let mut owners = BTreeSet::new();
    leases(&t.after).filter_map(|holder| Terms::of(&holder.info).owner).all(|owner| owners.insert(owner))
}

fn each_holder_of_a_slot_has_a_number_of_its_own(t: &Transition) -> bool {
    let mut used = BTreeSet::new();
    let is_own = leases(&t.after).all(|holder| match (holder.mode, stored(holder, "slot").as_u64()) {
        (Mode::Slots(size), Some(slot)) => (1..=size.get().into()).contains(&slot) && used.insert(slot),
        (mode, slot) => slot.is_none() && !matches!(mode, Mode::Slots(_)),
    });
    is_own && t.kept().all(|(was, is)| stored(was, "slot") == stored(is, "slot"))
}

fn only_a_request_that_ignores_pauses_is_granted_during_one(t: &Transition) -> bool {
    grant(t).is_none_or(|(request, terms)| request.level != request.lease || terms.ignore_pause || !is_paused(&t.after))
}

/// Waiters with the same rights keep their order, and so do all that ignore pauses and all that are urgent.
fn only_an_urgent_request_passes_a_waiter(t: &Transition) -> bool {
    let was_at = |lease| t.current.queue.iter().position(|waiter| waiter.lease == lease).unwrap_or(usize::MAX);
    let may_pass = |lease, own: &Terms, other: &Waiter| {
        let others = Terms::of(&other.info);
        was_at(lease) < was_at(other.lease)
            || own.replace
            || own.first && !others.first
            || is_paused(&t.after) && own.ignore_pause && !others.ignore_pause
    };
    let queue = &t.after.queue;
    let keeps_order = queue.iter().enumerate().all(|(at, waiter)| {
        queue[at + 1..].iter().all(|other| may_pass(waiter.lease, &Terms::of(&waiter.info), other))
    });
    keeps_order
        && grant(t).filter(|(request, _)| request.level == request.lease).is_none_or(|(request, terms)| {
            let ahead = queue.iter().filter(|other| !may_pass(request.lease, &terms, other));
            rules::are_compatible(ahead.map(|other| other.mode).chain([request.mode]))
        })
}

fn no_ordinary_waiter_is_ahead_of_an_urgent_one(t: &Transition) -> bool {
    let all = t.after.queue.iter().map(|waiter| Terms::of(&waiter.info));
    all.skip_while(|terms| terms.first || terms.ignore_pause).all(|terms| !terms.first)
}

fn a_pause_does_not_delay_a_request_that_ignores_it(t: &Transition) -> bool {
    let Some((_, terms, Decision::Queued { place, .. })) = request(t) else { return true };
    let ahead = &t.after.queue[..*place];
    !terms.ignore_pause || !is_paused(&t.after) || ahead.iter().all(|other| Terms::of(&other.info).ignore_pause)
}

fn no_superseded_build_waits(t: &Transition) -> bool {
    let waiting = || t.after.queue.iter().map(|waiter| Terms::of(&waiter.info));
    waiting().filter(|own| own.sequence.is_some()).all(|own| {
        // A pause may have kept the newer build out.
        let rivals = waiting().filter(|other| other.ignore_pause || !own.ignore_pause);
        own.sequence >= rivals.filter_map(|other| other.sequence).max().max(sequence(&t.after))
    })
}

fn only_a_grant_raises_the_build_number(t: &Transition) -> bool {
    let (was, is) = (sequence(&t.before), sequence(&t.after));
    match t.operation {
        Operation::Forget(_, true) => is.is_none(),
        Operation::Withdraw(..) | Operation::Pause(_, Some(_)) => is <= was,
        _ => is == was.max(grant(t).and_then(|(_, terms)| terms.sequence.filter(|_| !terms.tentative))),
    }
}

fn a_request_is_refused_exactly_if_it_is_superseded_removed_or_owned(t: &Transition) -> bool {
    let Some((request, terms, result)) = request(t) else { return true };
    if request.level != request.lease || t.current.hold(request.lease).is_some() {
        return true;
    }
    let waiting = t.current.queue.iter().map(|waiter| Terms::of(&waiter.info));
    let holding = leases(&t.current).filter(|holder| holder.levels.iter().any(|level| level.id == holder.lease));
    let tentative = holding.map(|holder| Terms::of(&holder.info)).filter(|other| other.tentative);
    let rivals =
        waiting.chain(tentative).filter(|other| other.ignore_pause || !terms.ignore_pause || !is_paused(&t.current));
    let highest = rivals.filter_map(|other| other.sequence).max();
    let is_superseded = terms.sequence.is_some() && terms.sequence < highest.max(sequence(&t.before));
    let removed = stored(&t.before, "removed");
    let is_removed = removed.as_array().into_iter().flatten().any(|removal| removal["lease"] == json!(request.lease));
    let is_owned = leases(&t.current).any(|holder| belongs_to(holder, terms.owner.as_ref()));
    let has_ended = !terms.is_for_owner && is_known(&t.before, terms.owner.as_ref());
    match result {
        Decision::Obstructed(Obstacle::Superseded { .. }) => is_superseded,
        Decision::Obstructed(Obstacle::Removed(_)) => is_removed,
        Decision::Obstructed(Obstacle::Owned(_)) => is_owned,
        Decision::Obstructed(Obstacle::Ended) => has_ended,
        Decision::Refused(Refusal::Lost) => false,
        _ => !(is_superseded || is_removed || is_owned || has_ended),
    }
}

/// Returns whether the record lists an owner that has acquired the key.
fn is_known(record: &Record, owner: Option<&String>) -> bool {
    let owners = stored(record, "owners");
    owners.as_array().into_iter().flatten().any(|known| known["name"] == json!(owner))
}

fn an_owner_is_known_from_its_grant_on(t: &Transition) -> bool {
    OWNERS.map(String::from).iter().all(|owner| {
        let (was, is) = (is_known(&t.before, Some(owner)), is_known(&t.after, Some(owner)));
        let acquires = grant(t).is_some_and(|(_, terms)| terms.is_for_owner && terms.owner.as_ref() == Some(owner));
        match t.operation {
            Operation::Forget(_, true) => !is,
            Operation::Withdraw(..) | Operation::Pause(_, Some(_)) => was || !is,
            _ => is == (was || acquires),
        }
    })
}

fn only_shared_runs_or_a_chain_of_runs_are_inside_together(t: &Transition) -> bool {
    leases(&t.after).all(|holder| {
        let runs: Vec<&Level> = holder.levels.iter().filter(|level| json!(level)["run"].is_object()).collect();
        let is_shared = |level: &Level| json!(level)["run"]["shared"] == true;
        runs.iter().enumerate().all(|(at, later)| {
            runs[..at]
                .iter()
                .all(|earlier| around(later).contains(&earlier.id) || is_shared(earlier) && is_shared(later))
        })
    })
}

fn a_waiter_only_leaves_for_a_reason(t: &Transition) -> bool {
    t.current.queue.iter().filter(|waiter| t.after.standing(waiter.lease) == LevelState::Gone).all(|waiter| {
        let own = Terms::of(&waiter.info);
        let is_dismissed = request(t).is_some_and(|(_, terms, result)| {
            let is_granted = matches!(result, Decision::Granted { .. });
            let is_older = own.sequence.is_some() && own.sequence < terms.sequence;
            let is_hindered = !is_granted && own.ignore_pause && !terms.ignore_pause && is_paused(&t.current);
            let is_superseded = (is_older || own.replace && terms.replace) && !is_hindered;
            is_superseded && (is_granted || matches!(result, Decision::Queued { .. }))
                || is_granted && terms.is_for_owner && terms.owner == own.owner
        });
        match t.operation {
            Operation::Release(level, _) | Operation::Remove(level, _) | Operation::Withdraw(level) => {
                level == waiter.lease
            }
            _ => is_dismissed || t.is_by(waiter.lease),
        }
    })
}

fn a_removed_waiter_stays_out_until_it_releases(t: &Transition) -> bool {
    let Operation::Remove(lease, is_removed) = t.operation else { return true };
    if matches!(t.current.standing(lease), LevelState::Holding { .. }) {
        return !is_removed && t.after == t.before.clone().seen(&t.world);
    }
    // `dlock release` leaves this note for a keeper, also if the rest of the lease goes on.
    if let Some(was) = t.current.hold(lease) {
        return is_removed && t.after.hold(lease) == Some(was);
    }
    let request = crate::support::ask::ask(lease, Duration::from_secs(1));
    let is_refused =
        |record: &mut Record| matches!(record.acquire(&t.world, &request), Decision::Obstructed(Obstacle::Removed(_)));
    let mut record = t.after.clone();
    let stays_out = record.standing(lease) == LevelState::Gone && is_refused(&mut record) && is_refused(&mut record);
    record.release(&t.world, lease, None);
    is_removed && stays_out && !is_refused(&mut record)
}

fn a_run_only_enters_a_lease_that_belongs_to_its_owner(t: &Transition) -> bool {
    grant(t).filter(|(request, terms)| request.level != request.lease && terms.owner.is_some()).is_none_or(
        |(request, terms)| {
            let has_room = |was: &Holder| was.levels.len() <= request.max_reentry as usize;
            t.current.hold(request.lease).is_some_and(|was| belongs_to(was, terms.owner.as_ref()) && has_room(was))
                && t.after.hold(request.lease).is_some_and(|is| is.attended)
        },
    )
}

fn only_force_ends_a_lease_with_a_run_inside(t: &Transition) -> bool {
    leases(&t.current).filter(|was| was.attended).all(|was| {
        was.levels.iter().filter(|level| level.id != was.lease).all(|level| match &t.operation {
            Operation::Unlock(named, true, _) if named.contains(&was.lease) => true,
            Operation::Release(id, _) | Operation::Withdraw(id) if *id == level.id => true,
            _ => t.after.standing(level.id) != LevelState::Gone,
        })
    })
}

/// The keeper first has to stop its process, also after runs have entered and left the lease.
fn only_force_takes_a_lease_from_its_keeper(t: &Transition) -> bool {
    let Operation::Unlock(_, false, _) = t.operation else { return true };
    let is_held = |record: &Record, lease| matches!(record.standing(lease), LevelState::Holding { .. });
    let kept = leases(&t.current).filter(|was| Terms::of(&was.info).keeper && is_held(&t.current, was.lease));
    kept.into_iter().all(|was| is_held(&t.after, was.lease))
}

fn a_request_that_does_not_wait_blocks_nothing(t: &Transition) -> bool {
    let Some((request, _, Decision::Busy { .. })) = request(t) else { return true };
    let mut others = t.current.queue.iter().filter(|waiter| waiter.lease != request.lease);
    t.after.standing(request.level) == LevelState::Gone
        && others.all(|waiter| t.after.standing(waiter.lease) != LevelState::Gone)
        && (t.after.fence, sequence(&t.after)) == (t.before.clone().seen(&t.world).fence, sequence(&t.current))
}

fn each_run_of_an_owner_gets_a_higher_fence(t: &Transition) -> bool {
    let Some((request, terms, Decision::Granted { grant, .. })) = request(t) else { return true };
    let is_step = request.level != request.lease && terms.owner.is_some() && !terms.is_for_owner;
    !is_step || grant.fence > t.current.fence && grant.fence == t.after.fence
}

fn a_new_request_stops_exactly_the_holders_that_it_replaces(t: &Transition) -> bool {
    let Some((request, terms, result)) = request(t) else { return true };
    let is_admitted = matches!(result, Decision::Granted { .. } | Decision::Queued { .. });
    let is_passing = terms.ignore_pause || !is_paused(&t.current);
    let may_wait = request.wait_mode != WaitMode::None && request.if_fence.is_none();
    let replaces = terms.replace && request.level == request.lease && is_admitted && is_passing && may_wait;
    let is_new = t.current.standing(request.lease) == LevelState::Gone;
    leases(&t.current).filter(|was| !was.revoked).all(|was| {
        let of_step = was.levels.iter().find_map(|level| json!(level)["step"]["build_number"].as_u64());
        let number = of_step.or(Terms::of(&was.info).sequence);
        let is_due = replaces && (terms.sequence.is_none() || number.is_some() && number < terms.sequence);
        let is_stopped = t.after.hold(was.lease).is_none_or(|is| is.revoked);
        // A waiter spares the holders that came after it.
        is_stopped == is_due || is_due && !is_new
    })
}

fn a_replacement_starts_after_the_holders_have_ended(t: &Transition) -> bool {
    let is_replacement = grant(t).is_some_and(|(request, terms)| terms.replace && request.level == request.lease);
    !is_replacement || leases(&t.after).all(|holder| !holder.revoked)
}

/// A build number that counts for the key.
struct Counted {
    number: u64,
    /// The levels that may take the number back: the granted level, and the tentative levels that it has confirmed.
    levels: Vec<LevelId>,
}

/// The build numbers that were granted.
#[derive(Default)]
struct Granted {
    /// The numbers that were neither forgotten nor taken back.
    counted: Vec<Counted>,
    /// The levels whose number counts only when a re-entry confirms it.
    tentative: Vec<(LevelId, u64)>,
}

impl Granted {
    /// Notes a transition. Returns `false` if it has granted a lower number than an earlier one, or would allow that.
    fn never_fall(&mut self, t: &Transition) -> bool {
        match t.operation {
            Operation::Forget(_, true) => self.counted.clear(),
            Operation::Withdraw(level) | Operation::Pause(_, Some(level)) => {
                self.counted.retain(|counted| !counted.levels.contains(&level));
            }
            _ => {}
        }
        let highest = self.counted.iter().map(|counted| counted.number).max();
        if sequence(&t.after) < highest {
            return false;
        }
        let Some((request, Terms { sequence: Some(number), tentative, .. })) = grant(t) else { return true };
        if tentative {
            self.tentative.push((request.level, number));
        } else {
            let mut levels = vec![request.level];
            // Only the first re-entry confirms a number. A later re-entry is a run of its own.
            if Some(number) > highest
                && let Some(holder) = t.current.hold(request.lease)
            {
                let inside = holder.levels.iter().map(|level| level.id);
                levels.extend(inside.filter(|level| self.tentative.contains(&(*level, number))));
            }
            self.counted.push(Counted { number, levels });
        }
        Some(number) >= highest
    }
}

/// Executes the steps, and fails at the first one that breaks a rule.
fn check(steps: &[Step]) -> Result<Simulation, TestCaseError> {
    let (mut simulation, mut granted) = (Simulation::new(0, Fence(0)), Granted::default());
    for step in steps {
        let Some(transition) = simulation.step(step) else { continue };
        let all = rules::FOR_ALL_TERMS.iter().chain(RULES);
        let mut broken: Vec<_> = all.filter(|(_, rule)| !rule(&transition)).map(|(name, _)| *name).collect();
        broken.extend((!granted.never_fall(&transition)).then_some("granted_build_numbers_never_fall"));
        prop_assert!(broken.is_empty(), "{broken:?} broken by {transition:?}");
    }
    Ok(simulation)
}

proptest! {
    #![proptest_config(crate::support::property::config(400))]

    #[test(crowd)]
    fn every_rule_for_terms_holds_after_every_operation_and_no_active_waiter_starves(
        steps in proptest::collection::vec(prop_oneof![25 => step(), 1 => target().prop_map(Step::Withdraw)], 1..80),
        frozen in proptest::collection::vec(any::<bool>(), PROCESSES),
    ) {
        let simulation = check(&steps)?;
        let decoded = Record::decode(&simulation.record.key, &simulation.record.encode());
        prop_assert_eq!(decoded.as_ref(), Ok(&simulation.record));
        let starved = simulation.drain(&frozen);
        prop_assert!(starved.is_empty(), "never granted: {starved:?}");
    }
}

#[test]
fn a_build_number_stays_if_one_of_two_grants_is_taken_back() {
    let terms = Terms { sequence: Some(5), ..Terms::default() };
    let params = RequestParams { mode: Mode::Shared, terms, ..RequestParams::default() };
    let mut simulation =
        check(&[Step::Acquire(0, params.clone()), Step::Acquire(1, params)]).expect("both get the key");
    let first = simulation.record.holders[0].lease;
    simulation.record.withdraw(&simulation.world, first);
    assert_eq!((simulation.record.holders.len(), sequence(&simulation.record)), (1, Some(5)));
}

/// Returns an index for a list with one item.
fn sole() -> Index {
    any::<Index>().new_tree(&mut TestRunner::deterministic()).expect("an index").current()
}

/// Returns the build number of a key whose tentative holder, build 5, is taken back after re-entries with these numbers.
fn number_after_giving_up(owner: Option<&str>, reentries: &[u64]) -> Option<u64> {
    let ttl = Duration::from_millis(1);
    let of_build = |number| Terms { sequence: Some(number), owner: owner.map(String::from), ..Terms::default() };
    let terms = Terms { tentative: true, is_for_owner: owner.is_some(), ..of_build(5) };
    let mut steps = vec![Step::Acquire(0, RequestParams { terms, ..RequestParams::default() })];
    for &number in reentries {
        let params =
            RequestParams { ttl: Some(ttl), max_reentry: 1, terms: of_build(number), ..RequestParams::default() };
        // The repeated request removes the expired level from the record.
        steps.extend([Step::Reenter(sole(), params), Step::Advance(ttl), Step::Acquire(0, RequestParams::default())]);
    }
    assert_eq!(sequence(&check(&steps).expect("all enter").record), reentries.last().copied());
    steps.push(Step::Withdraw(Target::Live(sole())));
    let record = check(&steps).expect("no rule is broken").record;
    assert_eq!(record.holders, []);
    sequence(&record)
}

#[test]
fn a_build_that_gives_up_takes_back_the_number_that_it_has_confirmed() {
    assert_eq!(number_after_giving_up(None, &[5]), None);
}

// Only the library can ask for such a lease, because `acquire` has no `--also`.
#[test]
fn a_tentative_lease_of_an_owner_takes_back_the_number_that_a_step_has_confirmed() {
    assert_eq!(number_after_giving_up(Some(OWNERS[0]), &[5]), None);
}

#[test]
fn a_build_that_gives_up_leaves_the_numbers_of_other_runs_in_its_lease() {
    for owner in [None, Some(OWNERS[0])] {
        assert_eq!(number_after_giving_up(owner, &[4, 5]), Some(4));
        assert_eq!(number_after_giving_up(owner, &[5, 5]), Some(5));
        assert_eq!(number_after_giving_up(owner, &[5, 6]), Some(6));
    }
}

/// Returns the steps that give an owner a lease in this mode, and let a run of that owner enter it as this build.
fn entering(mode: Mode, number: u64) -> [Step; 2] {
    let of_owner = Terms { owner: Some(OWNERS[0].into()), ..Terms::default() };
    let with = |terms| RequestParams { mode, max_reentry: 1, terms, ..RequestParams::default() };
    [
        Step::Acquire(0, with(Terms { is_for_owner: true, ..of_owner.clone() })),
        Step::Enter(sole(), with(Terms { sequence: Some(number), ..of_owner })),
    ]
}

#[test]
fn a_build_number_stays_if_a_step_with_it_is_taken_back_beside_a_grant() {
    let [acquire, enter] = entering(Mode::Shared, 5);
    let terms = Terms { sequence: Some(5), ..Terms::default() };
    let other = Step::Acquire(1, RequestParams { mode: Mode::Shared, terms, ..RequestParams::default() });
    let mut simulation = check(&[acquire, enter, other]).expect("all get the key");
    let step = simulation.record.holders[0].levels[1].id;
    simulation.record.withdraw(&simulation.world, step);
    assert_eq!((simulation.record.holders.len(), sequence(&simulation.record)), (2, Some(5)));
}

#[test]
fn a_step_during_a_pause_supersedes_an_older_build_that_passes_the_pause() {
    let [acquire, enter] = entering(Mode::Exclusive, 2);
    let terms = Terms { sequence: Some(1), ignore_pause: true, ..Terms::default() };
    let older = Step::Acquire(1, RequestParams { terms, wait_mode: WaitMode::Attended, ..RequestParams::default() });
    let steps = [acquire, Step::Pause(0, Duration::from_secs(1), None), older, enter];
    assert_eq!(check(&steps[..3]).expect("the build waits").record.queue.len(), 1);
    assert_eq!(check(&steps).expect("the run enters").record.queue.len(), 0);
}
