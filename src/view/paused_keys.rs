//! Finds the keys that a pause includes, and changes many of them at once.

use super::lost_times::Concern;
use super::many_keys::change_each;
use super::scan::{Reader, Scan};
use crate::config::settings::Settings;
use crate::model::{Key, LeaseId, Record, matches};
use crate::store::{Inspected, Scope, Store, StoreError};

/// The keys of a pause.
pub(crate) struct Selected {
    pub(crate) keys: Vec<(Key, Result<KeyState, StoreError>)>,
    /// The error of a part of the store that did not answer, whose keys are missing.
    unseen: Option<StoreError>,
}

/// What a record tells of its pauses.
pub(crate) struct KeyState {
    /// See [`Record::may_miss_pauses`].
    pub(crate) may_miss_pauses: bool,
    pub(crate) was_held: bool,
    pub(crate) concern: Option<Concern>,
    /// The ids and the patterns of the pauses.
    pub(crate) pauses: Vec<(LeaseId, String)>,
}

impl Selected {
    /// Returns whether one of the keys may have been held, or is needed by a job.
    pub(crate) fn has_used_key(&self) -> bool {
        let is_unused = |state: &KeyState| !state.was_held && state.concern.is_none();
        self.unseen.is_some() || !self.keys.iter().all(|(_, state)| state.as_ref().is_ok_and(is_unused))
    }
}

/// Reads the keys with a record that the pattern describes. A pattern without `*` is always a key itself.
///
/// # Errors
/// [`StoreError`] if no part of the store answers.
pub(crate) fn select(reader: Reader, pattern: &str) -> Result<Selected, StoreError> {
    if let Some(key) = Key::parse(pattern).ok().filter(|_| !pattern.contains('*')) {
        let records = reader.retry(|| reader.store.inspect_all(std::slice::from_ref(&key)))?;
        return Ok(Selected { keys: [key].into_iter().zip(records).map(state_of).collect(), unseen: None });
    }
    let is_wanted = |key: &Key| matches(pattern, key) && *key != Key::pauses() && !key.is_hidden();
    let (mut scan, mut keys) = (Scan::new(reader, Scope::All, &is_wanted), Vec::new());
    while let Some(batch) = scan.next_batch()? {
        keys.extend(batch.into_iter().map(state_of));
    }
    Ok(Selected { keys, unseen: scan.unseen.take() })
}

fn state_of((key, read): (Key, Inspected)) -> (Key, Result<KeyState, StoreError>) {
    let state = read.map(|record| {
        let record = record.unwrap_or_else(|| Record::new(key.clone()));
        let pauses = record.holders.iter().filter_map(|holder| Some((holder.lease, holder.pause.clone()?))).collect();
        KeyState {
            may_miss_pauses: record.may_miss_pauses(),
            was_held: !record.fence.is_none(),
            concern: Concern::of(&record),
            pauses,
        }
    });
    (key, state)
}

/// Changes all keys of a pause; see [`change_each`]. `change` gets the state as it was read, or `None` if that has failed.
///
/// # Errors
/// The first [`StoreError`], also if keys are missing from the list.
pub(crate) fn change_all(
    settings: &Settings,
    store: &dyn Store,
    selected: &Selected,
    change: impl Fn(&Key, Option<&KeyState>) -> Result<(), StoreError> + Sync,
) -> Result<(), StoreError> {
    let results = change_each(settings, store, &selected.keys, &|key, state| change(key, state.as_ref().ok()));
    all(selected.unseen.clone().map(Err).into_iter().chain(results))
}

/// Waits for all results, and returns the first error.
pub(crate) fn all(results: impl Iterator<Item = Result<(), StoreError>>) -> Result<(), StoreError> {
    results.fold(Ok(()), Result::and)
}
