//! Acquires all keys of a run, or none.
//!
//! Each run takes its keys in the byte order of their names. So two runs never wait for each other, whatever the order on
//! their command lines is.

use std::sync::Arc;
use std::time::Duration;

use super::lease::acquire;
use super::lease::enclosing::{self, Fate, OwnScript};
use super::lease::stop::{self, Stop};
use super::lease::turn::{self, Turn};
use super::report::{self, RunReport, report_loss};
use crate::codes::{log_info, log_warn};
use crate::config::settings::Settings;
use crate::config::{EnclosingLeases, RequestOptions, RunOptions};
use crate::connect::retry;
use crate::events::event_loop::EventLoop;
use crate::exit::ExitError;
use crate::holder::wait::{self, Answer, Claim, Joining, TakenKey, WaitLimit};
use crate::holder::{Lease, LeaseSet, REQUEST_TIMEOUT};
use crate::model::{AcquireRequest, BuildState, Decision, Key, Obstacle, Record, Refusal, Terms, Waiter};
use crate::store::{Cx, Store, StoreError};

/// The keys to acquire, from where, and how long to wait.
pub(super) struct Acquisition<'a> {
    pub(super) plan: &'a RunOptions,
    pub(super) settings: &'a Settings,
    pub(super) enclosing: &'a mut EnclosingLeases,
    /// Whether the run takes a new lease if the enclosing run has finished.
    pub(super) may_outlive: bool,
    pub(super) store: &'a Arc<dyn Store>,
    pub(super) limit: &'a mut WaitLimit,
    pub(super) events: &'a mut EventLoop,
    pub(super) report: &'a mut RunReport,
}

/// A key that is still taken when the time is over.
pub(super) struct Busy {
    /// The options of the request for that key.
    pub(super) options: Box<RequestOptions>,
    pub(super) taken: TakenKey,
    /// The turn for which a nested run has waited.
    pub(super) turn: Option<Turn>,
}

/// The result of an attempt to acquire all keys.
enum Round {
    /// The leases were granted.
    Granted,
    Busy(Busy),
    /// This key was lost before the others were granted.
    Lost(Key),
    /// A key was paused before the others were granted.
    Paused,
}

/// The result of a wait that the store has not refused.
pub(super) enum Waited {
    Lease(Lease),
    Busy(Vec<TakenKey>),
}

