//! Passes the output of a job on, with its name in front of each line, and keeps its end for an alarm.
//!
//! Each stream has a thread, so that no heartbeat waits for it. If the reader of dlock's output is slow, the command waits, as it would without dlock.

use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read as _, Write as _};
use std::mem;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::libc::PIPE_BUF;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{dup2_stderr, dup2_stdout};

use super::alarm_text::MAX_OUTPUT;
use crate::codes::MessageCode;
use crate::exit::ExitError;
use crate::os::clock::BootInstant;
use crate::os::mutex::lock;
use crate::os::signal;
use crate::output::{self, Level};

/// The longest piece of a line. With a name it fits into one write, which a pipe never mixes with those of other jobs.
const MAX_PIECE: usize = PIPE_BUF - 256;

/// The size of a pipe. One read of this size returns all that a command has written.
const PIPE_SIZE: usize = 64 << 10;

/// How long the message about the end of a job waits for its output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the output of a job that has ended waits for its reader. Otherwise each run would leave a process behind.
const READER_TIMEOUT: Duration = Duration::from_secs(60);

/// How many bytes are kept. That is more than an alarm has, so that a secret at its start is still whole, and can be hidden.
const KEPT: usize = MAX_OUTPUT * 3 / 2;

/// The end of what a command has written to both streams so far.
pub(super) type Tail = Arc<Mutex<Vec<u8>>>;

/// Both output streams of a command.
pub(super) struct JobOutput {
    /// The streams that have no thread yet.
    copiers: Vec<Copier>,
    /// Each of these tells the threads of an event by being dropped: the log has the start, and the job has ended.
    go: Vec<Sender<()>>,
    end: Option<PipeWriter>,
    /// Each of these is disconnected once all threads have got that far.
    flushed: Receiver<()>,
    drained: Receiver<()>,
    tail: Tail,
}

/// Copies one stream.
struct Copier {
    /// Without a name, the bytes are passed on as they are.
    name: Option<String>,
    tail: Tail,
    input: PipeReader,
    output: File,
    /// This is closed when the job has ended.
    end: PipeReader,
    flushed: Option<Sender<()>>,
    _drained: Sender<()>,
    /// The start of a line.
    pending: Vec<u8>,
    /// Whole lines for the next write.
    lines: Vec<u8>,
    /// Since when the output has accepted nothing although the job has ended.
    blocked_since: Option<BootInstant>,
}

impl JobOutput {
    /// Calls `fork` with pipes in place of stdout and stderr, so that only its child keeps them.
    pub(super) fn capture<T>(
        name: Option<String>,
        fork: impl FnOnce() -> Result<T, ExitError>,
    ) -> Result<(Self, T), ExitError> {
        let failure = |error: io::Error| ExitError::os("cannot capture the output of the job", &error);
        let (capture, pipes) = Self::new(name).map_err(failure)?;
        let forked = redirect(&pipes[0], &pipes[1]).map_err(failure).and_then(|()| {
            drop(pipes);
            fork()
        });
        redirect(&capture.copiers[0].output, &capture.copiers[1].output).map_err(failure)?;
        Ok((capture, forked?))
    }

    fn new(name: Option<String>) -> io::Result<(Self, Vec<PipeWriter>)> {
        let (end_reader, end) = io::pipe()?;
        let (flushed_sender, flushed) = mpsc::channel();
        let (drained_sender, drained) = mpsc::channel();
        let tail = Arc::default();
        let mut copiers = Vec::new();
        let mut pipes = Vec::new();
        for (stream, name) in [(io::stdout().as_fd(), name.clone()), (io::stderr().as_fd(), name)] {
            let (input, pipe) = io::pipe()?;
            pipes.push(pipe);
            copiers.push(Copier {
                name,
                tail: Arc::clone(&tail),
                input,
                output: stream.try_clone_to_owned()?.into(),
                end: end_reader.try_clone()?,
                flushed: Some(flushed_sender.clone()),
                _drained: drained_sender.clone(),
                pending: Vec::new(),
                lines: Vec::new(),
                blocked_since: None,
            });
        }
        Ok((Self { copiers, go: Vec::new(), end: Some(end), flushed, drained, tail }, pipes))
    }

    /// Starts the threads. They wait for [`Self::begin`].
    pub(super) fn prepare(&mut self) -> Result<(), ExitError> {
        for copier in self.copiers.drain(..) {
            let (go, await_go) = mpsc::channel();
            self.go.push(go);
            let copy = move || {
                let _ = await_go.recv();
                copier.copy();
            };
            signal::spawn("output", copy).map_err(|error| ExitError::os("cannot start a thread", &error))?;
        }
        Ok(())
    }

    pub(super) fn begin(&mut self) {
        self.go.clear();
    }

    /// Waits a moment until all that the job has written is passed on, even if a daemon keeps the pipes open.
    pub(super) fn flush(&mut self) {
        self.end = None;
        let _ = self.flushed.recv_timeout(FLUSH_TIMEOUT);
    }

    pub(super) fn tail(&self) -> Tail {
        Arc::clone(&self.tail)
    }

