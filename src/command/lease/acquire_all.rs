//! Acquires all keys of a run, or none.
//!
//! Each run takes its keys in the byte order of their names. So two runs never wait for each other, whatever the order on
//! their command lines is.

use std::sync::Arc;
use std::time::Duration;

use super::acquire;
use super::job::Job;
use super::report::{self, Reason, RunReport};
use super::terms::{Answer, Claim, Joining, LeftOut, build_of, set_build_of};
use crate::clock::BootInstant;
use crate::command::retry;
use crate::command::view::waiting_holders;
use crate::config::{AcquireOptions, EnclosingLeases, RunPlan, Settings};
use crate::event_loop::EventLoop;
use crate::exit::{ExitError, ExitStatus};
use crate::holder::{Acquired, LeaseSet, REQUEST_TIMEOUT};
use crate::message_code::{log_info, log_warn};
use crate::model::{AcquireRequest, AcquireResult, Holder, Key, Refusal, Terms};
use crate::store::Store;

/// The keys to acquire, and from where.
pub(super) struct Acquisition<'a> {
    pub(super) plan: &'a RunPlan,
    pub(super) settings: &'a Settings,
    pub(super) enclosing: &'a EnclosingLeases,
    pub(super) store: &'a Arc<dyn Store>,
}

/// The result of an attempt to acquire keys.
pub(super) enum Attempt {
    /// The leases were granted.
    Granted,
    /// The time is over, and the key of these options is still taken.
    Busy { terms: Box<AcquireOptions>, holders: Vec<Holder>, waiting: usize },
    /// dlock gave up for another reason, and exits with this status.
    GaveUp(ExitStatus),
    /// This key was lost before the others were granted.
    Lost(Key),
    /// A key was paused before the others were granted.
    Paused,
}

