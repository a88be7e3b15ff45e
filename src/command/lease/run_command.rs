//! Runs a command under a key: starts the guardian, acquires the keys, supervises the command and releases the keys.

use std::ops::ControlFlow;
use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::signal::Signal;

use super::acquire_all::Acquisition;
pub(in crate::command) use super::acquire_all::Admission;
use super::job::Job;
use super::pool::KeyPool;
use super::report::{self, Reason, RunReport};
use super::start_error;
use super::{acquire, replace};
use crate::child::{Environment, Guardian, Outcome, Policy, StopReason};
use crate::clock::BootInstant;
use crate::codes::{MessageCode, log_error};
use crate::command::store_id;
use crate::command::view::messages;
use crate::config::{EnclosingLeases, RunPlan, Settings};
use crate::event::{Event, Status};
use crate::event_loop::EventLoop;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::LeaseSet;
use crate::holder::wait::WaitLimit;
use crate::model::{self, Key};
use crate::os::forced_exit;
use crate::signal::{self, PendingSignal};
use crate::store::{OpenMode, Store};
use crate::sys::{self, SignalState};

/// A guardian that waits for its command, and the loop for signals and other events.
pub(in crate::command) struct PreparedRun {
    guardian: Guardian,
    signals: PendingSignal,
    events: EventLoop,
    limit: WaitLimit,
    /// The keys of a run with `--or`.
    pool: Option<KeyPool>,
}

impl PreparedRun {
    /// Starts the guardian. This must happen before dlock starts a thread or opens a store.
    pub(in crate::command) fn prepare(plan: &RunPlan, pool: Option<KeyPool>) -> Result<Self, ExitError> {
        let signal_state =
            SignalState::note().map_err(|error| ExitError::os("cannot read the signal mask", &error.into()))?;
        let on_dlock_killed = |all_stopped| {
            let key = pool.as_ref().and_then(KeyPool::chosen).unwrap_or_else(|| plan.terms.key.clone());
            let end =
                if all_stopped { "the command and its child processes were stopped" } else { "the command goes on" };
            log_error!(Killed, "'{key}': dlock was killed; {end}");
        };
        // Signals stay blocked until the guardian blocks them itself and dlock can forward them.
        let prepared = signal::with_signals_blocked(|| {
            let Some(guardian) = Guardian::fork(&plan.program, plan.policy, signal_state, &on_dlock_killed)? else {
                // This is the guardian, and its work is done. dlock waits for its end.
                sys::end_fork();
            };
            let mut events = EventLoop::new()?;
            guardian.reap_orphans(&mut events);
            forced_exit::arm();
            let limit = WaitLimit::new(plan.terms.limits, BootInstant::now());
            Ok(Self { guardian, signals: events.listen_to_signals_without_thread()?, events, limit, pool: None })
        });
        Ok(Self { pool, ..prepared.map_err(|error| ExitError::os("cannot start the guardian", &error))? })
    }

    /// Opens the store, unless a signal arrives first.
    pub(in crate::command) fn open(
        &mut self,
        plan: &RunPlan,
        settings: &Settings,
    ) -> Result<ControlFlow<Signal, Arc<dyn Store>>, ExitError> {
        let only_key = Some(&plan.terms.key).filter(|_| plan.also.is_empty() && self.pool.is_none());
        store_id::open_to_wait(settings, OpenMode::Lock, only_key, &mut self.limit, &mut self.events)
    }

    /// Checks the id of the store again if the run has waited. The store may have lost its data meanwhile.
    pub(in crate::command) fn check_store(&self, settings: &Settings, leases: &LeaseSet) -> Result<(), ExitError> {
        if self.limit.has_waited() {
            leases.iter().try_for_each(|lease| store_id::check(settings, &**leases.store(), Some(lease.key())))?;
        }
        Ok(())
    }

    /// Waits for all keys, or for one of the pool, unless the job is done.
    pub(in crate::command) fn acquire(
        &mut self,
        plan: &RunPlan,
        mut job: Option<&mut Job>,
        settings: &Settings,
        enclosing: &EnclosingLeases,
        store: &Arc<dyn Store>,
        report: &mut RunReport,
    ) -> Result<Admission, ExitError> {
        let (limit, events) = (&mut self.limit, &mut self.events);
        let restricted;
        let mut acquisition = Acquisition { plan, settings, enclosing, store, limit, events, report };
        if let Some(job) = &mut job
            && let Some(status) = acquisition.check_job(job)?
        {
            return Ok(Admission::GaveUp(status));
        }
        acquire::check_mode(&plan.terms, &**store)?;
        if plan.terms.info.replaces() {
            let (mut terms, keys) = (plan.terms.clone(), plan.keys().into_iter().cloned().collect::<Vec<_>>());
            let is_nested = keys.iter().any(|key| enclosing.lease(store.identity(), key).is_some());
            let time = job.as_ref().and_then(|job| job.occurrence()).map(|(occurrence, _)| occurrence.time);
            if is_nested {
                replace::withdraw(&mut terms);
            } else if let ControlFlow::Break(signal) =
                replace::restrict(&mut terms, keys, time, store, acquisition.limit, acquisition.events)?
            {
                return Ok(Admission::GaveUp(acquisition.end_by(signal)));
            }
            restricted = RunPlan { terms, ..plan.clone() };
            acquisition.plan = &restricted;
        }
        match &self.pool {
            Some(pool) => pool.acquire(&mut acquisition),
            None => acquisition.acquire_all(job),
        }
    }

