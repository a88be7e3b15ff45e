//! Releases the key of a job with `--overlap` while its command goes on.

use std::mem;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use crate::child::Supervisor;
use crate::clock::BootInstant;
use crate::codes::log_warn;
use crate::command::lease::acquire::release_all;
use crate::holder::{LeaseSet, host_time};
use crate::model::{CommandExit, HostTime, Occurrence};
use crate::{signal, sys};

/// The longest sleep. The wall clock may be set.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// What the caller does after the release.
pub(in crate::command) type OnRelease = Arc<dyn Fn() + Send + Sync>;

/// The plan to release the key of a running command.
pub(super) struct Overlap {
    due: HostTime,
    /// The success that the release records.
    success: CommandExit,
    on_release: OnRelease,
}

/// A release in a thread of its own, so that a slow store delays neither a signal nor `--max-run`.
pub(super) struct Release(Receiver<()>);

impl Overlap {
    /// Plans the release for a command that has just started for a scheduled time.
    pub(super) fn new(occurrence: Occurrence, success: CommandExit, on_release: OnRelease) -> Self {
        Self { due: release_time(occurrence, host_time()), success, on_release }
    }

    /// Returns when to call [`Self::release_if_due`].
    pub(super) fn wake_time(&self) -> BootInstant {
        let left = self.due.since(host_time());
        BootInstant::now().after(if left.is_zero() { MAX_SLEEP } else { left.min(MAX_SLEEP) })
    }

    /// Takes the `leases`, and begins to release them. Returns `None` if the command keeps them for now.
    pub(super) fn release_if_due(&self, supervisor: &mut Supervisor, leases: &mut LeaseSet) -> Option<Release> {
        if host_time() < self.due || !supervisor.is_undisturbed() {
            return None;
        }
        let (hand_over, handed) = mpsc::channel();
        let (running, ended) = mpsc::channel();
        let success = self.success.clone();
        let on_release = Arc::clone(&self.on_release);
        let release = move || {
            let Ok(leases) = handed.recv() else { return };
            if let Some(key) = release_all(leases, &|_| Some(success.clone()), false) {
                log_warn!(Lost, "lost '{key}' just before its release; the command goes on without it");
            }
            on_release();
            drop(running);
        };
        if let Err(error) = signal::spawn("release", release) {
            log_warn!(SystemError, "cannot start a thread for '--overlap': {}; trying again", sys::words(&error));
            return None;
        }
        supervisor.forget_leases();
        let none = LeaseSet::new(Arc::clone(leases.store()));
        hand_over.send(mem::replace(leases, none)).expect("the thread waits for the leases");
        Some(Release(ended))
    }
}

impl Release {
    /// Waits until the store has answered, or dlock has given up.
    pub(super) fn wait(self) {
        // The thread sends nothing. Its end closes the channel.
        let _ = self.0.recv();
    }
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
