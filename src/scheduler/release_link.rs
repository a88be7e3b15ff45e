//! Notices that a deploy has switched a link such as `current`, while the directory of the loop stays in the old release.

use std::env;
use std::path::{Path, PathBuf};

use super::jobs::{Job, Jobs};
use crate::codes::MessageCode;
use crate::job::programs;
use crate::output::{self, Level};
use crate::view::messages;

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
