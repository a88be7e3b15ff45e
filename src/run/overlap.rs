//! Releases the key of a job with `--overlap` while its command goes on under a side lease.
//!
//! The command keeps the deadline of its lease until the store has recorded the release. Otherwise a further attempt for the
//! same time could run beside it.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;
use std::{io, mem};

use super::report::RunReport;
use super::side_lease::{SideLease, SideTerms};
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

/// What the caller does after the release. It gets the exit code if the command has failed, and only its background work runs on.
pub(crate) type OnRelease = Box<dyn Fn(Option<i32>)>;

/// The early release of a key.
pub(super) struct Overlap {
    stage: Stage,
    /// The success that the release records.
    success: CommandExit,
    side: SideTerms,
    on_release: OnRelease,
}

enum Stage {
    Planned(HostTime),
    /// A thread releases the key, and keeps the side lease. So a slow store delays neither a signal nor `--max-run`.
    Begun(Thread),
}

/// That thread, as the run sees it.
struct Thread {
    /// This is disconnected once the thread has ended.
    news: Receiver<News>,
    /// Wakes the thread when the command has ended, so that it waits for the `exit`.
    wake: EventSender,
    exit: Sender<Option<CommandExit>>,
    /// The exit code of a command that had failed before the release.
    failure: Option<i32>,
}

enum News {
    Released(Result<(), String>),
    /// This user has unlocked the side lease.
    Unlocked(Option<String>),
}

impl Overlap {
    /// Plans the release for a command that has just started for a scheduled time.
    pub(super) fn new(occurrence: Occurrence, success: CommandExit, side: SideTerms, on_release: OnRelease) -> Self {
        Self { stage: Stage::Planned(release_time(occurrence, host_time())), success, side, on_release }
    }

    /// Returns when to call [`Self::advance`]. The caller also does that after [`Event::Waited`].
    pub(super) fn wake_time(&self) -> Option<BootInstant> {
        let Stage::Planned(due) = self.stage else { return None };
        let left = due.since(host_time());
        Some(BootInstant::now().after(if left.is_zero() { MAX_SLEEP } else { left.min(MAX_SLEEP) }))
    }

    /// Takes the `leases` if their release is due, or acts on the news of the thread.
    pub(super) fn advance(
        &mut self,
        supervisor: &mut Supervisor,
        leases: &mut LeaseSet,
        events: EventSender,
        report: &mut RunReport,
    ) {
        match &self.stage {
            Stage::Planned(due) if *due <= host_time() && supervisor.is_undisturbed() => {
                if let Err(error) = self.begin(supervisor, leases, events) {
                    log_warn!(
                        SystemError,
                        "cannot start a thread for '--overlap': {}; trying again",
                        sys::words(&error)
                    );
                }
            }
            Stage::Planned(_) => {}
            Stage::Begun(thread) => {
                for news in thread.news.try_iter() {
                    match news {
                        News::Released(Ok(())) => {
                            supervisor.remove_deadline();
                            self.confirm(thread, report);
                        }
                        News::Released(Err(why)) => supervisor.lose_lease(why),
                        News::Unlocked(by) => supervisor.unlock(by),
                    }
                }
            }
        }
    }

    /// Records the `exit` of a command that has run on. First waits for a release of the `key` that has outlasted the command.
    pub(super) fn finish(self, key: &Key, exit: Option<&CommandExit>, report: &mut RunReport) {
        let Stage::Begun(thread) = &self.stage else { return };
        // This fails only if the thread has panicked.
        let _ = thread.exit.send(exit.filter(|_| thread.failure.is_none()).cloned());
        thread.wake.send(Event::Waited);
        for news in &thread.news {
            match news {
                News::Released(Ok(())) => self.confirm(thread, report),
                News::Released(Err(why)) => log_error!(NotReleased, "'{key}': {why}"),
                News::Unlocked(_) => {}
            }
        }
    }

    fn begin(&mut self, supervisor: &mut Supervisor, leases: &mut LeaseSet, events: EventSender) -> io::Result<()> {
        let (send_wake, wake) = mpsc::channel();
        let (hand_over, handed) = mpsc::channel();
        let (send_news, news) = mpsc::channel();
        let (exit, receive_exit) = mpsc::channel();
        let failure = supervisor.exit_code().filter(|code| *code != 0);
        let ending = match failure {
            Some(_) => CommandExit { exit: failure, has_run_on: false, ..self.success.clone() },
            None => self.success.clone(),
        };
        let terms = self.side.clone();
        let work = move || {
            let mut side = match SideLease::new(terms) {
                Ok(side) => side,
                Err(error) => return drop(send_wake.send(Err(error))),
            };
            // The run waits for all that the thread sends, unless it has panicked.
            let _ = send_wake.send(Ok(side.events.sender()));
            let tell = |news| {
                let _ = send_news.send(news);
                events.send(Event::Waited);
            };
            let Ok(leases) = handed.recv() else { return };
            // So the command is visible at each moment.
            side.acquire();
            let released = release(leases, &ending);
            let may_run_on = released.is_ok();
            tell(News::Released(released));
            if may_run_on {
                side.keep(|by| tell(News::Unlocked(by)));
            }
            side.release(receive_exit.recv().ok().flatten().as_ref());
        };
        signal::spawn("overlap", work)?;
        let wake = wake.recv().expect("the thread sends its result")?;
        supervisor.prepare_release();
        let none = LeaseSet::new(Arc::clone(leases.store()));
        hand_over.send(mem::replace(leases, none)).expect("the thread waits for the leases");
        self.stage = Stage::Begun(Thread { news, wake, exit, failure });
        Ok(())
    }

    fn confirm(&self, thread: &Thread, report: &mut RunReport) {
        report.set_ran_on();
        (self.on_release)(thread.failure);
    }
}

/// Releases the only lease of a run.
fn release(mut leases: LeaseSet, ending: &CommandExit) -> Result<(), String> {
    let mut result = Ok(());
    leases.release(&|_| Some(ending.clone()), |_, _, released| match released {
        Ok(Released::NotYours) => result = Err("the lease no longer existed at its release".into()),
        Ok(_) => {}
        Err(error) => result = Err(format!("cannot record that the command runs on: {error}")),
    });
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
