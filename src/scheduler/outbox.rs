//! The notifications that have yet to be sent. Each is tried until its command has succeeded.

use std::mem;
use std::time::Duration;

use super::alarm_process::{self, Delivery, Receipt, SendOptions};
use super::fork;
use super::jobs::Jobs;
use super::notification::{Notification, Subject};
use super::outage::Backoff;
use crate::codes::log_error;
use crate::holder::host_time;
use crate::model::Key;
use crate::os::clock::BootInstant;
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
    process: Option<(fork::Child, BootInstant)>,
}

impl Pending {
    /// Returns how the try of its process has ended, once it has.
    fn receipt(&mut self) -> Option<Receipt> {
        let (process, deadline) = self.process.as_mut()?;
        Some(process.outcome(*deadline)?.unwrap_or_else(|failure| Receipt {
            delivery: Delivery::Failed(failure.to_string()),
            has_store_failed: failure == fork::NoAnswer::Stuck,
        }))
    }

    fn fail(&mut self, why: &str) {
        self.has_failed = true;
        let delay = messages::span(self.backoff.double(DELAYS, host_time()));
        log_error!(AlarmFailed, "{} has failed: {why}; dlock tries again in {delay}", self.notification.name());
    }

    fn is_ready(&self) -> bool {
        self.process.is_none() && self.backoff.is_over(host_time()) && self.not_before <= Some(BootInstant::now())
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
    pub(super) fn send(&mut self, jobs: &Jobs, options: SendOptions) {
        let on_their_way = self.0.iter().filter(|pending| pending.process.is_some());
        let mut running: Vec<_> = on_their_way.filter_map(|it| Some(it.notification.receiver(jobs)?.1)).collect();
        self.0.retain_mut(|pending| {
            if !pending.is_ready() {
                return true;
            }
            let Some((job, command)) = pending.notification.receiver(jobs) else { return false };
            let is_full = running.iter().filter(|other| **other == command).count() >= MAX_PROCESSES;
            if is_full && matches!(pending.notification.subject, Subject::Job(_)) {
                return true;
            }
            match alarm_process::start(jobs, job, &pending.notification, pending.has_failed, options) {
                Ok(process) => {
                    pending.process = Some((process, BootInstant::now().after(alarm_process::longest_life(jobs))));
                }
                Err(error) => pending.fail(&format!("cannot start a process: {error}")),
            }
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

    /// Passes the result of each try that has ended to `note`, and kills the processes that are stuck.
    pub(super) fn listen(&mut self, mut note: impl FnMut(&Notification, &Receipt)) {
        let mut failed = Vec::new();
        for mut pending in mem::take(&mut self.0) {
            let Some(receipt) = pending.receipt() else {
                self.0.push(pending);
                continue;
            };
            pending.process = None;
            note(&pending.notification, &receipt);
            match receipt.delivery {
                Delivery::Sent { .. } | Delivery::Needless => continue,
                Delivery::Busy => pending.not_before = Some(BootInstant::now().after(BUSY_DELAY)),
                Delivery::Failed(why) => pending.fail(&why),
            }
            failed.push(pending);
        }
        // The other notifications get their turn first.
        self.0.extend(failed);
    }
}
