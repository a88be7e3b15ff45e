//! Delays the probes after a refused login, because a server may lock an account after a few refusals.

use std::fs;
use std::time::Duration;

use super::jobs::Jobs;
use super::outage::Backoff;
use crate::config::settings::Settings;
use crate::model::HostTime;
use crate::os::user_file;

/// The first delay, and the longest one.
const DELAYS: [Duration; 2] = [Duration::from_secs(60), Duration::from_mins(32)];

/// The longest delay with `DLOCK_HOSTS`. After a repair, all hosts must be back before the first one misses the others.
const LONGEST_IN_GROUP: Duration = Duration::from_mins(16);

/// The delays since the store has last accepted the login. By default there is none.
#[derive(Default)]
pub(super) struct Login {
    /// The delay of all probes.
    pub(super) all: Backoff,
    /// The same delay if only idle polls were refused. It holds back no job that is due.
    pub(super) idle: Backoff,
    /// The text of `DLOCK_STORE_FILE` at the refusal.
    refused_text: Option<Vec<u8>>,
}

impl Login {
    pub(super) const fn was_refused(&self) -> bool {
        self.all.has_begun() || self.idle.has_begun()
    }

    /// Notes a refusal. `is_idle` tells that no job has needed the store.
    pub(super) fn refuse(&mut self, is_idle: bool, jobs: &Jobs, now: HostTime) {
        let backoff = if is_idle { &mut self.idle } else { &mut self.all };
        backoff.double(if jobs.hosts.is_some() { [DELAYS[0], LONGEST_IN_GROUP] } else { DELAYS }, now);
        self.refused_text = self.refused_text.take().or_else(|| text_of_url_file(&jobs.settings));
    }

    /// Returns whether `DLOCK_STORE_FILE` has got a new text since the first refusal.
    pub(super) fn has_new_text(&self, settings: &Settings) -> bool {
        let Some(refused) = &self.refused_text else { return false };
        text_of_url_file(settings).is_some_and(|text| text != *refused)
    }
}

/// Returns `None` if there is no such file, or if it cannot be read now. The next probe reports that.
fn text_of_url_file(settings: &Settings) -> Option<Vec<u8>> {
    // A pipe would block the loop.
    let path = settings.url_file().filter(|path| fs::metadata(path).is_ok_and(|metadata| metadata.is_file()))?;
    Some(user_file::read(path, 1).ok()?.bytes().to_vec())
}
