//! The rules for leases, successes, pauses and terms, without stores, processes and time.
//!
//! All periods are longer than a sequence, so nothing ends unless a step ends it.

use std::collections::{BTreeMap, BTreeSet};

use super::expected::{Client, Exit, Expected, KeyView, View};
use super::steps::{Ending, IfFence, KEYS, KeyRequest, Mode, Name, Once, Run, SLOTS, Step, Terms, Window};

const USAGE: i32 = 64;
const BUSY: i32 = 75;
const LOST: i32 = 76;

#[derive(Clone)]
struct Lease {
    key: Name,
    mode: Mode,
    /// The client that was granted the lease. It may have ended.
    outermost: Client,
    levels: Vec<Client>,
    /// The nested runs that have entered with `--shared`.
    readers: Vec<Client>,
    min_hold: bool,
    owner: Option<Name>,
    sequence: Option<u64>,
    /// The build number of each run that has entered the lease for its owner.
    steps: BTreeMap<Client, u64>,
    /// Whether `dlock acquire` has begun the lease.
    is_of_script: bool,
    has_keeper: bool,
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

#[derive(Clone, Default)]
pub(super) struct Reference {
    last_client: Client,
    leases: Vec<Lease>,
    runs: Vec<OpenRun>,
    /// The scripts that have got a lease and have not released it.
    scripts: Vec<Client>,
    /// The scripts whose keepers have got a lease, and whose processes still run.
    processes: Vec<Client>,
    /// The pattern of each pause, with the keys that it still includes.
    pauses: BTreeMap<Name, BTreeSet<Name>>,
    /// The options for which each key has succeeded.
    succeeded: BTreeSet<(Name, Once)>,
    /// The keys with a schedule, each with whether the store has known it while its window was open.
    scheduled: BTreeMap<Name, bool>,
    /// How often the command of a scheduled run has started for each key.
    starts: BTreeMap<Name, u32>,
    /// The highest build number that has got each key.
    sequences: BTreeMap<Name, u64>,
    /// The keys and the owners that have acquired them.
    owners: BTreeSet<(Name, Name)>,
    expected: Vec<Expected>,
}

impl Reference {
    /// Returns a step that ends a run or a process, or `None` if all have ended.
    pub(super) fn next_ending(&self) -> Option<Step> {
        let end_run = self.runs.first().map(|_| Step::End { run: 0, ending: Ending::Success });
        end_run.or(self.processes.first().map(|_| Step::EndProcess { process: 0 }))
    }

    /// Applies a step, and returns what has to happen in which order.
    pub(super) fn apply(&mut self, step: &Step) -> Vec<Expected> {
        let mut changed = self.clone();
        changed.change(step);
        // Speed decides which key the waiter of a pool gets if both become free, and whether a run has seen the lease of its
        // owner before that ends. So such a waiter leaves first.
        let loses_lease = |run: &OpenRun| {
            let request = run.options.request;
            run.options.or.is_none() && self.owned(request).is_some() && changed.owned(request).is_none()
        };
        if let Some(waiter) = changed.waiter().map(|index| &changed.runs[index])
            && (changed.free_keys(waiter).len() > 1 || loses_lease(waiter))
            && let Some(index) = self.waiter()
        {
            self.end(index, Ending::Success);
            self.change(step);
        } else {
            *self = changed;
        }
        self.move_waiter();
        if matches!(step, Step::EndProcess { .. }) {
            // No process reports the release by a keeper.
            self.expected.push(Expected::Reaches(self.view()));
        }
        std::mem::take(&mut self.expected)
    }

