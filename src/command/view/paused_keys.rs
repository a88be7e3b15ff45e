//! Finds the keys that a pause includes, and changes many of them at once.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Mutex;

use super::key_filter::{Listed, list_records};
use crate::command::retry;
use crate::config;
use crate::config::settings::Settings;
use crate::exit::ExitError;
use crate::model::{Key, Record, matches};
use crate::os::mutex::lock;
use crate::store::{Scope, Store, StoreError, parallel};

/// After so many keys in a row have found a server unreachable, its other keys are left out.
const MAX_FAILURES: usize = 3;

/// Parses the names and patterns of keys. A pattern follows the same rules as a key.
pub(in crate::command) fn patterns(words: &[OsString]) -> Result<Vec<String>, ExitError> {
    words.iter().map(|word| Ok(config::key(word)?.into())).collect()
}

/// Reads the keys with a record that the pattern describes. A pattern without `*` is always a key itself.
///
/// # Errors
/// [`StoreError`] if no part of the store answers.
pub(in crate::command) fn select(store: &dyn Store, pattern: &str) -> Result<Listed, StoreError> {
    if let Some(key) = Key::parse(pattern).ok().filter(|_| !pattern.contains('*')) {
        let records = store.inspect_all(std::slice::from_ref(&key))?;
        return Ok(Listed { records: [key].into_iter().zip(records).collect(), unseen: None, scope: Scope::All });
    }
    list_records(store, Scope::All, &|key| matches(pattern, key) && *key != Key::pauses() && !key.is_hidden(), &[])
}

/// Changes all these keys, several at the same time. Each change is retried while the store is unreachable.
///
/// `change` gets the record as it was read, or `None` if that has failed. A key that cannot be changed does not keep the
/// others from being changed.
///
/// # Errors
/// The first [`StoreError`], also if keys are missing from the list.
pub(in crate::command) fn change_all(
    settings: &Settings,
    store: &dyn Store,
    selected: &Listed,
    change: impl Fn(&Key, Option<&Record>) -> Result<(), StoreError> + Sync,
) -> Result<(), StoreError> {
    let failures: Mutex<BTreeMap<Option<String>, Vec<StoreError>>> = Mutex::default();
    let results = parallel::map(
        &selected.records,
        store.connections().parallel_requests(),
        |_| 1,
        |(key, record)| {
            let server = store.connections().shard_of(key);
            if let Some(error) = lock(&failures).get(&server).and_then(|errors| errors.get(MAX_FAILURES - 1)) {
                return Err(error.clone());
            }
            let record = record.clone().ok().map(|record| record.unwrap_or_else(|| Record::new(key.clone())));
            let result = retry(settings, store, || change(key, record.as_ref()));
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
