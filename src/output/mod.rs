//! Prints messages, tables and live lines. Other modules print through this one. Only the file of `--report` may also be
//! stdout or stderr.
//!
//! Messages go to stderr, as `dlock: …` or as JSON. Only requested output goes to stdout.

mod journal;
mod keys;
pub mod live;
mod redact;
mod table;
mod terminal;
mod text;

use std::io::{self, Write as _};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use log::kv::Key;
use log::{LevelFilter, Metadata, Record};
use serde_json::json;

use crate::codes::MessageCode;
use crate::exit::ExitError;

pub use log::Level;

pub(crate) use self::journal::use_journal_priorities;
pub(crate) use self::keys::{ShownKey, fit_keys, shorten_keys};
pub use self::redact::{hide_arguments, redact, secrets};
pub(crate) use self::redact::{hide_command, without_secrets};
pub(crate) use self::table::Narrowing;
pub use self::table::{Column, Fit, Line, Table};
pub use self::terminal::{Stream, Terminal};
pub(crate) use self::text::{ELLIPSIS, cut_in_the_middle, is_misleading};
pub use self::text::{escape, escape_json, truncate, width, wrap};

struct StderrLogger;

static LOGGER: StderrLogger = StderrLogger;

/// Whether messages are printed as JSON.
static JSON: AtomicBool = AtomicBool::new(false);

/// The job that all messages of this process are about, if a loop of `dlock cron` has started it.
static JOB: OnceLock<String> = OnceLock::new();

/// The version of the JSON format. Existing field names never change.
const SCHEMA: u32 = 1;

/// The levels of messages that are printed, as set by `-q` and `-v`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verbosity {
    /// Errors only.
    Quiet,
    /// Errors and warnings.
    #[default]
    Normal,
    /// Errors, warnings and information about what dlock does.
    Verbose,
}

/// The format of messages on stderr.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Lines for users: `dlock: …`.
    #[default]
    Text,
    /// Lines for programs: one JSON object each. Live lines are not drawn.
    Json,
}

impl log::Log for StderrLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("dlock")
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) && record.level() <= Level::Info {
            let field = |name| record.key_values().get(Key::from_str(name)).and_then(|value| value.to_borrowed_str());
            print_line(record.level(), field("code").unwrap_or_default(), field("reason"), &record.args().to_string());
        }
    }

    fn flush(&self) {}
}

/// Sets up [`log`] so that its messages go to stderr.
pub fn open(verbosity: Verbosity, format: Format) {
    JSON.store(format == Format::Json, Ordering::Relaxed);
    let filter = match verbosity {
        Verbosity::Quiet => LevelFilter::Error,
        Verbosity::Normal => LevelFilter::Warn,
        Verbosity::Verbose => LevelFilter::Info,
    };
    if log::set_logger(&LOGGER).is_ok() {
        log::set_max_level(filter);
    }
}

/// Adds the key of a job to all further messages in JSON.
pub(crate) fn set_job(key: &str) {
    JOB.get_or_init(|| key.into());
}

/// Disables all further messages of [`log`], including errors.
pub fn mute() {
    log::set_max_level(LevelFilter::Off);
}

/// Writes `text` to stdout. Ignores that the reader has closed the pipe.
pub(crate) fn print(text: &str) -> Result<(), ExitError> {
    print_bytes(text.as_bytes())
}

/// Prints a long text without joining its parts.
pub(crate) fn print_parts(parts: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), ExitError> {
    const BUFFER: usize = 64 << 10;
    let mut text = String::new();
    for part in parts {
        text += part.as_ref();
        if text.len() >= BUFFER {
            print(&std::mem::take(&mut text))?;
        }
    }
    print(&text)
}

/// Does the same as [`print`] for a text that need not be UTF-8.
pub(crate) fn print_bytes(text: &[u8]) -> Result<(), ExitError> {
    match write_bytes(text) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result.map_err(|error| ExitError::os("cannot write to stdout", &error)),
    }
}

/// Writes `text` to stdout.
///
/// # Errors
/// If `text` cannot be written, also because the reader has closed the pipe.
pub fn write(text: &str) -> io::Result<()> {
    write_bytes(text.as_bytes())
}

fn write_bytes(text: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text).and_then(|()| out.flush())
}

/// Prints a message on stderr, even with `-q`.
pub(crate) fn print_always(level: Level, code: MessageCode, message: &str) {
    print_line(level, code.text(), None, message);
}

/// Prints a message like [`print_always`]. In JSON it has the `reason` for which a run is skipped.
pub(crate) fn print_line(level: Level, code: &str, reason: Option<&str>, message: &str) {
    let message = &redact(message);
    let line =
        if is_json() { json_line(level, code, reason, message) } else { format!("dlock: {}\n", escape(message)) };
    live::print_line(&[journal::prefix(level), &line].concat());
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

/// Asks a question on stderr and reads the answer from stdin. Returns whether it begins with `y`.
///
/// # Errors
/// If stdin or stderr fails.
pub fn confirm(question: &str) -> io::Result<bool> {
    if is_json() {
        print_always(Level::Info, MessageCode::Question, question);
    } else {
        write!(io::stderr(), "dlock: {} [y/N] ", escape(question))?;
    }
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer.trim_start().to_ascii_lowercase().starts_with('y'))
}
