//! Names the key that a user at a terminal may have meant.

use std::io::{self, IsTerminal};
use std::time::Duration;

use crate::codes::{log_info, log_warn};
use crate::config;
use crate::model::{Key, Record};
use crate::os::clock::BootInstant;
use crate::store::{Cx, Scope, Store, StoreError};

/// How long the search goes on to list keys.
const SEARCH_TIME: Duration = Duration::from_millis(300);

/// Warns of each name that was never used as a key, if a similar one was. Only a terminal gets that, because it needs a list.
pub(crate) fn warn_of_typos(store: &dyn Store, names: &[Key]) {
    if !io::stderr().is_terminal() || !log::log_enabled!(log::Level::Warn) {
        return;
    }
    if let Err(error) = look_for_typos(store, names) {
        log_info!(Unreachable, "cannot look for similar keys: {error}");
    }
}

fn look_for_typos(store: &dyn Store, names: &[Key]) -> Result<(), StoreError> {
    // An earlier pause of a mistyped key has left a record, too.
    let was_used = |key: &Key| {
        let record = store.inspect_head(key)?;
        Ok::<_, StoreError>(record.is_some_and(|record: Record| !record.fence.is_none() || record.is_kept()))
    };
    let mut keys = Vec::new();
    for name in names.iter().filter(|name| !name.is_pattern()) {
        if was_used(name)? {
            continue;
        }
        if keys.is_empty() {
            keys = first_keys(store)?;
        }
        let mut others: Vec<&Key> = keys.iter().filter(|key| *key != name && !key.is_hidden()).collect();
        while let Some(nearest) = config::nearest(name.as_str(), others.iter().copied().map(Key::as_str))
            && let Some(place) = others.iter().position(|key| key.as_str() == nearest)
        {
            if was_used(others.remove(place))? {
                log_warn!(OddKey, "the key '{name}' was never used; did you mean '{nearest}'?");
                break;
            }
        }
    }
    Ok(())
}

/// Returns the keys that the store lists within a moment, in their order.
fn first_keys(store: &dyn Store) -> Result<Vec<Key>, StoreError> {
    let until = BootInstant::now().after(SEARCH_TIME);
    let (mut keys, mut from) = (Vec::new(), None);
    loop {
        let page = store.list(Cx::default(), Scope::All, from.as_deref())?;
        keys.extend(page.keys.into_iter().chain(page.records.into_iter().map(|(key, _)| key)));
        from = page.next;
        if from.is_none() || until.left().is_zero() {
            keys.sort_unstable();
            return Ok(keys);
        }
    }
}
