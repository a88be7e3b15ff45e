//! The steps of a sequence, and how they are generated.
//!
//! Every step is valid in every state, so that shrinking can remove any of them. A step that refers to a run or a lease
//! counts back from the newest one, and does nothing if there is none.

use proptest::option::weighted as maybe;
use proptest::prelude::*;
use proptest::sample::select;

use crate::support::Store;

/// A key or a pattern, without the beginning that all names of a sequence share.
pub(super) type Name = &'static str;

/// The keys in byte order. They are few, so that steps meet.
pub(super) const KEYS: [Name; 3] = ["x/a", "x/b", "y/a"];

const PATTERNS: [Name; 3] = ["*", "x/*", "*/a"];

const OWNERS: [Name; 2] = ["pr-1", "pr-2"];

/// The value of `--slots`.
pub(super) const SLOTS: usize = 2;

/// One action of a user.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Starts a run. Without an ending, it stays open during the next steps.
    Run(Run, Option<Ending>),
    End {
        run: usize,
        ending: Ending,
    },
    /// Starts a run with `--replace`, unless another run waits. It is cancelled if it would have to go on waiting.
    Replace(KeyRequest),
    Acquire(KeyRequest),
    /// Starts a process, and calls `dlock acquire --while` for it.
    Keep(KeyRequest),
    /// Ends a process for which a keeper has got a key.
    EndProcess {
        process: usize,
    },
    Release {
        lease: usize,
    },
    /// Calls `dlock release` with the name of an owner.
    ReleaseFor {
        key: Name,
        owner: Name,
    },
    /// Calls `dlock renew` with the name of an owner.
    RenewFor {
        key: Name,
        owner: Name,
    },
    /// Calls `dlock unlock` with the id of the run that waits in a queue.
    RemoveWaiter,
    Unlock {
        key: Name,
        force: bool,
    },
    Pause(Name),
    /// Pauses keys, and waits until the pause has ended by itself.
    ShortPause(Name),
    Resume(Name),
    Forget(Name),
    /// Calls `dlock wait` without time to wait.
    Wait(Name),
    Overdue(Name),
    /// Makes a lock directory clean up as it does once a day.
    CleanUp,
    Status,
    /// Compares the list of pauses, which `dlock status` only shows if no key is named.
    ListPauses,
}

/// The options that `dlock run` and `dlock acquire` share.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyRequest {
    pub(super) key: Name,
    pub(super) mode: Mode,
    pub(super) min_hold: bool,
    pub(super) if_fence: Option<IfFence>,
    pub(super) terms: Terms,
}

/// The options for pipelines.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Terms {
    pub(super) sequence: Option<u64>,
    pub(super) owner: Option<Name>,
    pub(super) first: bool,
    pub(super) ignore_pause: bool,
}

/// The options of `dlock run`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Run {
    pub(super) request: KeyRequest,
    pub(super) also: Option<Name>,
    pub(super) or: Option<Name>,
    pub(super) once: Option<Once>,
    /// The options that need [`Once::Schedule`].
    pub(super) limits: Limits,
    /// The command exits with 0 at once, and dlock waits for the work that it leaves behind.
    pub(super) background: bool,
    /// The run waits for busy keys, unless another run waits already.
    pub(super) waits: bool,
    /// The open run in which this one is nested.
    pub(super) inside: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    #[default]
    Exclusive,
    Shared,
    Slots,
}

/// The option by which a run is left out after a success.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Once {
    Per,
    Schedule,
}

/// The limits for the starts of a scheduled job.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    pub(super) attempts: Option<u32>,
    pub(super) window: Option<Window>,
}

/// The value of `--start-within`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Window {
    Open,
    Closed,
}

/// The value of `--if-fence`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfFence {
    Current,
    Wrong,
}

/// How the command of a run ends, or the work that it has left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Success,
    Failure,
    Killed,
    GuardianKilled,
    /// dlock gets SIGTERM, and the command exits with 0.
    AskedToStop,
    /// dlock gets SIGUSR1, and the command exits with 0.
    HarmlessSignal,
}

/// The steps that only some stores have.
#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct Abilities {
    shares_keys: bool,
    keeps_order: bool,
    cleans_up: bool,
    /// Whether the requests of the sequence have [`Terms`].
    has_terms: bool,
}

