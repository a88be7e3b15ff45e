//! Tells a process apart from all others, also from a later one with the same id.

use std::os::fd::RawFd;
use std::str::FromStr;
use std::sync::{LazyLock, Mutex};
use std::{fmt, fs};

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, gethostname};

use super::clock::{self, BootInstant};
use super::mutex::lock;
use super::sys::{self, read_proc};

/// The name that the guardian gives itself, which its descendants see in `/proc`.
pub const GUARDIAN_NAME: &std::ffi::CStr = c"lock-guardian";

/// The name of the process that holds the lease of `dlock acquire --while`.
pub(crate) const KEEPER_NAME: &std::ffi::CStr = c"lock-keeper";

/// The name of the process that stays behind to release the keys of a run.
pub(crate) const RELEASER_NAME: &std::ffi::CStr = c"lock-release";

/// The id of a process, when it was started, its pid namespace, and a part of the boot id of its machine.
///
/// Its text has these numbers in this order, separated by dots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessIdentity {
    pid: i32,
    start: u64,
    namespace: u64,
    boot: u32,
}

/// The unit of the times in `/proc`.
const MICROS_PER_TICK: i64 = 10_000;

/// The part of a [`ProcessIdentity`] that is set in a real boot id. It is zero if the id is hidden.
const BOOT_IS_KNOWN: u32 = 0xffff_0000;

/// A process, by its id for system calls and by its id in `/proc`.
///
/// The two differ if this process has entered a pid namespace without mounting a new `/proc`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process {
    pub(crate) pid: Pid,
    pub(crate) in_proc: i32,
}

impl Process {
    /// Returns a process whose ids are the same.
    pub(crate) const fn new(pid: i32) -> Self {
        Self { pid: Pid::from_raw(pid), in_proc: pid }
    }

    pub(crate) fn own() -> Self {
        let pid = Pid::this();
        let in_proc = fs::read_link("/proc/self").ok().and_then(|id| id.to_str()?.parse().ok());
        Self { pid, in_proc: in_proc.unwrap_or(pid.as_raw()) }
    }

    /// Returns when the process was started, in clock ticks since boot. Returns `None` if it has ended.
    pub(crate) fn start(self) -> Option<u64> {
        Stat::read(self.in_proc)?.start_if_alive()
    }

    /// Returns whether the process lives, and has one of these names.
    pub(crate) fn is_named(self, names: &[&std::ffi::CStr]) -> bool {
        Stat::read(self.in_proc).is_some_and(|stat| !stat.is_dead && names.iter().any(|name| stat.is_named(name)))
    }

    /// Returns the set of signals with this `name` in its status. The set is empty if the process has ended.
    pub(crate) fn signals(self, name: &str) -> SignalMask {
        SignalMask::parse(&read_proc(&format!("{}/status", self.in_proc)).unwrap_or_default(), name)
    }

    /// Returns whether the process neither catches nor ignores a signal.
    pub(crate) fn has_default_action(self, signal: Signal) -> bool {
        !self.signals("SigCgt").contains(signal) && !self.signals("SigIgn").contains(signal)
    }

    /// Returns whether the process has ended, or a signal to end it is pending.
    pub(crate) fn is_dying(self) -> bool {
        let Some(status) = read_proc(&format!("{}/status", self.in_proc)) else { return false };
        let pending = SignalMask::parse(&status, "ShdPnd");
        let ending = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGKILL, Signal::SIGTERM];
        status.contains("\nState:\tZ") || ending.into_iter().any(|signal| pending.contains(signal))
    }

    /// Returns whether the process may have been started after `moment`.
    pub(crate) fn may_be_younger(self, moment: BootInstant) -> bool {
        self.start().is_some_and(|start| may_have_started_after(start, moment))
    }
}

/// Returns the message for a system without `/proc`, or `None` if it has one.
pub(crate) fn missing_proc() -> Option<&'static str> {
    fs::read_link("/proc/self").is_err().then_some("dlock needs /proc; mount it with 'mount -t proc proc /proc'")
}