impl Acquisition<'_> {
    /// Waits for all keys, and adds their leases to `leases`. Returns a key that stays taken, if there is one.
    ///
    /// If a key is lost or paused while dlock waits for another one, it releases all keys and starts again.
    pub(super) fn acquire_all(&mut self, leases: &mut LeaseSet) -> Result<Option<Busy>, Stop> {
        loop {
            match self.acquire_each(leases)? {
                Round::Granted => return Ok(None),
                Round::Busy(busy) => return Ok(Some(busy)),
                Round::Lost(key) => {
                    self.check_replacement(&leases[&key])?;
                    log_warn!(Waiting, "lost '{key}' while waiting for another key; acquiring all keys again");
                }
                Round::Paused => {
                    log_info!(Waiting, "a key was paused while waiting for another one; acquiring all keys again");
                }
            }
            acquire::release_each(leases, &|_| None, false);
        }
    }

    /// Acquires one key after the other, and keeps the leases that it has.
    fn acquire_each(&mut self, leases: &mut LeaseSet) -> Result<Round, Stop> {
        let plan = self.plan;
        let keep = |leases: &mut LeaseSet, events: &EventLoop| {
            leases.keep(plan.policy.kill_after, events).map_err(|error| ExitError::os("cannot renew a lease", &error))
        };
        let heeds_pauses = !plan.request.requester.terms.ignore_pause;
        for key in plan.keys() {
            keep(leases, self.events)?;
            if heeds_pauses {
                leases.watch_pauses(self.events).map_err(|error| ExitError::os("cannot look for pauses", &error))?;
            }
            let attempt = self.acquire_key(key, leases)?;
            if !matches!(attempt, Round::Granted) {
                return Ok(attempt);
            }
        }
        retry(self.settings, &**self.store, || leases.check_earlier())?;
        if let Some(key) = leases.lost() {
            return Ok(Round::Lost(key.clone()));
        }
        if heeds_pauses && leases.is_paused() {
            return Ok(Round::Paused);
        }
        if plan.also.is_empty() || plan.request.min_hold.is_zero() {
            return Ok(Round::Granted);
        }
        keep(leases, self.events)?;
        Ok(confirm_min_hold(plan, self.settings, leases)?.map_or(Round::Granted, Round::Lost))
    }

    /// Gives up if a newer build waits for a further key that this one has just got. It cannot wait for the main key yet.
    fn check_newer_builds(&self, options: &RequestOptions) -> Result<(), Stop> {
        let Some(own) = options.requester.build().filter(|_| options.key < self.plan.request.key) else {
            return Ok(());
        };
        let Some(record) = self.read(&options.key)? else { return Ok(()) };
        let terms = &options.requester.terms;
        // A pause of either key keeps a waiter out.
        let main = if terms.ignore_pause { self.read(&self.plan.request.key)? } else { None };
        let is_rival =
            |waiter: &&Waiter| main.iter().chain([&record]).all(|record| record.may_supersede(waiter.terms(), terms));
        let builds = record.queue.iter().filter(is_rival).filter_map(|waiter| waiter.info.build());
        let newer = builds.filter(|other| other.main == own.main && other.number > own.number);
        match newer.map(|other| other.number).max() {
            Some(number) => {
                Err(self.skip(&Obstacle::Superseded { number, state: BuildState::Waits }, &self.plan.request))
            }
            None => Ok(()),
        }
    }

    /// Gives up if this run has `--replace`, and has `lost` a lease to a later one. A new request would replace that one in turn.
    fn check_replacement(&self, lost: &Lease) -> Result<(), Stop> {
        if self.plan.request.requester.terms.replace
            && let Some(record) = self.read(lost.key())?
            && let Some(by) = record.unlocked_by(lost.id()).filter(|by| by.terms.replace)
        {
            return Err(self.skip(&Obstacle::Removed(Box::new(by.clone())), &self.plan.request));
        }
        Ok(())
    }

    fn read(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        retry(self.settings, &**self.store, || self.store.inspect(key))
    }

    fn skip(&self, obstacle: &Obstacle, options: &RequestOptions) -> Stop {
        let option = if self.plan.once_per.is_some() { "--once-per" } else { "--schedule" };
        match stop::skip_for_obstacle(obstacle, options) {
            Some(skip) => skip.into(),
            None => stop::job_inside_lease(&options.key, option).into(),
        }
    }

    /// Waits for a key, and adds its lease to `leases`.
    fn acquire_key(&mut self, key: &Key, leases: &mut LeaseSet) -> Result<Round, Stop> {
        let Self { plan, settings, store, .. } = *self;
        let mut options = self.requests().options_for(key);
        if plan.keys().last() != Some(&key) {
            options.min_hold = Duration::ZERO;
        }
        // A run does not wait for the key of an enclosing run, and is not shown as its holder.
        let is_next = |next: &&Key| *next > key && self.enclosing.lease(store.identity(), next).is_none();
        options.requester.next_key = plan.keys().into_iter().find(is_next).cloned();
        let is_job = *key == plan.request.key && (plan.once_per.is_some() || options.requester.is_scheduled);
        let joining = if is_job { Joining::Never } else { Joining::Enter };
        let request = self.requests().request(&options)?;
        let claim = Claim::new(Arc::clone(store), key.clone(), request.clone(), joining);
        let start_wait = |taken: &[TakenKey], level| {
            let taken = TakenKey::find(taken, key);
            if options.requester.terms.nested {
                return turn::start_wait(store, &taken, &request);
            }
            let progress = enclosing::start_wait(settings, &**store, key, level, OwnScript::of_run(&taken, &options))?;
            Some(turn::add_notice(progress, store, &taken, &request))
        };
        let ended = wait::wait(claim, *self.limit, leases, self.events, &start_wait)?;
        if ended.is_urgent() {
            // A lease blocks others for longer than a waiter does.
            acquire::release_each(leases, &|_| None, false);
        }
        let answer = ended.conclude(self.limit)?;
        if let (Answer::Busy(_) | Answer::Refused(..), Some(lost)) = (&answer, leases.lost()) {
            return Ok(Round::Lost(lost.clone()));
        }
        if self.finds_other_way(&answer, &options)? {
            return self.acquire_key(key, leases);
        }
        Ok(match self.accept(answer, |_| options.clone())? {
            Waited::Lease(lease) => {
                leases.add(lease);
                self.check_newer_builds(&options)?;
                Round::Granted
            }
            Waited::Busy(_) if leases.is_paused() => Round::Paused,
            Waited::Busy(taken) => {
                let taken = TakenKey::find(&taken, key);
                let turn = Turn::find(key, &taken.holders, &request);
                Round::Busy(Busy { options: Box::new(options), taken, turn })
            }
        })
    }

    /// Returns whether the run should ask again after this answer to a request with these options.
    ///
    /// It then enters the shared lease of its script, or no longer enters a lease that is over.
    pub(super) fn finds_other_way(&mut self, answer: &Answer, options: &RequestOptions) -> Result<bool, StoreError> {
        match answer {
            Answer::Refused(key, Refusal::Lost) if *key == options.key => self.forget_finished_run(key),
            Answer::Busy(taken) => {
                let taken = TakenKey::find(taken, &options.key);
                let lease = OwnScript::of_run(&taken, options).and_then(|script| script.shared_lease());
                // The store has refused a lease that the run has tried before.
                let Some(lease) = lease.filter(|lease| !self.enclosing.is_of_script(*lease)) else { return Ok(false) };
                self.enclosing.add_script(self.store.identity(), &options.key, lease);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Forgets the enclosing run or the script of a key if it has finished since this run began. Returns whether it has.
    fn forget_finished_run(&mut self, key: &Key) -> Result<bool, StoreError> {
        let Some(lease) = self.enclosing.lease(self.store.identity(), key) else { return Ok(false) };
        if !self.may_outlive {
            return Ok(false);
        }
        let record = self.read(key)?.unwrap_or_else(|| Record::new(key.clone()));
        let fate = if self.enclosing.is_of_script(lease) { Fate::of_script } else { Fate::of };
        let is_of_owner = record.hold(lease).is_some_and(|holder| holder.terms().ttl_ms.is_some());
        let is_over = match fate(&record, lease) {
            Fate::Finished => true,
            // A step has left the lease of its owner. If it had been stopped, it would have stopped this process, too.
            Fate::Held => is_of_owner && self.enclosing.has_local_holder(lease),
            Fate::Lost => false,
        };
        if is_over {
            self.enclosing.forget(lease);
        }
        Ok(is_over)
    }

    pub(super) fn requests(&self) -> Requests<'_> {
        Requests { plan: self.plan, enclosing: self.enclosing, store: &**self.store }
    }

    /// Reports the answer of a wait, unless the keys are busy. `options_of` returns the options of the request for a key.
    pub(super) fn accept(
        &mut self,
        answer: Answer,
        options_of: impl Fn(&Key) -> RequestOptions,
    ) -> Result<Waited, Stop> {
        let lease = match answer {
            Answer::Granted(lease) | Answer::Renewed(lease) => lease,
            Answer::Entered(mut lease, ttl) => {
                if let Err(error) = lease.keep_owner_alive(ttl) {
                    acquire::release(lease);
                    return Err(ExitError::os("cannot renew a lease", &error).into());
                }
                lease
            }
            Answer::Busy(taken) => return Ok(Waited::Busy(taken)),
            Answer::Obstructed(key, obstacle) => {
                return Err(self.skip(&obstacle, &options_of(&key)));
            }
            Answer::Refused(key, refusal) => {
                let (status, message) = acquire::report_refusal(&options_of(&key), refusal);
                let outcome = if refusal == Refusal::Lost { report::Outcome::Lost } else { report::Outcome::Busy };
                self.report.set_outcome(outcome, message);
                return Err(Stop::Status(status));
            }
            Answer::Signal(signal) => return Err(Stop::Signal(signal)),
        };
        log_info!(Acquired, "acquired '{}' with fencing token {}", lease.key(), lease.fence());
        Ok(Waited::Lease(lease))
    }
}

// Makes the request of a run for each of its keys.

/// All that the requests of a run depend on.
pub(super) struct Requests<'a> {
    pub(super) plan: &'a RunOptions,
    pub(super) enclosing: &'a EnclosingLeases,
    pub(super) store: &'a dyn Store,
}