impl Abilities {
    pub(super) fn of(store: &Store) -> Self {
        let (is_quorum, cleans_up) = (store.url().starts_with("redis+quorum:"), store.url().starts_with("file:"));
        Self { shares_keys: !is_quorum, keeps_order: !is_quorum, cleans_up, has_terms: false }
    }

    pub(super) const fn with_terms(self) -> Self {
        Self { has_terms: true, ..self }
    }
}

impl Run {
    /// Returns the keys in the order in which dlock acquires them.
    pub(super) fn keys(&self) -> Vec<Name> {
        KEYS.into_iter().filter(|key| *key == self.request.key || Some(*key) == self.also).collect()
    }
}

/// Returns the steps that show the state after a sequence. Only a run that may be left out shows a success.
pub(super) fn final_checks() -> impl Iterator<Item = Step> {
    let job = |once, key| {
        let run = Run { request: KeyRequest { key, ..KeyRequest::default() }, once: Some(once), ..Run::default() };
        Step::Run(run, Some(Ending::Success))
    };
    let jobs = [Once::Per, Once::Schedule].into_iter().flat_map(move |once| KEYS.map(|key| job(once, key)));
    [Step::Status, Step::ListPauses, Step::Overdue("*")].into_iter().chain(jobs)
}

/// Generates a sequence.
pub(super) fn sequence(abilities: Abilities) -> impl Strategy<Value = Vec<Step>> {
    // Random steps seldom build these situations.
    let nested = (run(abilities), run(abilities), maybe(0.7, end())).prop_map(|(outer, inner, end)| {
        let request = KeyRequest { key: outer.request.key, ..inner.request };
        let inner = valid(Run { request, inside: Some(0), once: None, ..inner });
        [Step::Run(outer, None), Step::Run(inner, None)].into_iter().chain(end).collect()
    });
    let blocked = (run(abilities), select(&KEYS[1..]), maybe(0.5, name())).prop_map(|(waiter, key, pause)| {
        let holder = Run { request: KeyRequest { key, ..KeyRequest::default() }, ..Run::default() };
        let request = KeyRequest { if_fence: None, ..waiter.request };
        let also = Some(if request.key == key { KEYS[0] } else { key });
        let waiter = valid(Run { request, also, or: None, waits: true, inside: None, ..waiter });
        [Step::Run(holder, None), Step::Run(waiter, None)].into_iter().chain(pause.map(Step::Pause)).collect()
    });
    let resumed = (name(), name()).prop_map(|(paused, resumed)| vec![Step::Pause(paused), Step::Resume(resumed)]);
    let attempts = proptest::collection::vec((limits(), chance(0.3), maybe(0.8, ending())), 2..5);
    let retried = (key(), attempts).prop_map(|(key, attempts)| {
        let job =
            Run { request: KeyRequest { key, ..KeyRequest::default() }, once: Some(Once::Schedule), ..Run::default() };
        let runs = attempts.into_iter().map(|(limits, waits, ending)| Step::Run(Run { limits, waits, ..job }, ending));
        runs.chain([Step::Overdue(key)]).collect()
    });
    let single = step(abilities).prop_map(|step| vec![step]);
    let usual = prop_oneof![32 => single, 6 => nested, 1 => blocked, 3 => resumed, 3 => retried];
    let group =
        if abilities.has_terms { prop_oneof![3 => usual, 2 => pipeline(abilities)].boxed() } else { usual.boxed() };
    proptest::collection::vec(group, 1..12).prop_map(|groups| groups.concat())
}

