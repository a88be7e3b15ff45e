//! The end of the loop: after a first signal it waits for its jobs, and after a second one or `--stop-after` it stops them.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::runs::Runs;
use super::tell::tell;
use crate::child::SAME_SENDER;
use crate::codes::{MessageCode, log_warn};
use crate::os::clock::BootInstant;
use crate::view::messages;

/// The state after the first request to end.
pub(super) struct Ending {
    /// The last request, and its time.
    last: (Signal, BootInstant),
    /// When to stop the jobs that still run.
    stop_at: Option<BootInstant>,
    has_stopped: bool,
}

impl Ending {
    /// Ends the runs that have not started their commands, and logs which jobs the loop waits for.
    pub(super) fn begin(signal: Signal, stop_after: Option<Duration>, runs: &mut Runs) -> Self {
        let now = BootInstant::now();
        runs.halt();
        let message = match (running_jobs(runs), stop_after) {
            (None, _) => "ending; no job runs".into(),
            (Some(jobs), None) => format!("ending, but waiting for {jobs}; a second signal stops the jobs"),
            (Some(jobs), Some(span)) => format!("ending, but waiting up to {} for {jobs}", messages::span(span)),
        };
        tell(MessageCode::Stopping, &message);
        Self { last: (signal, now), stop_at: stop_after.map(|span| now.after(span)), has_stopped: false }
    }

    /// Notes a further request to end.
    pub(super) fn repeat(&mut self, signal: Signal) {
        let now = BootInstant::now();
        let (last, at) = mem::replace(&mut self.last, (signal, now));
        // timeout(1) signals dlock and then its group, and that is one request.
        if last != signal || now.since(at) >= SAME_SENDER {
            self.stop_at = Some(now);
        }
    }

    /// Returns whether the jobs were told to stop.
    pub(super) const fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    /// Stops the jobs if it is time for that. Returns that time if it is still to come.
    pub(super) fn stop_if_due(&mut self, runs: &Runs) -> Option<BootInstant> {
        if self.stop_at.take_if(|at| at.left().is_zero()).is_some() && !mem::replace(&mut self.has_stopped, true) {
            runs.stop();
            if let Some(jobs) = running_jobs(runs) {
                log_warn!(Stopping, "stopping {jobs}");
            }
        }
        self.stop_at
    }
}

fn running_jobs(runs: &Runs) -> Option<String> {
    let names: BTreeSet<String> = runs.keys(true).map(|key| format!("'{key}'")).collect();
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}