impl Requests<'_> {
    /// Returns the options of the run for one of its keys.
    pub(super) fn options_for(&self, key: &Key) -> RequestOptions {
        let main = &self.plan.request.key;
        let mut options = RequestOptions { key: key.clone(), ..self.plan.request.clone() };
        let info = &mut options.requester;
        if let Some(lease) = self.enclosing.lease(self.store.identity(), key) {
            // The enclosing run has entered for the owner.
            info.terms.owner = None;
            info.terms.nested = true;
            info.terms.inside = self.enclosing.levels(lease);
            options.is_in_script = self.enclosing.is_of_script(lease);
        }
        if key == main && tentative_number(self.plan).is_some() {
            info.terms.tentative = true;
        }
        if self.plan.also.contains(key) {
            // The run is no attempt of this key's job, and its build number does not count here: others may use the key, too.
            info.is_resource = true;
            if info.is_scheduled {
                info.is_scheduled = false;
                info.job_of = Some(main.clone());
            }
            info.build_of = info.terms.sequence.take().map(|number| (main.clone(), number));
        }
        options
    }

    /// Returns the request of the run for a new lease, or for that of an enclosing run.
    pub(super) fn request(&self, options: &RequestOptions) -> Result<AcquireRequest, ExitError> {
        let request = acquire::new_request(options, self.store)?;
        let lease = self.enclosing.lease(self.store.identity(), &options.key).unwrap_or(request.lease);
        Ok(AcquireRequest { lease, max_reentry: self.plan.max_reentry, attended: true, ..request })
    }
}

