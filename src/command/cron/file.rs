//! Reads the crontab, and notices when it has changed.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::clock::{self, BootInstant};
use crate::codes::MessageCode;
use crate::crontab::Remark;
use crate::exit::{Code, ExitError};
use crate::output::{self, Level};
use crate::sys;
use crate::user_file::{self, Contents};

const MAX_MIB: usize = 1;

/// The mode bit that lets all users write a file.
const OTHERS_WRITE: u32 = 0o002;

/// The most errors or warnings that are printed.
const MAX_REMARKS: usize = 1000;

/// How often the loop reads the file.
const INTERVAL: Duration = Duration::from_secs(5);

/// For how long a text must stay the same, so that a half-written file does not count.
const SETTLING: Duration = Duration::from_secs(1);

/// How often the loop loads an unchanged file. The rules of its time zones may have changed.
const REFRESH: Duration = Duration::from_secs(3600);

/// The file that the user has named.
pub(super) struct CrontabFile(PathBuf);

/// Reads a file again and again.
pub(super) struct Watch {
    /// The last text that has counted, or why the file could not be read.
    known: Result<Vec<u8>, String>,
    /// A text that has been read only once.
    candidate: Option<Result<Vec<u8>, String>>,
    next_read: BootInstant,
    next_refresh: BootInstant,
    /// Whether the user has asked for a reload.
    is_requested: bool,
}

/// A text that the loop has to load.
pub(super) struct Change {
    pub(super) text: Result<Vec<u8>, String>,
    /// Whether the user expects a message, because of an edit or a signal.
    pub(super) is_expected: bool,
}

impl CrontabFile {
    pub(super) fn new(name: &OsStr) -> Result<Self, ExitError> {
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

    /// Returns whether the path names a pipe or a device, which has its text only once.
    pub(super) fn is_stream(&self) -> bool {
        fs::metadata(&self.0).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
    }

    /// Returns a message with its place. The line 0 stands for the whole file.
    pub(super) fn describe(&self, remark: &Remark) -> String {
        match remark.line {
            0 => format!("{}: {}", self.0.display(), remark.message),
            line => format!("{}:{line}: {}", self.0.display(), remark.message),
        }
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

impl Watch {
    /// Begins to watch a file whose `text` is loaded.
    pub(super) fn new(text: Vec<u8>) -> Self {
        let now = BootInstant::now();
        let (next_read, next_refresh) = (now.after(INTERVAL), now.after(REFRESH));
        Self { known: Ok(text), candidate: None, next_read, next_refresh, is_requested: false }
    }

    /// Makes the file count as changed, and reads it at once.
    pub(super) fn request(&mut self) {
        self.is_requested = true;
        if self.candidate.is_none() {
            self.next_read = BootInstant::now();
        }
    }

    pub(super) const fn next_read(&self) -> BootInstant {
        self.next_read
    }

    /// Reads the file if it is time for that. Returns a text that two reads have found.
    pub(super) fn poll(&mut self, file: &CrontabFile) -> Option<Change> {
        let now = BootInstant::now();
        if now < self.next_read {
            return None;
        }
        self.next_read = now.after(INTERVAL);
        let text = if file.is_stream() { self.known.clone() } else { file.read().map_err(|it| it.error.to_string()) };
        let is_expected = self.is_requested || text != self.known;
        let candidate = self.candidate.take();
        if !is_expected && now < self.next_refresh {
            return None;
        }
        if candidate.as_ref() != Some(&text) {
            self.candidate = Some(text);
            self.next_read = BootInstant::now().after(SETTLING);
            return None;
        }
        self.known.clone_from(&text);
        self.next_refresh = now.after(REFRESH);
        self.is_requested = false;
        Some(Change { text, is_expected })
    }
}
