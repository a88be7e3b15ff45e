//! Forks a process that does the work of a subcommand, and goes on in the background after dlock has ended.
//!
//! Until it detaches itself, the child has the streams and the process group of dlock, and dlock waits for it.

use std::ffi::CStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, RawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;

use nix::libc::{O_NOCTTY, O_NONBLOCK};
use nix::poll::PollFlags;
use nix::sys::prctl;
use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGTSTP, SIGWINCH};
use nix::sys::wait::WaitPidFlag;
use nix::unistd::{ForkResult, Pid, close, dup2_stderr, dup2_stdin, dup2_stdout, getppid, setsid};

use crate::events::event::Event;
use crate::events::event_loop::{EventLoop, Woken};
use crate::exit::ExitStatus;
use crate::os::process::open_descriptors;
use crate::os::sys::{self, SignalState, Status, WaitStatus};

/// The result of a fork, in each of the two processes.
pub(crate) enum Forked<T> {
    /// This is dlock. The child has detached itself or ended, and dlock exits with this status.
    Parent(ExitStatus),
    Child(T),
}

/// The state of the child.
pub(super) struct BackgroundProcess {
    /// dlock ends with success when it reads a byte from this socket.
    parent: UnixStream,
    /// The descriptors that dlock has got from its caller, besides the standard streams.
    inherited: Vec<RawFd>,
    null: File,
    /// The device and the inode of the caller's stderr.
    stderr: Option<(u64, u64)>,
}

impl BackgroundProcess {
    /// Forks a child with this name. This must happen before dlock starts a thread or opens a store.
    pub(super) fn fork(name: &CStr) -> io::Result<Forked<Self>> {
        let inherited = open_descriptors()?;
        let null = File::options().read(true).write(true).open("/dev/null")?;
        let (child_socket, parent) = UnixStream::pair()?;
        // The exit status of the child is lost if SIGCHLD is ignored.
        SignalState::note()?;
        let dlock = Pid::this();
        if let ForkResult::Parent { child } = sys::fork()? {
            drop(parent);
            return await_child(child, &child_socket).map(Forked::Parent);
        }
        prctl::set_pdeathsig(SIGKILL)?;
        if getppid() != dlock {
            sys::end_fork();
        }
        // The child survives if a user kills all processes named `dlock`.
        prctl::set_name(name)?;
        sys::replace_arguments(name.to_bytes());
        let stderr = fs::metadata("/proc/self/fd/2").ok().as_ref().map(file_id);
        Ok(Forked::Child(Self { parent, inherited, null, stderr }))
    }

    /// Leaves the session of the caller, closes all descriptors of the caller, and lets dlock exit with 0.
    ///
    /// Errors are ignored: the caller has the result already, and relies on this process.
    pub(super) fn detach(&mut self) {
        let _ = prctl::set_pdeathsig(None);
        let _ = setsid();
        let _ = [dup2_stdin(&self.null), dup2_stdout(&self.null), dup2_stderr(&self.null)];
        for descriptor in self.inherited.drain(..) {
            let _ = close(descriptor);
        }
        let _ = self.parent.write_all(&[0]);
    }

    /// Returns a function that opens the caller's stderr again, if `process` still has it and it is not a socket.
    ///
    /// The function hangs if `process` has a file on a silent NFS server there.
    pub(super) fn stderr_opener(&self, process: Pid) -> impl FnOnce() + Send + use<> {
        let path = format!("/proc/{process}/fd/2");
        let stderr = self.stderr;
        // The process may have a file there that it is not allowed to write.
        let is_same = move |metadata: io::Result<Metadata>| metadata.is_ok_and(|found| Some(file_id(&found)) == stderr);
        move || {
            if is_same(fs::metadata(&path))
                && let Ok(file) = File::options().append(true).custom_flags(O_NONBLOCK | O_NOCTTY).open(&path)
                && is_same(file.metadata())
            {
                // Without stderr, only the messages are missing.
                let _ = dup2_stderr(&file);
            }
        }
    }
}

fn file_id(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Waits until the child has detached itself or ended, and forwards the signals that end it.
fn await_child(child: Pid, mut socket: &UnixStream) -> io::Result<ExitStatus> {
    let mut events = EventLoop::new()?;
    events.listen_to_signals_without_thread()?;
    loop {
        match events.wait(&[(socket.as_fd(), PollFlags::POLLIN)], None) {
            Woken::Ready(_) => break,
            // The terminal and the shell send these to the whole process group.
            Woken::Event(Event::Signal(SIGTSTP)) => sys::stop(),
            Woken::Event(Event::Signal(signal)) if ![SIGCONT, SIGWINCH].contains(&signal) => {
                sys::kill(child, signal as i32)?;
            }
            Woken::Event(_) | Woken::Due => {}
        }
    }
    if socket.read_exact(&mut [0]).is_ok() {
        return Ok(ExitStatus::OK);
    }
    Ok(match sys::wait(Some(child), WaitPidFlag::empty())? {
        Some((_, WaitStatus::Ended(Status::Exited(code)))) => ExitStatus::Code(u8::try_from(code).unwrap_or(u8::MAX)),
        Some((_, WaitStatus::Ended(Status::Killed(number)))) => ExitStatus::Signal(number),
        _ => ExitStatus::Signal(SIGKILL as i32),
    })
}