impl Acquisition<'_> {
    /// Waits for all keys. Returns their leases, or the exit status if a key could not be acquired.
    ///
    /// If a key is lost or paused while dlock waits for another one, it releases all keys and starts again.
    pub(super) fn acquire_all(
        &self,
        job: Option<&mut Job>,
        events: &mut EventLoop,
        report: &mut RunReport,
    ) -> Result<Result<LeaseSet, ExitStatus>, ExitError> {
        let wait_until = self.plan.terms.limits.wait.map(|wait| BootInstant::now().after(wait));
        let mut leases = LeaseSet::new(Arc::clone(self.store));
        loop {
            match self.acquire_each(&mut leases, wait_until, events, report) {
                Ok(Attempt::Granted) => {
                    report.set_leases(&self.plan.terms.key, &leases);
                    return Ok(Ok(leases));
                }
                Ok(Attempt::Lost(key)) => {
                    log_warn!(Waiting, "lost '{key}' while waiting for another key; acquiring all keys again");
                    acquire::release_each(&mut leases, &|_| None, false);
                }
                Ok(Attempt::Paused) => {
                    log_info!(Waiting, "a key was paused while waiting for another one; acquiring all keys again");
                    acquire::release_each(&mut leases, &|_| None, false);
                }
                Ok(Attempt::Busy { terms, holders, waiting }) => {
                    let status = self.give_up(job, &terms, &holders, waiting, report);
                    acquire::release_all(leases, &|_| None, status.is_err());
                    return status.map(Err);
                }
                Ok(Attempt::GaveUp(status)) => {
                    acquire::release_all(leases, &|_| None, false);
                    return Ok(Err(status));
                }
                Err(error) => {
                    acquire::release_all(leases, &|_| None, true);
                    return Err(error);
                }
            }
        }
    }

    /// Reports that a key is still taken, or that the job does not need it any more. Returns the exit status.
    fn give_up(
        &self,
        job: Option<&mut Job>,
        terms: &AcquireOptions,
        holders: &[Holder],
        waiting: usize,
        report: &mut RunReport,
    ) -> Result<ExitStatus, ExitError> {
        let store = &**self.store;
        if let Some(job) = job
            && let Some(status) = job.check_when_busy(&self.plan.terms, store, report)?
        {
            return Ok(status);
        }
        let (status, message) = acquire::report_busy(terms, self.settings, store, holders, waiting);
        if terms.key != self.plan.terms.key && self.plan.terms.info.is_scheduled() {
            // The alarm looks for the last attempt at the key of the job.
            let (reason, by) = acquire::refusal_reason(holders);
            acquire::note_refusal(&self.plan.terms, store, reason, by);
        }
        report.set_holders(holders, store.now());
        report.set_left_out(Reason::of(holders), message);
        Ok(status)
    }

    /// Acquires one key after the other, and keeps the leases that it has.
    fn acquire_each(
        &self,
        leases: &mut LeaseSet,
        wait_until: Option<BootInstant>,
        events: &mut EventLoop,
        report: &mut RunReport,
    ) -> Result<Attempt, ExitError> {
        let keep = |leases: &mut LeaseSet, events: &EventLoop| {
            let kept = leases.keep(self.plan.policy.kill_after, events);
            kept.map_err(|error| ExitError::os("cannot renew a lease", &error))
        };
        let heeds_pauses = !self.plan.terms.info.terms().ignore_pause;
        for key in self.plan.keys() {
            keep(leases, events)?;
            if heeds_pauses {
                leases.watch_pauses(events).map_err(|error| ExitError::os("cannot look for pauses", &error))?;
            }
            let attempt = self.acquire_key(key, leases, wait_until, events, report)?;
            if !matches!(attempt, Attempt::Granted) {
                return Ok(attempt);
            }
        }
        retry(self.settings, || leases.check_earlier())?;
        if let Some(key) = leases.lost() {
            return Ok(Attempt::Lost(key.clone()));
        }
        if heeds_pauses && leases.is_paused() {
            return Ok(Attempt::Paused);
        }
        if self.plan.also.is_empty() || self.plan.terms.min_hold.is_zero() {
            return Ok(Attempt::Granted);
        }
        keep(leases, events)?;
        self.set_min_hold(leases)
    }

    /// Sets the minimum hold time of the keys for which no request has set it: all but the last one.
    ///
    /// Until now no command was about to run. If dlock had been killed meanwhile, the keys would have become free.
    fn set_min_hold(&self, leases: &LeaseSet) -> Result<Attempt, ExitError> {
        let terms = &self.plan.terms;
        let last = self.plan.keys().pop();
        for lease in leases.iter().filter(|lease| Some(lease.key()) != last) {
            // A re-entry extends the time that the key stays taken.
            let mut entry = AcquireRequest {
                lease: lease.id(),
                max_reentry: u32::MAX,
                if_fence: None,
                attended: true,
                ..acquire::new_request(terms, &**self.store)?
            };
            entry.info.change_terms(|terms| *terms = Terms::default());
            let entered = retry(self.settings, || self.store.acquire(lease.key(), &entry, REQUEST_TIMEOUT))?;
            if !matches!(entered, AcquireResult::Granted(_)) {
                return Ok(Attempt::Lost(lease.key().clone()));
            }
            retry(self.settings, || self.store.release(lease.key(), entry.level, None, REQUEST_TIMEOUT))?;
        }
        Ok(Attempt::Granted)
    }

    /// Gives up if a newer build waits for a further key that this one has just got. It cannot wait for the main key yet.
    fn check_newer_builds(&self, terms: &AcquireOptions, report: &mut RunReport) -> Result<Attempt, ExitError> {
        let Some((main, own)) = build_of(&terms.info).filter(|_| terms.key < self.plan.terms.key) else {
            return Ok(Attempt::Granted);
        };
        let queue = retry(self.settings, || self.store.inspect(&terms.key))?.map(|record| record.queue);
        let builds = queue.iter().flatten().filter_map(|waiter| build_of(&waiter.info));
        let newest = builds.filter(|(key, number)| *key == main && *number > own).map(|(_, number)| number).max();
        let Some(number) = newest else { return Ok(Attempt::Granted) };
        Ok(self.leave_out(&LeftOut::Superseded(number, "waits for it"), &self.plan.terms, report))
    }

    fn leave_out(&self, left_out: &LeftOut, terms: &AcquireOptions, report: &mut RunReport) -> Attempt {
        let (status, message) = left_out.report(terms, &**self.store);
        report.set_left_out(left_out.reason(), message);
        Attempt::GaveUp(status)
    }

    /// Waits for a key, and adds its lease to `leases`.
    pub(super) fn acquire_key(
        &self,
        key: &Key,
        leases: &mut LeaseSet,
        wait_until: Option<BootInstant>,
        events: &mut EventLoop,
        report: &mut RunReport,
    ) -> Result<Attempt, ExitError> {
        let (plan, store) = (self.plan, &**self.store);
        let is_last = plan.keys().last() == Some(&key);
        let min_hold = if is_last { plan.terms.min_hold } else { Duration::ZERO };
        let mut terms = AcquireOptions { key: key.clone(), min_hold, ..plan.terms.clone() };
        if *key != plan.terms.key {
            terms.info.set_scheduled(false);
            set_build_of(&mut terms.info, &plan.terms.key);
        }
        let enclosing = self.enclosing.lease(store.identity(), key);
        if enclosing.is_some() {
            // The enclosing run has entered for the owner.
            terms.info.change_terms(|terms| terms.owner = None);
        }
        // A run does not wait for the key of an enclosing run, and is not shown as its holder.
        let is_next = |next: &&Key| *next > key && self.enclosing.lease(store.identity(), next).is_none();
        if let Some(next) = plan.keys().into_iter().find(is_next) {
            waiting_holders::set_next_key(&mut terms.info, next);
        }
        let request =
            AcquireRequest { max_reentry: plan.max_reentry, attended: true, ..acquire::new_request(&terms, store)? };
        let request = AcquireRequest { lease: enclosing.unwrap_or(request.lease), ..request };
        let joining = match plan.once_per {
            _ if *key != plan.terms.key => Joining::Enter,
            Some(_) => Joining::Refuse("--once-per"),
            None if terms.info.is_scheduled() => Joining::Refuse("--schedule"),
            None => Joining::Enter,
        };
        let mut claim = Claim { settings: self.settings, options: &terms, held: leases, events, wait_until, joining };
        let acquired = match claim.request(request)? {
            Answer::Acquired(acquired) => acquired,
            Answer::Renewed(lease) => Acquired::Lease(lease),
            Answer::LeftOut(left_out) => return Ok(self.leave_out(&left_out, &terms, report)),
        };
        Ok(match (acquired, leases.lost()) {
            (Acquired::Lease(lease), _) => {
                log_info!(Acquired, "acquired '{key}' with fencing token {}", lease.fence());
                leases.add(lease);
                self.check_newer_builds(&terms, report)?
            }
            (Acquired::Signal(signal), _) => {
                report.set_outcome(report::Outcome::Signal, None);
                Attempt::GaveUp(ExitStatus::Signal(signal as i32))
            }
            (_, Some(lost)) => Attempt::Lost(lost.clone()),
            (Acquired::Busy(..), None) if leases.is_paused() => Attempt::Paused,
            (Acquired::Busy(holders, waiting), None) => Attempt::Busy { terms: Box::new(terms), holders, waiting },
            (Acquired::Refused(refusal), None) => {
                let (status, message) = acquire::report_refusal(&terms, refusal);
                let lost = refusal == Refusal::Lost;
                report.set_outcome(if lost { report::Outcome::Lost } else { report::Outcome::Busy }, message);
                Attempt::GaveUp(status)
            }
        })
    }
}