    /// Returns the exit status if a signal has arrived, or if the requests after the wait have outlasted `-w`.
    fn reason_not_to_start(&self, plan: &RunPlan, report: &mut RunReport) -> Option<ExitStatus> {
        if let Some(signal) = self.signals.signal() {
            report.set_outcome(report::Outcome::Signal, None);
            return Some(ExitStatus::Signal(signal as i32));
        }
        let wait = plan.terms.limits.wait.filter(|_| self.limit.is_missed(BootInstant::now()))?;
        let message = format!("'{}' was acquired too late; gave up after {}", plan.terms.key, messages::span(wait));
        Reason::Timeout.log(MessageCode::Busy, &message);
        report.set_left_out(Reason::Timeout, message);
        Some(ExitStatus::Code(plan.terms.conflict))
    }

    /// Runs the command with the changes `env` to its environment, then releases the keys.
    pub(in crate::command) fn run(
        &mut self,
        plan: &RunPlan,
        mut job: Option<&mut Job>,
        mut leases: LeaseSet,
        env: Environment,
        report: &mut RunReport,
    ) -> Result<ExitStatus, ExitError> {
        let objection = |report: &mut RunReport| self.reason_not_to_start(plan, report);
        let left_out = match (objection(report), &mut job) {
            (None, Some(job)) => {
                job.begin_attempt(plan, &**leases.store(), &leases[&plan.terms.key], report, objection)
            }
            (status, _) => Ok(status),
        };
        if let Some(result) = left_out.transpose() {
            acquire::release_all(leases, &|_| None, result.is_err());
            return result;
        }
        forced_exit::disarm();
        let started = leases.signs_of_life().map_err(ExitError::from).and_then(|signs| {
            leases.keep_later(plan.policy.kill_after, &mut self.events);
            // With several keys, the first leases may have been renewed since.
            self.events.extract(|event| {
                leases.apply(event);
                matches!(event, Event::Renewed(..))
            });
            // The start comes last, so that no command runs if a step before it fails.
            let started = self.guardian.start(env, &signs, leases.deadlines());
            started.map_err(|error| ExitError::os("cannot start the command", &error))
        });
        if let Err(failure) = started {
            // When dlock exits, its guardian stops anything that it has started.
            acquire::release_all(leases, &|_| None, false);
            return Err(failure);
        }
        let mut outcome =
            self.guardian.supervise(leases.deadlines().clone(), &mut self.events, |verdict| match verdict {
                StopReason::Lost(_, why) if self.guardian.has_failed() => announce_fault(plan, why, report),
                _ => announce(plan, &leases, verdict, report),
            });
        let fault = self.guardian.has_failed().then_some(Code::Os);
        report.set_command_status(outcome.status);
        // A run that waits for background work fails if that work is killed.
        let work_signal = self.guardian.background_signal();
        if let Some(number) = work_signal.filter(|_| outcome.orphaned || outcome.status == Some(Status::Exited(0))) {
            outcome.status = Some(Status::Killed(number));
        }
        let command_exit = if outcome.started {
            Some(command_exit(&outcome, fault, self.signals.asks_for_end()))
        } else {
            let code = outcome.failed.map(|errno| start_error::explain(&plan.program.name, Errno::from_raw(errno)).0);
            code.map(|code| model::CommandExit::not_started(code.number().into()))
        };
        let ending = |key: &Key| {
            // A success of the command only counts for the key that names it.
            let also = *key != plan.terms.key;
            let mut exit = model::CommandExit { also, ..command_exit.clone()? };
            if let Some(job) = job.as_ref().filter(|_| !also) {
                job.mark(&mut exit);
            }
            Some(exit)
        };
        // A second signal cuts a slow release short, unless later runs depend on it. The first leaves time for the report.
        if !ending(&plan.terms.key).is_some_and(|exit| exit.must_be_recorded()) {
            if self.signals.asks_for_end() { forced_exit::arm() } else { forced_exit::arm_for_second() }
        }
        let lost = acquire::release_all(leases, &ending, outcome.verdict.is_some());
        Ok(fault.map_or_else(|| conclude(plan, &outcome, lost.as_ref(), report), ExitStatus::from))
    }
}