/// Returns the open descriptors besides the standard streams.
pub(crate) fn open_descriptors() -> std::io::Result<Vec<RawFd>> {
    let entries = fs::read_dir("/proc/self/fd")?.flatten();
    let mut found: Vec<RawFd> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    // The list includes the descriptor by which it was read.
    found.retain(|number| *number > 2 && fs::symlink_metadata(format!("/proc/self/fd/{number}")).is_ok());
    Ok(found)
}

/// Returns the id that the kernel has chosen for this boot.
///
/// Returns `None` if `/proc` hides it, as in a unit of systemd with `ProcSubset=pid`.
#[must_use]
pub fn boot_id() -> Option<[u8; 16]> {
    static ID: LazyLock<Option<[u8; 16]>> = LazyLock::new(|| {
        let text = read_proc("sys/kernel/random/boot_id")?;
        u128::from_str_radix(&text.trim().replace('-', ""), 16).ok().map(u128::to_be_bytes)
    });
    *ID
}

/// A set of signals in `/proc/PID/status`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SignalMask(u64);

impl SignalMask {
    /// Parses the field `name` of `status`. The set is empty if there is no such field.
    pub(crate) fn parse(status: &str, name: &str) -> Self {
        let digits = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        Self(digits.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or_default())
    }

    pub(crate) const fn contains(self, signal: Signal) -> bool {
        self.0 >> (signal as i32 - 1) & 1 == 1
    }
}

/// The flag of a thread of the kernel.
const PF_KTHREAD: u32 = 0x0020_0000;

/// What `/proc/PID/stat` says about a process.
#[derive(Debug)]
pub struct Stat {
    name: String,
    is_dead: bool,
    is_asleep: bool,
    is_of_kernel: bool,
    /// The id of the parent process.
    pub parent: i32,
    start: u64,
    status: Option<i32>,
}

impl Stat {
    /// Reads it, or returns `None` if there is no such process.
    #[must_use]
    pub fn read(pid: i32) -> Option<Self> {
        // The name stands in parentheses, and may contain blanks and parentheses itself.
        let text = read_proc(&format!("{pid}/stat"))?;
        let (name, fields) = text.split_once('(')?.1.rsplit_once(')')?;
        let fields: Vec<&str> = fields.split_ascii_whitespace().collect();
        Some(Self {
            name: name.into(),
            is_dead: matches!(*fields.first()?, "Z" | "X"),
            is_asleep: *fields.first()? == "S",
            is_of_kernel: fields.get(6)?.parse::<u32>().ok()? & PF_KTHREAD != 0,
            parent: fields.get(1)?.parse().ok()?,
            start: fields.get(19)?.parse().ok()?,
            status: fields.get(49).and_then(|status| status.parse().ok()),
        })
    }

    /// Returns when the process was started, in clock ticks since boot. Returns `None` for a zombie.
    pub(crate) fn start_if_alive(&self) -> Option<u64> {
        (!self.is_dead).then_some(self.start)
    }

    /// Returns the status for wait(2) if this is the zombie of the process with the time `start`.
    pub(crate) fn status_of_zombie(&self, start: u64) -> Option<i32> {
        self.status.filter(|_| self.is_dead && self.start == start)
    }

    pub(crate) fn is_named(&self, name: &std::ffi::CStr) -> bool {
        self.name.as_bytes() == name.to_bytes()
    }

    /// Returns whether the process waits for an event.
    pub(crate) const fn is_asleep(&self) -> bool {
        self.is_asleep
    }

    /// Returns whether the process is a thread of the kernel, which no signal ends.
    pub(crate) const fn is_of_kernel(&self) -> bool {
        self.is_of_kernel
    }
}

/// Returns whether the process that had the id `pid` and the time `start` has ended.
///
/// With the option `hidepid`, `/proc` hides the processes of other users, and those that run a setuid program. They have not ended.
pub(crate) fn has_ended(pid: i32, start: u64) -> bool {
    match Stat::read(pid) {
        Some(found) => found.start_if_alive() != Some(start),
        None => !exists(pid),
    }
}