/// Generates the situations in which terms matter.
fn pipeline(abilities: Abilities) -> impl Strategy<Value = Vec<Step>> {
    let on =
        |key, run: Run| Run { request: KeyRequest { key, ..run.request }, also: None, or: None, inside: None, ..run };
    let owned = (request(abilities), owner(), run(abilities), maybe(0.3, ending()), chance(0.3)).prop_map(
        move |(request, owner, run, ending, is_repeated)| {
            let named =
                |request: KeyRequest| KeyRequest { terms: Terms { owner: Some(owner), ..request.terms }, ..request };
            let run = valid(on(request.key, Run { request: named(run.request), ..run }));
            let again = is_repeated.then_some(Step::Acquire(run.request));
            [Step::Acquire(named(request)), Step::Run(run, ending)].into_iter().chain(again).collect()
        },
    );
    let queued = (key(), chance(0.5), run(abilities), run(abilities), maybe(0.6, ending())).prop_map(
        move |(key, is_paused, waiter, later, ending)| {
            let obstacle = if is_paused { Step::Pause(key) } else { Step::Run(on(key, Run::default()), None) };
            let waiter = valid(Run { waits: true, ..on(key, waiter) });
            vec![obstacle, Step::Run(waiter, None), Step::Run(on(key, later), ending)]
        },
    );
    let kept = (request(abilities), maybe(0.6, owner()), run(abilities), maybe(0.5, ending()), 0..6).prop_map(
        move |(request, owner, run, ending, last)| {
            let named = |request: KeyRequest| KeyRequest { terms: Terms { owner, ..request.terms }, ..request };
            let (key, run) = (request.key, valid(on(request.key, Run { request: named(run.request), ..run })));
            let last = match last {
                0 => Step::Keep(run.request),
                1 => Step::Acquire(run.request),
                2 => Step::Unlock { key, force: false },
                3 => Step::Release { lease: 0 },
                _ => Step::EndProcess { process: 0 },
            };
            vec![Step::Keep(named(request)), Step::Run(run, ending), last, Step::Status]
        },
    );
    let obstacle = move |key| {
        prop_oneof![
            Just(Step::Pause(key)),
            request(abilities).prop_map(move |request| Step::Acquire(KeyRequest { key, ..request })),
            run(abilities).prop_map(move |run| Step::Run(valid(on(key, run)), None)),
        ]
    };
    let free =
        prop_oneof![end(), key().prop_map(Step::Resume), key().prop_map(|key| Step::Unlock { key, force: false })];
    let pool = (obstacle(KEYS[0]), maybe(0.7, obstacle(KEYS[1])), run(abilities), 0..2usize, chance(0.7), free)
        .prop_map(move |(first, second, run, at, waits, free)| {
            let run = valid(Run { or: Some(KEYS[1 - at]), waits, ..on(KEYS[at], run) });
            [Some(first), second, Some(Step::Run(run, None)), Some(free)].into_iter().flatten().collect()
        });
    let replaced = (key().prop_flat_map(move |key| (Just(key), obstacle(key))), request(abilities)).prop_map(
        move |((key, holder), request)| {
            let mode = if request.mode == Mode::Shared { Mode::Exclusive } else { request.mode };
            let terms = Terms { owner: None, first: true, ..request.terms };
            let replace = Step::Replace(KeyRequest { key, mode, if_fence: None, terms, ..request });
            vec![holder, if abilities.keeps_order { replace } else { Step::Status }]
        },
    );
    let single = prop_oneof![
        Just(Step::RemoveWaiter),
        (0..2usize).prop_map(|process| Step::EndProcess { process }),
        (key(), owner()).prop_map(|(key, owner)| Step::ReleaseFor { key, owner }),
        (key(), owner()).prop_map(|(key, owner)| Step::RenewFor { key, owner }),
    ];
    prop_oneof![2 => owned.boxed(), 2 => queued.boxed(), 2 => kept.boxed(), 2 => pool.boxed(), 2 => replaced.boxed(), 3 => single.prop_map(|step| vec![step])]
}

fn step(abilities: Abilities) -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => Just(Step::Status),
        40 => (run(abilities), maybe(0.6, ending())).prop_map(|(run, ending)| Step::Run(run, ending)),
        25 => end(),
        20 => name().prop_map(Step::Pause),
        20 => name().prop_map(Step::Resume),
        8 => request(abilities).prop_map(Step::Acquire),
        10 => (0..2usize).prop_map(|lease| Step::Release { lease }),
        10 => (key(), chance(0.3)).prop_map(|(key, force)| Step::Unlock { key, force }),
        8 => key().prop_map(Step::Forget),
        3 => key().prop_map(Step::Wait),
        3 => name().prop_map(Step::Overdue),
        1 => name().prop_map(Step::ShortPause),
        10 => Just(if abilities.cleans_up { Step::CleanUp } else { Step::Status }),
    ]
}

