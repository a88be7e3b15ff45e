//! Keeps signals in dlock while the guardian has many unread messages.
//!
//! So a stream of signals leaves room in the socket for deadlines and stops.

use std::mem;
use std::os::fd::OwnedFd;

use nix::sys::signal::Signal;

use super::message::GuardianMessage;
use super::supervise::Action;
use crate::os::channel;
use crate::os::clock::BootInstant;

/// The signals that dlock has yet to send to the guardian, and when it has received them.
#[derive(Default)]
pub(super) struct WaitingSignals(Vec<(Signal, BootInstant)>);

impl WaitingSignals {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a signal. Like the kernel, this merges signals of one kind. The later place counts, for CONT after TSTP.
    pub(super) fn add(&mut self, signal: Signal) {
        self.0.retain(|(waiting, _)| *waiting != signal);
        self.0.push((signal, BootInstant::now()));
    }

    /// Returns the messages to send on `socket` now. The `next` action does not overtake them.
    pub(super) fn take(&mut self, socket: &OwnedFd, next: Option<&Action>) -> Vec<GuardianMessage> {
        // The guardian stops dlock together with the command, so a CONT that waits here might never be sent.
        let has_cont = self.0.iter().any(|(signal, _)| *signal == Signal::SIGCONT);
        let may_wait = !has_cont && matches!(next, None | Some(Action::Forward(_)));
        if self.is_empty() || may_wait && channel::is_congested(socket) {
            return Vec::new();
        }
        let message =
            |(signal, at): (Signal, BootInstant)| GuardianMessage::Pass { number: signal as i32, at: at.as_duration() };
        mem::take(&mut self.0).into_iter().map(message).collect()
    }
}
