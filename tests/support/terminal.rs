//! A pseudo terminal with an emulator that shows what a user would see.

use std::fs::File;
use std::io::{Read, Write};
use std::num::NonZero;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::pty::{Winsize, openpty};
use nix::unistd::{Pid, setsid};

use super::{Store, give_up, wait_for};

/// How long to wait for output on a terminal, in milliseconds.
const TIMEOUT_MS: u16 = 20_000;

/// A process that leads its own session on its own terminal.
pub(crate) struct Terminal {
    master: File,
    child: Child,
    /// The output since the last match of `shows`.
    pub(crate) shown: String,
    emulator: vt100::Parser,
}

impl Terminal {
    /// Starts a program on a terminal of 24 rows and 80 columns. The store is set in its environment.
    pub(crate) fn start(store: &Store, program: &mut Command) -> Self {
        Self::start_sized(store, program, 24, 80)
    }

    /// Starts a program on a terminal of the given size.
    #[expect(unsafe_code, reason = "pre_exec is needed to set the controlling terminal")]
    pub(crate) fn start_sized(store: &Store, program: &mut Command, rows: u16, columns: u16) -> Self {
        let pty = openpty(&size(rows, columns), None).expect("there are pseudo terminals");
        // Other tests start processes at the same time, which must not inherit the terminal.
        for end in [&pty.master, &pty.slave] {
            fcntl(end, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).expect("the descriptor is open");
        }
        let slave = || File::from(pty.slave.try_clone().expect("a descriptor"));
        program.stdin(slave()).stdout(slave()).stderr(slave());
        program.env("DLOCK_STORE", store.url());
        if !program.get_envs().any(|(name, _)| name == "TERM") {
            program.env("TERM", "xterm-256color");
        }
        if !program.get_envs().any(|(name, _)| name == "NO_COLOR") {
            program.env_remove("NO_COLOR");
        }
        // SAFETY: setsid and ioctl are plain system calls.
        unsafe {
            program.pre_exec(|| {
                setsid()?;
                if libc::ioctl(0, libc::TIOCSCTTY, 0) == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
            });
        }
        let child = program.spawn().expect("it starts");
        Self { master: pty.master.into(), child, shown: String::new(), emulator: emulator(rows, columns) }
    }

    pub(crate) fn types(&mut self, text: &str) {
        self.master.write_all(text.as_bytes()).expect("the terminal accepts input");
    }

    /// Waits until `text` appears in the output, and discards the output up to its end.
    #[track_caller]
    pub(crate) fn shows(&mut self, text: &str) {
        while !self.shown.contains(text) {
            if !self.read(TIMEOUT_MS) {
                give_up(&format!("{text:?} in {:?}", self.shown));
            }
        }
        let (_, rest) = self.shown.split_once(text).expect("it was found");
        self.shown = rest.to_owned();
    }

    /// Returns the visible text, without trailing blanks and empty rows.
    pub(crate) fn screen(&mut self) -> String {
        while self.read(0) {}
        self.emulator.screen().contents()
    }

    /// Returns the emulator's screen, for checks of more than text.
    pub(crate) fn emulator(&self) -> &vt100::Screen {
        self.emulator.screen()
    }

    /// Waits until the visible text meets a condition, and returns the text.
    #[track_caller]
    pub(crate) fn await_screen(&mut self, mut condition: impl FnMut(&str) -> bool) -> String {
        let start = Instant::now();
        loop {
            let screen = self.screen();
            if condition(&screen) {
                return screen;
            }
            // The time limit also holds while the program redraws again and again.
            let in_time = start.elapsed() < Duration::from_millis(TIMEOUT_MS.into());
            if !in_time || !self.read(TIMEOUT_MS) {
                give_up(&format!("another screen than this:\n{screen}"));
            }
        }
    }

    /// Resizes the terminal, and wraps the text above the cursor again, as most terminals do.
    ///
    /// The processes in the foreground get SIGWINCH.
    #[expect(unsafe_code, reason = "no safe function resizes a terminal")]
    pub(crate) fn resize(&mut self, rows: u16, columns: u16) {
        self.screen();
        let (row, column) = self.emulator.screen().cursor_position();
        let text = self.emulator.screen().contents_between(0, 0, row, column);
        self.emulator = emulator(rows, columns);
        self.emulator.process(text.replace('\n', "\r\n").as_bytes());
        let size = size(rows, columns);
        // SAFETY: the descriptor is open, and the size is valid for reads.
        let done = unsafe { libc::ioctl(self.master.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
        assert_eq!(done, 0, "a terminal can be resized");
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    /// Waits for the end of the program. Its output is visible afterwards.
    pub(crate) fn ends(&mut self) -> ExitStatus {
        let mut status = None;
        wait_for("the end of the program in the terminal", || {
            // The program would block if nothing read its output.
            while self.read(0) {}
            status = self.child.try_wait().expect("the process is a child");
            status.is_some()
        });
        self.screen();
        status.expect("the condition was met")
    }

    /// Reads the available output, waiting at most `timeout_ms` milliseconds. Returns whether there was any.
    fn read(&mut self, timeout_ms: u16) -> bool {
        let mut fds = [PollFd::new(self.master.as_fd(), PollFlags::POLLIN)];
        let ready = poll(&mut fds, PollTimeout::from(timeout_ms)).expect("poll works");
        let mut bytes = [0; 4096];
        // Reading fails once all processes have closed the terminal.
        let length = if ready > 0 { self.master.read(&mut bytes).unwrap_or(0) } else { 0 };
        self.shown.push_str(&String::from_utf8_lossy(&bytes[..length]));
        self.emulator.process(&bytes[..length]);
        length > 0
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn size(rows: u16, columns: u16) -> Winsize {
    Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}

fn emulator(rows: u16, columns: u16) -> vt100::Parser {
    let size = |size| NonZero::new(size).expect("a terminal has rows and columns");
    vt100::Parser::new(size(rows), size(columns), 0)
}
