//! Prints messages, tables and live lines. Other modules print through this one. Only the file of `--report` may also be
//! stdout or stderr.
//!
//! Messages go to stderr, as `dlock: …` or as JSON. Only requested output goes to stdout.

mod format;
pub(crate) mod live;
mod redact;
mod table;
mod terminal;
mod text;

use std::io::{self, Write as _};

use log::kv::Key;
use log::{LevelFilter, Metadata, Record};

use crate::codes::MessageCode;
use crate::exit::ExitError;
pub(crate) use log::Level;

pub(crate) use self::format::{Format, is_json, json_line, set_job, use_journal_priorities};
pub(crate) use self::redact::{hide_arguments, hide_command, redact, secrets, without_secrets};
pub(crate) use self::table::{Column, Line, Narrowing, ShownKey, Table, fit_keys, shorten_keys};
pub(crate) use self::terminal::{Stream, Terminal};
pub(crate) use self::text::{ELLIPSIS, cut_in_the_middle, escape, escape_json, is_misleading, truncate, width, wrap};

struct StderrLogger;

static LOGGER: StderrLogger = StderrLogger;

/// The levels of messages that are printed, as set by `-q` and `-v`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Verbosity {
    /// Errors only.
    Quiet,
    /// Errors and warnings.
    #[default]
    Normal,
    /// Errors, warnings and information about what dlock does.
    Verbose,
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
pub(crate) fn open(verbosity: Verbosity, format: Format) {
    format::set_format(format);
    let filter = match verbosity {
        Verbosity::Quiet => LevelFilter::Error,
        Verbosity::Normal => LevelFilter::Warn,
        Verbosity::Verbose => LevelFilter::Info,
    };
    if log::set_logger(&LOGGER).is_ok() {
        log::set_max_level(filter);
    }
}

/// Disables all further messages of [`log`], including errors.
pub(crate) fn mute() {
    log::set_max_level(LevelFilter::Off);
}

/// Writes `text` to stdout. Ignores that the reader has closed the pipe.
pub(crate) fn print(text: &str) -> Result<(), ExitError> {
    print_bytes(text.as_bytes())
}

/// Prints a report as indented JSON.
pub(crate) fn print_json(report: &serde_json::Value) -> Result<(), ExitError> {
    print(&format!("{}\n", escape_json(&format!("{report:#}"))))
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
pub(crate) fn write(text: &str) -> io::Result<()> {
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
    live::print_line(&[format::prefix(level), &line].concat());
}

/// Asks a question on stderr and reads the answer from stdin. Returns whether it begins with `y`.
pub(crate) fn confirm(question: &str) -> Result<bool, ExitError> {
    ask(question).map_err(|error| ExitError::os("cannot ask for confirmation", &error))
}

fn ask(question: &str) -> io::Result<bool> {
    if is_json() {
        print_always(Level::Info, MessageCode::Question, question);
    } else {
        write!(io::stderr(), "dlock: {} [y/N] ", escape(question))?;
    }
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer.trim_start().to_ascii_lowercase().starts_with('y'))
}

/// Logs the work of `dlock cron`, unless the user gave `-q`.
pub(crate) fn tell(code: MessageCode, message: &str) {
    if log::log_enabled!(Level::Warn) {
        print_always(Level::Info, code, message);
    }
}
