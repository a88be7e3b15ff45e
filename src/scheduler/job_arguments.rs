//! Passes the arguments of a job's `dlock run` to its process. A list of processes shows only a label in their place.
//!
//! A script may count its own copies with `pgrep -f`, so the label has no word of the command.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use nix::sys::memfd::{MFdFlags, memfd_create};

use super::job_options::Purpose;
use super::jobs::Job;
use crate::cli::args;
use crate::os::channel;

/// The variable that tells a run that a loop has started it.
pub(super) const MARKER: &str = "DLOCK_CRON_CHANNEL";

/// The fewest bytes that a script would search for.
const SHORTEST_WORD: usize = 3;

/// Sends the arguments as the first message of a `channel`. Returns the command of the process that reads them from its stdin.
pub(super) fn send(channel: &OwnedFd, job: &Job, global: &args::Global) -> io::Result<Command> {
    let arguments = job.arguments(Purpose::Loop(global));
    // A command may be too long for a message.
    let mut file = File::from(memfd_create(c"arguments", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(arguments.join(OsStr::new("\0")).as_bytes())?;
    file.rewind()?;
    channel::send(channel, &(), &[file.into()])?;
    // An upgrade may have replaced the file of the program. This path still has the version that knows the messages.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("dlock").args(["run", shown_name(job)]).env(MARKER, "0");
    let is_shown = |word: &&OsString| word.as_bytes().starts_with(b"--schedule=");
    command.args(arguments.iter().take_while(|word| *word != "--").filter(is_shown));
    Ok(command)
}

/// Returns the name of a job, or a dash if a search for a word of its command could find that name.
fn shown_name(job: &Job) -> &str {
    let [name, script] = [job.key.as_str().into(), job.script()].map(|text| text.to_lowercase());
    let has_word_of = |text: &str, other: &str| {
        other.split(|c: char| !c.is_alphanumeric()).any(|word| word.len() >= SHORTEST_WORD && text.contains(word))
    };
    if has_word_of(&name, &script) || has_word_of(&script, &name) { "-" } else { job.key.as_str() }
}

/// Returns whether a loop has started this process for a job.
pub(crate) fn is_job_of_loop() -> bool {
    env::var_os(MARKER).is_some()
}

/// Returns the command line that the loop has sent.
pub(crate) fn receive_arguments() -> io::Result<Vec<OsString>> {
    let ((), mut files) = channel::receive(&io::stdin().as_fd().try_clone_to_owned()?)?.unwrap_or_default();
    let mut text = b"dlock\0".to_vec();
    File::from(files.pop().ok_or(io::ErrorKind::UnexpectedEof)?).read_to_end(&mut text)?;
    Ok(text.split(|byte| *byte == 0).map(|word| OsStr::from_bytes(word).into()).collect())
}
