//! The rules for leases, successes and pauses, without stores, processes and time.
//!
//! All periods are longer than a sequence, so nothing ends unless a step ends it.

use std::collections::{BTreeMap, BTreeSet};

use super::steps::{Ending, IfFence, KEYS, Mode, Name, Once, Request, Run, SLOTS, Step};

/// The number of a run, or of a script that has called `dlock acquire`.
pub(super) type Client = usize;

/// An event that the driver has to cause or to observe.
#[derive(Debug)]
pub(super) enum Expected {
    /// The driver calls the subcommand of the step, which exits with this code.
    Exit(i32),
    /// The driver calls `dlock forget` for a free key, which may or may not have a past.
    Forgets,
    /// The driver starts the run of the step.
    Launch { client: Client, parent: Option<Client>, waits: bool },
    /// The driver calls `dlock acquire`.
    Acquire { client: Client, code: i32 },
    /// The driver calls `dlock release`.
    Release { client: Client, code: i32 },
    /// The driver ends the command of a run.
    End(Client, Ending),
    /// The driver sends SIGTERM to a run that waits.
    Cancel(Client),
    /// The command of a run starts.
    Starts(Client),
    /// A run exits.
    Exits(Client, Exit),
    /// `dlock status` shows this.
    Shows(View),
    /// `dlock status` shows this after a while.
    Reaches(View),
    /// The list of pauses has these patterns.
    Lists(BTreeSet<String>),
    /// The list of pauses has these patterns after a while.
    ComesToList(BTreeSet<String>),
}

/// How a run exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    /// An exit code, or 128 and the number of a signal.
    Code(i32),
    /// `--once-per` or `--schedule` has left the command out.
    LeftOut,
    /// Any code but 0.
    Failure,
}

/// The state of each key.
pub(super) type View = BTreeMap<Name, KeyView>;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyView {
    /// The mode and the depth of each lease, sorted. A lease that only `--min-hold` keeps has the depth 0.
    pub(super) leases: Vec<(Mode, usize)>,
    pub(super) pauses: BTreeSet<String>,
    pub(super) waiters: usize,
}

const BUSY: i32 = 75;
const LOST: i32 = 76;

struct Lease {
    key: Name,
    mode: Mode,
    /// The client that was granted the lease. It may have ended.
    outermost: Client,
    levels: Vec<Client>,
    min_hold: bool,
}

#[derive(Clone)]
struct OpenRun {
    client: Client,
    options: Run,
    /// The runs that enclose this one. They may have ended.
    ancestors: Vec<Client>,
    /// The key that the run waits for, until its command starts.
    awaits: Option<Name>,
}

#[derive(Default)]
pub(super) struct Reference {
    last_client: Client,
    leases: Vec<Lease>,
    runs: Vec<OpenRun>,
    /// The scripts that have got a lease and have not released it.
    scripts: Vec<Client>,
    /// The pattern of each pause, with the keys that it still includes.
    pauses: BTreeMap<Name, BTreeSet<Name>>,
    /// The options for which each key has succeeded.
    succeeded: BTreeSet<(Name, Once)>,
    scheduled: BTreeSet<Name>,
    expected: Vec<Expected>,
}

impl Reference {
    pub(super) fn has_runs(&self) -> bool {
        !self.runs.is_empty()
    }

    /// Applies a step, and returns what has to happen in which order.
    pub(super) fn apply(&mut self, step: &Step) -> Vec<Expected> {
        match *step {
            Step::Run(run, ending) => self.run(run, ending),
            Step::End { run, ending } => {
                if let Some(index) = from_newest(self.runs.len(), run) {
                    self.end(index, ending);
                }
            }
            Step::Acquire(request) => self.acquire(request),
            Step::Release { lease } => self.release(lease),
            Step::Unlock { key, .. } => self.unlock(key),
            Step::Pause(pattern) => {
                self.pauses.insert(pattern, KEYS.into_iter().filter(|key| matches(pattern, key)).collect());
                self.expected.push(Expected::Exit(0));
            }
            // A waiter may or may not notice a short pause.
            Step::ShortPause(_) if self.waiter().is_some() => {}
            Step::ShortPause(pattern) => {
                self.pauses.remove(pattern);
                let (view, patterns) = (self.view(), self.patterns());
                self.expected.extend([Expected::Exit(0), Expected::ComesToList(patterns), Expected::Reaches(view)]);
            }
            Step::Resume(name) => self.resume(name),
            Step::Forget(key) if self.on(key).next().is_some() => self.expected.push(Expected::Exit(BUSY)),
            Step::Forget(key) => {
                self.succeeded.retain(|(other, _)| *other != key);
                self.scheduled.remove(key);
                self.expected.push(Expected::Forgets);
            }
            Step::Wait(key) => {
                let is_free = self.admits(key, Request::default(), &[]);
                self.expected.push(Expected::Exit(if is_free { 0 } else { BUSY }));
            }
            Step::Overdue(pattern) => {
                let is_late = |key: &Name| matches(pattern, key) && !self.succeeded.contains(&(key, Once::Schedule));
                self.expected.push(Expected::Exit(self.scheduled.iter().any(is_late).into()));
            }
            Step::CleanUp => self.expected.push(Expected::Exit(0)),
            Step::Status => self.expected.push(Expected::Shows(self.view())),
            Step::ListPauses => self.expected.push(Expected::Lists(self.patterns())),
        }
        self.move_waiter();
        std::mem::take(&mut self.expected)
    }

