//! The findings of `dlock doctor` that are not about the server: mistakes in the configuration, and old keys. Also which findings the
//! user accepts.

use crate::cli::args;
use crate::codes::{FindingId, StableIds as _, log_warn};
use crate::command::prune::Rule;
use crate::config::settings::Settings;
use crate::config::{self, MAX_PERIOD, Origin};
use crate::model::Key;
use crate::store::diagnosis::{Finding, Severity};
use crate::store::{Scope, Store, StoreError};
use crate::view::scan::{Reader, Scan};

/// The consequence of locks in different places.
const BOTH_RUN: &str = "jobs that use different stores do not lock each other out, and may run at the same time";

/// Checks the files and variables that determine the store.
pub(super) fn of_configuration(settings: &Settings) -> Vec<Finding> {
    unused_stores(settings).into_iter().chain(overlooked(settings)).chain(custom_state_home(settings)).collect()
}

/// Returns a finding if the config file defines stores, but chooses none of them.
fn unused_stores(settings: &Settings) -> Option<Finding> {
    let (name, path) = (settings.unused_stores.first()?, settings.config.as_ref()?.value.display());
    Some(Finding::note(
        FindingId::HiddenStore,
        format!("'{path}' has [stores.{name}] but no 'store =', so dlock locks on this machine only"),
        BOTH_RUN,
        format!("write store = \"{name}\" in the first line of the file, or give each job '-S {name}'"),
    ))
}

/// Returns a finding about files that the user may mistake for the config file.
fn overlooked(settings: &Settings) -> Option<Finding> {
    let files = config::overlooked_files(settings);
    let names: Vec<String> = files.iter().map(|file| format!("'{}'", file.display())).collect();
    let (verb, be) = if names.len() == 1 { ("exists", "is") } else { ("exist", "are") };
    // If the user named a store or a config file, these files do not matter.
    let is_named = settings.config.as_ref().is_some_and(|config| config.from != Origin::Default);
    let new_finding =
        if settings.store.from == Origin::Default && !is_named { Finding::warning } else { Finding::note };
    (!names.is_empty()).then(|| {
        new_finding(
            FindingId::UnreadConfig,
            format!("{} {verb} and {be} not read", names.join(", ")),
            "a store that is named there is not used",
            "rename it to '~/.config/dlock/config.toml' or '/etc/dlock.toml', or name it with --config",
        )
    })
}

/// Returns a finding if other environments of the same user have another default directory.
fn custom_state_home(settings: &Settings) -> Option<Finding> {
    (settings.default_by == Some(config::STATE_HOME)).then_some(())?;
    let usual_directory =
        config::home_directory().filter(|usual| Some(usual.as_path()) != settings.store.value.directory());
    usual_directory.map(|usual_directory| {
        Finding::note(
            FindingId::StateHome,
            format!(
                "XDG_STATE_HOME sets the lock directory to '{}'; without it, as in cron, dlock uses '{}'",
                settings.store.value,
                usual_directory.display()
            ),
            BOTH_RUN,
            "name the directory in the config file, or set DLOCK_STORE or XDG_STATE_HOME in the crontab, too",
        )
    })
}

// Finds out whether a store has so many old keys that they slow down its lists.

/// The number of old keys that needs no note.
const MAX_OLD_KEYS: usize = 10_000;

/// Returns a note if there are too many old keys. Reads records only while the answer is open.
pub(super) fn of_old_keys(store: &dyn Store) -> Result<Option<Finding>, StoreError> {
    let rule = Rule { unused_for: MAX_PERIOD, deletes_build_numbers: true, deletes_successes: false };
    let is_wanted = |key: &Key| !key.is_hidden() && *key != Key::pauses();
    let mut scan = Scan::new(Reader::without_retry(store), Scope::All, &is_wanted);
    let mut old = 0;
    while old <= MAX_OLD_KEYS {
        if scan.keys_left().is_some_and(|left| old + left <= MAX_OLD_KEYS) {
            return Ok(None);
        }
        let batch = scan.next_batch()?.unwrap_or_default();
        let records = batch.iter().flat_map(|(_, record)| record).flatten();
        old += records.filter(|record| rule.reason_to_spare(record, store.now()).is_none()).count();
    }
    let advice = match store.admin().check_deletion(None) {
        Ok(_) => {
            "see \"dlock prune '*' --unused-for 30d --dry-run\", and let a job run 'dlock prune' each week; keys with a build \
             number need --build-numbers"
        }
        Err(_) => "'dlock prune' cannot delete them in this store; a key expires 30 days after 'dlock forget'",
    };
    Ok(Some(Finding::note(
        FindingId::OldKeys,
        "the store has more than 10,000 keys that no run has asked for in 30 days",
        "each of them takes space, slows down all lists, and has a row in 'dlock jobs' and series in 'dlock metrics'",
        advice,
    )))
}

// Determines which findings of `dlock doctor` the user accepts.

/// The ids of the findings that the user accepts.
pub(super) struct AcceptedFindings(Vec<FindingId>);

impl AcceptedFindings {
    /// Reads the ids from the flags and the config file. Warns about unknown ids, which another version may know.
    pub(super) fn read(doctor: &args::Doctor, settings: &Settings) -> Self {
        let flags = doctor.accept.iter().map(|id| (id.as_str(), "--accept"));
        let all = flags.chain(settings.accept.iter().map(|(id, source)| (id.as_str(), source.as_str())));
        let parse = |(text, source): (&str, &str)| {
            let id = FindingId::ALL.iter().find(|id| id.text() == text.trim()).copied();
            if id.is_none() {
                // Text that is not an id may be a secret in the wrong place.
                let is_id = !text.is_empty() && text.chars().all(|c| c.is_ascii_lowercase() || c == '-');
                let shown = if is_id { format!("no finding '{text}'") } else { "no such finding".into() };
                let nearest = config::nearest(text, FindingId::ALL.iter().map(|id| id.text())).filter(|_| is_id);
                let hint = nearest.map_or_default(|id| format!("; did you mean '{id}'?"));
                log_warn!(UnknownFinding, "{source}: this dlock knows {shown}{hint}");
            }
            id
        };
        Self(all.filter_map(parse).collect())
    }

    /// Returns whether the user accepts a finding.
    ///
    /// An error cannot be accepted, because no lock can be taken while it lasts.
    pub(super) fn has(&self, finding: &Finding) -> bool {
        finding.severity != Severity::Error && self.0.contains(&finding.id)
    }

    /// Warns if the user tries to accept an error.
    pub(super) fn warn_of(&self, error: &Finding) {
        if self.0.contains(&error.id) {
            log_warn!(NotAcceptable, "'{}' is an error, which cannot be accepted: no lock can be acquired", error.id);
        }
    }
}