// Sets what counts for a key only once a run has all its keys: the minimum hold time and the build number.
//
// Neither may count if dlock gives up or is killed while it waits for a further key. A re-entry sets them. Only the release
// of the whole run, without a command, takes them back.

/// Returns the build number of a run that takes a further key after its main key.
fn tentative_number(plan: &RunOptions) -> Option<u64> {
    if plan.also.iter().all(|further| *further <= plan.request.key) {
        return None;
    }
    plan.request.requester.terms.sequence
}

/// Sets the minimum hold time of all keys but the last one, whose request has set it. Returns a key that is lost.
fn confirm_min_hold(plan: &RunOptions, settings: &Settings, leases: &LeaseSet) -> Result<Option<Key>, ExitError> {
    let store = &**leases.store();
    let last = plan.keys().pop();
    for lease in leases.iter().filter(|lease| Some(lease.key()) != last) {
        let entry = entry(plan, Terms::default(), store, lease)?;
        if !enter_and_leave(settings, store, lease.key(), &entry)? {
            return Ok(Some(lease.key().clone()));
        }
    }
    Ok(None)
}

/// Lets a tentative build number count. Ends the run if the store refuses that.
pub(super) fn confirm_build_number(
    plan: &RunOptions,
    settings: &Settings,
    leases: &LeaseSet,
    report: &mut RunReport,
) -> Result<(), Stop> {
    let Some(number) = tentative_number(plan) else { return Ok(()) };
    let store = &**leases.store();
    let key = &plan.request.key;
    let terms = Terms { sequence: Some(number), ..Terms::default() };
    let entry = AcquireRequest { min_hold: Duration::ZERO, ..entry(plan, terms, store, &leases[key])? };
    if enter_and_leave(settings, store, key, &entry)? {
        return Ok(());
    }
    // With `--slots`, a newer build may have started beside this one.
    let record = retry(settings, store, || store.inspect_head(key))?;
    let newer = record.and_then(|record| record.obstacle(&entry));
    match newer.and_then(|newer| stop::skip_for_obstacle(&newer, &plan.request)) {
        Some(skip) => Err(skip.into()),
        None => Err(report_loss(key, report)),
    }
}

/// Returns the request for a re-entry with these terms in place of those of the run.
fn entry(plan: &RunOptions, terms: Terms, store: &dyn Store, lease: &Lease) -> Result<AcquireRequest, ExitError> {
    let mut options = plan.request.clone();
    options.requester.terms = terms;
    let request = acquire::new_request(&options, store)?;
    Ok(AcquireRequest { lease: lease.id(), max_reentry: u32::MAX, if_fence: None, attended: true, ..request })
}

/// Returns `false` if the store refuses the re-entry.
fn enter_and_leave(
    settings: &Settings,
    store: &dyn Store,
    key: &Key,
    entry: &AcquireRequest,
) -> Result<bool, StoreError> {
    let Decision::Granted { .. } = retry(settings, store, || store.acquire(Cx::within(REQUEST_TIMEOUT), key, entry))?
    else {
        return Ok(false);
    };
    retry(settings, store, || store.release(Cx::within(REQUEST_TIMEOUT), key, entry.level, None))?;
    Ok(true)
}
