//! Notices that a user may mean another store or another key.

use std::io::{self, IsTerminal};
use std::time::Duration;

use crate::codes::{log_info, log_warn};
use crate::config;
use crate::config::settings::Settings;
use crate::exit::ExitError;
use crate::model::{Key, Record};
use crate::os::clock::BootInstant;
use crate::run::lease::enclosing::surrounds_this_process;
use crate::store::{Cx, OpenMode, Scope, Store, StoreError};
use crate::view::key_filter::{KeyFilter, ReadResult};
use crate::view::scan::Reader;

/// Checks that a store is named, or that one of the `patterns` matches a key that `counts` in the default directory.
///
/// `noun` is the word for such a key. The key of an enclosing run proves nothing, because that run has made it.
///
/// # Errors
/// An [`ExitError`] with code 78 if there is no such key.
pub(super) fn demand_key(
    settings: &Settings,
    patterns: &[String],
    noun: &str,
    counts: impl Fn(&Record) -> bool,
) -> Result<(), ExitError> {
    if !settings.has_default_store() {
        return Ok(());
    }
    let store = crate::connect::open(settings, OpenMode::Look)?;
    let keep = |record: Record| (counts(&record) && !record.holders.iter().any(surrounds_this_process)).then_some(());
    let ReadResult { records, gaps } =
        KeyFilter::Matching(patterns.into()).fold(Reader::new(settings, &*store), Scope::All, keep)?;
    // The verb itself reports a record that cannot be read.
    if records.is_empty() && gaps.unreadable.is_empty() {
        let patterns = patterns.join("' or '");
        return Err(settings.unnamed_store_error(&format!("the default directory has no {noun} '{patterns}'")));
    }
    Ok(())
}

/// How long the search goes on to list keys.
const SEARCH_TIME: Duration = Duration::from_millis(300);

/// Warns of each name that was never used as a key, if a similar one was. Only a terminal gets that, because it needs a list.
pub(super) fn warn_of_typos(store: &dyn Store, names: &[Key]) {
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