    fn change(&mut self, step: &Step) {
        match *step {
            Step::Run(run, ending) => self.run(run, ending),
            Step::End { run, ending } => {
                if let Some(index) = from_newest(self.runs.len(), run) {
                    self.end(index, ending);
                }
            }
            // The order of two waiters would depend on their speed, and a waiter may or may not notice a short pause.
            Step::Replace(_) | Step::ShortPause(_) if self.waiter().is_some() => {}
            Step::Replace(request) => self.replace(request),
            Step::Acquire(request) => self.acquire(request, false),
            Step::Keep(request) => self.acquire(request, true),
            Step::EndProcess { process } => {
                if let Some(index) = from_newest(self.processes.len(), process) {
                    let client = self.processes.remove(index);
                    self.leave(client);
                    self.expected.push(Expected::ProcessEnds { client, is_stopped: false });
                }
            }
            Step::Release { lease } => self.release(lease),
            Step::ReleaseFor { key, owner } if self.is_kept_for(key, owner) => self.expected.push(Expected::Exit(LOST)),
            Step::ReleaseFor { key, owner } => {
                if let Some(script) = self.find_for(key, owner) {
                    self.leave(script);
                }
            }
            Step::RenewFor { key, owner } => _ = self.find_for(key, owner),
            Step::RemoveWaiter => self.remove_waiter(),
            Step::Unlock { key, .. } => self.unlock(key),
            Step::Pause(pattern) => {
                self.pauses.insert(pattern, KEYS.into_iter().filter(|key| matches(pattern, key)).collect());
                self.expected.push(Expected::Exit(0));
            }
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
                self.starts.remove(key);
                self.sequences.remove(key);
                self.owners.retain(|(other, _)| *other != key);
                self.expected.push(Expected::Forgets);
            }
            Step::Wait(key) => {
                let is_free = self.admits(key, KeyRequest::default(), &[]);
                self.expected.push(Expected::Exit(if is_free { 0 } else { BUSY }));
            }
            Step::Overdue(pattern) => {
                let mut jobs = self.scheduled.iter().filter(|(key, _)| matches(pattern, key)).peekable();
                let is_alarm = jobs.peek().is_none()
                    || jobs.any(|(key, is_due)| *is_due && !self.succeeded.contains(&(key, Once::Schedule)));
                self.expected.push(Expected::Exit(is_alarm.into()));
            }
            Step::CleanUp => self.expected.push(Expected::Exit(0)),
            Step::Status => self.expected.push(Expected::Shows(self.view())),
            Step::ListPauses => self.expected.push(Expected::Lists(self.patterns())),
        }
    }

    fn run(&mut self, options: Run, ending: Option<Ending>) {
        let client = self.new_client();
        let started: Vec<&OpenRun> = self.runs.iter().filter(|run| run.awaits.is_none()).collect();
        let parent = options.inside.and_then(|back| from_newest(started.len(), back)).map(|index| started[index]);
        let ancestors = parent.map_or_default(|parent| [&parent.ancestors[..], &[parent.client]].concat());
        // The order of several waiters would depend on their speed.
        let waits = options.waits && self.waiter().is_none();
        let run = OpenRun { client, options, ancestors, awaits: None };
        let is_free = match options.or {
            Some(_) => !self.free_keys(&run).is_empty(),
            None => options.keys().into_iter().all(|key| self.admits(key, options.request, &run.ancestors)),
        };
        let is_lost = self.has_lost_lease(&run);
        // The first request for an unused key holds it until it has found its pauses. A waiter would do that during later steps.
        if waits && !is_free && !is_lost && options.or.is_some() {
            self.expected.push(Expected::FindsNoKey);
        }
        self.expected.push(Expected::Launch { client, parent: run.ancestors.last().copied(), waits });
        if options.once.is_some() && self.enclosing(options.request.key, &run.ancestors).is_some() {
            self.expected.push(Expected::Exits(client, Exit::Code(USAGE)));
        } else if let Some(exit) = self.left_out(options) {
            self.expected.push(Expected::Exits(client, exit));
        } else if is_lost {
            self.expected.push(Expected::Exits(client, Exit::Code(LOST)));
        } else if is_free {
            self.start(run);
            if let Some(ending) = ending {
                self.end(self.runs.len() - 1, ending);
            }
        } else if waits && (options.or.is_some() || !self.is_refused(options.request)) {
            self.runs.push(OpenRun { awaits: Some(options.keys()[0]), ..run });
        } else {
            self.expected.push(Expected::Exits(client, Exit::Code(BUSY)));
        }
    }

    /// Returns whether the owner of a run has lost a lease on one of its keys, and the run has no other lease to enter.
    fn has_lost_lease(&self, OpenRun { options, ancestors, .. }: &OpenRun) -> bool {
        let requests =
            || options.or.into_iter().chain([options.request.key]).map(|key| KeyRequest { key, ..options.request });
        let has_lease =
            |request: KeyRequest| self.owned(request).or_else(|| self.enclosing(request.key, ancestors)).is_some();
        requests().any(|request| self.has_ended(request)) && !requests().any(has_lease)
    }

    /// Returns whether the owner of a request has acquired the key, and no longer has that lease.
    fn has_ended(&self, request: KeyRequest) -> bool {
        request.terms.owner.is_some_and(|owner| self.owners.contains(&(request.key, owner)))
            && self.owned(request).is_none()
    }

