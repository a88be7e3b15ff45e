//! Gives errors and warnings their priority in the journal of systemd. `sd-daemon(3)` describes the prefixes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, io};

use log::Level;
use nix::sys::stat::fstat;

static HAS_PRIORITIES: AtomicBool = AtomicBool::new(false);

/// Makes the further messages of this process, and of its forks, have priorities if stderr is the journal.
pub(crate) fn use_journal_priorities() {
    HAS_PRIORITIES.store(true, Ordering::Relaxed);
}

/// Returns the text that stands before a message on stderr.
pub(super) fn prefix(level: Level) -> &'static str {
    match level {
        Level::Error if is_wanted() => "<3>",
        Level::Warn if is_wanted() => "<4>",
        _ => "",
    }
}

fn is_wanted() -> bool {
    if !HAS_PRIORITIES.load(Ordering::Relaxed) {
        return false;
    }
    // A process inherits the variable even if its stderr is redirected.
    let (Ok(journal), Ok(stderr)) = (env::var("JOURNAL_STREAM"), fstat(io::stderr())) else { return false };
    journal == format!("{}:{}", stderr.st_dev, stderr.st_ino)
}
