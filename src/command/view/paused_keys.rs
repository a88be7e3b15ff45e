//! Finds the keys that a pause includes, and changes many of them at once.

use std::ffi::OsString;
use std::thread;

use crate::command::retry;
use crate::config::{self, Settings};
use crate::exit::ExitError;
use crate::model::{Key, matches};
use crate::store::{Scope, Store, StoreError};

/// How many requests are sent at the same time.
const PARALLEL: usize = 8;

/// Parses the names and patterns of keys. A pattern follows the same rules as a key.
pub(in crate::command) fn patterns(words: &[OsString]) -> Result<Vec<String>, ExitError> {
    words.iter().map(|word| Ok(config::key(word)?.into())).collect()
}

/// Returns the keys with a record that the pattern describes. A pattern without `*` is always a key itself.
///
/// The second value is the error of a part of the store that did not answer, whose keys are missing.
///
/// # Errors
/// [`StoreError`] if no part of the store answers.
pub(in crate::command) fn select(
    store: &dyn Store,
    pattern: &str,
) -> Result<(Vec<Key>, Result<(), StoreError>), StoreError> {
    if let Some(key) = Key::parse(pattern).ok().filter(|_| !pattern.contains('*')) {
        return Ok((vec![key], Ok(())));
    }
    let mut listing = store.list(Scope::All)?;
    listing.keys.retain(|key| matches(pattern, key) && *key != Key::pauses());
    Ok((listing.keys, listing.unseen.pop().map_or(Ok(()), Err)))
}

/// Changes all these keys, several at the same time. Each change is retried while the store is unreachable.
///
/// A key that cannot be changed does not keep the others from being changed.
///
/// # Errors
/// The first [`StoreError`].
pub(in crate::command) fn change_all(
    settings: &Settings,
    store: &dyn Store,
    keys: &[Key],
    change: impl Fn(&Key) -> Result<(), StoreError> + Sync,
) -> Result<(), StoreError> {
    let change = &change;
    let in_turn = |some: &[Key]| all(some.iter().map(|key| retry(settings, store, || change(key))));
    thread::scope(|scope| {
        let parts = keys.chunks(keys.len().div_ceil(PARALLEL).max(PARALLEL));
        let workers: Vec<_> = parts.map(|some| scope.spawn(move || in_turn(some))).collect();
        all(workers.into_iter().map(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))))
    })
}

/// Waits for all results, and returns the first error.
pub(in crate::command) fn all(results: impl Iterator<Item = Result<(), StoreError>>) -> Result<(), StoreError> {
    results.fold(Ok(()), Result::and)
}