    fn run(&mut self, options: Run, ending: Option<Ending>) {
        let client = self.new_client();
        let started: Vec<&OpenRun> = self.runs.iter().filter(|run| run.awaits.is_none()).collect();
        let parent = options.inside.and_then(|back| from_newest(started.len(), back)).map(|index| started[index]);
        let ancestors = parent.map(|parent| [&parent.ancestors[..], &[parent.client]].concat()).unwrap_or_default();
        // The order of several waiters would depend on their speed.
        let waits = options.waits && self.waiter().is_none();
        self.expected.push(Expected::Launch { client, parent: ancestors.last().copied(), waits });
        let run = OpenRun { client, options, ancestors, awaits: None };
        let blocked = options.keys().into_iter().find(|key| !self.admits(key, options.request, &run.ancestors));
        if options.once.is_some() && self.enclosing(options.request.key, &run.ancestors).is_some() {
            self.expected.push(Expected::Exits(client, Exit::Code(64)));
        } else if self.is_done(options) {
            self.expected.push(Expected::Exits(client, Exit::LeftOut));
        } else if blocked.is_none() {
            self.start(run);
            if let Some(ending) = ending {
                self.end(self.runs.len() - 1, ending);
            }
        } else if waits {
            self.runs.push(OpenRun { awaits: Some(options.keys()[0]), ..run });
        } else {
            self.expected.push(Expected::Exits(client, Exit::Code(BUSY)));
        }
    }

    fn start(&mut self, run: OpenRun) {
        for key in run.options.keys() {
            self.grant(run.client, Request { key, ..run.options.request }, &run.ancestors);
        }
        self.expected.push(Expected::Starts(run.client));
        self.runs.push(OpenRun { awaits: None, ..run });
    }

    fn end(&mut self, index: usize, ending: Ending) {
        let OpenRun { client, options, awaits, .. } = self.runs.remove(index);
        if awaits.is_some() {
            self.leave(client);
            return self.expected.extend([Expected::Cancel(client), Expected::Exits(client, Exit::Code(128 + 15))]);
        }
        // The exit code of background work does not count, but its death by a signal does.
        let exit = match ending {
            Ending::GuardianKilled => Exit::Failure,
            Ending::Failure if !options.background => Exit::Code(3),
            Ending::Killed => Exit::Code(128 + 9),
            _ => Exit::Code(0),
        };
        let key = options.request.key;
        let is_job = self.on(key).any(|lease| lease.outermost == client && lease.mode == Mode::Exclusive);
        if is_job && exit == Exit::Code(0) && ending != Ending::AskedToStop {
            self.succeeded.extend([Once::Per].into_iter().chain(options.once).map(|once| (key, once)));
        }
        self.leave(client);
        self.expected.extend([Expected::End(client, ending), Expected::Exits(client, exit)]);
    }

    /// Lets the waiter take its keys in their order. It keeps no key that is paused, and none after that one.
    fn move_waiter(&mut self) {
        let Some(index) = self.waiter() else { return };
        let run = self.runs.remove(index);
        let (client, options) = (run.client, run.options);
        self.leave(client);
        for key in options.keys() {
            let request = Request { key, min_hold: false, ..options.request };
            if !self.admits(key, request, &[]) {
                self.runs.insert(index, OpenRun { awaits: Some(key), ..run });
                // A step that has done nothing cannot have moved the waiter.
                if !self.expected.is_empty() {
                    self.expected.push(Expected::Reaches(self.view()));
                }
                return;
            }
            self.grant(client, request, &[]);
        }
        self.leave(client);
        if self.is_done(options) {
            self.expected.push(Expected::Exits(client, Exit::LeftOut));
        } else {
            self.start(run);
        }
    }

    fn acquire(&mut self, request: Request) {
        let client = self.new_client();
        let is_granted = self.admits(request.key, request, &[]);
        if is_granted {
            self.grant(client, request, &[]);
            self.scripts.push(client);
        }
        self.expected.push(Expected::Acquire { client, code: if is_granted { 0 } else { BUSY } });
    }

