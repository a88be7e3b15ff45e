//! Releases the key of a job with `--overlap` while its command goes on.
//!
//! The command keeps the deadline of its lease until the store has recorded the success. Otherwise a further attempt for the
//! same time could run beside it.

use std::mem;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use super::report::RunReport;
use crate::child::Supervisor;
use crate::codes::{log_error, log_warn};
use crate::events::event::Event;
use crate::events::event_loop::EventSender;
use crate::holder::{LeaseSet, host_time};
use crate::model::{CommandExit, HostTime, Key, Occurrence, Released};
use crate::os::clock::BootInstant;
use crate::os::{signal, sys};

/// The longest sleep. The wall clock may be set.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// What the caller does after the release.
pub(crate) type OnRelease = Box<dyn Fn()>;

/// The early release of a key.
pub(super) struct Overlap {
    stage: Stage,
    /// The success that the release records.
    success: CommandExit,
    on_release: OnRelease,
}

enum Stage {
    Planned(HostTime),
    /// A thread sends the result. So a slow store delays neither a signal nor `--max-run`.
    Releasing(Receiver<Result<(), String>>),
    Over,
}

impl Overlap {
    /// Plans the release for a command that has just started for a scheduled time.
    pub(super) fn new(occurrence: Occurrence, success: CommandExit, on_release: OnRelease) -> Self {
        Self { stage: Stage::Planned(release_time(occurrence, host_time())), success, on_release }
    }

    /// Returns when to call [`Self::advance`]. The caller also does that after [`Event::Waited`].
    pub(super) fn wake_time(&self) -> Option<BootInstant> {
        let Stage::Planned(due) = self.stage else { return None };
        let left = due.since(host_time());
        Some(BootInstant::now().after(if left.is_zero() { MAX_SLEEP } else { left.min(MAX_SLEEP) }))
    }

    /// Takes the `leases` if their release is due, or acts on the result of that release.
    pub(super) fn advance(
        &mut self,
        supervisor: &mut Supervisor,
        leases: &mut LeaseSet,
        events: EventSender,
        report: &mut RunReport,
    ) {
        match &self.stage {
            Stage::Planned(due) if *due <= host_time() && supervisor.is_undisturbed() => {
                self.begin(supervisor, leases, events);
            }
            Stage::Releasing(result) => {
                match result.try_recv() {
                    Ok(Ok(())) => {
                        supervisor.remove_deadline();
                        self.confirm(report);
                    }
                    Ok(Err(why)) => supervisor.lose_lease(why),
                    Err(_) => return,
                }
                self.stage = Stage::Over;
            }
            Stage::Planned(_) | Stage::Over => {}
        }
    }

    /// Waits for a release of the `key` that has outlasted the command.
    pub(super) fn finish(self, key: &Key, report: &mut RunReport) {
        let Stage::Releasing(result) = &self.stage else { return };
        match result.recv().expect("the thread sends its result") {
            Ok(()) => self.confirm(report),
            Err(why) => log_error!(NotReleased, "'{key}': {why}"),
        }
    }

    fn begin(&mut self, supervisor: &mut Supervisor, leases: &mut LeaseSet, events: EventSender) {
        let (hand_over, handed) = mpsc::channel();
        let (send_result, result) = mpsc::channel();
        let success = self.success.clone();
        let work = move || {
            let Ok(leases) = handed.recv() else { return };
            // The run waits for the result, unless it has panicked.
            let _ = send_result.send(release(leases, &success));
            events.send(Event::Waited);
        };
        if let Err(error) = signal::spawn("release", work) {
            return log_warn!(
                SystemError,
                "cannot start a thread for '--overlap': {}; trying again",
                sys::words(&error)
            );
        }
        supervisor.prepare_release();
        let none = LeaseSet::new(Arc::clone(leases.store()));
        hand_over.send(mem::replace(leases, none)).expect("the thread waits for the leases");
        self.stage = Stage::Releasing(result);
    }

    fn confirm(&self, report: &mut RunReport) {
        report.set_ran_on();
        (self.on_release)();
    }
}

/// Releases the only lease of a run, and ends the sessions with its store.
fn release(mut leases: LeaseSet, success: &CommandExit) -> Result<(), String> {
    let mut result = Ok(());
    leases.release(&|_| Some(success.clone()), |_, _, released| match released {
        Ok(Released::NotYours) => result = Err("the lease no longer existed at its release".into()),
        Ok(_) => {}
        Err(error) => result = Err(format!("cannot record that the command runs on: {error}")),
    });
    leases.store().connections().close();
    result
}

/// Returns when a command that has `started` for a scheduled time gives up its key.
///
/// A late command keeps the key for a quarter of the remaining time. Otherwise even an immediate failure would count as a success.
fn release_time(occurrence: Occurrence, started: HostTime) -> HostTime {
    let remaining = HostTime::showing(occurrence.next).since(started);
    HostTime::showing(occurrence.half_way()).max(started.after(remaining / 4))
}

#[cfg(test)]
mod tests {
    use super::release_time;
    use crate::model::{HostTime, Occurrence, Timestamp};

    #[test]
    fn the_key_is_released_half_way_or_after_a_quarter_of_the_remaining_time() {
        let at = |seconds: u64| Timestamp::from_micros(seconds * 1_000_000);
        for (started, released) in [(0, 30), (20, 30), (28, 36), (56, 57), (70, 70)] {
            let time = release_time(Occurrence { time: at(0), next: at(60) }, HostTime::showing(at(started)));
            assert_eq!(time.reading(), at(released), "{started}");
        }
    }
}
