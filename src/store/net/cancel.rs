//! Cancels pending reads.

use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::EfdFlags;
use nix::sys::eventfd::EventFd;

/// A switch that cancels pending reads on all connections of a store.
///
/// The default value never cancels.
#[derive(Clone, Default)]
pub(in crate::store) struct CancelToken {
    event: Option<Arc<EventFd>>,
}

impl CancelToken {
    /// Creates a token that can cancel.
    ///
    /// If the process has no file descriptors left, the token never cancels, and reads end at their deadlines.
    pub(in crate::store) fn new() -> Self {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        Self { event: event.ok().map(Arc::new) }
    }

    /// Cancels pending reads, and all further ones until [`Self::end`] is called.
    pub(in crate::store) fn begin(&self) {
        if let Some(event) = &self.event {
            // This fails only if the counter is full, after 2^64 writes.
            let _ = event.write(1);
        }
    }

    pub(in crate::store) fn end(&self) {
        if let Some(event) = &self.event {
            // This fails if nothing was cancelled.
            let _ = event.read();
        }
    }

    pub(in crate::store) fn is_on(&self) -> bool {
        self.event()
            .is_some_and(|event| matches!(poll(&mut [PollFd::new(event, PollFlags::POLLIN)], PollTimeout::ZERO), Ok(1)))
    }

    /// Returns a file descriptor that is readable while reads are cancelled.
    pub(in crate::store) fn event(&self) -> Option<BorrowedFd<'_>> {
        self.event.as_ref().map(|event| event.as_fd())
    }
}
