//! The third step of a run: waits for all its keys, or for one of its pool, unless its job skips it.

use std::mem;
use std::time::Duration;

use super::all_keys::{Acquisition, Busy};
use super::lease::own_script::{self, OwnScript};
use super::lease::skip::Skip;
use super::lease::stop::Stop;
use super::lease::{acquire, replace};
use super::{Plan, Run, Supervision, advice, lints};
use crate::connect::retry;
use crate::job::{JobState, Replacement, Stage};
use crate::model::SkipReason;
use crate::store::{Cx, Query, Store};

impl Run<'_> {
    /// Adds the leases of the run to its set.
    pub(crate) fn acquire(&mut self) -> Result<(), Stop> {
        let lints = mem::take(&mut self.plan.lints);
        lints::show_once(lints, &self.plan.options.request.key, &mut self.supervision.preparation(&self.store))?;
        self.join_named_lease()?;
        self.check_job_early()?;
        acquire::check_mode(&self.plan.options.request, &*self.store)?;
        if self.plan.options.request.requester.terms.replace {
            self.restrict_replacement()?;
        }
        let Plan { options, settings, enclosing, may_outlive, pool, .. } = &mut self.plan;
        let Supervision { limit, events, .. } = &mut self.supervision;
        let mut acquisition = Acquisition {
            plan: options,
            settings,
            enclosing,
            may_outlive: *may_outlive,
            store: &self.store,
            limit,
            events,
            report: self.report,
        };
        if let Some(pool) = pool {
            // From now on, this is a run of the key that it has got.
            self.plan.options.request.key = pool.acquire(&mut acquisition, &mut self.leases)?;
        } else if let Some(busy) = acquisition.acquire_all(&mut self.leases)? {
            return Err(self.give_up(busy));
        }
        self.report.set_leases(&self.plan.options.request.key, &self.leases);
        Ok(())
    }

    /// Lets the run enter the lease that its script has put into `DLOCK_LEASE`, if that holds one of its keys.
    fn join_named_lease(&mut self) -> Result<(), Stop> {
        // `dlock guard` has a store of its own.
        let Some(lease) = self.plan.enclosing.named().filter(|_| self.plan.may_outlive) else { return Ok(()) };
        let (keys, terms) = (self.plan.keys(), self.plan.options.request.requester.terms.clone());
        let read = move |store: &dyn Store, cx: Cx| own_script::key_of(store, cx, &keys, lease, &terms);
        if let Some(key) = self.supervision.preparation(&self.store).read(read)?.flatten() {
            self.plan.join_script(&*self.store, &key, lease)?;
        }
        Ok(())
    }

    /// Ends a run that its job leaves out anyway. This read is the first part of the wait.
    fn check_job_early(&mut self) -> Result<(), Stop> {
        if self.plan.job_option().is_none() && !advice::may_be_meant_as_job(&self.plan, &*self.store) {
            return Ok(());
        }
        let key = self.plan.options.request.key.clone();
        let read = move |store: &dyn Store, cx: Cx| store.read_one(cx, Query::Head(&key));
        let store = &*self.store;
        let record = match self.supervision.preparation(&self.store).read(read.clone())? {
            Some(record) => record,
            None if self.plan.catch_up.is_some() => retry(&self.plan.settings, store, || read(store, Cx::default()))?,
            None => return Ok(()),
        };
        self.plan.find_job(record.as_ref())?;
        let request = &self.plan.options.request;
        self.report.is_overdue = record.as_ref().is_some_and(|record| JobState::of(record, store.now()).is_overdue());
        let Some(job) = &mut self.plan.job else {
            if self.report.is_overdue {
                advice::warn_of_plain_run(&request.key);
            }
            return Ok(());
        };
        match job.check_without_key(Ok(record), Stage::Early, request, store, Cx::default(), self.report) {
            Err(Stop::Skip(skip)) if self.plan.repeats && skip.reason == SkipReason::Done => {
                self.plan.leave_schedule();
                Ok(())
            }
            checked => checked,
        }
    }

    /// Lets a run with `--replace` spare the holders that it must not stop.
    fn restrict_replacement(&mut self) -> Result<(), Stop> {
        let Plan { options, enclosing, job, .. } = &mut self.plan;
        let keys: Vec<_> = options.keys().into_iter().cloned().collect();
        let is_nested = keys.iter().any(|key| enclosing.lease(self.store.identity(), key).is_some());
        let replacement = job.as_ref().map_or(Replacement::All, |job| job.replacement);
        let time = match replacement {
            Replacement::All if !is_nested => None,
            Replacement::Before(time) if !is_nested => Some(time),
            _ => {
                replace::withdraw(&mut options.request);
                return Ok(());
            }
        };
        replace::restrict(&mut options.request, keys, time, &mut self.supervision.preparation(&self.store))
    }

    /// Skips the run because a key is still taken, or because the job does not need it any more.
    fn give_up(&mut self, Busy { options, mut taken, turn }: Busy) -> Stop {
        let store = &*self.store;
        let cx = self.supervision.limit.last_requests();
        let main = &self.plan.options.request;
        let has_waited = main.limits.wait != Some(Duration::ZERO);
        // The job may have succeeded during the wait. Or an attempt has begun since the first check, and the host wants its turn.
        if let Some(job) = &mut self.plan.job
            && (has_waited || !job.is_checked || main.requester.is_scheduled)
        {
            let record = match taken.record.take() {
                Some(record) if record.key == main.key => Ok(Some(*record)),
                _ => store.read_one(cx, Query::Head(&main.key)),
            };
            if let Err(stop) = job.check_without_key(record, Stage::Refused, main, store, cx, self.report) {
                return stop;
            }
        }
        self.report.set_holders(&taken.holders, taken.now);
        if let Some(turn) = turn {
            return Skip::busy(&options, &taken.holders, turn.refusal(&acquire::gave_up(&options))).into();
        }
        acquire::skip_busy(&options, &self.plan.settings, store, &taken, OwnScript::of_run(&taken, &options)).into()
    }
}
