//! Finds mistakes in the configuration that may make two jobs lock in different places.

use crate::codes::FindingId;
use crate::config::settings::Settings;
use crate::config::{self, Origin};
use crate::store::diagnosis::Finding;

/// The consequence of locks in different places.
const BOTH_RUN: &str = "jobs that use different stores do not lock each other out, and may run at the same time";

/// Checks the files and variables that determine the store.
pub(crate) fn findings(settings: &Settings) -> Vec<Finding> {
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
