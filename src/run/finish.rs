//! The last step of a run: supervises the command until it ends, releases the keys, and returns the exit status.

use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::signal::Signal;

use super::lease::acquire;
use super::overlap::Overlap;
use super::program;
use super::report::{self, RunReport};
use super::side_lease::SideTerms;
use super::steps::{Run, Supervision};
use crate::child::{Awaited, Outcome, Policy, StopReason, Supervisor, Work};
use crate::codes::{MessageCode, log_error, log_warn};
use crate::config::{RequestOptions, RunOptions};
use crate::exit::{Code, ExitStatus};
use crate::holder::LeaseSet;
use crate::model::{CommandExit, Key, OwnerInfo, RunsOn};
use crate::os::forced_exit;
use crate::os::sys::{self, Status};
use crate::view::messages;

impl Run<'_> {
    /// Waits for the end of the command, and releases the keys.
    pub(crate) fn finish(mut self) -> ExitStatus {
        let mut overlap = self.plan_overlap();
        let outcome = self.supervise(&mut overlap);
        let plan = &self.plan.options;
        let Supervision { guardian, signals, .. } = &self.supervision;
        let fault = guardian.has_failed().then_some(Code::Os);
        self.report.was_stopped = signals.asks_for_end();
        let exit = command_exit(plan, &outcome, fault, self.report.was_stopped);
        if let Some(overlap) = overlap {
            overlap.finish(&plan.request.key, exit.as_ref(), self.report);
        }
        // A success of the command only counts for the key that names it.
        let further_exit = exit.clone().map(|exit| CommandExit { also: true, ..exit });
        let main_exit = match &self.plan.job {
            Some(job) => exit.clone().map(|exit| job.mark(exit)),
            None => exit.clone(),
        };
        // A second signal cuts a slow release short, unless later runs depend on it. The first leaves time for the report.
        if !main_exit.as_ref().is_some_and(CommandExit::must_be_recorded) {
            if signals.asks_for_end() { forced_exit::arm() } else { forced_exit::arm_for_second() }
        }
        let exit_for = |key: &Key| match key {
            _ if *key == plan.request.key => main_exit.clone(),
            _ if plan.also.contains(key) => further_exit.clone(),
            _ => exit.clone(),
        };
        self.supervision.set_exits(&exit_for);
        let lost = acquire::release_all(self.leases, &exit_for, outcome.verdict.is_some());
        match fault {
            Some(code) => code.into(),
            None => conclude(plan, &outcome, lost.as_ref(), self.report),
        }
    }

    /// Forwards signals to the command, and stops it if a lease is lost. Returns when it has ended.
    fn supervise(&mut self, overlap: &mut Option<Overlap>) -> Outcome {
        let plan = &self.plan.options;
        let Supervision { guardian, events, .. } = &mut self.supervision;
        let mut supervisor = Supervisor::new(guardian, self.leases.deadlines().clone());
        let mut outcome = loop {
            let until = overlap.as_ref().and_then(Overlap::wake_time);
            let outcome = supervisor.run(events, until, |verdict| match verdict {
                StopReason::Lost { why, .. } if guardian.has_failed() => announce_fault(plan, why, self.report),
                _ => announce(plan, &self.leases, verdict, self.report),
            });
            if let Some(outcome) = outcome {
                break outcome;
            }
            if let Some(Work { pid, name }) = supervisor.awaited_work.take() {
                // After `stty tostop`, the message would stop a dlock in the background of a shell.
                sys::ignore(Signal::SIGTTOU as i32);
                log_warn!(
                    Background,
                    "'{}' stays taken until '{name}' (process {pid}) has ended, which the command has left behind; if that is a \
                     daemon, redirect its stdout and stderr, start it with setsid, or give dlock '-o'",
                    plan.request.key
                );
            }
            if let Some(overlap) = overlap {
                overlap.advance(&mut supervisor, &mut self.leases, events.sender(), self.report);
            }
        };
        self.report.set_command_status(outcome.status);
        // The run fails if the background work that it has waited for was cut off.
        if let Some(number) = guardian.background_signal()
            && (outcome.orphaned || outcome.status == Some(Status::Exited(0)))
        {
            outcome.status = Some(Status::Killed(number));
        }
        outcome
    }

    fn plan_overlap(&mut self) -> Option<Overlap> {
        let on_release = self.plan.overlap.take()?;
        let mut success = CommandExit { exit: Some(0), has_run_on: true, ..CommandExit::default() };
        if let Some(job) = &self.plan.job {
            success = job.mark(success);
        }
        let occurrence = self.finding()?.occurrence;
        let RequestOptions { key, requester, limits, .. } = &self.plan.options.request;
        let run = RunsOn { job: key.clone(), attempt: self.fence(), occurrence, unknown: serde_json::Map::new() };
        let side = SideTerms {
            store: Arc::clone(self.leases.store()),
            ledger: self.supervision.ledger.clone(),
            key: Key::of_side_leases(key),
            ttl: self.leases[key].ttl(),
            release: limits.release,
            info: OwnerInfo { is_scheduled: false, runs_on: Some(Box::new(run)), ..requester.clone() },
        };
        Some(Overlap::new(occurrence, success, side, on_release))
    }
}

