//! Reads from `/proc` for which of its children a process waits.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal::{self, SIGCHLD, SIGINT, SIGQUIT};

use super::watched::WatchedProcess;
use crate::os::process::{Process, Stat};
use crate::os::sys::read_proc;

/// The shells that run one command after the other, and sleep in wait(2) or sigsuspend(2) meanwhile.
const SHELLS: [&str; 9] = ["ash", "bash", "busybox", "dash", "ksh", "ksh93", "mksh", "sh", "zsh"];

/// The descriptors from which a shell reads the output of `$(…)`. Those of `<(…)` are higher, or its stdin.
const SUBSTITUTION_DESCRIPTORS: Range<u8> = 3..10;

/// The children for which a process waits.
#[derive(Default)]
pub(super) struct Awaited {
    pub(super) children: Vec<WatchedProcess>,
    /// Whether the process is a shell that goes on only after their end, unless it gets a signal.
    pub(super) is_foreground: bool,
}

/// Returns the youngest child and the rest of its pipeline, if the process waits for them.
///
/// Returns `None` if the process runs, is stopped or hidden, or has ended.
pub(super) fn awaited_children(parent: WatchedProcess) -> Option<Awaited> {
    let children: Vec<_> = parent.children().collect();
    // A process that is ending has lost its children already, and does not sleep.
    let Some(&youngest) = children.last() else { return is_asleep(parent).then(Awaited::default) };
    let was_asleep = is_asleep(parent);
    // This is the function of the kernel in which the process sleeps, or 0.
    let place = read_proc(&format!("{}/wchan", parent.pid())).unwrap_or_else(|| "0".into());
    if !was_asleep || !is_asleep(parent) || !parent.children().eq(children.iter().copied()) {
        return None;
    }
    let sleeps_in = |names: &[&str]| names.iter().any(|name| place.contains(name));
    let is_foreground = if sleeps_in(&["do_wait", "wait4"]) {
        is_shell(parent)
    } else if sleeps_in(&["pipe", "poll", "select"]) && is_captured(youngest, parent) {
        is_shell(parent) && is_substitution(youngest, parent)
    } else if sleeps_in(&["sigsuspend"]) || place == "0" && is_shell(parent) {
        false
    } else {
        return Some(Awaited::default());
    };
    Some(Awaited { children: last_pipeline(&children), is_foreground })
}

/// Returns the last of these siblings, and the ones before it in its pipeline.
pub(super) fn last_pipeline(siblings: &[WatchedProcess]) -> Vec<WatchedProcess> {
    let mut older = siblings.to_vec();
    let mut pipeline = Vec::from_iter(older.pop());
    while let Some(input) = pipeline.last().and_then(|reader| pipe(*reader, 0))
        && let Some(writer) = older.pop_if(|writer| outputs(*writer).any(|output| output == input))
    {
        pipeline.push(writer);
    }
    pipeline
}

/// Returns whether the output of a child goes to its parent, and not to where that of the parent goes.
fn is_captured(child: WatchedProcess, parent: WatchedProcess) -> bool {
    // Node.js uses pairs of sockets in place of pipes.
    let is_channel = |name: &PathBuf| ["pipe:", "socket:"].iter().any(|kind| name.to_string_lossy().starts_with(kind));
    let outputs = |process| ["fd/1", "fd/2"].map(|name| link(process, name).filter(is_channel));
    outputs(child).iter().any(|output| output.is_some() && !outputs(parent).contains(output))
}

/// Returns whether a child writes the stdin of a shell, as in `while read …; done < <(…)`.
pub(super) fn feeds(child: WatchedProcess, shell: WatchedProcess) -> bool {
    pipe(child, 1).is_some_and(|output| Some(output) == pipe(shell, 0))
}

fn is_substitution(child: WatchedProcess, shell: WatchedProcess) -> bool {
    let outputs: Vec<_> = outputs(child).collect();
    SUBSTITUTION_DESCRIPTORS.filter_map(|descriptor| pipe(shell, descriptor)).any(|input| outputs.contains(&input))
}

/// Returns whether a process has the marks that a shell gives a job for `&`. It may have inherited them.
pub(super) fn has_marks_of_job(process: WatchedProcess) -> bool {
    // time(1) and system(3) ignore the same signals while they wait, but their children do not.
    link(process, "fd/0").as_deref() == Some(Path::new("/dev/null"))
        && ignores_terminal(process)
        && process.children().all(ignores_terminal)
}

/// Returns whether a child of a shell is a program of its own, and no subshell or other end of a redirection.
pub(super) fn is_plain_command(child: WatchedProcess, shell: WatchedProcess) -> bool {
    !is_fork(child, shell) && link(child, "fd/0") == link(shell, "fd/0") && !is_captured(child, shell)
}

/// Returns whether a child is a copy of its parent, or is just loading a program.
pub(super) fn is_fork(child: WatchedProcess, parent: WatchedProcess) -> bool {
    let arguments = |process: WatchedProcess| read_proc(&format!("{}/cmdline", process.pid())).unwrap_or_default();
    let own = arguments(child);
    own.is_empty() || own == arguments(parent)
}

pub(super) fn is_asleep(process: WatchedProcess) -> bool {
    Stat::read(process.pid().as_raw()).is_some_and(|stat| stat.is_asleep())
}

pub(super) fn ignores_terminal(process: WatchedProcess) -> bool {
    let ignored = Process::new(process.pid().as_raw()).signals("SigIgn");
    ignored.contains(SIGINT) && ignored.contains(SIGQUIT)
}

/// Returns whether a shell catches more signals than each shell does. bash does so for an `EXIT` trap, too.
pub(super) fn has_traps(shell: WatchedProcess) -> bool {
    let caught = Process::new(shell.pid().as_raw()).signals("SigCgt");
    Signal::iterator().any(|signal| caught.contains(signal) && ![SIGINT, SIGCHLD].contains(&signal))
}

pub(super) fn is_shell(process: WatchedProcess) -> bool {
    program_file(process).is_some_and(|name| SHELLS.contains(&&*name))
}

/// Returns the name of the file that a process runs, also if an upgrade has replaced it.
pub(super) fn program_file(process: WatchedProcess) -> Option<String> {
    Some(link(process, "exe")?.file_name()?.to_string_lossy().trim_end_matches(" (deleted)").to_owned())
}

/// Returns the pipes among the stdout and the stderr of a process.
fn outputs(process: WatchedProcess) -> impl Iterator<Item = PathBuf> {
    [1, 2].into_iter().filter_map(move |descriptor| pipe(process, descriptor))
}

/// Returns the name of the pipe that a process has as this descriptor, if it is one.
fn pipe(process: WatchedProcess, descriptor: u8) -> Option<PathBuf> {
    link(process, &format!("fd/{descriptor}")).filter(|name| name.to_string_lossy().starts_with("pipe:"))
}

fn link(process: WatchedProcess, name: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{}/{name}", process.pid())).ok()
}
