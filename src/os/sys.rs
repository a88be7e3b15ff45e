//! System calls for which neither the standard library nor nix has a safe function.
#![expect(unsafe_code, reason = "system calls without a safe function are here; each block says why it is sound")]

use std::ffi::{CStr, OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize, Ordering};

use nix::errno::Errno;
use nix::libc;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, pthread_sigmask};
use nix::sys::wait::WaitPidFlag;
use nix::unistd::{ForkResult, Pid, getppid};
use serde::{Deserialize, Serialize};

/// Signals that report a failed write: to a closed pipe, or beyond the maximum size of a file.
///
/// They are ignored, because the write returns an error as well.
const WRITE_SIGNALS: [libc::c_int; 2] = [libc::SIGPIPE, libc::SIGXFSZ];

/// The dispositions of these signals when the process was started.
static WRITE_SIGNALS_AT_START: [AtomicUsize; 2] = [const { AtomicUsize::new(libc::SIG_DFL) }; 2];

/// Whether stdout was writable when the process was started.
///
/// A closed stdout is replaced with `/dev/null`. If stdout is only open for reading, the standard library reports failed
/// writes as successful.
static STDOUT_AT_START: AtomicBool = AtomicBool::new(true);

/// The arguments in the memory of the process, which all users of the machine can read in `/proc/PID/cmdline`.
static ARGUMENTS: AtomicPtr<*mut libc::c_char> = AtomicPtr::new(ptr::null_mut());
static ARGUMENT_COUNT: AtomicUsize = AtomicUsize::new(0);

/// Prepares the process, and returns its arguments.
///
/// Notes what the command has to inherit, ignores the signals that report a failed write, and replaces closed standard
/// streams with `/dev/null`. Otherwise the next file that dlock opens would become one of them.
///
/// # Safety
/// `arguments` must be the pointer to `count` arguments that `main` received. The process must have one thread.
#[must_use]
pub unsafe fn start(count: libc::c_int, arguments: *mut *mut libc::c_char) -> Vec<OsString> {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    super::c_library::look_up_names_without_plugins();
    let count = usize::try_from(count).unwrap_or(0);
    ARGUMENTS.store(arguments, Ordering::Relaxed);
    ARGUMENT_COUNT.store(count, Ordering::Relaxed);
    for (signal, at_start) in WRITE_SIGNALS.into_iter().zip(&WRITE_SIGNALS_AT_START) {
        at_start.store(disposition(signal), Ordering::Relaxed);
        ignore(signal);
    }
    for stream in [libc::STDIN_FILENO, libc::STDOUT_FILENO, libc::STDERR_FILENO] {
        // SAFETY: this call only reads flags and touches no memory.
        let flags = unsafe { libc::fcntl(stream, libc::F_GETFL) };
        if stream == libc::STDOUT_FILENO {
            let writable = flags >= 0 && flags & libc::O_PATH == 0 && flags & libc::O_ACCMODE != libc::O_RDONLY;
            STDOUT_AT_START.store(writable, Ordering::Relaxed);
        }
        if flags < 0 {
            // SAFETY: the path ends with a zero. The new descriptor has the lowest free number, which is `stream`.
            let opened = unsafe { libc::open(c"/dev/null".as_ptr(), libc::O_RDWR) };
            if opened < 0 {
                // Messages could end up in any file that dlock opens later.
                std::process::abort();
            }
        }
    }
    // SAFETY: the caller passes an array of this many zero-terminated strings.
    let argument = |index| unsafe { CStr::from_ptr(*arguments.add(index)) };
    (0..count).map(|index| OsStr::from_bytes(argument(index).to_bytes()).to_owned()).collect()
}

/// Returns whether this process is the dlock command, and not another program that uses the library.
pub(crate) fn is_dlock() -> bool {
    ARGUMENT_COUNT.load(Ordering::Relaxed) > 0
}