/// Returns how the command ended, for the history of each key.
///
/// A command that dlock stopped counts as failed, even if it exited with 0.
fn command_exit(outcome: &Outcome, fault: Option<Code>, stopped: bool) -> model::CommandExit {
    let cut_off = fault.or(outcome.verdict.as_ref().map(stop_code)).map(|code| code.number().into());
    let (exit, signal) = report::exit_and_signal(outcome.status);
    model::CommandExit { exit: cut_off.or(exit), signal, stopped, ..model::CommandExit::default() }
}

/// Returns the exit code of dlock after it stopped the command.
fn stop_code(verdict: &StopReason) -> Code {
    match verdict {
        StopReason::Lost(..) | StopReason::Revoked(..) => Code::Lost,
        StopReason::MaxRun => Code::MaxRun,
    }
}

/// Reports why the command is stopped, or that it goes on without one of its leases.
fn announce(plan: &RunPlan, leases: &LeaseSet, verdict: &StopReason, report: &mut RunReport) {
    let lease = match verdict {
        StopReason::Lost(lease, _) => *lease,
        StopReason::Revoked(lease, _) => Some(*lease),
        StopReason::MaxRun => None,
    };
    let key = lease.and_then(|lease| leases.key_of(lease)).unwrap_or(&plan.terms.key);
    let Policy { stop_when_lost, max_run, .. } = plan.policy;
    let (code, outcome, message) = match verdict {
        StopReason::Lost(_, why) if stop_when_lost => {
            (MessageCode::Lost, report::Outcome::Lost, format!("lost '{key}': {why}; stopping the command"))
        }
        StopReason::Lost(_, why) => {
            (MessageCode::Lost, report::Outcome::Lost, format!("lost '{key}': {why}; the command goes on without it"))
        }
        StopReason::Revoked(_, by) => {
            let by = by.as_deref().unwrap_or("an unknown user");
            (
                MessageCode::Revoked,
                report::Outcome::Revoked,
                format!("'{key}' was unlocked by {by}; stopping the command"),
            )
        }
        StopReason::MaxRun => {
            let limit = messages::span(max_run.unwrap_or_default());
            (MessageCode::MaxRun, report::Outcome::MaxRun, format!("'{key}': the command ran for {limit}; stopping it"))
        }
    };
    log::error!(code = code; "{message}");
    report.set_outcome(outcome, message);
}

/// Reports that the command is stopped or not started because the kernel refused a call.
fn announce_fault(plan: &RunPlan, why: &str, report: &mut RunReport) {
    let message = format!("'{}': {why}", plan.terms.key);
    log_error!(SystemError, "{message}");
    report.set_outcome(report::Outcome::Error, message);
}

/// Reports how the run ended and returns the exit status. `lost` is a key that was no longer held at the end, if any.
fn conclude(plan: &RunPlan, outcome: &Outcome, lost: Option<&Key>, report: &mut RunReport) -> ExitStatus {
    let key = &plan.terms.key;
    let mut fail = |code: MessageCode, outcome, message: String| {
        log::error!(code = code; "{message}");
        report.set_outcome(outcome, message);
    };
    if outcome.orphaned {
        let killed = if plan.policy.wait_for_background { "all processes of the command" } else { "the command" };
        let message = format!("'{key}': the guardian was killed, and {killed} with it");
        match outcome.verdict {
            None => fail(MessageCode::GuardianKilled, report::Outcome::Error, message),
            Some(_) => log_error!(GuardianKilled, "{message}"),
        }
    }
    let is_reported = matches!(outcome.verdict, Some(StopReason::Lost(..) | StopReason::Revoked(..)));
    if let Some(key) = lost.filter(|_| !is_reported) {
        let message = format!("lost '{key}' while the command ran: the lease no longer existed when the command ended");
        fail(MessageCode::Lost, report::Outcome::Lost, message);
        return Code::Lost.into();
    }
    if let Some(verdict) = &outcome.verdict {
        return stop_code(verdict).into();
    }
    if outcome.failed.is_none() && matches!(outcome.status, Some(Status::Exited(127))) {
        start_error::warn_of_line_ends(&plan.program.name);
    }
    match (outcome.failed, outcome.status) {
        (Some(errno), _) => {
            let (code, message) = start_error::explain(&plan.program.name, Errno::from_raw(errno));
            fail(code.into(), report::Outcome::Error, message);
            code.into()
        }
        (None, Some(Status::Exited(code))) => ExitStatus::Code(u8::try_from(code & 0xff).unwrap_or(u8::MAX)),
        (None, Some(Status::Killed(number))) => ExitStatus::Signal(number),
        (None, None) => ExitStatus::Signal(Signal::SIGKILL as i32),
    }
}
