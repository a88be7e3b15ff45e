//! `dlock pause`: keeps keys from being acquired for a time, for example during maintenance.
//!
//! The list of pauses comes first, then the keys that have a record. So a key that is used for the first time meanwhile is
//! either among them, or its client finds the pause in the list.

use std::collections::BTreeSet;
use std::time::Duration;

use super::view::paused_keys::{change_all, patterns, select};
use super::view::{key_filter::KeyFilter, messages};
use crate::cli;
use crate::clock::BootInstant;
use crate::config::{self, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::holder::{self, pauses};
use crate::message_code::{MessageCode, log_warn};
use crate::model::{Key, Pause, Record};
use crate::store::{Inspected, OpenMode, Store, StoreError};

/// Pauses keys. Their present holders go on.
pub(super) fn pause(pause: cli::Pause, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let patterns = patterns(&pause.keys)?;
    let duration = config::pause_duration(&pause.duration)?;
    let info = config::operator(pause.note);
    let store = super::open(settings, OpenMode::Lock)?;
    let mut since = super::retry(settings, &*store, || store.ask_clock())?;
    let earlier = super::retry(settings, &*store, || pauses::list(&*store))?;
    let (mut held, mut result) = (Vec::new(), Ok(()));
    for pattern in patterns {
        // The order of the pauses of a key follows from these times.
        since = since.after(Duration::from_micros(1));
        let lease = holder::new_lease_id().map_err(|error| ExitError::os("cannot make an id for the pause", &error))?;
        let new = Pause { lease, since, pattern, left: duration, info: info.clone() };
        let known = earlier.iter().find(|earlier| earlier.pattern == new.pattern);
        let pause = known.map_or(new.clone(), |known| Pause { lease: known.lease, since: known.since, ..new });
        let end = BootInstant::now().after(duration);
        let listed = super::retry(settings, &*store, || {
            store.pause(&Key::pauses(), &Pause { left: end.left(), ..pause.clone() }, None)
        });
        let (keys, seen) = super::retry(settings, &*store, || select(&*store, &pause.pattern))?;
        let paused = mark(settings, &*store, &keys, &pause, end);
        result = result.and(listed).and(seen).and(paused);
        let until = messages::local_time(store.now().after(end.left()));
        messages::report(MessageCode::Paused, &format!("'{}' is paused until {until}", pause.pattern));
        held.extend(still_held(settings, &*store, &keys)?);
    }
    if !held.is_empty() {
        log_warn!(KeysHeld, "{} still held; the present holders go on", messages::held(&held));
    }
    result.map_err(|error: StoreError| {
        let words = format!("{error}; some keys are not paused, see 'dlock status'");
        StoreError { words, ..error }
    })?;
    Ok(ExitStatus::OK)
}

/// Pauses these keys until the time `end` of this machine.
fn mark(
    settings: &Settings,
    store: &dyn Store,
    keys: &[Key],
    pause: &Pause,
    end: BootInstant,
) -> Result<(), StoreError> {
    let records = super::retry(settings, store, || store.inspect_all(keys))?;
    let is_new =
        |record: &Inspected| record.as_ref().is_ok_and(|record| record.as_ref().is_none_or(Record::may_miss_pauses));
    let new: BTreeSet<&Key> =
        keys.iter().zip(&records).filter(|(_, record)| is_new(record)).map(|(key, _)| key).collect();
    change_all(settings, store, keys, |key| {
        // Once a record has a pause, clients no longer look for others in the list.
        if new.contains(key) {
            pauses::apply(store, key, None)?;
        }
        store.pause(key, &Pause { left: end.left(), ..pause.clone() }, None)
    })
}

/// Returns the keys that are held by a run or a script.
fn still_held(settings: &Settings, store: &dyn Store, keys: &[Key]) -> Result<Vec<Key>, StoreError> {
    // A record that cannot be read only causes a warning here.
    let filter = KeyFilter::Every { prefix: String::new(), free: true };
    let read = super::retry(settings, store, || filter.read_keys(store, keys))?;
    let is_held = |record: &Record| record.holders.iter().any(|holder| !holder.is_cooling());
    Ok(read.records.into_iter().filter(is_held).map(|record| record.key).collect())
}