/// Returns whether a process with the time `start` may be younger than `moment`. The kernel counts in hundredths of a second.
pub(crate) fn may_have_started_after(start: u64, moment: BootInstant) -> bool {
    u128::from(start) >= moment.as_duration().as_millis() / 10
}

/// Returns whether a process has this id, even if `/proc` does not show it.
pub(crate) fn exists(pid: i32) -> bool {
    pid > 0 && sys::kill(Pid::from_raw(pid), 0) != Err(Errno::ESRCH)
}

/// Returns the text of the [`ProcessIdentity`] of a live process.
pub(crate) fn unique_name(pid: i32) -> Option<String> {
    ProcessIdentity::of(pid).map(|identity| identity.to_string())
}

/// Returns the ids of this process and of its ancestors.
pub(crate) fn lineage() -> impl Iterator<Item = i32> {
    lineage_of(Pid::this().as_raw())
}

/// Returns the ids of a process and of its ancestors.
pub(crate) fn lineage_of(pid: i32) -> impl Iterator<Item = i32> {
    std::iter::successors(Some(pid), |pid| Some(Stat::read(*pid)?.parent).filter(|parent| *parent > 0))
}

impl ProcessIdentity {
    /// Returns the identity of this process, or `None` if `/proc` does not tell.
    #[must_use]
    pub fn own() -> Option<Self> {
        Self::of(Pid::this().as_raw())
    }

    /// Returns the identity of a live process of this pid namespace.
    pub(crate) fn of(pid: i32) -> Option<Self> {
        Self::with_start(pid, Process::new(pid).start()?)
    }

    fn with_start(pid: i32, start: u64) -> Option<Self> {
        let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
        let namespace = namespace.to_str()?.strip_prefix("pid:[")?.strip_suffix(']')?.parse().ok()?;
        let boot = match boot_id() {
            Some([a, b, c, d, ..]) => u32::from_be_bytes([a, b, c, d]),
            // The name of the host at least tells machines apart.
            None => crc32fast::hash(gethostname().ok()?.as_encoded_bytes()) & !BOOT_IS_KNOWN,
        };
        Some(Self { pid, start, namespace, boot })
    }

    /// Returns whether `text` names this process. The boot does not count if it was hidden from just one of the two readers.
    pub(crate) fn is_named_by(&self, text: &str) -> bool {
        let Ok(other) = text.parse::<Self>() else { return false };
        let is_comparable = (self.boot & BOOT_IS_KNOWN == 0) == (other.boot & BOOT_IS_KNOWN == 0);
        // A time namespace shifts the times of start for its readers, by an offset that need not be whole ticks.
        let on_machine = self.start.saturating_sub_signed(clock::namespace_offset() / MICROS_PER_TICK);
        let has_start = other.start == self.start || other.start.abs_diff(on_machine) <= 1;
        (other.pid, other.namespace) == (self.pid, self.namespace)
            && has_start
            && (!is_comparable || other.boot == self.boot)
    }

    /// Returns the process id.
    #[must_use]
    pub const fn pid(&self) -> i32 {
        self.pid
    }

    /// Returns whether the process has ended. `None` if this process cannot know, because it is on another machine or in
    /// another namespace.
    #[must_use]
    pub fn has_ended(&self) -> Option<bool> {
        // The start time of this identity does not matter.
        let here = Self::with_start(self.pid, self.start)?;
        let has_ended = (here == *self).then(|| has_ended(self.pid, self.start))?;
        // A time namespace shows other start times.
        if has_ended && exists(self.pid) && clock::namespace_offset() != 0 {
            return None;
        }
        Some(has_ended)
    }
}

impl fmt::Display for ProcessIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}.{:08x}", self.pid, self.start, self.namespace, self.boot)
    }
}

