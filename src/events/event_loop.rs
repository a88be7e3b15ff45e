//! Waits for all events of a run in a single `poll`: signals, news from other threads, file descriptors and the time.

use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::{fmt, io, thread};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::signal::Signal::SIGINT;

use super::event::{Event, SyscallError};
use crate::codes::log_warn;
use crate::os::clock::BootInstant;
use crate::os::handlers::{self, PendingSignal, SignalReader};
use crate::os::timer::{TICK, Timer};

/// Sends events from other threads to an [`EventLoop`].
#[derive(Clone, Debug)]
pub struct EventSender {
    queue: Sender<Event>,
    /// Readable when there is an event in the queue.
    bell: Arc<EventFd>,
}

impl EventSender {
    /// Sends an event. Without a receiver it has no effect, because the run has ended then.
    pub fn send(&self, event: Event) {
        if self.queue.send(event).is_ok() {
            // This fails only if the counter is at its maximum. The bell is readable then.
            let _ = self.bell.write(1);
        }
    }
}

/// What ended a wait.
#[derive(Debug)]
pub enum Woken {
    /// There is an event.
    Event(Event),
    /// The other file descriptor with this index is ready.
    Ready(usize),
    /// The time has come.
    Due,
}

/// Work for later. It returns when it has to be tried again, if at all.
type Postponed = Box<dyn FnMut() -> Option<BootInstant>>;

/// The receiver of all events of a run.
pub struct EventLoop {
    sender: EventSender,
    queue: Receiver<Event>,
    signals: Option<SignalReader>,
    timer: Timer,
    postponed: Vec<(BootInstant, Postponed)>,
    has_warned: bool,
}

impl EventLoop {
    /// Creates a loop that does not receive signals yet.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn new() -> io::Result<Self> {
        let (sender, queue) = mpsc::channel();
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let timer = Timer::new()?;
        let sender = EventSender { queue: sender, bell: Arc::new(bell) };
        Ok(Self { sender, queue, signals: None, timer, postponed: Vec::new(), has_warned: false })
    }

    /// Turns all signals that this process receives into events.
    ///
    /// # Errors
    /// If a signal handler cannot be installed.
    pub(crate) fn listen_to_signals(&mut self) -> io::Result<PendingSignal> {
        let sender = self.sender.clone();
        let (pending, reader) = handlers::listen(Some(Box::new(move || sender.send(Event::Signal(SIGINT)))))?;
        self.signals = Some(reader);
        Ok(pending)
    }

    /// Does the same as [`EventLoop::listen_to_signals`] without a thread.
    ///
    /// # Errors
    /// If a signal handler cannot be installed.
    pub(crate) fn listen_to_signals_without_thread(&mut self) -> io::Result<PendingSignal> {
        let (pending, reader) = handlers::listen(None)?;
        self.signals = Some(reader);
        Ok(pending)
    }

    /// Returns a sender for another thread.
    #[must_use]
    pub fn sender(&self) -> EventSender {
        self.sender.clone()
    }

    /// Runs `work` in the first wait from this time on, and again at the time that it returns. Without such a wait it never
    /// runs.
    pub(crate) fn postpone(&mut self, at: BootInstant, work: impl FnMut() -> Option<BootInstant> + 'static) {
        self.postponed.push((at, Box::new(work)));
    }

    /// Calls `take` with each event that has arrived already, and keeps those for which it returns `false`.
    pub fn extract(&mut self, mut take: impl FnMut(&Event) -> bool) {
        let arrived: Vec<Event> = self.queue.try_iter().collect();
        arrived.into_iter().filter(|event| !take(event)).for_each(|event| self.sender.send(event));
    }

    /// Waits for an event, for one of `others`, or until a point in time. Meanwhile it does what was postponed.
    ///
    /// If the kernel refuses the timer or `poll`, this warns once and checks at short intervals instead.
    pub fn wait(&mut self, others: &[(BorrowedFd, PollFlags)], until: Option<BootInstant>) -> Woken {
        loop {
            let failure = match self.try_wait(others, until) {
                Ok(woken) => return woken,
                Err(failure) => failure,
            };
            if !std::mem::replace(&mut self.has_warned, true) {
                log_warn!(SystemError, "{failure}; checking every {} ms instead", TICK.as_millis());
            }
            if let Some(event) = self.tick() {
                return Woken::Event(event);
            }
            if let Ok(Some(index)) = self.poll(others, false, PollTimeout::ZERO) {
                return Woken::Ready(index);
            }
            if until.is_some_and(|until| until.left().is_zero()) {
                return Woken::Due;
            }
        }
    }

    /// Does the same as [`EventLoop::wait`], but returns the failure if the kernel refuses the timer or `poll`.
    pub(crate) fn try_wait(
        &mut self,
        others: &[(BorrowedFd, PollFlags)],
        until: Option<BootInstant>,
    ) -> Result<Woken, SyscallError> {
        loop {
            let next = self.run_postponed();
            match self.wait_until(others, until.into_iter().chain(next).min())? {
                Woken::Due if until.is_none_or(|until| !until.left().is_zero()) => {}
                woken => return Ok(woken),
            }
        }
    }

    /// Returns the next event, or `None` after a sleep of one [`TICK`]. This needs neither the timer nor `poll`.
    pub(crate) fn tick(&mut self) -> Option<Event> {
        self.run_postponed();
        self.queue_signals();
        let event = self.queue.try_recv().ok();
        if event.is_none() {
            thread::sleep(TICK);
        }
        event
    }

    /// Does the postponed work that is due. Returns when the next work is due.
    fn run_postponed(&mut self) -> Option<BootInstant> {
        self.postponed.retain_mut(|(at, work)| {
            let next = if at.left().is_zero() { work() } else { Some(*at) };
            *at = next.unwrap_or(*at);
            next.is_some()
        });
        self.postponed.iter().map(|(at, _)| *at).min()
    }

    fn wait_until(
        &mut self,
        others: &[(BorrowedFd, PollFlags)],
        until: Option<BootInstant>,
    ) -> Result<Woken, SyscallError> {
        if until.is_some() {
            self.timer.set(until).map_err(|errno| SyscallError::new("cannot set a timer", errno))?;
        }
        let mut has_polled = false;
        loop {
            if let Ok(event) = self.queue.try_recv() {
                return Ok(Woken::Event(event));
            }
            // What has arrived by that time comes first.
            if std::mem::replace(&mut has_polled, true) && until.is_some_and(|at| at.left().is_zero()) {
                return Ok(Woken::Due);
            }
            let ready = self.poll(others, until.is_some(), PollTimeout::NONE);
            let ready = ready.map_err(|errno| SyscallError::new("cannot wait for events", errno))?;
            // What the bell announces is in the queue, and the number does not matter.
            let _ = self.sender.bell.read();
            self.queue_signals();
            if let Some(index) = ready {
                return Ok(Woken::Ready(index));
            }
        }
    }

    /// Waits for the descriptors of this loop and for `others`. Returns the index of the first of `others` that is ready.
    fn poll(
        &self,
        others: &[(BorrowedFd, PollFlags)],
        with_timer: bool,
        timeout: PollTimeout,
    ) -> nix::Result<Option<usize>> {
        let signals = self.signals.as_ref().map(AsFd::as_fd);
        let own = [Some(self.sender.bell.as_fd()), signals, with_timer.then(|| self.timer.as_fd())];
        let all = others.iter().copied().chain(own.into_iter().flatten().map(|fd| (fd, PollFlags::POLLIN)));
        let mut fds: Vec<_> = all.map(|(fd, events)| PollFd::new(fd, events)).collect();
        match poll(&mut fds, timeout) {
            // An interrupted call leaves no descriptor ready.
            Ok(_) | Err(Errno::EINTR) => Ok(fds[..others.len()].iter().position(|fd| fd.any() == Some(true))),
            Err(errno) => Err(errno),
        }
    }

    fn queue_signals(&mut self) {
        for signal in self.signals.iter_mut().flat_map(SignalReader::take) {
            self.sender.queue.send(Event::Signal(signal)).expect("this loop has the receiver");
        }
    }
}

