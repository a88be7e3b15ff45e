//! The rules of locking, checked on the model with random operations under virtual time.

#[cfg(feature = "remote")]
pub(crate) mod differential;
mod examples;
#[cfg(any(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres"))]
pub(crate) mod long_queue;
mod rules;
pub(crate) mod terms;
pub(crate) mod world;

use std::time::Duration;

use dlock::model::{
    AcquireRequest, Fence, Holder, Key, LeaseId, LevelId, LevelState, MAX_EVENTS, Mode, OFFER, OwnerInfo, Record,
    Timestamp, WaitMode, Waiter,
};
use proptest::prelude::*;
use proptest::sample::Index;

use terms::Terms;
use world::{Transition, World};

/// The number of processes that compete for the key: enough for a queue, few enough to collide often.
const PROCESSES: usize = 5;

/// The parameters of an acquire request, apart from its ids.
#[derive(Clone, Debug)]
pub(crate) struct RequestParams {
    mode: Mode,
    pub(crate) ttl: Option<Duration>,
    pub(crate) wait_mode: WaitMode,
    if_fence: Option<Expected>,
    min_hold: Duration,
    max_reentry: u32,
    attended: bool,
    terms: Terms,
}

impl Default for RequestParams {
    fn default() -> Self {
        let (mode, wait_mode, min_hold) = (Mode::Exclusive, WaitMode::None, Duration::ZERO);
        let terms = Terms::default();
        Self { mode, ttl: None, wait_mode, if_fence: None, min_hold, max_reentry: 0, attended: false, terms }
    }
}

/// The fence that a request with `--if-fence` expects.
#[derive(Clone, Debug)]
pub(crate) enum Expected {
    Current,
    Stale,
}

/// The level that a renewal or a release names.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// One of the current holders and waiters.
    Live(Index),
    /// One of the last eight levels that were requested, live or not.
    Recent(Index),
}

/// One step of a simulation.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// A process requests the key, or repeats its request while it waits or holds.
    Acquire(usize, RequestParams),
    /// A process sends one of its earlier requests again, as it does after a lost reply.
    Resend(usize, Index),
    /// The owner of one of the current leases re-enters it.
    Reenter(Index, RequestParams),
    /// A run enters one of the current leases in the name of its owner.
    Enter(Index, RequestParams),
    /// A run enters one of the current leases, nested in one of its levels or in a run of a version that names none.
    Nest(Index, Option<Index>, RequestParams),
    Renew(Target, Duration),
    Release(Target),
    /// A user unlocks the leases of these processes, with or without force.
    Unlock(Vec<usize>, bool),
    /// A user removes a waiter.
    Remove(Target),
    /// A client takes its request back, because most nodes of a quorum have refused it.
    Withdraw(Target),
    /// A user begins one of two pauses for this time. With an index, the pause takes the place of one of the holders.
    Pause(usize, Duration, Option<Index>),
    /// A user ends a pause.
    Resume(usize),
    Forget,
    Crash(usize),
    Advance(Duration),
    /// The clock advances to the next timestamp in the record, plus this many microseconds.
    AdvanceToNext(i8),
    Read,
}

/// A key, its environment, and the processes that compete for it.
pub(crate) struct Simulation {
    pub(crate) world: World,
    pub(crate) record: Record,
    /// The requests of each process for its latest lease.
    requests: [Vec<AcquireRequest>; PROCESSES],
    /// All levels that were ever requested.
    levels: Vec<LevelId>,
}

impl Simulation {
    /// Returns a simulation of a key that was held `past` times and has at least this fence.
    pub(crate) fn new(past: usize, fence: Fence) -> Self {
        let record = Record::new(Key::parse("k").expect("a letter is a key"));
        let mut simulation = Self { world: World::new(), record, requests: Default::default(), levels: Vec::new() };
        for _ in 0..past {
            let request = simulation.new_lease(0, &RequestParams::default());
            simulation.record.acquire(&simulation.world, &request);
            simulation.world.release(&mut simulation.record, request.level);
        }
        simulation.record.fence = simulation.record.fence.max(fence);
        simulation
    }