    fn release(&mut self, back: usize) {
        let Some(index) = from_newest(self.scripts.len(), back) else { return };
        let client = self.scripts.remove(index);
        let holds = self.leases.iter().any(|lease| lease.levels.contains(&client));
        self.leave(client);
        self.expected.push(Expected::Release { client, code: if holds { 0 } else { LOST } });
    }

    fn unlock(&mut self, key: Name) {
        let ended: Vec<Lease> = self.leases.extract_if(.., |lease| lease.key == key).collect();
        self.expected.push(Expected::Exit(ended.is_empty().into()));
        let is_stopped =
            |run: &mut OpenRun| run.awaits.is_none() && ended.iter().any(|lease| lease.levels.contains(&run.client));
        for run in self.runs.extract_if(.., is_stopped).collect::<Vec<_>>() {
            self.leave(run.client);
            self.expected.push(Expected::Exits(run.client, Exit::Code(LOST)));
        }
    }

    fn resume(&mut self, name: Name) {
        let mut was_paused = self.pauses.remove(name).is_some();
        for keys in self.pauses.values_mut() {
            was_paused |= keys.remove(name);
        }
        self.expected.push(Expected::Exit((!was_paused).into()));
    }

    /// Returns whether a client inside these runs gets the key at once.
    fn admits(&self, key: Name, request: Request, ancestors: &[Client]) -> bool {
        if request.if_fence == Some(IfFence::Wrong) {
            return false;
        }
        if let Some(index) = self.enclosing(key, ancestors) {
            return [Mode::Exclusive, request.mode].contains(&self.leases[index].mode);
        }
        let waiters = self.runs.iter().filter(|run| run.awaits == Some(key)).map(|run| run.options.request.mode);
        let others: Vec<Mode> = self.on(key).map(|lease| lease.mode).chain(waiters).collect();
        let room = match request.mode {
            Mode::Shared if request.if_fence.is_none() => usize::MAX,
            Mode::Slots if request.if_fence.is_none() => SLOTS,
            _ => 1,
        };
        self.pauses_of(key).is_empty() && others.len() < room && others.iter().all(|mode| *mode == request.mode)
    }

    fn grant(&mut self, client: Client, Request { key, mode, min_hold, .. }: Request, ancestors: &[Client]) {
        if let Some(index) = self.enclosing(key, ancestors) {
            self.leases[index].levels.push(client);
            self.leases[index].min_hold |= min_hold;
        } else {
            self.leases.push(Lease { key, mode, outermost: client, levels: vec![client], min_hold });
        }
    }

    /// Removes a client from all its leases.
    fn leave(&mut self, client: Client) {
        self.leases.retain_mut(|lease| {
            lease.levels.retain(|level| *level != client);
            lease.min_hold || !lease.levels.is_empty()
        });
    }

    /// Returns the index of the lease on a key that one of these runs still holds.
    fn enclosing(&self, key: Name, ancestors: &[Client]) -> Option<usize> {
        self.leases.iter().position(|lease| lease.key == key && ancestors.iter().any(|run| lease.levels.contains(run)))
    }

    /// Returns whether a run is left out. The check stores its schedule.
    fn is_done(&mut self, run: Run) -> bool {
        self.scheduled.extend((run.once == Some(Once::Schedule)).then_some(run.request.key));
        run.once.is_some_and(|once| self.succeeded.contains(&(run.request.key, once)))
    }

    fn waiter(&self) -> Option<usize> {
        self.runs.iter().position(|run| run.awaits.is_some())
    }

    fn on(&self, key: Name) -> impl Iterator<Item = &Lease> {
        self.leases.iter().filter(move |lease| lease.key == key)
    }

    fn pauses_of(&self, key: Name) -> BTreeSet<String> {
        self.pauses.iter().filter(|(_, keys)| keys.contains(key)).map(|(pattern, _)| (*pattern).into()).collect()
    }

    fn patterns(&self) -> BTreeSet<String> {
        self.pauses.keys().map(|pattern| (*pattern).into()).collect()
    }

    fn view(&self) -> View {
        let of_key = |key| {
            let mut leases: Vec<_> = self.on(key).map(|lease| (lease.mode, lease.levels.len())).collect();
            leases.sort_unstable();
            let waiters = self.runs.iter().filter(|run| run.awaits == Some(key)).count();
            (key, KeyView { leases, pauses: self.pauses_of(key), waiters })
        };
        KEYS.map(of_key).into()
    }

    fn new_client(&mut self) -> Client {
        self.last_client += 1;
        self.last_client
    }
}

/// Returns the index of an item that is counted back from the last one, or `None` if there are no items.
fn from_newest(count: usize, back: usize) -> Option<usize> {
    back.checked_rem(count).map(|back| count - 1 - back)
}

/// Returns whether a pattern with at most one `*` describes a key.
fn matches(pattern: Name, key: Name) -> bool {
    pattern.split_once('*').map_or(pattern == key, |(start, end)| key.starts_with(start) && key.ends_with(end))
}
