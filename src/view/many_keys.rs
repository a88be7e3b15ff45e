//! Changes many keys, several at the same time.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::config::settings::Settings;
use crate::connect::retry;
use crate::model::Key;
use crate::os::mutex::lock;
use crate::store::{Store, StoreError, parallel};

/// After so many keys in a row have found a server unreachable, its other keys are left out.
const MAX_FAILURES: usize = 3;

/// Calls `change` for each key, and returns the results in their order. Each change is retried while the store is unreachable.
///
/// A key that cannot be changed does not keep the others from being changed.
pub(crate) fn change_each<T: Sync, R: Send>(
    settings: &Settings,
    store: &dyn Store,
    keys: &[(Key, T)],
    change: &(dyn Fn(&Key, &T) -> Result<R, StoreError> + Sync),
) -> Vec<Result<R, StoreError>> {
    let failures: Mutex<BTreeMap<Option<String>, Vec<StoreError>>> = Mutex::default();
    let change = |(key, known): &(Key, T)| {
        let server = store.connections().shard_of(key);
        if let Some(error) = lock(&failures).get(&server).and_then(|errors| errors.get(MAX_FAILURES - 1)) {
            return Err(error.clone());
        }
        let result = retry(settings, store, || change(key, known));
        match &result {
            Err(error) if error.is_temporary() => lock(&failures).entry(server).or_default().push(error.clone()),
            _ => drop(lock(&failures).remove(&server)),
        }
        result
    };
    parallel::map(keys, store.connections().parallel_requests(), |_| 1, change)
}
