//! The notifications that have yet to be sent. Each is tried until its command has succeeded.

use std::time::Duration;

use super::outages::Backoff;
use super::protocol::{ChildId, Effects, Task};
use crate::codes::MessageCode;
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::output::Level;
use crate::scheduler::alarm_process::{self, Delivery};
use crate::scheduler::jobs::Jobs;
use crate::scheduler::moment::Moment;
use crate::scheduler::notification::{Notification, Subject};
use crate::view::messages;

/// The first delay after a command has failed, and the longest one. The first retry comes before the other hosts try.
const DELAYS: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(3600)];

/// The delay after another host had the lock.
const BUSY_DELAY: Duration = Duration::from_secs(5);

/// How many notifications for single jobs are on their way to one command at once. Each has a connection to the store.
const MAX_PROCESSES: usize = 8;

#[derive(Default)]
pub(super) struct Outbox(Vec<Pending>);

struct Pending {
    notification: Notification,
    has_failed: bool,
    backoff: Backoff,
    not_before: Option<BootInstant>,
    /// The process that sends it, and when that counts as stuck.
    process: Option<(ChildId, BootInstant)>,
}

impl Pending {
    fn is_ready(&self, now: Moment) -> bool {
        self.process.is_none() && self.backoff.is_over(now.wall) && self.not_before <= Some(now.boot)
    }
}

impl Outbox {
    /// Adds a notification. It takes the place and the delay of an unsent one of its kind about the same job.
    pub(super) fn post(&mut self, notification: Notification) {
        let is_related = |old: &Pending| old.notification.has_subject_of(&notification);
        if !notification.is_recovery {
            // The fault is back, so an unsent recovery would be untrue.
            self.0.retain(|old| !is_related(old) || !old.notification.is_recovery || old.process.is_some());
        }
        match self.0.iter_mut().find(|old| is_related(old) && old.notification.is_recovery == notification.is_recovery)
        {
            Some(old) if old.process.is_some() => {}
            Some(old) => old.notification = notification,
            None => self.0.push(Pending {
                notification,
                has_failed: false,
                backoff: Backoff::default(),
                not_before: None,
                process: None,
            }),
        }
    }

    /// Returns whether an unsent alarm tells that this job is overdue.
    pub(super) fn has_alarm_for(&self, key: &Key) -> bool {
        let mut all = self.0.iter().map(|pending| &pending.notification);
        all.any(|it| !it.is_recovery && !it.messages().is_empty() && it.keys.contains(key))
    }

    /// Ends the delays after failed commands.
    pub(super) fn hurry(&mut self) {
        self.0.iter_mut().for_each(|pending| pending.backoff = Backoff::default());
    }

    /// Starts a process for each notification whose delay is over. Drops those whose jobs have no command any more.
    pub(super) fn send(&mut self, jobs: &Jobs, may_log_in: bool, effects: &mut Effects) {
        let on_their_way = self.0.iter().filter(|pending| pending.process.is_some());
        let mut running: Vec<_> = on_their_way.filter_map(|it| Some(it.notification.receiver(jobs)?.1)).collect();
        self.0.retain_mut(|pending| {
            if !pending.is_ready(effects.now) {
                return true;
            }
            let Some((_, command)) = pending.notification.receiver(jobs) else { return false };
            let is_full = running.iter().filter(|other| **other == command).count() >= MAX_PROCESSES;
            if is_full && matches!(pending.notification.subject, Subject::Job(_)) {
                return true;
            }
            let task =
                Task::Alarm { notification: pending.notification.clone(), is_retry: pending.has_failed, may_log_in };
            pending.process = Some((effects.start(task), effects.now.boot.after(alarm_process::longest_life(jobs))));
            running.push(command);
            true
        });
    }

    /// Returns whether a notification is on its way.
    pub(super) fn is_sending(&self) -> bool {
        self.0.iter().any(|pending| pending.process.is_some())
    }

    pub(super) fn unsent(&self) -> impl Iterator<Item = &Notification> {
        self.0.iter().filter(|pending| pending.process.is_none()).map(|pending| &pending.notification)
    }

    /// Returns whether a notification only waits for its turn.
    pub(super) fn has_ready(&self, now: Moment) -> bool {
        self.0.iter().any(|pending| pending.is_ready(now))
    }

    /// Returns the processes that are stuck.
    pub(super) fn stuck(&self, now: BootInstant) -> Vec<ChildId> {
        self.0.iter().filter_map(|it| it.process).filter(|(_, deadline)| *deadline <= now).map(|(id, _)| id).collect()
    }

    /// Ends the try of a `child`, and returns its notification. Returns `None` if the child has none.
    pub(super) fn settle(
        &mut self,
        child: ChildId,
        delivery: &Delivery,
        effects: &mut Effects,
    ) -> Option<Notification> {
        let place = self.0.iter().position(|pending| pending.process.is_some_and(|(id, _)| id == child))?;
        let mut pending = Pending { process: None, ..self.0.remove(place) };
        match delivery {
            Delivery::Sent { .. } | Delivery::Needless => return Some(pending.notification),
            Delivery::Busy => pending.not_before = Some(effects.now.boot.after(BUSY_DELAY)),
            Delivery::Failed(why) => {
                pending.has_failed = true;
                let delay = messages::span(pending.backoff.double(DELAYS, effects.now.wall));
                let message =
                    format!("{} has failed: {why}; dlock tries again in {delay}", pending.notification.name());
                effects.log(Level::Error, MessageCode::AlarmFailed, message);
            }
        }
        // The other notifications get their turn first.
        Some(self.0.push_mut(pending).notification.clone())
    }
}