    /// Returns the keys that a run with `--or` could get now, the preferred one first. Other runs have none.
    fn free_keys(&self, OpenRun { options, ancestors, .. }: &OpenRun) -> Vec<Name> {
        let (request, is_inherited) = (options.request, |key| self.enclosing(key, ancestors).is_some());
        let is_passed_over = |key| !is_inherited(key) && !request.terms.ignore_pause && !self.pauses_of(key).is_empty();
        let mut keys: Vec<Name> = options.or.into_iter().flat_map(|or| [request.key, or]).collect();
        keys.retain(|key| self.admits(key, request, ancestors) && !is_passed_over(key));
        keys.retain(|key| is_inherited(key) || !self.has_ended(KeyRequest { key, ..request }));
        keys.sort_by_key(|key| (!is_inherited(key), self.owned(KeyRequest { key, ..request }).is_none()));
        keys
    }

    fn start(&mut self, mut run: OpenRun) {
        if let Some(key) = self.free_keys(&run).first() {
            (run.options.request.key, run.options.or) = (key, None);
        }
        for key in run.options.keys() {
            self.grant(run.client, KeyRequest { key, ..run.options.request }, &run.ancestors);
        }
        if run.options.once == Some(Once::Schedule) {
            *self.starts.entry(run.options.request.key).or_default() += 1;
        }
        self.expected.push(Expected::Starts(run.client, run.options.request.key));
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
        if self.has_lost_lease(&run) {
            return self.expected.push(Expected::Exits(client, Exit::Code(LOST)));
        }
        if options.or.is_some() {
            return if self.free_keys(&run).is_empty() { self.runs.insert(index, run) } else { self.start(run) };
        }
        self.leave(client);
        let sequences = self.sequences.clone();
        for key in options.keys() {
            let request = KeyRequest { key, min_hold: false, ..options.request };
            if self.is_refused(request) {
                return self.expected.push(Expected::Exits(client, Exit::Code(BUSY)));
            }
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
        if let Some(exit) = self.left_out(options) {
            // A build that starts no command does not count.
            self.sequences = sequences;
            self.expected.push(Expected::Exits(client, exit));
        } else {
            self.start(run);
        }
    }

    fn acquire(&mut self, request: KeyRequest, has_keeper: bool) {
        let client = self.new_client();
        if let Some(index) = self.owned(request).filter(|index| has_keeper || self.leases[*index].has_keeper) {
            // A process shares no lease with another one, whose end would end it.
            let code = if self.leases[index].has_keeper { BUSY } else { USAGE };
            return self.expected.push(Expected::Acquire { client, code, same_as: None });
        }
        let owned = self.owned(request).map(|index| self.leases[index].outermost);
        let is_granted = match self.owned(request) {
            // Unlike a run, it does not wait for the run that is inside.
            Some(index) => request.if_fence != Some(IfFence::Wrong) && self.may_enter(index, request),
            None => self.admits(request.key, request, &[]),
        };
        if is_granted {
            self.owners.extend(request.terms.owner.map(|owner| (request.key, owner)));
            self.scripts.push(client);
            self.processes.extend(has_keeper.then_some(client));
            self.grant(client, request, &[]);
        }
        if is_granted && owned.is_some() {
            self.scripts.pop();
            self.leave(client);
        }
        let (code, same_as) = if is_granted { (0, owned) } else { (BUSY, None) };
        self.expected.push(Expected::Acquire { client, code, same_as });
    }

    /// Expects the exit code of a subcommand that names a lease by its owner. Returns the script that has the lease.
    fn find_for(&mut self, key: Name, owner: Name) -> Option<Client> {
        let lease = self.on(key).find(|lease| lease.owner == Some(owner) && !lease.levels.is_empty());
        let lease = lease.filter(|lease| lease.is_of_script && lease.levels.contains(&lease.outermost));
        let script = lease.map(|lease| lease.outermost);
        self.expected.push(Expected::Exit(if script.is_some() { 0 } else { LOST }));
        script
    }

    /// Returns whether a keeper holds the lease of an owner. Only its own script may release that by name.
    fn is_kept_for(&self, key: Name, owner: Name) -> bool {
        let request =
            KeyRequest { key, terms: Terms { owner: Some(owner), ..Terms::default() }, ..KeyRequest::default() };
        self.owned(request).is_some_and(|index| self.leases[index].has_keeper)
    }

    fn replace(&mut self, request: KeyRequest) {
        let (client, KeyRequest { key, terms, .. }) = (self.new_client(), request);
        self.expected.push(Expected::Launch { client, parent: None, waits: true });
        if self.has_ended(request) {
            return self.expected.push(Expected::Exits(client, Exit::Code(LOST)));
        }
        if self.is_refused(request) {
            return self.expected.push(Expected::Exits(client, Exit::Code(BUSY)));
        }
        if terms.ignore_pause || self.pauses_of(key).is_empty() {
            let is_older = |lease: &Lease| {
                let number = lease.levels.iter().find_map(|level| lease.steps.get(level).copied()).or(lease.sequence);
                terms.sequence.is_none() || number.is_some() && number < terms.sequence
            };
            self.stop(|lease| lease.key == key && is_older(lease));
        }
        let run =
            OpenRun { client, options: Run { request, ..Run::default() }, ancestors: Vec::new(), awaits: Some(key) };
        if self.admits(key, request, &[]) {
            return self.start(run);
        }
        self.runs.push(run);
        self.expected.push(Expected::Reaches(self.view()));
        self.end(self.runs.len() - 1, Ending::Success);
    }

    fn remove_waiter(&mut self) {
        let Some((client, key)) = KEYS.into_iter().find_map(|key| Some((self.queued(key)?.client, key))) else {
            return;
        };
        self.runs.retain(|run| run.client != client);
        self.leave(client);
        self.expected.extend([Expected::Remove(key), Expected::Exits(client, Exit::Code(BUSY))]);
    }

    fn release(&mut self, back: usize) {
        let Some(index) = from_newest(self.scripts.len(), back) else { return };
        let client = self.scripts.remove(index);
        let holds = self.leases.iter().any(|lease| lease.levels.contains(&client));
        self.leave(client);
        self.expected.push(Expected::Release { client, code: if holds { 0 } else { LOST } });
    }

    fn unlock(&mut self, key: Name) {
        let is_free = self.on(key).next().is_none();
        self.expected.push(Expected::Exit(is_free.into()));
        self.stop(|lease| lease.key == key);
    }

    /// Ends leases, and the runs and processes that rely on them.
    fn stop(&mut self, is_ended: impl Fn(&Lease) -> bool) {
        let ended: Vec<Lease> = self.leases.extract_if(.., |lease| is_ended(lease)).collect();
        let is_stopped =
            |run: &mut OpenRun| run.awaits.is_none() && ended.iter().any(|lease| lease.levels.contains(&run.client));
        for run in self.runs.extract_if(.., is_stopped).collect::<Vec<_>>() {
            self.leave(run.client);
            self.expected.push(Expected::Exits(run.client, Exit::Code(LOST)));
        }
        let is_stopped = |client: &mut Client| ended.iter().any(|lease| lease.levels.contains(client));
        let stopped = self.processes.extract_if(.., is_stopped);
        self.expected.extend(stopped.map(|client| Expected::ProcessEnds { client, is_stopped: true }));
    }

    fn resume(&mut self, name: Name) {
        let mut was_paused = self.pauses.remove(name).is_some();
        for keys in self.pauses.values_mut() {
            was_paused |= keys.remove(name);
        }
        self.expected.push(Expected::Exit((!was_paused).into()));
    }

    /// Returns whether a client inside these runs gets the key at once.
    fn admits(&self, key: Name, request: KeyRequest, ancestors: &[Client]) -> bool {
        if request.if_fence == Some(IfFence::Wrong) {
            return false;
        }
        let request = KeyRequest { key, ..request };
        if let Some(index) = self.enclosing(key, ancestors) {
            let lease = &self.leases[index];
            let is_around = |level: &Client| *level == lease.outermost || ancestors.contains(level);
            let shares = |level: &Client| request.mode == Mode::Shared && lease.readers.contains(level);
            return self.may_enter(index, request)
                && lease.levels.iter().all(|level| is_around(level) || shares(level));
        }
        if let Some(index) = self.owned(request) {
            return self.may_enter(index, request) && self.leases[index].levels.len() == 1;
        }
        let (terms, is_paused) = (request.terms, !self.pauses_of(key).is_empty());
        let is_behind = self.queued(key).map(|run| run.options.request.terms).is_some_and(|waiter| {
            let is_urgent = terms.first && !waiter.first;
            if is_paused { waiter.ignore_pause && !is_urgent } else { !is_urgent }
        });
        let is_excluded = terms.owner.is_some() && self.on(key).any(|lease| lease.owner == terms.owner);
        if is_behind || is_excluded || is_paused && !terms.ignore_pause || self.is_refused(request) {
            return false;
        }
        let others: Vec<Mode> = self.on(key).map(|lease| lease.mode).collect();
        let room = match request.mode {
            Mode::Shared if request.if_fence.is_none() => usize::MAX,
            Mode::Slots if request.if_fence.is_none() => SLOTS,
            _ => 1,
        };
        others.len() < room && others.iter().all(|mode| *mode == request.mode)
    }

    /// Returns whether a request may add a level to a lease. Builds that only wait do not supersede it.
    fn may_enter(&self, index: usize, request: KeyRequest) -> bool {
        [Mode::Exclusive, request.mode].contains(&self.leases[index].mode) && !self.is_superseded(request, None)
    }

    fn is_superseded(&self, request: KeyRequest, waiting: Option<u64>) -> bool {
        let highest = self.sequences.get(request.key).copied().max(waiting);
        request.terms.sequence.is_some_and(|own| Some(own) < highest)
    }

    /// Returns whether a request that is not nested gives up at once, even if it may wait.
    fn is_refused(&self, request: KeyRequest) -> bool {
        match self.owned(request) {
            Some(index) if self.leases[index].levels.len() == 1 => !self.may_enter(index, request),
            Some(_) => self.is_superseded(request, None),
            None => {
                // A waiter that a pause keeps out does not supersede a run that passes the pause.
                let passes_pause = request.terms.ignore_pause && !self.pauses_of(request.key).is_empty();
                let waiter = self.queued(request.key).map(|run| run.options.request.terms);
                let rival = waiter.filter(|waiter| waiter.ignore_pause || !passes_pause);
                self.is_superseded(request, rival.and_then(|rival| rival.sequence))
            }
        }
    }

    /// Returns the index of the lease that a script has acquired for the owner of a request, and has not released.
    fn owned(&self, KeyRequest { key, terms, .. }: KeyRequest) -> Option<usize> {
        self.leases.iter().position(|lease| {
            let is_held = lease.is_of_script && lease.levels.contains(&lease.outermost);
            is_held && lease.key == key && lease.owner.is_some() && lease.owner == terms.owner
        })
    }

    /// Returns the run in the queue of a key. A run that waits for a pool, or to enter the lease of its owner, is in none.
    fn queued(&self, key: Name) -> Option<&OpenRun> {
        self.runs.iter().find(|run| {
            run.awaits == Some(key) && run.options.or.is_none() && self.owned(run.options.request).is_none()
        })
    }

    fn grant(&mut self, client: Client, request: KeyRequest, ancestors: &[Client]) {
        let KeyRequest { key, mode, min_hold, terms, .. } = request;
        self.sequences.extend(terms.sequence.map(|number| (key, number)));
        if let Some(index) = self.enclosing(key, ancestors).or_else(|| self.owned(request)) {
            if self.enclosing(key, ancestors).is_none() {
                self.leases[index].steps.extend(terms.sequence.map(|number| (client, number)));
            } else if mode == Mode::Shared {
                self.leases[index].readers.push(client);
            }
            self.leases[index].levels.push(client);
            self.leases[index].min_hold |= min_hold;
        } else {
            let (owner, is_of_script) = (terms.owner, self.scripts.contains(&client));
            self.leases.push(Lease {
                key,
                mode,
                outermost: client,
                levels: vec![client],
                readers: Vec::new(),
                min_hold,
                owner,
                sequence: terms.sequence,
                steps: BTreeMap::new(),
                is_of_script,
                has_keeper: self.processes.contains(&client),
            });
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

    /// Returns how a run exits if it is left out. The check stores its schedule.
    fn left_out(&mut self, run: Run) -> Option<Exit> {
        let (key, once, is_late) = (run.request.key, run.once?, run.limits.window == Some(Window::Closed));
        if once == Once::Schedule {
            *self.scheduled.entry(key).or_default() |= !is_late;
        }
        if self.succeeded.contains(&(key, once)) {
            return Some(Exit::LeftOut);
        }
        // A run may wait for the result of an attempt. That begins with the grant, even if its run waits for another key.
        let is_attempt = |other: &OpenRun| {
            let holds = self.on(key).any(|lease| lease.outermost == other.client && !lease.levels.is_empty());
            holds && other.options.request.key == key && other.options.once == Some(Once::Schedule)
        };
        if once == Once::Per || self.runs.iter().any(is_attempt) {
            return None;
        }
        if run.limits.attempts.is_some_and(|limit| self.starts.get(key).is_some_and(|starts| *starts >= limit)) {
            return Some(Exit::NoAttempt);
        }
        is_late.then_some(Exit::TooLate)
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
            let (waiters, sequence) = (self.queued(key).iter().count(), self.sequences.get(key).copied());
            let owners = self.on(key).filter_map(|lease| Some(lease.owner?.into())).collect();
            (key, KeyView { leases, pauses: self.pauses_of(key), waiters, sequence, owners })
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
