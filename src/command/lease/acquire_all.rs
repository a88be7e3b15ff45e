//! Acquires all keys of a run, or none.
//!
//! Each run takes its keys in the byte order of their names. So two runs never wait for each other, whatever the order on
//! their command lines is.

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::job::Job;
use super::obstacle;
use super::report::{self, Reason, RunReport};
use super::{acquire, confirm, enclosing_run};
use crate::codes::{log_info, log_warn};
use crate::command::retry;
use crate::command::view::waiting_holders;
use crate::config::{AcquireOptions, EnclosingLeases, RunPlan, Settings};
use crate::event_loop::EventLoop;
use crate::exit::{ExitError, ExitStatus};
use crate::holder::wait::{self, Answer, Claim, End, Joining, TakenKey, WaitLimit};
use crate::holder::{Lease, LeaseSet};
use crate::job::Stage;
use crate::model::{AcquireRequest, BuildState, Key, Obstacle, Record, Refusal, Waiter};
use crate::store::{Store, StoreError};

/// The keys to acquire, from where, and how long to wait.
pub(super) struct Acquisition<'a> {
    pub(super) plan: &'a RunPlan,
    pub(super) settings: &'a Settings,
    pub(super) enclosing: &'a EnclosingLeases,
    pub(super) store: &'a Arc<dyn Store>,
    pub(super) limit: &'a mut WaitLimit,
    pub(super) events: &'a mut EventLoop,
    pub(super) report: &'a mut RunReport,
}

/// Whether a run gets its keys.
pub(in crate::command) enum Admission {
    Leases(LeaseSet),
    /// dlock has reported why it gives up, and exits with this status.
    GaveUp(ExitStatus),
}

/// The result of an attempt to acquire all keys.
enum Round {
    /// The leases were granted.
    Granted,
    /// The time is over, and the key of these options is still taken.
    Busy(Box<AcquireOptions>, TakenKey),
    /// dlock gave up for another reason, and exits with this status.
    GaveUp(ExitStatus),
    /// This key was lost before the others were granted.
    Lost(Key),
    /// A key was paused before the others were granted.
    Paused,
}

/// The result of a wait, once the user knows of a refusal.
pub(super) enum Waited {
    Lease(Lease),
    Busy(Vec<TakenKey>),
    GaveUp(ExitStatus),
}