/// Overwrites `secret` in the arguments that other users can read.
///
/// The caller must have copied the arguments before, and no other thread may read them.
pub(crate) fn hide_in_arguments(secret: &[u8]) {
    let arguments = ARGUMENTS.load(Ordering::Relaxed);
    if arguments.is_null() || secret.is_empty() {
        return;
    }
    for index in 0..ARGUMENT_COUNT.load(Ordering::Relaxed) {
        // SAFETY: the C library passed an array of this many zero-terminated strings. They are writable and live as
        // long as the process. Only this function changes them.
        let argument = unsafe {
            let start = *arguments.add(index);
            std::slice::from_raw_parts_mut(start.cast::<u8>(), libc::strlen(start))
        };
        for found in memchr::memmem::find_iter(argument, secret).collect::<Vec<_>>() {
            argument[found..found + secret.len()].fill(b'*');
        }
    }
}

/// Replaces the arguments that `/proc/PID/cmdline` shows with the words of `line`. Each word is cut to the length of the argument.
///
/// The caller must have copied the arguments before, and no other thread may read them.
pub(crate) fn replace_arguments(line: &[u8]) {
    let arguments = ARGUMENTS.load(Ordering::Relaxed);
    if arguments.is_null() {
        return;
    }
    let mut words = line.split(|byte| *byte == b' ');
    for index in 0..ARGUMENT_COUNT.load(Ordering::Relaxed) {
        // SAFETY: as in `hide_in_arguments`.
        let argument = unsafe {
            let start = *arguments.add(index);
            std::slice::from_raw_parts_mut(start.cast::<u8>(), libc::strlen(start))
        };
        argument.fill(0);
        argument.iter_mut().zip(words.next().unwrap_or_default()).for_each(|(byte, new)| *byte = *new);
    }
}

/// Returns the entries of the environment, `NAME=VALUE`. [`std::env::vars_os`] would copy each of them.
pub(crate) fn environment() -> impl Iterator<Item = &'static CStr> {
    unsafe extern "C" {
        static mut environ: *const *const libc::c_char;
    }
    // SAFETY: `environ` is null, or a list of zero-terminated strings that ends with a null pointer. dlock never changes it.
    let entries = (0..).map_while(|index| unsafe {
        let entry = if environ.is_null() { ptr::null() } else { *environ.add(index) };
        (!entry.is_null()).then(|| CStr::from_ptr(entry))
    });
    // No call may read beyond the null pointer.
    entries.fuse()
}

/// Returns whether stdout was writable when the process was started.
pub(crate) fn has_stdout() -> bool {
    STDOUT_AT_START.load(Ordering::Relaxed)
}

fn disposition(signal: libc::c_int) -> usize {
    let mut now = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: with a null action the call only reads. `now` is valid for writes, and all zeroes is a valid sigaction.
    let now = unsafe {
        libc::sigaction(signal, ptr::null(), now.as_mut_ptr());
        now.assume_init()
    };
    now.sa_sigaction
}

/// Returns the description of an error in lower case, as the end of a message.
#[must_use]
pub fn words(error: &io::Error) -> String {
    let known = error.raw_os_error().map(|code| Errno::from_raw(code).desc().to_lowercase());
    known.unwrap_or_else(|| error.to_string())
}

/// Returns how many seconds local time is ahead of UTC, at a time in seconds since the epoch.
#[must_use]
pub fn utc_offset(time: i64) -> i64 {
    if !super::zone_files::is_local_fit() {
        return 0;
    }
    let mut local = MaybeUninit::<libc::tm>::zeroed();
    // SAFETY: localtime_r writes to `local` only. If it fails, `local` stays zeroed, which is a valid value.
    unsafe {
        libc::localtime_r(&raw const time, local.as_mut_ptr());
        local.assume_init().tm_gmtoff
    }
}

/// Returns whether this process ignores a signal.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    disposition(signal as libc::c_int) == libc::SIG_IGN
}

