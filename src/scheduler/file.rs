//! Reads the crontab, and prints messages about its lines.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::codes::{MessageCode, log_warn};
use crate::config::Overrides;
use crate::crontab::Remark;
use crate::exit::{Code, ExitError};
use crate::os::user_file::{self, Contents};
use crate::os::{clock, sys};
use crate::output::{self, Level};

const MAX_MIB: usize = 1;

/// The mode bits that let all users read and write a file.
const OTHERS_READ: u32 = 0o004;
const OTHERS_WRITE: u32 = 0o002;

/// The most errors or warnings that are printed.
const MAX_REMARKS: usize = 1000;

/// How many further lines a message names.
const MAX_LINES: usize = 10;

/// For how long a text must stay the same, so that a half-written file does not count.
pub(super) const SETTLING: Duration = Duration::from_secs(1);

/// The file that the user has named.
pub(crate) struct CrontabFile(PathBuf);

impl CrontabFile {
    pub(crate) fn new(name: &OsStr) -> Result<Self, ExitError> {
        if name.to_string_lossy().contains("://") {
            return Err(ExitError::usage("the crontab must be a file, not a URL; use --store to name a store"));
        }
        Ok(Self(if name == "-" { "/dev/stdin".into() } else { name.into() }))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the text of a file whose commands are not run.
    pub(super) fn read_any(&self) -> Result<Vec<u8>, ExitError> {
        Ok(text_of(&self.contents()?))
    }

    /// Returns the text, unless any user could have written it.
    pub(super) fn read(&self) -> Result<Vec<u8>, ExitError> {
        let contents = self.contents()?;
        if contents.metadata().is_file() && contents.metadata().mode() & OTHERS_WRITE != 0 {
            let path = self.0.display();
            let message =
                format!("all users may write the crontab '{path}', and so run commands; run chmod o-w '{path}'");
            return Err(ExitError::new(Code::Config, message));
        }
        Ok(text_of(&contents))
    }

    /// Does the same as [`Self::read`], but first waits a moment if the file has only just been written.
    pub(super) fn read_settled(&self) -> Result<Vec<u8>, ExitError> {
        let age = || fs::metadata(&self.0).ok().filter(fs::Metadata::is_file)?.modified().ok()?.elapsed().ok();
        let mut text = self.read()?;
        while age().is_some_and(|age| age < SETTLING) {
            clock::sleep(SETTLING);
            let earlier = std::mem::replace(&mut text, self.read()?);
            if earlier == text {
                break;
            }
        }
        Ok(text)
    }

    fn contents(&self) -> Result<Contents, ExitError> {
        user_file::read(&self.0, MAX_MIB).map_err(|error| {
            let message = format!("cannot read the crontab '{}': {}", self.0.display(), sys::words(&error));
            ExitError::new(Code::Config, message)
        })
    }

    /// Warns if all users can read a password among the `variables` of the file.
    pub(super) fn warn_of_readers(&self, variables: &Overrides) {
        let is_open = |metadata: fs::Metadata| metadata.is_file() && metadata.mode() & OTHERS_READ != 0;
        if variables.has_password() && fs::metadata(&self.0).is_ok_and(is_open) {
            let path = self.0.display();
            log_warn!(
                ReadableSecret,
                "all users can read the password in '{path}'; run chmod o-r '{path}', or use DLOCK_STORE_FILE"
            );
        }
    }

    /// Returns whether the path names a pipe or a device, which has its text only once.
    pub(super) fn is_stream(&self) -> bool {
        fs::metadata(&self.0).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
    }

    /// Returns a message with its place. The line 0 stands for the whole file.
    pub(super) fn describe(&self, Remark { line, message, further_lines }: &Remark) -> String {
        let place = if *line == 0 { String::new() } else { format!(":{line}") };
        let numbers = further_lines.iter().take(MAX_LINES).map(usize::to_string).collect::<Vec<_>>().join(", ");
        let others = match further_lines.len() {
            0 => String::new(),
            1 => format!(" (also in line {numbers})"),
            2..=MAX_LINES => format!(" (also in lines {numbers})"),
            _ => format!(" (also in lines {numbers}, …)"),
        };
        format!("{}{place}: {message}{others}", self.0.display())
    }

    /// Prints errors or warnings, even with `-q`.
    pub(super) fn report(&self, remarks: &[Remark], level: Level) {
        let code = if level == Level::Error { MessageCode::Config } else { MessageCode::OddLine };
        let rest = remarks.len().saturating_sub(MAX_REMARKS);
        let rest = (rest > 0).then(|| Remark::new(0, format!("{rest} more such messages are left out")));
        for remark in remarks.iter().take(MAX_REMARKS).chain(&rest) {
            output::print_always(level, code, &self.describe(remark));
        }
    }
}

/// Returns the bytes of a file. Only UTF-16 is converted.
fn text_of(contents: &Contents) -> Vec<u8> {
    match contents.bytes() {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => contents.unmarked(),
        bytes => bytes.to_vec(),
    }
}