/// Returns how the command ended, for the history of each key. Returns `None` if the guardian has not tried to start it.
///
/// A command that dlock stopped counts as failed, even if it exited with 0.
fn command_exit(plan: &RunOptions, outcome: &Outcome, fault: Option<Code>, stopped: bool) -> Option<CommandExit> {
    if !outcome.started {
        let (code, _) = program::explain(&plan.program.name, Errno::from_raw(outcome.failed?));
        return Some(CommandExit { exit: Some(code.number().into()), is_not_started: true, ..CommandExit::default() });
    }
    let cut_off = fault.or(outcome.verdict.as_ref().map(stop_code)).map(|code| code.number().into());
    let (exit, signal) = report::exit_and_signal(outcome.status);
    Some(CommandExit { exit: cut_off.or(exit), signal, stopped, ..CommandExit::default() })
}

/// Returns the exit code of dlock after it stopped the command.
fn stop_code(verdict: &StopReason) -> Code {
    match verdict {
        StopReason::Lost { .. } | StopReason::Revoked { .. } => Code::Lost,
        StopReason::MaxRun => Code::MaxRun,
    }
}

/// Reports why the command is stopped, or that it goes on without one of its leases.
fn announce(plan: &RunOptions, leases: &LeaseSet, verdict: &StopReason, report: &mut RunReport) {
    let lease = match verdict {
        StopReason::Lost { lease, .. } | StopReason::Revoked { lease, .. } => *lease,
        StopReason::MaxRun => None,
    };
    let key = lease.and_then(|lease| leases.key_of(lease)).unwrap_or(&plan.request.key);
    let Policy { stop_when_lost, max_run, .. } = plan.policy;
    let (code, outcome, message) = match verdict {
        StopReason::Lost { why, .. } if stop_when_lost => {
            (MessageCode::Lost, report::Outcome::Lost, format!("lost '{key}': {why}; stopping the command"))
        }
        StopReason::Lost { why, .. } => {
            (MessageCode::Lost, report::Outcome::Lost, format!("lost '{key}': {why}; the command goes on without it"))
        }
        StopReason::Revoked { by, .. } => {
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
fn announce_fault(plan: &RunOptions, why: &str, report: &mut RunReport) {
    let message = format!("'{}': {why}", plan.request.key);
    log_error!(SystemError, "{message}");
    report.set_outcome(report::Outcome::Error, message);
}

/// Reports how the run ended and returns the exit status. `lost` is a key that was no longer held at the end, if any.
fn conclude(plan: &RunOptions, outcome: &Outcome, lost: Option<&Key>, report: &mut RunReport) -> ExitStatus {
    let key = &plan.request.key;
    let mut fail = |code: MessageCode, outcome, message: String| {
        log::error!(code = code; "{message}");
        report.set_outcome(outcome, message);
    };
    if outcome.orphaned {
        let killed = if plan.policy.awaited == Awaited::All { "all processes of the command" } else { "the command" };
        let message = format!("'{key}': the guardian was killed, and {killed} with it");
        match outcome.verdict {
            None => fail(MessageCode::GuardianKilled, report::Outcome::Error, message),
            Some(_) => log_error!(GuardianKilled, "{message}"),
        }
    }
    let is_reported = matches!(outcome.verdict, Some(StopReason::Lost { .. } | StopReason::Revoked { .. }));
    if let Some(key) = lost.filter(|_| !is_reported) {
        let message = format!("lost '{key}' while the command ran: the lease no longer existed when the command ended");
        fail(MessageCode::Lost, report::Outcome::Lost, message);
        return Code::Lost.into();
    }
    if let Some(verdict) = &outcome.verdict {
        return stop_code(verdict).into();
    }
    if outcome.failed.is_none() && matches!(outcome.status, Some(Status::Exited(127))) {
        program::warn_of_line_ends(&plan.program.name);
    }
    match (outcome.failed, outcome.status) {
        (Some(errno), _) => {
            let (code, message) = program::explain(&plan.program.name, Errno::from_raw(errno));
            fail(code.into(), report::Outcome::Error, message);
            code.into()
        }
        (None, Some(Status::Exited(code))) => ExitStatus::Code(u8::try_from(code & 0xff).unwrap_or(u8::MAX)),
        (None, Some(Status::Killed(number))) => ExitStatus::Signal(number),
        (None, None) => ExitStatus::Signal(Signal::SIGKILL as i32),
    }
}