    /// Executes a step. Returns `None` if the step is no operation on the record.
    pub(crate) fn step(&mut self, step: &Step) -> Option<Transition> {
        match step {
            Step::Acquire(process, params) => {
                let known = self.requests[*process].first();
                let request = match known.filter(|request| self.record.standing(request.level) != LevelState::Gone) {
                    Some(request) => AcquireRequest { wait_mode: params.wait_mode, ..request.clone() },
                    None => self.new_lease(*process, params),
                };
                Some(self.world.acquire(&mut self.record, &request))
            }
            Step::Resend(process, index) => {
                let request = select(&self.requests[*process], *index)?;
                Some(self.world.acquire(&mut self.record, request))
            }
            Step::Reenter(index, params) => self.reenter(*index, params),
            Step::Enter(index, params) => {
                let holder = select(&self.record.holders, *index)?;
                let terms = Terms { owner: Some(Terms::of(&holder.info).owner?), ..params.terms.clone() };
                self.reenter(*index, &RequestParams { mode: holder.mode, max_reentry: 1, terms, ..params.clone() })
            }
            Step::Nest(index, parent, params) => {
                let holder = select(&self.record.holders, *index)?;
                let parent = parent.and_then(|parent| select(&holder.levels, parent));
                let inside = parent.map_or_default(|parent| [terms::around(parent), vec![parent.id]].concat());
                let terms = Terms { inside: Some(inside), ..Terms::default() };
                self.reenter(*index, &RequestParams { attended: true, terms, ..params.clone() })
            }
            Step::Renew(target, ttl) => {
                let level = self.level(target)?;
                Some(self.world.renew(&mut self.record, level, *ttl))
            }
            Step::Release(target) => {
                let level = self.level(target)?;
                Some(self.world.release(&mut self.record, level))
            }
            Step::Unlock(processes, force) => {
                let leases =
                    processes.iter().filter_map(|process| Some(self.requests[*process].first()?.lease)).collect();
                Some(self.world.unlock(&mut self.record, leases, *force))
            }
            Step::Remove(target) => {
                // Users see the ids of leases, but not those of their further levels.
                let is_inner = |id: &LevelId| {
                    self.record
                        .holders
                        .iter()
                        .any(|it| it.lease != *id && it.levels.iter().any(|level| level.id == *id))
                };
                let lease = self.level(target).filter(|id| !is_inner(id))?;
                Some(self.world.remove_waiter(&mut self.record, lease))
            }
            Step::Withdraw(target) => self.level(target).map(|level| self.world.withdraw(&mut self.record, level)),
            Step::Pause(number, left, instead_of) => {
                let instead_of = instead_of.and_then(|index| Some(select(&self.record.holders, index)?.lease));
                Some(self.world.pause(&mut self.record, world::pause(*number, *left), instead_of))
            }
            Step::Resume(number) => {
                Some(self.world.unlock(&mut self.record, vec![world::pause(*number, Duration::ZERO).lease], true))
            }
            Step::Forget => Some(self.world.forget(&mut self.record)),
            Step::Crash(process) => {
                self.requests[*process].iter().for_each(|request| self.world.mark_dead(&self.record, request.level));
                None
            }
            Step::Advance(time) => {
                self.world.advance(*time);
                None
            }
            Step::AdvanceToNext(offset) => {
                let next = self.timestamps().filter(|at| *at > self.world.now).min()?;
                let at = Timestamp::from_micros(next.micros().saturating_add_signed((*offset).into()));
                self.world.now = self.world.now.max(at);
                None
            }
            Step::Read => Some(self.world.read(&self.record)),
        }
    }

    fn reenter(&mut self, index: Index, params: &RequestParams) -> Option<Transition> {
        let lease = select(&self.record.holders, index)?.lease;
        let process =
            self.requests.iter().position(|requests| requests.first().is_some_and(|request| request.lease == lease))?;
        let request = self.new_request(process, lease, params);
        Some(self.world.acquire(&mut self.record, &request))
    }

    fn new_lease(&mut self, process: usize, params: &RequestParams) -> AcquireRequest {
        self.requests[process].clear();
        self.new_request(process, id(self.levels.len()), params)
    }

