//! Waits until a key's record may have changed in a way that matters to the caller, without polling.
//!
//! The wait ends when a byte of another level is unlocked, when the time stamp of the file changes, at an instant that the
//! record names, or when the waiter is sent away.
//!
//! A waiter far from the head only watches those right ahead of it. To be sent away, each waiter has a socket in the
//! abstract namespace (unix(7)). A message only makes it read the record. Without one, it notices the change at its next read.

use std::collections::HashSet;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{io, thread};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};

use super::lock::{self, KeyFile, queue_byte};
use crate::codes::log_info;
use crate::model::{Holder, LevelId, LevelState, Mode, OFFER, Record, Role, Timestamp, Waiter};
use crate::store::{WaitFor, lock as lock_mutex};

/// How often to read the file if the kernel has no more inotify instances (`fs.inotify.max_user_instances`).
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a waiter that is not next leaves a change to those ahead of it.
const COURTESY: Duration = Duration::from_millis(2);

/// How often the third waiter in the queue reads the record. The fourth one does so half as often, and so on. Without
/// this, the queue would stop if the waiters ahead were frozen when their turn comes.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often a waiter with terms does so. A message that sends it away does not reach another network namespace.
const TERMS_RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The events that end a wait.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct WaitPlan {
    /// One of these bytes is unlocked.
    bytes: Vec<u64>,
    /// The time stamp of the file changes.
    file_change: bool,
    /// This time has passed.
    timeout: Option<Duration>,
    /// Whether any of these events probably gives the caller its turn.
    pub(super) is_next: bool,
}

/// What has ended a sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WakeUp {
    /// An event of the plan happened.
    Event,
    /// An event may have been missed before the sleep.
    Unknown,
    /// The time is over.
    Timeout,
}

/// Returns what to wait for, given a record as an operation would find it. Returns `None` if it is time to act.
///
/// The first two waiters in the queue watch the holders. The second one also watches the first, which loses its turn if
/// it does not take the key in time. Each of the others watches the two waiters right ahead of it. So the end of a hold
/// wakes two waiters: the next one, and the one after it.
pub(super) fn plan(record: &Record, now: Timestamp, watch: &WaitFor) -> Option<WaitPlan> {
    match watch {
        WaitFor::Turn(me) => {
            let LevelState::Waiting(position) = record.standing(*me) else { return None };
            let me = &record.queue[position];
            if me.offered_at.is_some() {
                return None;
            }
            let ahead = &record.queue[..position];
            if let [.., far, near] = ahead {
                let factor = u32::try_from(position - 1).unwrap_or(u32::MAX);
                let timeout = if me.has_terms() { TERMS_RECHECK_INTERVAL } else { RECHECK_INTERVAL * factor };
                let bytes = vec![queue_byte(far.ticket), queue_byte(near.ticket)];
                return Some(WaitPlan { bytes, timeout: Some(timeout), ..WaitPlan::default() });
            }
            let blocking: Vec<&Holder> = record.holders.iter().filter(|hold| blocks(hold, me)).collect();
            // For a slot, the end of any hold is enough. Otherwise all holds have to end, so it is enough to watch the
            // first.
            let watched =
                if matches!(me.mode, Mode::Slots(_)) { &blocking[..] } else { blocking.get(..1).unwrap_or(&[]) };
            let mut plan = plan_for_end(watched.iter().copied(), now);
            plan.bytes.extend(ahead.iter().map(|waiter| queue_byte(waiter.ticket)));
            let offers = ahead.iter().filter_map(|waiter| waiter.offered_at);
            plan.limit(offers.map(|offered| offered.after(OFFER).since(now)).min());
            plan.is_next = ahead.is_empty();
            Some(plan)
        }
        WaitFor::Hold(me) => {
            let holds = record.standing(*me) == LevelState::Holding { revoked: false };
            holds.then(|| WaitPlan { file_change: true, ..WaitPlan::default() })
        }
        WaitFor::Ends(leases) => {
            let left: Vec<&Holder> = record.holders.iter().filter(|hold| leases.contains(&hold.lease)).collect();
            let first = left.get(..1).filter(|first| !first.is_empty())?;
            Some(plan_for_end(first.iter().copied(), now))
        }
    }
}

fn blocks(hold: &Holder, waiter: &Waiter) -> bool {
    // One slot does not block another, but all slots together do.
    let has_other_mode = !waiter.mode.fits(std::iter::once(hold.mode)) || matches!(waiter.mode, Mode::Slots(_));
    hold.pause.is_none() && has_other_mode || hold.excludes(waiter.terms())
}

fn plan_for_end<'a>(holds: impl Iterator<Item = &'a Holder>, now: Timestamp) -> WaitPlan {
    let mut plan = WaitPlan { file_change: true, ..WaitPlan::default() };
    for hold in holds {
        let level = hold.levels.iter().find(|level| level.until.is_none());
        plan.bytes.extend(level.map(|level| lock::liveness_bytes(level.ticket, Role::Holding, hold.mode).start));
        plan.limit(hold.ends_at().map(|end| end.since(now)));
    }
    plan
}

impl WaitPlan {
    /// Returns a plan that lasts for [`COURTESY`], or until another byte of the plan before it is unlocked.
    pub(super) fn courtesy() -> Self {
        Self { timeout: Some(COURTESY), ..Self::default() }
    }

    fn limit(&mut self, timeout: Option<Duration>) {
        self.timeout = self.timeout.into_iter().chain(timeout).min();
    }
}