/// Generates a run. The strategy is boxed, since many of its values would not fit on the stack of a test.
fn run(abilities: Abilities) -> BoxedStrategy<Run> {
    let once = maybe(0.45, select(&[Once::Per, Once::Schedule][..]));
    let or = maybe(0.15, key()).prop_map(move |key| key.filter(|_| abilities.has_terms));
    (request(abilities), maybe(0.2, key()), or, once, limits(), chance(0.2), chance(0.1), maybe(0.25, 0..2usize))
        .prop_map(|(request, also, or, once, limits, background, waits, inside)| {
            valid(Run { request, also, or, once, limits, background, waits, inside })
        })
        .boxed()
}

fn limits() -> impl Strategy<Value = Limits> {
    (maybe(0.6, 1..3u32), maybe(0.3, select(&[Window::Open, Window::Closed][..])))
        .prop_map(|(attempts, window)| Limits { attempts, window })
}

/// Removes the options that do not go with the others.
fn valid(run: Run) -> Run {
    let run = if run.or.is_some_and(|key| key != run.request.key) {
        let terms = Terms { sequence: None, first: false, ..run.request.terms };
        Run { request: KeyRequest { if_fence: None, terms, ..run.request }, also: None, once: None, ..run }
    } else {
        Run { or: None, ..run }
    };
    let has_fence = run.request.if_fence.is_some();
    let also = run.also.filter(|key| *key != run.request.key && !has_fence);
    // The reference does not know what is left of a run that has got only some of its keys.
    let terms = run.request.terms;
    let terms = if also.is_some() { Terms { sequence: None, owner: None, ..terms } } else { terms };
    Run {
        request: KeyRequest { terms, ..run.request },
        also,
        once: run.once.filter(|_| run.request.mode == Mode::Exclusive && terms.owner.is_none()),
        waits: run.waits && !has_fence && run.inside.is_none(),
        ..run
    }
}

fn request(abilities: Abilities) -> impl Strategy<Value = KeyRequest> {
    let mode = prop_oneof![5 => Just(Mode::Exclusive), 1 => Just(Mode::Shared), 1 => Just(Mode::Slots)];
    let if_fence = maybe(0.1, select(&[IfFence::Current, IfFence::Current, IfFence::Wrong][..]));
    (key(), mode, chance(0.12), if_fence, terms(abilities)).prop_map(move |(key, mode, min_hold, if_fence, terms)| {
        // A quorum compares the fence before it looks at the owner, and other stores afterwards.
        let if_fence = if_fence.filter(|fence| *fence == IfFence::Current || terms.owner.is_none());
        KeyRequest {
            key,
            mode: if abilities.shares_keys { mode } else { Mode::Exclusive },
            min_hold,
            if_fence,
            terms: Terms { first: terms.first && if_fence.is_none(), ..terms },
        }
    })
}

fn terms(abilities: Abilities) -> impl Strategy<Value = Terms> {
    (maybe(0.45, 8..12u64), maybe(0.25, owner()), chance(0.3), chance(0.3)).prop_map(
        move |(sequence, owner, first, ignore_pause)| {
            let terms = Terms { sequence, owner, first: first && abilities.keeps_order, ignore_pause };
            if abilities.has_terms { terms } else { Terms::default() }
        },
    )
}

fn owner() -> impl Strategy<Value = Name> {
    prop_oneof![3 => Just(OWNERS[0]), 1 => Just(OWNERS[1])]
}

fn end() -> impl Strategy<Value = Step> {
    (0..4usize, ending()).prop_map(|(run, ending)| Step::End { run, ending })
}

fn ending() -> impl Strategy<Value = Ending> {
    use Ending::{AskedToStop, Failure, GuardianKilled, HarmlessSignal, Killed, Success};
    select(&[Success, Success, Failure, Failure, Killed, GuardianKilled, AskedToStop, HarmlessSignal][..])
}

fn name() -> impl Strategy<Value = Name> {
    prop_oneof![key(), select(&PATTERNS[..])]
}

fn key() -> impl Strategy<Value = Name> {
    prop_oneof![3 => Just(KEYS[0]), 2 => Just(KEYS[1]), 1 => Just(KEYS[2])]
}

fn chance(probability: f64) -> impl Strategy<Value = bool> {
    proptest::bool::weighted(probability)
}