/// Restores the default action of a signal.
pub(crate) fn restore_default(signal: libc::c_int) {
    // SAFETY: SIG_DFL is a valid disposition and runs no code of this process.
    unsafe { libc::signal(signal, libc::SIG_DFL) };
}

/// Ignores a signal in this process and in the processes that it starts.
pub fn ignore(signal: libc::c_int) {
    // SAFETY: SIG_IGN is a valid disposition and runs no code of this process.
    unsafe { libc::signal(signal, libc::SIG_IGN) };
}

/// Stops this process as Ctrl-Z stops a process that does not handle SIGTSTP, and returns when it continues.
///
/// The kernel does not stop a process that no shell could continue, say the command of `ssh -t HOST`.
pub fn stop() {
    // SAFETY: SIG_DFL runs no code, and both structures are valid. The previous handler is installed again unchanged.
    unsafe {
        let mut default = MaybeUninit::<libc::sigaction>::zeroed().assume_init();
        default.sa_sigaction = libc::SIG_DFL;
        let mut previous = MaybeUninit::<libc::sigaction>::uninit();
        if libc::sigaction(libc::SIGTSTP, &raw const default, previous.as_mut_ptr()) == 0 {
            libc::raise(libc::SIGTSTP);
            libc::sigaction(libc::SIGTSTP, previous.as_ptr(), ptr::null_mut());
        }
    }
}

/// Ends this process with a signal, as the command ended.
///
/// Returns if the signal does not end the process: in the process with id 1 of a namespace, or if the signal is not
/// fatal.
pub fn die_of(signal: libc::c_int) {
    // The command may have left a core dump, and one of dlock would hide it.
    let _ = prctl::set_dumpable(false);
    restore_default(signal);
    // SAFETY: these are plain system calls. sigemptyset initialises the signal set.
    unsafe {
        let mut only = MaybeUninit::<libc::sigset_t>::uninit();
        libc::sigemptyset(only.as_mut_ptr());
        libc::sigaddset(only.as_mut_ptr(), signal);
        libc::pthread_sigmask(libc::SIG_UNBLOCK, only.as_ptr(), ptr::null_mut());
        libc::raise(signal);
    }
}

/// Sends a signal by its number. nix has no names for real-time signals.
///
/// # Errors
/// The `errno` of kill(2).
pub fn kill(pid: Pid, signal: libc::c_int) -> Result<(), Errno> {
    // SAFETY: kill touches no memory.
    Errno::result(unsafe { libc::kill(pid.as_raw(), signal) }).map(drop)
}

/// Forks this process.
///
/// # Errors
/// The `errno` of fork(2).
///
/// # Panics
/// In a debug build, if this process has more than one thread. The child would not have the other threads, but the
/// locks that they held.
pub fn fork() -> Result<ForkResult, Errno> {
    let threads = || std::fs::read_dir("/proc/self/task").map_or(1, Iterator::count);
    debug_assert_eq!(threads(), 1, "the guardian is forked before any thread exists");
    // SAFETY: the process has only one thread, so the child is complete.
    unsafe { nix::unistd::fork() }
}

/// Ends a forked process at once, without the destructors and exit handlers of its parent.
pub(crate) fn end_fork() -> ! {
    // SAFETY: this only ends the process.
    unsafe { libc::_exit(0) }
}

/// Calls `run` in a child that uses the memory of this process. Returns when the child has executed a program or ended.
///
/// To copy the memory would take longer than to start a short command.
///
/// # Safety
/// `run` must need less than `stack_size` bytes of stack. The process must have one thread and no signal handlers.
unsafe fn vfork<F: FnMut()>(mut run: F, stack_size: usize) -> Result<Pid, Errno> {
    extern "C" fn call<F: FnMut()>(run: *mut libc::c_void) -> libc::c_int {
        // SAFETY: this points to `run` in the parent, which stands still.
        unsafe { (*run.cast::<F>())() };
        127
    }
    // The function of nix needs a stack that is initialised, which costs a page fault for each of its pages.
    let mut stack = Box::<[u8]>::new_uninit_slice(stack_size);
    let top = stack.as_mut_ptr_range().end.map_addr(|end| end & !15);
    let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
    // SAFETY: the child has an aligned stack of its own. This process stands still until the child has executed a program or
    // ended, so they never use the memory at the same time.
    Errno::result(unsafe { libc::clone(call::<F>, top.cast(), flags, (&raw mut run).cast()) }).map(Pid::from_raw)
}