/// Waits for changes of one key's file.
///
/// For each byte, a thread sleeps in the kernel until the byte is unlocked. Tickets never recur, so no byte needs a
/// second thread.
#[derive(Debug)]
pub(super) struct FileWaiter {
    pub(super) watch: WaitFor,
    pub(super) opened: Arc<KeyFile>,
    /// Created on first use. `None` if the kernel has no more instances.
    inotify: OnceLock<Option<Inotify>>,
    dismissal: Option<DismissalSocket>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    watched_bytes: Mutex<HashSet<u64>>,
    wake_up: EventFd,
}

impl FileWaiter {
    pub(super) fn new(opened: Arc<KeyFile>, watch: &WaitFor) -> io::Result<Self> {
        let wake_up = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let shared = Arc::new(Shared { watched_bytes: Mutex::default(), wake_up });
        let dismissal = if let WaitFor::Turn(me) = watch { DismissalSocket::bind(*me) } else { None };
        Ok(Self { watch: watch.clone(), opened, inotify: OnceLock::new(), dismissal, shared })
    }

    /// Sleeps until an event of `plan` happens, but not longer than `limit`.
    pub(super) fn sleep(&self, plan: &WaitPlan, limit: Option<Duration>) -> io::Result<WakeUp> {
        if plan.file_change && self.inotify.get().is_none() {
            // An earlier change is in the record, which the caller reads again now.
            let _ = self.inotify.set(watch_file(&self.opened.file)?);
            return Ok(WakeUp::Unknown);
        }
        for byte in &plan.bytes {
            self.wait_for_byte(*byte)?;
        }
        let inotify = self.inotify.get().and_then(Option::as_ref).filter(|_| plan.file_change);
        let poll_interval = (plan.file_change && inotify.is_none()).then_some(POLL_INTERVAL);
        let timeout = [plan.timeout, limit, poll_interval].into_iter().flatten().min();
        let mut fds = vec![PollFd::new(self.shared.wake_up.as_fd(), PollFlags::POLLIN)];
        fds.extend(inotify.map(|inotify| PollFd::new(inotify.as_fd(), PollFlags::POLLIN)));
        fds.extend(self.dismissal.iter().map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN)));
        let wake_up = match poll(&mut fds, poll_timeout(timeout)) {
            Ok(0) => WakeUp::Timeout,
            Ok(_) => WakeUp::Event,
            Err(Errno::EINTR) => WakeUp::Unknown,
            Err(error) => return Err(error.into()),
        };
        // The content of the events does not matter, since the record is read again.
        let _ = self.shared.wake_up.read();
        if let Some(socket) = &self.dismissal {
            socket.clear();
        }
        if let Some(inotify) = inotify {
            let _ = inotify.read_events();
        }
        Ok(wake_up)
    }

    fn wait_for_byte(&self, byte: u64) -> io::Result<()> {
        if !lock_mutex(&self.shared.watched_bytes).insert(byte) {
            return Ok(());
        }
        let opened = Arc::clone(&self.opened);
        let shared = Arc::clone(&self.shared);
        let sleep = move || {
            lock::await_unlock(&opened.file, byte);
            lock_mutex(&shared.watched_bytes).remove(&byte);
            let _ = shared.wake_up.write(1);
        };
        thread::Builder::new().name("waiter".into()).stack_size(64 << 10).spawn(sleep).map(drop)
    }
}

fn watch_file(file: &File) -> io::Result<Option<Inotify>> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK);
    match inotify.and_then(|inotify| {
        inotify.add_watch(path.as_str(), AddWatchFlags::IN_ATTRIB | AddWatchFlags::IN_MOVE_SELF).map(|_| inotify)
    }) {
        Ok(inotify) => Ok(Some(inotify)),
        Err(Errno::EMFILE | Errno::ENOSPC) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Converts a timeout for `poll`. It is a little longer than `span`, so that the instant has passed when `poll`
/// returns.
pub(super) fn poll_timeout(span: Option<Duration>) -> PollTimeout {
    let Some(span) = span else { return PollTimeout::NONE };
    PollTimeout::try_from(span.as_millis() + 1).unwrap_or(PollTimeout::MAX)
}

/// The socket of a waiter.
#[derive(Debug)]
pub(super) struct DismissalSocket(UnixDatagram);

impl DismissalSocket {
    /// Creates the socket of a waiter. Returns `None` if this process may not have one.
    fn bind(waiter: LevelId) -> Option<Self> {
        let socket = UnixDatagram::bind_addr(&socket_address(waiter).ok()?).ok()?;
        socket.set_nonblocking(true).ok()?;
        Some(Self(socket))
    }

    /// Takes a message, if there is one.
    fn clear(&self) {
        // The error only says that there is none.
        let _ = self.0.recv(&mut []);
    }
}

impl AsFd for DismissalSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Makes a waiter read the record.
pub(super) fn wake_dismissed(waiter: LevelId) {
    let send = || {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to_addr(&[], &socket_address(waiter)?)
    };
    // A waiter that is dead, or not asleep yet, has no socket.
    if let Err(error) = send()
        && error.kind() != io::ErrorKind::ConnectionRefused
    {
        log_info!(NotNotified, "cannot wake the waiter {}: {error}", waiter.short());
    }
}

/// Returns the name of a waiter's socket. All users can read it, so it has only the part of the id that `status` shows.
fn socket_address(waiter: LevelId) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("dlock/{}", waiter.short()))
}
