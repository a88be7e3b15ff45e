//! Forks a child of the loop that works with the loop's data, and sends its results over a channel.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal::{self, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use nix::unistd::{ForkResult, Pid};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::command::catch_bugs;
use crate::exit::ExitStatus;
use crate::os::channel;
use crate::{signal, sys};

/// The signals that the loop handles.
pub(super) const SIGNALS: [Signal; 7] = [SIGTERM, SIGINT, SIGQUIT, SIGHUP, SIGUSR1, SIGUSR2, SIGCHLD];

/// A child, as the loop sees it.
pub(super) struct Child {
    pub(super) pid: Pid,
    /// The channel, until the child has closed it.
    channel: Option<OwnedFd>,
}

/// Forks a child with this `name`, which begins with `lock-`. Its `work` gets a function that sends a message.
pub(super) fn start<T: Serialize>(name: &CStr, work: impl FnOnce(&dyn Fn(T))) -> io::Result<Child> {
    let (channel, other_end) = channel::pair()?;
    let forked = signal::with_signals_blocked(|| {
        let forked = sys::fork()?;
        if forked.is_child() {
            // The handlers would wake the loop.
            for signal in SIGNALS {
                sys::restore_default(signal as i32);
            }
        }
        Ok(forked)
    })?;
    if let ForkResult::Parent { child: pid } = forked {
        return Ok(Child { pid, channel: Some(channel) });
    }
    drop(channel);
    // These only change how the process is shown.
    let _ = prctl::set_name(name);
    sys::replace_arguments(&name.to_bytes()["lock-".len()..]);
    catch_bugs(|| {
        work(&|message| {
            // An error means that the loop no longer listens.
            let _ = poll(&mut [PollFd::new(other_end.as_fd(), PollFlags::POLLOUT)], PollTimeout::NONE);
            let _ = channel::send(&other_end, &message, &[]);
        });
        ExitStatus::OK
    });
    #[cfg(feature = "nfs")]
    crate::store::nfs::end_helper();
    sys::end_fork();
}

impl Child {
    pub(super) fn channel(&self) -> Option<BorrowedFd<'_>> {
        self.channel.as_ref().map(OwnedFd::as_fd)
    }

    /// Returns the next message that has arrived.
    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        let channel = self.channel.as_ref().filter(|channel| channel::is_ready(*channel))?;
        let message = channel::receive(channel).ok().flatten().map(|(message, _)| message);
        self.channel.take_if(|_| message.is_none());
        message
    }

    pub(super) fn kill(&mut self) {
        self.channel = None;
        // The loop has not waited for this child yet, so the id is still its own.
        let _ = sys::kill(self.pid, nix::libc::SIGKILL);
    }
}
