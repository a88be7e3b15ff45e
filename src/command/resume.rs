//! `dlock resume`: ends pauses before their time.
//!
//! The list of pauses comes first, then the keys. So a client that pauses a new key meanwhile finds that the pause is over.
//! The keys are searched even if the list no longer has the pause, so that the command can be repeated after an error.

use super::view::messages;
use super::view::paused_keys::{all, change_all, patterns, select};
use crate::cli;
use crate::config::{self, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::holder::pauses;
use crate::message_code::{MessageCode, log_warn};
use crate::model::{Fence, Key, LeaseId, OwnerInfo, Pause, Record, matches};
use crate::store::{OpenMode, Store, StoreError};

/// The exit status if nothing was paused.
const NOT_PAUSED: ExitStatus = ExitStatus::Code(1);

/// Ends the pauses with these patterns. A single key can be taken out of a pause, too.
pub(super) fn resume(resume: cli::Resume, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let by = config::operator(resume.note);
    let names = patterns(&resume.keys)?;
    let store = super::open(settings, OpenMode::Look)?;
    let listed = super::retry(settings, &*store, || pauses::list(&*store))?;
    let others: Vec<&Pause> = listed.iter().filter(|pause| !names.contains(&pause.pattern)).collect();
    let (mut status, mut result) = (ExitStatus::OK, Ok(()));
    for name in &names {
        let name = Key::parse(name).map_err(ExitError::usage)?;
        match end(settings, &*store, &name, &listed, &by) {
            Ok(Some(keys)) => report_end(&name, &keys, &others),
            Ok(None) => {
                let others =
                    if others.is_empty() { String::new() } else { format!("; these are paused: {}", quoted(&others)) };
                log_warn!(NotPaused, "'{name}' is not paused{others}");
                status = NOT_PAUSED;
            }
            // The other names may not depend on the part of the store that has failed.
            Err(error) => result = result.and(Err(error)),
        }
    }
    result?;
    Ok(status)
}

/// Ends the pause with this name, and all pauses of the key with this name.
///
/// Returns the keys that the name describes, or `None` if there was no such pause.
fn end(
    settings: &Settings,
    store: &dyn Store,
    name: &Key,
    listed: &[Pause],
    by: &OwnerInfo,
) -> Result<Option<Vec<Key>>, StoreError> {
    let named: Vec<LeaseId> =
        listed.iter().filter(|pause| pause.pattern == name.as_str()).map(|pause| pause.lease).collect();
    let revoke = |key: &Key, leases: &[LeaseId]| match leases {
        [] => Ok(()),
        leases => store.revoke(key, leases, true, by).map(drop),
    };
    let unlisted = super::retry(settings, store, || revoke(&Key::pauses(), &named));
    if !is_pattern(name) {
        // A key that no run has used yet needs a record that says which pauses it was taken out of.
        super::retry(settings, store, || pauses::apply(store, name, None))?;
    }
    let (keys, seen) = super::retry(settings, store, || select(store, name.as_str()))?;
    let records = super::retry(settings, store, || store.inspect_all(&keys))?;
    let found = |key: &Key| {
        let record = keys.binary_search(key).ok().and_then(|at| records.get(at)?.as_ref().ok()?.as_ref());
        record.map(|record| pauses_to_end(record, name)).unwrap_or_default()
    };
    let ended = change_all(settings, store, &keys, |key| revoke(key, &[&named[..], &found(key)].concat()));
    let read = all(records.iter().map(|record| record.as_ref().map(drop).map_err(Clone::clone)));
    seen.and(unlisted).and(ended).and(read)?;
    let was_paused = !named.is_empty() || keys.iter().any(|key| !found(key).is_empty());
    Ok(was_paused.then_some(keys))
}

/// Returns the pauses of a record that `dlock resume NAME` ends.
fn pauses_to_end(record: &Record, name: &Key) -> Vec<LeaseId> {
    // The name of a key may contain a '*', but then a run has held it.
    let is_named = record.key == *name && (!is_pattern(name) || record.fence != Fence::default());
    let ending = record.pauses().filter(|pause| is_named || pause.pause.as_deref() == Some(name.as_str()));
    ending.map(|pause| pause.lease).collect()
}

fn is_pattern(name: &Key) -> bool {
    name.as_str().contains('*')
}

/// Tells the user that a pause has ended. Warns if `others` still include some of its `keys`.
fn report_end(name: &Key, keys: &[Key], others: &[&Pause]) {
    let overlaps =
        |pause: &&Pause| is_pattern(name) && keys.iter().chain([name]).any(|key| matches(&pause.pattern, key));
    match &others.iter().copied().filter(overlaps).collect::<Vec<_>>()[..] {
        [] => messages::report(MessageCode::Resumed, &format!("'{name}' is no longer paused")),
        others => log_warn!(Resumed, "the pause of '{name}' has ended, but these go on: {}", quoted(others)),
    }
}

fn quoted(pauses: &[&Pause]) -> String {
    let mut names: Vec<String> = pauses.iter().map(|pause| format!("'{}'", pause.pattern)).collect();
    names.dedup();
    names.join(", ")
}
