//! The end of the loop: after a first signal it waits for its jobs, and after a second one or `--stop-after` it stops them.

use std::mem;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::protocol::{Action, Effects};
use super::runs::{Runs, running_jobs};
use crate::child::SAME_SENDER;
use crate::codes::MessageCode;
use crate::os::clock::BootInstant;
use crate::output::Level;
use crate::view::messages;

/// For how long after the end of its last job the loop still begins alarms. That job may have failed.
const LAST_WORDS: Duration = Duration::from_secs(5);

/// The state after the first request to end.
pub(super) struct Ending {
    /// The last request, and its time.
    last: (Signal, BootInstant),
    /// When to stop the jobs that still run.
    stop_at: Option<BootInstant>,
    stop_after: Option<Duration>,
    is_announced: bool,
    has_stopped: bool,
    /// When the last job has ended.
    idle_since: Option<BootInstant>,
}

/// What the alarms of an ending loop are doing.
#[derive(Clone, Copy)]
pub(super) struct Business {
    /// Whether a poll or a search is about to give an alarm, or an alarm waits for its turn.
    pub(super) is_preparing: bool,
    pub(super) is_sending: bool,
}

impl Ending {
    pub(super) fn begin(signal: Signal, stop_after: Option<Duration>, now: BootInstant) -> Self {
        let stop_at = stop_after.map(|span| now.after(span));
        Self { last: (signal, now), stop_at, stop_after, is_announced: false, has_stopped: false, idle_since: None }
    }

    /// Notes a further request to end.
    pub(super) fn repeat(&mut self, signal: Signal, now: BootInstant) {
        let (last, at) = mem::replace(&mut self.last, (signal, now));
        // timeout(1) signals dlock and then its group, and that is one request.
        if last != signal || now.since(at) >= SAME_SENDER {
            self.stop_at = Some(now);
        }
    }

    /// Logs which jobs the loop waits for, and stops them if it is time for that. Returns that time if it is still to come.
    pub(super) fn advance(&mut self, runs: &Runs, effects: &mut Effects) -> Option<BootInstant> {
        let now = effects.now.boot;
        if !mem::replace(&mut self.is_announced, true) {
            let message = match (running_jobs(runs), self.stop_after) {
                (None, _) => "ending; no job runs".into(),
                (Some(jobs), None) => format!("ending, but waiting for {jobs}; a second signal stops the jobs"),
                (Some(jobs), Some(span)) => format!("ending, but waiting up to {} for {jobs}", messages::span(span)),
            };
            effects.tell(Level::Info, MessageCode::Stopping, message);
        }
        if self.stop_at.take_if(|at| *at <= now).is_some() && !mem::replace(&mut self.has_stopped, true) {
            effects.actions.extend(runs.keys().copied().map(Action::Stop));
            if let Some(jobs) = running_jobs(runs) {
                effects.tell(Level::Warn, MessageCode::Stopping, format!("stopping {jobs}"));
            }
        }
        if runs.is_empty() {
            self.idle_since.get_or_insert(now);
        }
        self.stop_at
    }

    /// Returns whether the loop may begin further polls and alarms.
    pub(super) fn may_speak(&self, now: BootInstant) -> bool {
        self.idle_since.is_none_or(|since| now.since(since) < LAST_WORDS)
    }

    /// Returns whether the loop has nothing left to wait for. An alarm command that runs can finish without it.
    pub(super) fn is_over(&self, Business { is_preparing, is_sending }: Business, now: BootInstant) -> bool {
        let waits = if self.may_speak(now) { is_preparing || is_sending } else { is_sending && !self.has_stopped };
        self.idle_since.is_some() && !waits
    }
}