impl Acquisition<'_> {
    /// Returns the exit status if the run is left out for its job. This read is the first part of the wait.
    pub(super) fn check_job(&mut self, job: &mut Job) -> Result<Option<ExitStatus>, ExitError> {
        let (options, store) = (&self.plan.terms, self.store);
        let key = options.key.clone();
        match wait::look(store, self.limit, self.events, move |store| store.inspect_head(&key))? {
            Answer::Found(record) => job.check_early(options, &**store, Ok(record), Stage::Early, self.report),
            Answer::Signal(signal) => Ok(Some(self.end_by(signal))),
            _ => Ok(None),
        }
    }

    pub(super) fn end_by(&mut self, signal: Signal) -> ExitStatus {
        self.report.set_outcome(report::Outcome::Signal, None);
        ExitStatus::Signal(signal as i32)
    }

    /// Waits for all keys.
    ///
    /// If a key is lost or paused while dlock waits for another one, it releases all keys and starts again.
    pub(super) fn acquire_all(&mut self, job: Option<&mut Job>) -> Result<Admission, ExitError> {
        let mut leases = LeaseSet::new(Arc::clone(self.store));
        let status = loop {
            match self.acquire_each(&mut leases).and_then(|round| self.check_replacement(round, &leases)) {
                Ok(Round::Granted) => {
                    self.report.set_leases(&self.plan.terms.key, &leases);
                    return Ok(Admission::Leases(leases));
                }
                Ok(Round::Lost(key)) => {
                    log_warn!(Waiting, "lost '{key}' while waiting for another key; acquiring all keys again");
                }
                Ok(Round::Paused) => {
                    log_info!(Waiting, "a key was paused while waiting for another one; acquiring all keys again");
                }
                Ok(Round::Busy(options, taken)) => {
                    let limit = *self.limit;
                    break limit.in_spare_time(|| self.give_up(job, &options, taken));
                }
                Ok(Round::GaveUp(status)) => break Ok(status),
                Err(error) => break Err(error),
            }
            acquire::release_each(&mut leases, &|_| None, false);
        };
        acquire::release_all(leases, &|_| None, status.is_err());
        status.map(Admission::GaveUp)
    }

    /// Reports that a key is still taken, or that the job does not need it any more. Returns the exit status.
    fn give_up(
        &mut self,
        job: Option<&mut Job>,
        options: &AcquireOptions,
        mut taken: TakenKey,
    ) -> Result<ExitStatus, ExitError> {
        let (store, main) = (&**self.store, &self.plan.terms);
        let record = taken.record.take().filter(|record| record.key == main.key);
        if let Some(job) = job
            && let Some(status) = job.check_when_busy(main, store, record, self.report)?
        {
            return Ok(status);
        }
        let (status, message) = acquire::report_busy(options, self.settings, store, &taken);
        if options.key != main.key && main.info.is_scheduled() {
            // The alarm looks for the last attempt at the key of the job.
            acquire::note_busy(main, store, &taken.holders);
        }
        self.report.set_holders(&taken.holders, taken.now);
        self.report.set_left_out(Reason::of(&taken.holders), message);
        Ok(status)
    }

    /// Acquires one key after the other, and keeps the leases that it has.
    fn acquire_each(&mut self, leases: &mut LeaseSet) -> Result<Round, ExitError> {
        let plan = self.plan;
        let keep = |leases: &mut LeaseSet, events: &EventLoop| {
            leases.keep(plan.policy.kill_after, events).map_err(|error| ExitError::os("cannot renew a lease", &error))
        };
        let heeds_pauses = !plan.terms.info.parse_terms().ignore_pause;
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
        if plan.also.is_empty() || plan.terms.min_hold.is_zero() {
            return Ok(Round::Granted);
        }
        keep(leases, self.events)?;
        Ok(confirm::min_hold(plan, self.settings, leases)?.map_or(Round::Granted, Round::Lost))
    }

    /// Gives up if a newer build waits for a further key that this one has just got. It cannot wait for the main key yet.
    fn check_newer_builds(&mut self, options: &AcquireOptions) -> Result<Round, ExitError> {
        let Some(own) = options.info.build().filter(|_| options.key < self.plan.terms.key) else {
            return Ok(Round::Granted);
        };
        let Some(record) = self.read(&options.key)? else { return Ok(Round::Granted) };
        let terms = options.info.parse_terms();
        // A pause of either key keeps a waiter out.
        let main = if terms.ignore_pause { self.read(&self.plan.terms.key)? } else { None };
        let is_rival =
            |waiter: &&Waiter| main.iter().chain([&record]).all(|record| record.may_supersede(waiter.terms(), &terms));
        let builds = record.queue.iter().filter(is_rival).filter_map(|waiter| waiter.info.build());
        let newest =
            builds.filter(|other| other.main == own.main && other.number > own.number).map(|other| other.number).max();
        let Some(number) = newest else { return Ok(Round::Granted) };
        self.leave_out(&Obstacle::Superseded(number, BuildState::Waits), &self.plan.terms).map(Round::GaveUp)
    }

    /// Gives up if this run has `--replace`, and has lost a key to a later one. A new request would replace that one in turn.
    fn check_replacement(&mut self, round: Round, leases: &LeaseSet) -> Result<Round, ExitError> {
        if let Round::Lost(key) = &round
            && self.plan.terms.info.replaces()
            && let Some(record) = self.read(key)?
            && let Some(by) = record.unlocked_by(leases[key].id()).filter(|by| by.replaces())
        {
            return self.leave_out(&Obstacle::Removed(Box::new(by.clone())), &self.plan.terms).map(Round::GaveUp);
        }
        Ok(round)
    }

    fn read(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        retry(self.settings, &**self.store, || self.store.inspect(key))
    }

    fn leave_out(&mut self, obstacle: &Obstacle, options: &AcquireOptions) -> Result<ExitStatus, ExitError> {
        let option = if self.plan.once_per.is_some() { "--once-per" } else { "--schedule" };
        let (status, reason, message) = obstacle::report(obstacle, options, option, &**self.store)?;
        self.report.set_left_out(reason, message);
        Ok(status)
    }

    /// Waits for a key, and adds its lease to `leases`.
    fn acquire_key(&mut self, key: &Key, leases: &mut LeaseSet) -> Result<Round, ExitError> {
        let (plan, settings, store) = (self.plan, self.settings, self.store);
        let mut options = self.options_for(key);
        if plan.keys().last() != Some(&key) {
            options.min_hold = Duration::ZERO;
        }
        if *key != plan.terms.key {
            options.info.set_scheduled(false);
            options.info.set_build_of(&plan.terms.key);
        }
        // A run does not wait for the key of an enclosing run, and is not shown as its holder.
        let is_next = |next: &&Key| *next > key && self.enclosing.lease(store.identity(), next).is_none();
        if let Some(next) = plan.keys().into_iter().find(is_next) {
            waiting_holders::set_next_key(&mut options.info, next);
        }
        let is_job = *key == plan.terms.key && (plan.once_per.is_some() || options.info.is_scheduled());
        let joining = if is_job { Joining::Never } else { Joining::Enter };
        let claim = Claim::new(Arc::clone(store), key.clone(), self.request(&options)?, joining);
        let start_wait = |_: &[TakenKey], level| enclosing_run::start_wait(settings, &**store, key, level);
        let ended = wait::wait(claim, *self.limit, leases, self.events, &start_wait)?;
        if let End::Signal(_) = ended.end {
            // Little time is left, and a lease blocks others for longer than a waiter does.
            acquire::release_each(leases, &|_| None, false);
        }
        let answer = ended.conclude(self.limit)?;
        if let (Answer::Busy(_) | Answer::Refused(..), Some(lost)) = (&answer, leases.lost()) {
            return Ok(Round::Lost(lost.clone()));
        }
        Ok(match self.accept(answer, |_| options.clone())? {
            Waited::Lease(lease) => {
                leases.add(lease);
                self.check_newer_builds(&options)?
            }
            Waited::Busy(_) if leases.is_paused() => Round::Paused,
            Waited::Busy(taken) => Round::Busy(Box::new(options), TakenKey::find(&taken, key)),
            Waited::GaveUp(status) => Round::GaveUp(status),
        })
    }

    /// Returns the options of the run for one of its keys.
    pub(super) fn options_for(&self, key: &Key) -> AcquireOptions {
        let mut options = AcquireOptions { key: key.clone(), ..self.plan.terms.clone() };
        if let Some(lease) = self.enclosing.lease(self.store.identity(), key) {
            // The enclosing run has entered for the owner.
            options.info.change_terms(|terms| (terms.owner, terms.inside) = (None, self.enclosing.levels(lease)));
        }
        if *key == self.plan.terms.key && confirm::tentative_number(self.plan).is_some() {
            options.info.change_terms(|terms| terms.tentative = true);
        }
        options
    }

    /// Returns the request of the run for a new lease, or for that of an enclosing run.
    pub(super) fn request(&self, options: &AcquireOptions) -> Result<AcquireRequest, ExitError> {
        let request = acquire::new_request(options, &**self.store)?;
        let lease = self.enclosing.lease(self.store.identity(), &options.key).unwrap_or(request.lease);
        Ok(AcquireRequest { lease, max_reentry: self.plan.max_reentry, attended: true, ..request })
    }

    /// Reports the answer of a wait, unless the keys are busy. `options_of` returns the options of the request for a key.
    pub(super) fn accept(
        &mut self,
        answer: Answer,
        options_of: impl Fn(&Key) -> AcquireOptions,
    ) -> Result<Waited, ExitError> {
        let lease = match answer {
            Answer::Granted(lease) | Answer::Renewed(lease) => lease,
            Answer::Entered(mut lease, ttl) => {
                if let Err(error) = lease.keep_owner_alive(ttl) {
                    acquire::release(lease);
                    return Err(ExitError::os("cannot renew a lease", &error));
                }
                lease
            }
            Answer::Busy(taken) => return Ok(Waited::Busy(taken)),
            Answer::Obstructed(key, obstacle) => {
                return self.leave_out(&obstacle, &options_of(&key)).map(Waited::GaveUp);
            }
            Answer::Refused(key, refusal) => {
                let (status, message) = acquire::report_refusal(&options_of(&key), refusal);
                let outcome = if refusal == Refusal::Lost { report::Outcome::Lost } else { report::Outcome::Busy };
                self.report.set_outcome(outcome, message);
                return Ok(Waited::GaveUp(status));
            }
            Answer::Signal(signal) => return Ok(Waited::GaveUp(self.end_by(signal))),
        };
        log_info!(Acquired, "acquired '{}' with fencing token {}", lease.key(), lease.fence());
        Ok(Waited::Lease(lease))
    }
}