impl fmt::Debug for EventLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventLoop").field("signals", &self.signals).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::{EventLoop, Woken};
    use crate::events::event::Event;
    use crate::os::clock::BootInstant;
    use nix::poll::PollFlags;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    #[test]
    fn events_come_before_other_descriptors_and_those_before_the_time() {
        let mut events = EventLoop::new().expect("a loop");
        let (here, there) = UnixStream::pair().expect("a socket");
        let (silent, _other) = UnixStream::pair().expect("a socket");
        let others = [(silent.as_fd(), PollFlags::POLLIN), (here.as_fd(), PollFlags::empty())];
        let now = BootInstant::now();
        assert!(matches!(events.wait(&others, Some(now)), Woken::Due));
        // The child process of another test may have a copy of the descriptor, so closing it is not enough.
        there.shutdown(std::net::Shutdown::Both).expect("it is open");
        assert!(matches!(events.wait(&others, Some(now)), Woken::Ready(1)));
        let sender = events.sender();
        std::thread::spawn(move || sender.send(Event::Waited)).join().expect("it only sends");
        assert!(matches!(events.wait(&others, Some(now)), Woken::Event(Event::Waited)));
        let later = BootInstant::now().after(Duration::from_millis(20));
        assert!(matches!(events.wait(&others[..1], Some(later)), Woken::Due));
        assert!(later.left().is_zero());
    }

    #[test]
    fn postponed_work_is_done_while_the_loop_waits_for_something_else() {
        let mut events = EventLoop::new().expect("a loop");
        let (sender, in_a_moment) = (events.sender(), BootInstant::now().after(Duration::from_millis(20)));
        let again = in_a_moment.after(Duration::from_millis(20));
        let mut next = Some(again);
        events.postpone(in_a_moment.after(Duration::from_secs(3600)), || unreachable!("it is never due"));
        assert!(matches!(events.wait(&[], Some(BootInstant::now())), Woken::Due));
        events.postpone(in_a_moment, move || {
            sender.send(Event::Waited);
            next.take()
        });
        for due in [in_a_moment, again] {
            assert!(matches!(events.wait(&[], None), Woken::Event(Event::Waited)));
            assert!(due.left().is_zero());
        }
        assert!(matches!(events.wait(&[], Some(again.after(Duration::from_millis(20)))), Woken::Due), "it is done");
    }
}