    /// Returns a request of `process` for a new level of `lease`.
    fn new_request(&mut self, process: usize, lease: LeaseId, params: &RequestParams) -> AcquireRequest {
        let level = id(self.levels.len());
        let if_fence = params.if_fence.as_ref().map(|expected| match expected {
            Expected::Current => self.record.clone().seen(&self.world).fence,
            Expected::Stale => Fence(1),
        });
        let &RequestParams { mode, ttl, wait_mode, min_hold, max_reentry, attended, .. } = params;
        let info = params.terms.add_to(OwnerInfo::default());
        let request = AcquireRequest {
            lease,
            level,
            mode,
            ttl,
            wait_mode,
            if_fence,
            proposal: None,
            min_hold,
            max_reentry,
            attended,
            info,
        };
        self.levels.push(level);
        self.requests[process].push(request.clone());
        request
    }

    fn level(&self, target: &Target) -> Option<LevelId> {
        match target {
            Target::Recent(index) => select(&self.levels[self.levels.len().saturating_sub(8)..], *index).copied(),
            Target::Live(index) => {
                let held = self.record.holders.iter().flat_map(|hold| &hold.levels).map(|level| level.id);
                let known: Vec<_> = held.chain(self.record.queue.iter().map(|waiter| waiter.lease)).collect();
                select(&known, *index).copied()
            }
        }
    }

    fn timestamps(&self) -> impl Iterator<Item = Timestamp> + '_ {
        let ends =
            |hold: &Holder| hold.levels.iter().map(|level| level.until).chain([hold.hold_until]).collect::<Vec<_>>();
        let waits = |waiter: &Waiter| [waiter.until, waiter.offered_at.map(|since| since.after(OFFER))];
        self.record.holders.iter().flat_map(ends).chain(self.record.queue.iter().flat_map(waits)).flatten()
    }

    /// Releases all holds, lets the waiters take the key in turn, and returns the waiters that never got it.
    ///
    /// Waiters of `frozen` processes do nothing. All others repeat their requests, the last one in the queue first, and
    /// release the key as soon as they have it.
    fn drain(mut self, frozen: &[bool]) -> Vec<Waiter> {
        let held: Vec<_> = self.record.holders.iter().flat_map(|hold| &hold.levels).map(|level| level.id).collect();
        for level in held {
            self.record.release(&self.world, level, None);
        }
        let requests: Vec<_> = self
            .requests
            .iter()
            .zip(frozen)
            .filter_map(|(requests, frozen)| requests.first().filter(|_| !frozen).cloned())
            .collect();
        let mut queue = self.record.clone().seen(&self.world).queue;
        queue.retain(|waiter| requests.iter().any(|request| request.lease == waiter.lease));
        // A hold cools for at most 3 s, a pause lasts 5 s, and a frozen waiter delays the others for one offer.
        for _ in 0..PROCESSES * 41 {
            for waiter in queue.clone().iter().rev() {
                let request =
                    requests.iter().find(|request| request.lease == waiter.lease).expect("the queue has only these");
                let transition = self.world.acquire(&mut self.record, request);
                if transition.granted().is_some() {
                    self.record.release(&self.world, request.level, None);
                    queue.retain(|other| other.lease != request.lease);
                }
            }
            if queue.is_empty() {
                break;
            }
            self.world.advance(Duration::from_millis(100));
        }
        queue
    }
}

/// Returns an id that differs from others in its first eight digits, which events and messages show.
fn id(number: usize) -> LeaseId {
    LeaseId::new(((number as u128) << 96).to_be_bytes())
}

fn select<T>(all: &[T], index: Index) -> Option<&T> {
    (!all.is_empty()).then(|| index.get(all))
}

fn mode() -> impl Strategy<Value = Mode> {
    let slots = (1u32..4).prop_map(|size| Mode::Slots(size.try_into().expect("it is at least 1")));
    prop_oneof![3 => Just(Mode::Exclusive), 2 => Just(Mode::Shared), 2 => slots]
}

fn ttl() -> impl Strategy<Value = Duration> {
    prop_oneof![1 => Just(1), 9 => Just(500), 9 => Just(2_000), 9 => Just(5_000)].prop_map(Duration::from_millis)
}