    /// Passes the output on until no process has the pipes any more.
    pub(super) fn drain(self) {
        drop((self.copiers, self.go, self.end));
        let _ = self.drained.recv();
    }
}

fn redirect(stdout: impl AsFd, stderr: impl AsFd) -> io::Result<()> {
    dup2_stdout(stdout)?;
    Ok(dup2_stderr(stderr)?)
}

impl Copier {
    fn copy(mut self) {
        let mut buffer = vec![0; PIPE_SIZE];
        loop {
            let is_last_of_job = self.flushed.is_some() && self.await_input_or_end();
            if !is_last_of_job || is_ready(self.input.as_fd(), PollFlags::POLLIN, PollTimeout::ZERO) {
                match self.input.read(&mut buffer) {
                    Ok(count @ 1..) => {
                        self.keep(&buffer[..count]);
                        self.push(&buffer[..count]);
                    }
                    Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                    Ok(0) | Err(_) => return self.end_line(),
                }
            }
            if is_last_of_job {
                self.end_line();
                self.flushed = None;
            }
        }
    }

    /// Waits for output or for the end of the job. Returns whether the job has ended.
    fn await_input_or_end(&self) -> bool {
        let mut fds = [self.input.as_fd(), self.end.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        // After an error, the read waits in place of this call.
        poll(&mut fds, PollTimeout::NONE).is_ok() && fds[1].any() == Some(true)
    }

    fn keep(&self, bytes: &[u8]) {
        let mut tail = lock(&self.tail);
        tail.extend(&bytes[bytes.len().saturating_sub(KEPT)..]);
        let excess = tail.len().saturating_sub(KEPT);
        tail.drain(..excess);
    }

    /// Passes on all lines that these bytes complete, and the pieces of a long line.
    fn push(&mut self, bytes: &[u8]) {
        if self.name.is_none() {
            self.lines.extend(bytes);
            return self.write();
        }
        let mut pending = mem::take(&mut self.pending);
        pending.extend(bytes);
        let mut rest = &pending[..];
        loop {
            let (piece, after) = match memchr::memchr(b'\n', &rest[..rest.len().min(MAX_PIECE + 1)]) {
                Some(end) => (&rest[..end], &rest[end + 1..]),
                None if rest.len() > MAX_PIECE => split_near(rest, MAX_PIECE),
                None => break,
            };
            self.add_line(piece);
            rest = after;
        }
        self.pending = rest.to_vec();
        self.write();
    }

    /// Passes on a last line that has no line end.
    fn end_line(&mut self) {
        if !self.pending.is_empty() {
            self.push(b"\n");
        }
    }

    fn add_line(&mut self, text: &[u8]) {
        let line = if output::is_json() {
            output::json_line(Level::Info, MessageCode::JobOutput.text(), None, &String::from_utf8_lossy(text)).into()
        } else {
            [self.name.as_deref().unwrap_or_default().as_bytes(), b": ", text, b"\n"].concat()
        };
        // JSON may need six bytes for one.
        if line.len() > PIPE_BUF {
            let (first, second) = split_near(text, text.len() / 2);
            self.add_line(first);
            return self.add_line(second);
        }
        if self.lines.len() + line.len() > PIPE_BUF {
            self.write();
        }
        self.lines.extend(line);
    }

    /// Writes the whole lines. They are dropped if the output is closed or full, which must not end the job.
    fn write(&mut self) {
        let lines = mem::take(&mut self.lines);
        let mut rest = &lines[..];
        while !rest.is_empty() && self.await_output() {
            match self.output.write(rest) {
                Ok(count @ 1..) => rest = &rest[count..],
                Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
                Ok(0) | Err(_) => return,
            }
        }
    }

    /// Waits until the output accepts data. Returns `false` if the job has ended, and [`READER_TIMEOUT`] is used up.
    fn await_output(&mut self) -> bool {
        loop {
            let is_given_up = self.blocked_since.is_some_and(|since| since.after(READER_TIMEOUT).left().is_zero());
            let timeout = if is_given_up { PollTimeout::ZERO } else { PollTimeout::from(1000_u16) };
            if is_ready(self.output.as_fd(), PollFlags::POLLOUT, timeout) {
                self.blocked_since = None;
                return true;
            }
            if is_given_up {
                return false;
            }
            if is_ready(self.end.as_fd(), PollFlags::POLLIN, PollTimeout::ZERO) {
                self.blocked_since.get_or_insert_with(BootInstant::now);
            }
        }
    }
}

/// Returns whether a descriptor gets ready in time. If `poll` fails, the read or the write has to find that out.
fn is_ready(fd: BorrowedFd, events: PollFlags, timeout: PollTimeout) -> bool {
    poll(&mut [PollFd::new(fd, events)], timeout) != Ok(0)
}

/// Splits a text at an offset, or just before it where a character of UTF-8 begins.
fn split_near(text: &[u8], at: usize) -> (&[u8], &[u8]) {
    let is_start = |at: &usize| text[*at] & 0xc0 != 0x80;
    text.split_at((at - 3..=at).rfind(is_start).unwrap_or(at))
}
