//! The fifth step of a run: records the attempt of a job, and lets the guardian start the command.

use std::mem;
use std::time::Duration;

use super::job::Job;
use super::lease::skip::Skip;
use super::lease::stop::Stop;
use super::{Plan, Run, Supervision};
use crate::child::Environment;
use crate::codes::MessageCode;
use crate::config::RequestOptions;
use crate::events::event::Event;
use crate::exit::ExitError;
use crate::job::Finding;
use crate::model::{Fence, Mode, SkipReason};
use crate::os::clock::BootInstant;
use crate::os::forced_exit;
use crate::view::messages;

/// How long a run may wait for the answer whether its database is nearly full. It handles no signal meanwhile.
const MAX_TIME_TO_MAKE_WAY: Duration = Duration::from_secs(3);

impl Run<'_> {
    /// Starts the command with the variables of `dlock run`.
    pub(crate) fn start(&mut self) -> Result<(), Stop> {
        let environment = self.environment();
        self.start_with(environment)
    }

    /// Closes the connections to a nearly full database. The commands of this minute may have to log in there.
    pub(crate) fn make_way(&self) {
        // The first renewal is due after a ninth of the ttl at the earliest.
        let limit = (self.leases[&self.plan.options.request.key].ttl() / 10).min(MAX_TIME_TO_MAKE_WAY);
        self.store.connections().make_way_for_commands(BootInstant::now().after(limit));
    }

    /// Returns the fence of the run's own key.
    pub(crate) fn fence(&self) -> Fence {
        self.leases[&self.plan.options.request.key].fence()
    }

    /// Starts the command with these changes to its environment, and the variables for nested runs.
    pub(crate) fn start_with(&mut self, mut environment: Environment) -> Result<(), Stop> {
        environment.extend(self.environment_for_reentry());
        let request = &self.plan.options.request;
        let check = || self.supervision.check_signal_and_time(request);
        check()?;
        if let Some(job) = &self.plan.job {
            job.record_attempt(&self.leases[&request.key], request, self.report, check)?;
        }
        forced_exit::disarm();
        let Supervision { guardian, events, .. } = &mut self.supervision;
        let signs_of_life = self.leases.signs_of_life()?;
        self.leases.keep_later(self.plan.options.policy.kill_after, events);
        // With several keys, the first leases may have been renewed since.
        events.extract(|event| {
            self.leases.apply(event);
            matches!(event, Event::Renewed(..))
        });
        // The start comes last, so that no command runs if a step before it fails.
        let started = guardian.start(environment, &signs_of_life, self.leases.deadlines());
        // When dlock exits, its guardian stops anything that it has started.
        started.map_err(|error| ExitError::os("cannot start the command", &error).into())
    }

    /// Returns what the run has found out about its scheduled time so far.
    pub(crate) const fn finding(&self) -> Option<Finding> {
        self.report.finding
    }

    /// Returns the end of a message that tells which attempt has started.
    pub(crate) fn describe_attempt(&self) -> String {
        self.plan.job.as_ref().and_then(Job::describe_attempt).unwrap_or_default()
    }

    /// Returns the variables that tell the command about its lease, its job and its store.
    fn environment(&self) -> Environment {
        let Plan { options, settings, job, variables, .. } = &self.plan;
        let request = &options.request;
        let lease = &self.leases[&request.key];
        let mut environment = variables.clone();
        environment.extend([
            ("DLOCK_KEY".into(), Some(request.key.as_str().into())),
            ("DLOCK_LEASE".into(), Some(lease.id().secret().into())),
            ("DLOCK_FENCE".into(), Some(lease.fence().to_string().into())),
        ]);
        if let Some(job) = job {
            environment.extend(job.environment());
        }
        if let Mode::Slots(_) = request.mode {
            environment.push(("DLOCK_SLOT".into(), lease.slot().map(|slot| slot.to_string().into())));
        }
        environment.extend(settings.for_command());
        environment
    }

    /// Returns the variables by which nested runs enter the leases of this run, and those of the runs around it.
    fn environment_for_reentry(&mut self) -> Environment {
        let mut enclosing = mem::take(&mut self.plan.enclosing);
        for lease in self.leases.iter() {
            enclosing.add_level(lease.id(), lease.level());
        }
        let held: Vec<_> = self.leases.iter().map(|lease| (lease.key(), lease.id())).collect();
        let process = self.plan.options.request.requester.process.as_deref();
        enclosing.with(self.store.identity(), &held, process).into_iter().collect()
    }
}

impl Supervision {
    /// Ends the run if a signal has arrived, or if the requests after the wait have outlasted `-w`.
    fn check_signal_and_time(&self, request: &RequestOptions) -> Result<(), Stop> {
        if let Some(signal) = self.signals.signal() {
            return Err(Stop::Signal(signal));
        }
        if let Some(wait) = request.limits.wait
            && self.limit.is_missed(BootInstant::now())
        {
            let message = format!("'{}' was acquired too late; gave up after {}", request.key, messages::span(wait));
            // No time is left for a further request.
            return Err(Skip::new(request, SkipReason::Timeout, None, MessageCode::Busy, message)
                .without_trace()
                .into());
        }
        Ok(())
    }
}