fn params() -> impl Strategy<Value = RequestParams> {
    let wait_mode = prop_oneof![
        Just(WaitMode::None),
        Just(WaitMode::Attended),
        Just(WaitMode::SignOfLife(Duration::from_millis(700))),
        Just(WaitMode::SignOfLife(Duration::from_secs(15))),
    ];
    let if_fence = prop_oneof![8 => Just(None), 2 => Just(Some(Expected::Current)), 1 => Just(Some(Expected::Stale))];
    let min_hold = prop_oneof![4 => Just(0), 1 => Just(1), 1 => Just(3)].prop_map(Duration::from_secs);
    (mode(), proptest::option::of(ttl()), wait_mode, if_fence, min_hold, 0u32..4, any::<bool>()).prop_map(
        |(mode, ttl, wait_mode, if_fence, min_hold, max_reentry, attended)| RequestParams {
            mode,
            ttl,
            wait_mode,
            if_fence,
            min_hold,
            max_reentry,
            attended,
            terms: Terms::default(),
        },
    )
}

fn target() -> impl Strategy<Value = Target> {
    prop_oneof![3 => any::<Index>().prop_map(Target::Live), 1 => any::<Index>().prop_map(Target::Recent)]
}

/// Generates a step that begins a pause of at least `shortest`, or ends one.
fn pause_step(shortest: Duration) -> impl Strategy<Value = Step> {
    let left = proptest::sample::select(vec![shortest, Duration::from_millis(700), Duration::from_secs(5)]);
    let pause = (0..2usize, left, proptest::option::weighted(0.3, any::<Index>()));
    prop_oneof![
        2 => pause.prop_map(|(number, left, instead_of)| Step::Pause(number, left, instead_of)),
        1 => (0..2usize).prop_map(Step::Resume),
    ]
}

pub(crate) fn step() -> impl Strategy<Value = Step> {
    let process = || 0..PROCESSES;
    let processes = proptest::sample::subsequence(vec![0, 1, 2, 3, 4], 1..PROCESSES);
    let time = prop_oneof![Just(1), Just(1_000), Just(200_000), Just(999_999), Just(1_000_000), Just(2_000_000)];
    let renewal = prop_oneof![9 => ttl(), 1 => Just(Duration::ZERO)];
    prop_oneof![
        8 => (process(), params()).prop_map(|(process, params)| Step::Acquire(process, params)),
        2 => (process(), any::<Index>()).prop_map(|(process, index)| Step::Resend(process, index)),
        3 => (any::<Index>(), params()).prop_map(|(index, params)| Step::Reenter(index, params)),
        2 => (target(), renewal).prop_map(|(target, ttl)| Step::Renew(target, ttl)),
        4 => target().prop_map(Step::Release),
        2 => (processes, any::<bool>()).prop_map(|(processes, force)| Step::Unlock(processes, force)),
        1 => process().prop_map(Step::Crash),
        2 => time.prop_map(|micros| Step::Advance(Duration::from_micros(micros))),
        3 => (-1i8..=1).prop_map(Step::AdvanceToNext),
        1 => Just(Step::Read),
    ]
}

proptest! {
    #![proptest_config(crate::support::property::config(400))]

    #[test(crowd)]
    fn every_rule_holds_after_every_operation_and_no_active_waiter_starves(
        past in prop_oneof![Just(0), Just(MAX_EVENTS / 2)],
        ahead in prop_oneof![Just(Fence(0)), Just(Fence(1_700_000_003_000_000))],
        steps in proptest::collection::vec(step(), 1..80),
        frozen in proptest::collection::vec(any::<bool>(), PROCESSES),
    ) {
        let mut simulation = Simulation::new(past, ahead);
        for step in &steps {
            let Some(transition) = simulation.step(step) else { continue };
            let broken = rules::broken(&transition);
            if !broken.is_empty() {
                harness::observe::violation("the model broke a lock rule");
            }
            prop_assert!(broken.is_empty(), "{broken:?} broken by {transition:?}");
        }
        let decoded = Record::decode(&simulation.record.key, &simulation.record.encode());
        prop_assert_eq!(decoded.as_ref(), Ok(&simulation.record));
        let starved = simulation.drain(&frozen);
        prop_assert!(starved.is_empty(), "never granted: {starved:?}");
    }
}
