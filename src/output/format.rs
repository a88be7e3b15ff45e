//! The forms of a message on stderr: text or JSON, with a priority for the journal of systemd.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, io};

use log::Level;
use nix::sys::stat::fstat;
use serde_json::json;

use super::text::escape_json;

/// Whether messages are printed as JSON.
static JSON: AtomicBool = AtomicBool::new(false);

/// The job that all messages of this process are about, if a loop of `dlock cron` has started it.
static JOB: OnceLock<String> = OnceLock::new();

/// The version of the JSON format. Existing field names never change.
const SCHEMA: u32 = 1;

/// The format of messages on stderr.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    /// Lines for users: `dlock: …`.
    #[default]
    Text,
    /// Lines for programs: one JSON object each. Live lines are not drawn.
    Json,
}

pub(super) fn set_format(format: Format) {
    JSON.store(format == Format::Json, Ordering::Relaxed);
}

/// Adds the key of a job to all further messages in JSON.
pub(crate) fn set_job(key: &str) {
    JOB.get_or_init(|| key.into());
}

pub(crate) fn is_json() -> bool {
    JSON.load(Ordering::Relaxed)
}

/// Returns a message as a line of JSON.
pub(crate) fn json_line(level: Level, code: &str, reason: Option<&str>, message: &str) -> String {
    // RFC 3339 has no years after 9999.
    let latest = Duration::from_secs(253_402_300_799);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().min(latest);
    let time = humantime::format_rfc3339_millis(UNIX_EPOCH + now).to_string();
    let level = level.as_str().to_lowercase();
    let mut object = json!({ "schema": SCHEMA, "time": time, "level": level, "code": code, "message": message });
    if let Some(key) = JOB.get() {
        object["key"] = key.as_str().into();
    }
    if let Some(reason) = reason {
        object["reason"] = reason.into();
    }
    escape_json(&object.to_string()) + "\n"
}

// Gives errors and warnings their priority in the journal of systemd. `sd-daemon(3)` describes the prefixes.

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
