//! Notices that the crontab has changed, and loads it again. A file with an error leaves the jobs as they are.

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::file::{CrontabFile, SETTLING};
use super::jobs::{Job, Jobs};
use super::reader;
use crate::cli::args;
use crate::codes::MessageCode;
use crate::crontab::{Crontab, Remark, former};
use crate::job::programs;
use crate::os::clock::BootInstant;
use crate::output::{self, Level};
use crate::view::messages;

/// How often the loop reads the file.
const INTERVAL: Duration = Duration::from_secs(5);

/// How often the loop loads an unchanged file. The rules of its time zones may have changed.
const REFRESH: Duration = Duration::from_secs(3600);

/// The text of the file, or why it cannot be read.
type Text = Result<Vec<u8>, String>;

/// Reads a file again and again.
pub(super) struct Watch {
    /// The last text that has counted.
    known: Text,
    /// The last loaded text that had jobs, or else the first text.
    with_jobs: Vec<u8>,
    /// A text that has been read only once.
    candidate: Option<Text>,
    /// The warnings about the loaded text. They are not printed again.
    warnings: Vec<Remark>,
    next_read: BootInstant,
    next_refresh: BootInstant,
    /// Whether the user has asked for a reload.
    is_requested: bool,
    link: Option<ReleaseLink>,
}

/// The jobs of a file that was loaded again.
pub(super) struct Reloaded {
    pub(super) jobs: Jobs,
    /// Whether the user expects a message, because of an edit or a signal.
    pub(super) is_expected: bool,
}

/// Why the loop keeps its jobs after the file has changed.
pub(super) struct Refusal {
    /// The first error of the file.
    pub(super) why: String,
    pub(super) has_other_store: bool,
}

impl Watch {
    /// Begins to watch a `file` whose `text` was loaded with these `warnings`.
    pub(super) fn new(file: &CrontabFile, text: Vec<u8>, warnings: Vec<Remark>) -> Self {
        let now = BootInstant::now();
        Self {
            known: Ok(text.clone()),
            with_jobs: text,
            candidate: None,
            warnings,
            next_read: now.after(INTERVAL),
            next_refresh: now.after(REFRESH),
            is_requested: false,
            link: ReleaseLink::new(file.path()),
        }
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

    /// Reads the file if it is time for that. Returns the jobs that replace the `loaded` ones, or a new error.
    pub(super) fn poll(
        &mut self,
        file: &CrontabFile,
        global: &args::Global,
        loaded: &Jobs,
    ) -> Option<Result<Reloaded, Refusal>> {
        if BootInstant::now() < self.next_read {
            return None;
        }
        let result = self.read(file).and_then(|is_expected| match self.load(file, global, loaded) {
            Ok(jobs) => Some(Ok(Reloaded { jobs, is_expected })),
            Err(refusal) => is_expected.then_some(Err(refusal)),
        });
        // A new text may have mended the lines.
        if let (Some(link), None) = (&mut self.link, &self.candidate) {
            link.check(file.path(), if let Some(Ok(reloaded)) = &result { &reloaded.jobs } else { loaded });
        }
        result
    }

    /// Takes a text as known once two reads have found it. Returns `None` until then, and else whether it is news.
    fn read(&mut self, file: &CrontabFile) -> Option<bool> {
        let now = BootInstant::now();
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
        self.known = text;
        self.next_refresh = now.after(REFRESH);
        self.is_requested = false;
        Some(is_expected)
    }

    /// Returns the jobs in the known text, and prints its new warnings.
    fn load(&mut self, file: &CrontabFile, global: &args::Global, loaded: &Jobs) -> Result<Jobs, Refusal> {
        let text = self.known.as_ref().map_err(|why| Refusal { why: why.clone(), has_other_store: false })?;
        let mut crontab = Crontab::parse(text);
        if crontab.entries.is_empty() {
            // Other jobs in comments stop nothing: the file may be cut off after them.
            crontab.is_commented_out &= loaded.all.is_empty();
            crontab.is_commented_out |= former::has_one_of(text, &self.with_jobs);
        }
        let reading = reader::read(&crontab, global, Some(loaded));
        if let [first, rest @ ..] = &reading.errors[..] {
            let more =
                if rest.is_empty() { String::new() } else { format!(" ('--dry-run' lists {} more)", rest.len()) };
            return Err(Refusal { why: file.describe(first) + &more, has_other_store: reading.has_other_store });
        }
        // The numbers of lines change with each edit.
        let known: BTreeSet<_> = self.warnings.iter().map(|warning| &warning.message).collect();
        let new: Vec<Remark> = reading.warnings.iter().filter(|it| !known.contains(&it.message)).cloned().collect();
        file.report(&new, Level::Warn);
        self.warnings = reading.warnings;
        if !crontab.is_commented_out {
            self.with_jobs.clone_from(text);
        }
        Ok(reading.jobs)
    }
}

// Notices that a deploy has switched a link such as `current`, while the directory of the loop stays in the old release.

/// The real paths at the start of the loop.
pub(super) struct ReleaseLink {
    directory: PathBuf,
    first_crontab: PathBuf,
    /// The real path of the crontab at the last warning.
    last_crontab: PathBuf,
}

impl ReleaseLink {
    /// Returns `None` if the `crontab` or the directory has no path.
    pub(super) fn new(crontab: &Path) -> Option<Self> {
        let first_crontab = crontab.canonicalize().ok()?;
        Some(Self { directory: env::current_dir().ok()?, last_crontab: first_crontab.clone(), first_crontab })
    }

    /// Warns once for each new release if jobs still start in the first one.
    pub(super) fn check(&mut self, crontab: &Path, jobs: &Jobs) {
        let Ok(present) = crontab.canonicalize() else { return };
        let common = self.first_crontab.iter().zip(&present).take_while(|(old, new)| old == new).count();
        let old_release: PathBuf = self.first_crontab.iter().take(common + 1).collect();
        if present == self.last_crontab || !self.directory.starts_with(old_release) {
            return;
        }
        let stale: Vec<_> = jobs.all.iter().filter(|job| !leaves_directory(job)).map(|job| job.key.clone()).collect();
        if stale.is_empty() {
            return;
        }
        let message = format!(
            "the crontab is '{}' now, but the directory of dlock is still '{}', in the old release; restart dlock, or \
             begin the commands of these jobs with 'cd DIR &&': {}",
            present.display(),
            self.directory.display(),
            messages::names(&stale)
        );
        output::print_always(Level::Warn, MessageCode::OddDirectory, &message);
        self.last_crontab = present;
    }
}

fn leaves_directory(job: &Job) -> bool {
    programs::directories(&job.script()).any(|directory| directory.starts_with(['/', '~', '$']))
}