impl FromStr for ProcessIdentity {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let parse = || {
            let mut parts = text.split('.');
            let identity = Self {
                pid: parts.next()?.parse().ok()?,
                start: parts.next()?.parse().ok()?,
                namespace: parts.next()?.parse().ok()?,
                boot: u32::from_str_radix(parts.next()?, 16).ok()?,
            };
            parts.next().is_none().then_some(identity)
        };
        parse().ok_or(())
    }
}

/// The helper programs that this process has started. The code that has started one needs its exit status.
static HELPERS: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// Starts a helper program, such as one that prints credentials.
#[cfg(any(feature = "http", feature = "nfs"))]
pub(crate) fn spawn_helper(command: &mut std::process::Command) -> std::io::Result<std::process::Child> {
    let mut helpers = lock(&HELPERS);
    command.spawn().inspect(|child| helpers.push(child.id()))
}

/// Kills a helper program and its descendants, which would keep the standard error of dlock open.
///
/// A process group of its own would do that, too, but would keep the program from the terminal.
#[cfg(feature = "http")]
pub(crate) fn kill_helper(helper: &mut std::process::Child) -> std::io::Result<()> {
    // The id of a child that has ended may be that of another process, and `/proc` may be that of another namespace.
    let is_own_proc = fs::read_link("/proc/self").is_ok_and(|id| id.as_os_str() == &*std::process::id().to_string());
    if is_own_proc && helper.try_wait()?.is_none() {
        let ids = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let parents: Vec<(i32, i32)> = ids.filter_map(|pid| Some((pid, Stat::read(pid)?.parent))).collect();
        let mut pending = vec![helper.id().cast_signed()];
        while let Some(next) = pending.pop() {
            pending.extend(parents.iter().filter(|(_, parent)| *parent == next).map(|(pid, _)| *pid));
            // It may have ended, or have become another user.
            let _ = nix::sys::signal::kill(Pid::from_raw(next), Signal::SIGKILL);
        }
    }
    helper.kill()
}

/// Returns whether a child of this process is a helper program.
pub(crate) fn is_helper(pid: Pid) -> bool {
    lock(&HELPERS).contains(&pid.as_raw().unsigned_abs())
}

/// Returns the name of the program that a process runs, if the process exists.
#[must_use]
pub fn program(pid: i32) -> Option<String> {
    Stat::read(pid).map(|stat| stat.name)
}

#[cfg(test)]
mod tests {
    use super::{ProcessIdentity, Stat};
    use std::process::Command;

    #[test]
    fn an_identity_reads_back_and_knows_whether_its_process_has_ended() {
        let own = ProcessIdentity::own().expect("/proc is there");
        assert_eq!(own.to_string().parse(), Ok(own.clone()));
        assert_eq!(own.has_ended(), Some(false));
        let later = ProcessIdentity { start: own.start + 1, ..own.clone() };
        assert_eq!(later.has_ended(), Some(true), "another process has this id now");
        assert_eq!(ProcessIdentity { boot: own.boot ^ 1, ..own.clone() }.has_ended(), None);
        assert_eq!(ProcessIdentity { namespace: own.namespace ^ 1, ..own }.has_ended(), None);
        for text in ["", "1", "1.2.3", "1.2.3.4.5", "a.2.3.4", "1.2.3.xyz"] {
            assert_eq!(text.parse::<ProcessIdentity>(), Err(()), "{text}");
        }
    }

    #[test]
    fn a_zombie_has_ended() {
        let mut child = Command::new("true").spawn().expect("true starts");
        let pid = child.id().cast_signed();
        while !Stat::read(pid).expect("it is a zombie until its parent waits for it").is_dead {
            std::thread::yield_now();
        }
        let identity = ProcessIdentity::own().expect("/proc is there");
        let start = Stat::read(pid).expect("it is a zombie until its parent waits for it").start;
        assert_eq!(ProcessIdentity { pid, start, ..identity }.has_ended(), Some(true));
        child.wait().expect("it is a child");
    }
}
