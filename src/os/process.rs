//! Tells a process apart from all others, also from a later one with the same id.

use std::fmt;
use std::fs::{self, File};
use std::io::Read;
use std::str::FromStr;
use std::sync::{LazyLock, Mutex};

use nix::sys::signal::Signal;
use nix::unistd::{Pid, getppid};

use super::mutex::lock;
use crate::sys;

/// The name that the guardian gives itself, which its descendants see in `/proc`.
pub const GUARDIAN_NAME: &std::ffi::CStr = c"lock-guardian";

/// The name of the process that holds the lease of `dlock acquire --while`.
pub(crate) const KEEPER_NAME: &std::ffi::CStr = c"lock-keeper";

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

/// Returns the text of a file below `/proc`, or `None` if it cannot be read.
///
/// Bytes that are not UTF-8 are replaced. The kernel cuts the name of a process after 15 bytes, even within a character.
pub(crate) fn read_proc(path: &str) -> Option<String> {
    // These files report a size of 0. Without room, the standard library would read them in many small steps.
    let mut bytes = Vec::with_capacity(512);
    File::open(format!("/proc/{path}")).ok()?.take(u64::MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the message for a system without `/proc`, or `None` if it has one.
pub(crate) fn missing_proc() -> Option<&'static str> {
    fs::read_link("/proc/self").is_err().then_some("dlock needs /proc; mount it with 'mount -t proc proc /proc'")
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

/// What `/proc/PID/stat` says about a process.
#[derive(Debug)]
pub struct Stat {
    name: String,
    is_dead: bool,
    /// The id of the parent process.
    pub parent: i32,
    start: u64,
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
            parent: fields.get(1)?.parse().ok()?,
            start: fields.get(19)?.parse().ok()?,
        })
    }

    /// Returns when the process was started, in clock ticks since boot. Returns `None` for a zombie.
    pub(crate) fn start_if_alive(&self) -> Option<u64> {
        (!self.is_dead).then_some(self.start)
    }
}

impl ProcessIdentity {
    /// Returns the identity of this process, or `None` if `/proc` does not tell.
    #[must_use]
    pub fn own() -> Option<Self> {
        let pid = Pid::this().as_raw();
        Self::with_start(pid, Stat::read(pid)?.start)
    }

    fn with_start(pid: i32, start: u64) -> Option<Self> {
        let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
        let namespace = namespace.to_str()?.strip_prefix("pid:[")?.strip_suffix(']')?.parse().ok()?;
        let [a, b, c, d, ..] = boot_id()?;
        Some(Self { pid, start, namespace, boot: u32::from_be_bytes([a, b, c, d]) })
    }

    /// Returns the process id.
    #[must_use]
    pub const fn pid(&self) -> i32 {
        self.pid
    }

    /// Returns whether the process has ended. `None` if this process cannot know, because it is on another machine or in
    /// another pid namespace.
    #[must_use]
    pub fn has_ended(&self) -> Option<bool> {
        // The start time of this identity does not matter.
        let here = Self::with_start(self.pid, self.start)?;
        (here == *self).then(|| Stat::read(self.pid).is_none_or(|stat| stat.is_dead || stat.start != self.start))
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
#[cfg(feature = "http")]
pub(crate) fn spawn_helper(command: &mut std::process::Command) -> std::io::Result<std::process::Child> {
    let mut helpers = lock(&HELPERS);
    command.spawn().inspect(|child| helpers.push(child.id()))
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

/// A `dlock run` that waits for a command from which this process descends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnclosingRun {
    /// The process that holds the key.
    pub dlock: ProcessIdentity,
    /// The child of the guardian from which this process descends.
    command: i32,
    /// The first child of the guardian, which is the command, if the kernel lists children.
    first_child: Option<i32>,
    /// Whether the run has the option `--wait-for-background`.
    waits_for_background: bool,
    /// The outermost run inside this one that has that option, and so lasts as long as this process.
    waiting_run: Option<i32>,
}

impl EnclosingRun {
    /// Returns whether the run may end before this process, because it is a background job.
    ///
    /// A shell makes a background job ignore SIGINT. If the whole command ignores it, this cannot tell, and returns true.
    #[must_use]
    pub fn may_end_first(&self) -> bool {
        // An orphan gets the guardian as its parent, after the command.
        let is_orphan = self.first_child.is_some_and(|first| first != self.command);
        let ignores_interrupt = self.waiting_run.map_or_else(
            || sys::is_ignored(Signal::SIGINT),
            |pid| {
                let status = read_proc(&format!("{pid}/status"));
                status.is_none_or(|status| SignalMask::parse(&status, "SigIgn").contains(Signal::SIGINT))
            },
        );
        !self.waits_for_background && (is_orphan || ignores_interrupt)
    }
}

/// Returns whether a dlock process has the option `--wait-for-background`, which only the command line can give.
fn waits_for_background(dlock: i32) -> bool {
    let arguments = read_proc(&format!("{dlock}/cmdline")).unwrap_or_default();
    arguments.split('\0').take_while(|word| *word != "--").any(|word| word == "--wait-for-background")
}

/// Returns the runs around this process, innermost first.
///
/// It finds them without their environment, which `sudo` and `env -i` remove.
#[must_use]
pub fn enclosing_runs() -> Vec<EnclosingRun> {
    let (mut runs, mut waiting_run) = (Vec::new(), None);
    let (mut command, mut pid) = (Pid::this().as_raw(), getppid().as_raw());
    // A process that ends while it is read has no parent here, so there is no endless loop.
    while pid > 1
        && let Some(stat) = Stat::read(pid)
    {
        if stat.name.as_bytes() == GUARDIAN_NAME.to_bytes()
            && let Some(dlock) = Stat::read(stat.parent)
            && let Some(dlock) = ProcessIdentity::with_start(stat.parent, dlock.start)
        {
            let children = read_proc(&format!("{pid}/task/{pid}/children")).unwrap_or_default();
            let first_child = children.split_ascii_whitespace().next().and_then(|first| first.parse().ok());
            let waits_for_background = waits_for_background(stat.parent);
            runs.push(EnclosingRun { dlock, command, first_child, waits_for_background, waiting_run });
            waiting_run = waits_for_background.then_some(stat.parent).or(waiting_run);
        }
        (command, pid) = (pid, stat.parent);
    }
    runs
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