/// Returns whether the descriptors of two processes refer to the same open file, and not only to the same path.
///
/// # Errors
/// The `errno` of kcmp(2).
pub(crate) fn is_same_open_file(first: (Pid, RawFd), second: (Pid, RawFd)) -> Result<bool, Errno> {
    const KCMP_FILE: libc::c_long = 0;
    let [pid, fd, other_pid, other_fd] =
        [first.0.as_raw(), first.1, second.0.as_raw(), second.1].map(libc::c_long::from);
    // SAFETY: this kind of comparison touches no memory.
    Errno::result(unsafe { libc::syscall(libc::SYS_kcmp, pid, other_pid, KCMP_FILE, fd, other_fd) })
        .map(|order| order == 0)
}

/// A change of a child that wait(2) reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitStatus {
    /// The child has ended.
    Ended(Status),
    /// The child was stopped by the signal with this number.
    Stopped(i32),
    /// The child continues after a stop.
    Continued,
}

/// Waits for a change of the child `pid`, or of any child.
///
/// The function of nix fails for children that were killed by a real-time signal.
///
/// # Errors
/// The `errno` of waitpid(2): ECHILD if there is no such child.
pub fn wait(pid: Option<Pid>, flags: WaitPidFlag) -> Result<Option<(Pid, WaitStatus)>, Errno> {
    let mut status = 0;
    let target = pid.map_or(-1, Pid::as_raw);
    // SAFETY: `status` is valid for writes.
    let pid = Errno::result(unsafe { libc::waitpid(target, &raw mut status, flags.bits()) })?;
    let change = if libc::WIFEXITED(status) {
        WaitStatus::Ended(Status::Exited(libc::WEXITSTATUS(status)))
    } else if libc::WIFSIGNALED(status) {
        WaitStatus::Ended(Status::Killed(libc::WTERMSIG(status)))
    } else if libc::WIFSTOPPED(status) {
        WaitStatus::Stopped(libc::WSTOPSIG(status))
    } else {
        WaitStatus::Continued
    };
    Ok((pid != 0).then_some((Pid::from_raw(pid), change)))
}

/// Returns the status for wait(2) of any process whose parent has fetched it. Linux tells that since version 6.15.
pub(crate) fn exit_status(process: BorrowedFd<'_>) -> Option<i32> {
    let exit = u64::from(libc::PIDFD_INFO_EXIT);
    // SAFETY: the struct consists of integers, and has the size that the request names.
    unsafe {
        let mut info: libc::pidfd_info = MaybeUninit::zeroed().assume_init();
        info.mask = exit;
        let result = libc::ioctl(process.as_raw_fd(), libc::PIDFD_GET_INFO, &raw mut info);
        (result == 0 && info.mask & exit != 0).then_some(info.exit_code)
    }
}

