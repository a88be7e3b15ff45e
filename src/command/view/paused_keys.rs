//! Finds the keys that a pause includes, and changes many of them at once.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Mutex;

use super::scan::{Reader, Scan};
use crate::command::retry;
use crate::config;
use crate::config::settings::Settings;
use crate::exit::ExitError;
use crate::model::{Key, LeaseId, Record, matches};
use crate::os::mutex::lock;
use crate::store::{Inspected, Reach, Store, StoreError, parallel};

/// After so many keys in a row have found a server unreachable, its other keys are left out.
const MAX_FAILURES: usize = 3;

/// Parses the names and patterns of keys. A pattern follows the same rules as a key.
pub(in crate::command) fn patterns(words: &[OsString]) -> Result<Vec<String>, ExitError> {
    words.iter().map(|word| Ok(config::key(word)?.into())).collect()
}

/// The keys of a pause.
pub(in crate::command) struct Selected {
    pub(in crate::command) keys: Vec<(Key, Result<KeyState, StoreError>)>,
    /// The error of a part of the store that did not answer, whose keys are missing.
    unseen: Option<StoreError>,
}

/// What a record tells of its pauses.
pub(in crate::command) struct KeyState {
    /// See [`Record::may_miss_pauses`].
    pub(in crate::command) may_miss_pauses: bool,
    pub(in crate::command) was_held: bool,
    /// The ids and the patterns of the pauses.
    pub(in crate::command) pauses: Vec<(LeaseId, String)>,
}

/// Reads the keys with a record that the pattern describes. A pattern without `*` is always a key itself.
///
/// # Errors
/// [`StoreError`] if no part of the store answers.
pub(in crate::command) fn select(reader: Reader, pattern: &str) -> Result<Selected, StoreError> {
    if let Some(key) = Key::parse(pattern).ok().filter(|_| !pattern.contains('*')) {
        let records = reader.retry(|| reader.store.inspect_all(std::slice::from_ref(&key)))?;
        return Ok(Selected { keys: [key].into_iter().zip(records).map(state_of).collect(), unseen: None });
    }
    let is_wanted = |key: &Key| matches(pattern, key) && *key != Key::pauses() && !key.is_hidden();
    let (mut scan, mut keys) = (Scan::new(reader, Reach::All, &is_wanted), Vec::new());
    while let Some(batch) = scan.next_batch()? {
        keys.extend(batch.into_iter().map(state_of));
    }
    Ok(Selected { keys, unseen: scan.unseen.take() })
}

fn state_of((key, read): (Key, Inspected)) -> (Key, Result<KeyState, StoreError>) {
    let state = read.map(|record| {
        let record = record.unwrap_or_else(|| Record::new(key.clone()));
        let pauses = record.holders.iter().filter_map(|holder| Some((holder.lease, holder.pause.clone()?))).collect();
        KeyState { may_miss_pauses: record.may_miss_pauses(), was_held: !record.fence.is_none(), pauses }
    });
    (key, state)
}

/// Changes all these keys, several at the same time. Each change is retried while the store is unreachable.
///
/// `change` gets the state as it was read, or `None` if that has failed. A key that cannot be changed does not keep the
/// others from being changed.
///
/// # Errors
/// The first [`StoreError`], also if keys are missing from the list.
pub(in crate::command) fn change_all(
    settings: &Settings,
    store: &dyn Store,
    selected: &Selected,
    change: impl Fn(&Key, Option<&KeyState>) -> Result<(), StoreError> + Sync,
) -> Result<(), StoreError> {
    let failures: Mutex<BTreeMap<Option<String>, Vec<StoreError>>> = Mutex::default();
    let results = parallel::map(
        &selected.keys,
        store.connections().parallel_requests(),
        |_| 1,
        |(key, state)| {
            let server = store.connections().shard_of(key);
            if let Some(error) = lock(&failures).get(&server).and_then(|errors| errors.get(MAX_FAILURES - 1)) {
                return Err(error.clone());
            }
            let result = retry(settings, store, || change(key, state.as_ref().ok()));
            match &result {
                Err(error) if error.is_temporary() => lock(&failures).entry(server).or_default().push(error.clone()),
                _ => drop(lock(&failures).remove(&server)),
            }
            result
        },
    );
    all(selected.unseen.clone().map(Err).into_iter().chain(results))
}

/// Waits for all results, and returns the first error.
pub(in crate::command) fn all(results: impl Iterator<Item = Result<(), StoreError>>) -> Result<(), StoreError> {
    results.fold(Ok(()), Result::and)
}