/// Takes ownership of a file descriptor that was received from a socket.
#[must_use]
pub fn adopt(fd: RawFd) -> OwnedFd {
    // SAFETY: the kernel has just created this descriptor for this process (SCM_RIGHTS), so it has no other owner.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// The signal settings of dlock at its start, which the command inherits.
#[derive(Clone, Copy, Debug)]
pub struct SignalState {
    mask: SigSet,
    child_ignored: bool,
}

impl SignalState {
    /// Reads the signal mask and whether SIGCHLD is ignored, and restores the default action of SIGCHLD.
    ///
    /// If SIGCHLD were ignored, the kernel would discard the exit status of children.
    ///
    /// # Errors
    /// The `errno` of a failed system call.
    pub fn note() -> Result<Self, Errno> {
        let child_ignored = is_ignored(Signal::SIGCHLD);
        if child_ignored {
            restore_default(libc::SIGCHLD);
        }
        Ok(Self { mask: SigSet::thread_get_mask()?, child_ignored })
    }

    /// Returns the settings of a helper program, which blocks no signal.
    #[cfg(feature = "http")]
    pub(crate) fn plain() -> Self {
        Self { mask: SigSet::empty(), child_ignored: false }
    }

    /// Makes `command` start with these settings, and die when this process dies.
    ///
    /// `spawn` is faster, but needs a process with one thread.
    pub(crate) fn hand_to(self, command: &mut Command) {
        let parent = Pid::this();
        // SAFETY: between fork and exec, the closure only makes system calls. It takes no lock and does not allocate.
        unsafe { command.pre_exec(move || Ok(self.apply(parent)?)) };
    }

    /// Starts a program with these settings, so that it dies when this process dies.
    ///
    /// `words` are the name of the program and its arguments, and `env` is the whole environment. The search for the
    /// program uses the `PATH` of this process. The process must have one thread and no signal handlers, like the guardian.
    ///
    /// # Errors
    /// The `errno` of clone(2) or exec(3).
    ///
    /// # Panics
    /// Never: each list ends with a null pointer.
    pub(crate) fn spawn(self, words: &[&CStr], env: &[&CStr]) -> Result<Pid, Errno> {
        let pointers = |list: &[&CStr]| -> Vec<*const libc::c_char> {
            list.iter().map(|text| text.as_ptr()).chain([ptr::null()]).collect()
        };
        let (words, env) = (pointers(words), pointers(env));
        let parent = Pid::this();
        let mut failure = None;
        let run = || {
            failure = self.apply(parent).err().or_else(|| {
                // SAFETY: `words` and `env` are lists of zero-terminated strings, and end with a null pointer.
                unsafe { libc::execvpe(words[0], words.as_ptr(), env.as_ptr()) };
                Some(Errno::last())
            });
        };
        // For a script without an interpreter line, execvpe(3) copies the arguments to the stack.
        let stack_size = (64 << 10) + size_of_val(&*words);
        // SAFETY: the stack is large enough for `run`, and this process has one thread and no signal handlers.
        let child = unsafe { vfork(run, stack_size) }?;
        match failure {
            None => Ok(child),
            Some(errno) => {
                wait(Some(child), WaitPidFlag::empty())?;
                Err(errno)
            }
        }
    }

    /// Applies these settings to a child of `parent` that is about to execute a program. Only makes system calls.
    fn apply(&self, parent: Pid) -> Result<(), Errno> {
        prctl::set_pdeathsig(Signal::SIGKILL)?;
        if getppid() != parent {
            return Err(Errno::ESRCH);
        }
        // SAFETY: these dispositions run no code, and signal(2) is async-signal-safe.
        unsafe {
            for (signal, at_start) in WRITE_SIGNALS.into_iter().zip(&WRITE_SIGNALS_AT_START) {
                libc::signal(signal, at_start.load(Ordering::Relaxed));
            }
            if self.child_ignored {
                libc::signal(libc::SIGCHLD, libc::SIG_IGN);
            }
        }
        pthread_sigmask(SigmaskHow::SIG_SETMASK, Some(&self.mask), None)
    }
}

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// It exited with this code.
    Exited(i32),
    /// It was killed by the signal with this number.
    Killed(i32),
}

/// Returns the text of a file below `/proc`, or `None` if it cannot be read.
///
/// Bytes that are not UTF-8 are replaced. The kernel cuts the name of a process after 15 bytes, even within a character.
pub(crate) fn read_proc(path: &str) -> Option<String> {
    // These files report a size of 0. Without room, the standard library would read them in many small steps.
    let mut bytes = Vec::with_capacity(512);
    File::open(format!("/proc/{path}")).ok()?.take(u64::MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
