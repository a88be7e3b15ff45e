//! Selects keys and reads their records.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use crate::codes::log_warn;
use crate::model::{Fence, Key, Record, matches};
use crate::store::{ErrorKind, Inspected, Scope, Store, StoreError};

/// The keys that a subcommand reads.
#[derive(Clone, Debug)]
pub(in crate::command) enum KeyFilter {
    /// These keys, held or not.
    Named(Vec<Key>),
    /// These keys, held or not, and the keys in use that match one of them as a pattern. `free` adds free keys.
    NamedOrMatching { names: Vec<Key>, free: bool },
    /// The key that this process waits for. The end of a long queue may be missing.
    Awaited(Key),
    /// The keys that match one of these patterns, held or not.
    Matching(Vec<String>),
    /// All keys with this prefix that are held or waited for. `free` adds free keys.
    Every { prefix: String, free: bool },
}

/// The records that could be read.
#[derive(Debug, Default)]
pub(in crate::command) struct ReadResult {
    pub(in crate::command) records: Vec<Record>,
    /// The error of the part of the store that did not answer, if any. Its records are missing.
    pub(in crate::command) unseen: Option<StoreError>,
    /// The keys whose records cannot be read, each with the reason.
    pub(in crate::command) unreadable: BTreeMap<Key, ErrorKind>,
    /// The records of free keys that were read and are not shown.
    free: Vec<Record>,
    /// Whether the filter may select further free keys, which were not read.
    lacks_free: bool,
}

impl ReadResult {
    /// Returns the records, or an error if any is missing.
    pub(in crate::command) fn complete(self) -> Result<Vec<Record>, StoreError> {
        self.unseen.map_or(Ok(self.records), Err)
    }

    /// Returns an error that explains to the user which keys are missing.
    pub(in crate::command) fn missing(self) -> Option<StoreError> {
        let error = self.unseen?;
        let message = format!("{error}; its keys are missing from the output");
        Some(StoreError { words: message, ..error })
    }
}

impl KeyFilter {
    /// Reads the records in the order of their keys.
    ///
    /// An invalid record that the user did not name only causes a warning. If a part of the store does not answer, the
    /// other records are still returned.
    pub(in crate::command) fn read(&self, store: &dyn Store) -> Result<ReadResult, StoreError> {
        match self {
            Self::Named(keys) => self.read_keys(store, keys),
            Self::Awaited(key) => self.read_keys(store, std::slice::from_ref(key)),
            Self::NamedOrMatching { .. } | Self::Matching(_) | Self::Every { .. } => {
                let is_live =
                    matches!(self, Self::Every { free: false, .. } | Self::NamedOrMatching { free: false, .. });
                let named = if let Self::NamedOrMatching { names, .. } = self { &names[..] } else { &[] };
                let scope = if is_live { Scope::Live } else { Scope::All };
                let Listed { records, unseen, scope } = list_records(store, scope, &|key| self.includes(key), named)?;
                let mut found = self.collect(store, records)?;
                found.free = found.records.extract_if(.., |record| !self.shows(record)).collect();
                found.lacks_free = scope == Scope::Live;
                self.retain_shown(&mut found.records);
                found.unseen = unseen.or(found.unseen);
                Ok(found)
            }
        }
    }

    /// Returns the records of the free keys that `found` does not show. Those that cannot be read are left out.
    pub(in crate::command) fn read_free(
        &self,
        store: &dyn Store,
        found: &mut ReadResult,
    ) -> Result<Vec<Record>, StoreError> {
        let mut free = mem::take(&mut found.free);
        if found.lacks_free {
            let known: BTreeSet<&Key> = free.iter().chain(&found.records).map(|record| &record.key).collect();
            let rest = list_records(store, Scope::All, &|key| self.includes(key) && !known.contains(key), &[])?;
            free.extend(rest.records.into_iter().filter_map(|(_, record)| record.ok().flatten()));
        }
        Ok(free)
    }

    /// Reads the records of these keys.
    pub(in crate::command) fn read_keys(&self, store: &dyn Store, keys: &[Key]) -> Result<ReadResult, StoreError> {
        let inspected = match self {
            Self::Awaited(_) => keys.iter().map(|key| store.inspect_head(key)).collect(),
            _ => store.inspect_all(keys)?,
        };
        self.collect(store, keys.iter().cloned().zip(inspected).collect())
    }

    /// Sorts the results of reads into records and errors.
    fn collect(&self, store: &dyn Store, read: Vec<(Key, Inspected)>) -> Result<ReadResult, StoreError> {
        let mut found = ReadResult::default();
        for (ref key, inspected) in read {
            match (self, inspected) {
                (_, Ok(record)) => {
                    let mut record = record.unwrap_or_else(|| Record::new(key.clone()));
                    record.holders.retain(|holder| holder.pause.as_ref().is_none_or(|pause| self.may_select(pause)));
                    found.records.push(record);
                }
                (_, Err(error)) if error.is_temporary() => found.unseen = Some(error),
                (Self::Named(_) | Self::Awaited(_), Err(error)) => return Err(error),
                (Self::NamedOrMatching { names, .. }, Err(error)) if names.contains(key) => return Err(error),
                (Self::NamedOrMatching { .. } | Self::Matching(_) | Self::Every { .. }, Err(error)) => {
                    log_warn!(UnreadableRecord, "{error}");
                    found.unreadable.insert(key.clone(), error.kind());
                }
            }
        }
        self.add_pauses(store, &mut found.records)?;
        // Without any record, the error is returned, so that the caller can retry.
        match found.unseen {
            Some(error) if found.records.is_empty() => Err(error),
            _ => Ok(found),
        }
    }

    /// Adds the pauses of keys that the user has named, and that no run has used yet. They are only in the list.
    fn add_pauses(&self, store: &dyn Store, records: &mut [Record]) -> Result<(), StoreError> {
        let mut new: Vec<&mut Record> = records.iter_mut().filter(|record| record.may_miss_pauses()).collect();
        if new.is_empty() || matches!(self, Self::Matching(_) | Self::Every { .. }) {
            return Ok(());
        }
        let list = store.inspect(&Key::pauses())?;
        for pause in list.iter().flat_map(Record::pauses) {
            let pattern = pause.pause.as_deref().unwrap_or_default();
            let lacks = |record: &Record| record.hold(pause.lease).is_none() && !record.was_resumed(pause.lease);
            for record in new.iter_mut().filter(|record| matches(pattern, &record.key) && lacks(record)) {
                // A key without a record is paused as soon as the list says so. Only the pattern itself may be unfinished.
                let is_unfinished = pause.info.details().is_unfinished_pause && record.key.is_pattern();
                let mut pause = pause.clone();
                pause.info = pause.info.of_unfinished_pause(is_unfinished);
                record.holders.push(pause);
            }
        }
        Ok(())
    }

    /// Returns whether the filter selects a key.
    pub(in crate::command) fn includes(&self, key: &Key) -> bool {
        match self {
            Self::Named(keys) => keys.contains(key),
            Self::Awaited(awaited) => awaited == key,
            _ if key.is_hidden() => false,
            Self::NamedOrMatching { names, .. } => {
                *key != Key::pauses() && names.iter().any(|name| matches(name.as_str(), key))
            }
            Self::Matching(patterns) => patterns.iter().any(|pattern| matches(pattern, key)),
            Self::Every { prefix, .. } => key.as_str().starts_with(prefix) || *key == Key::pauses(),
        }
    }

    /// Returns whether the filter may select a key that is paused by this pattern.
    fn may_select(&self, pattern: &str) -> bool {
        let start = pattern.split('*').next().unwrap_or_default();
        match self {
            Self::Named(_) | Self::NamedOrMatching { .. } | Self::Awaited(_) | Self::Matching(_) => true,
            Self::Every { prefix, .. } => {
                start.starts_with(prefix) || prefix.starts_with(start) && pattern.contains('*')
            }
        }
    }

    /// Removes the records that are not shown.
    ///
    /// A name that was ever used as a key is no pattern. A pattern is shown as a free key only if it matches no record.
    pub(in crate::command) fn retain_shown(&self, records: &mut Vec<Record>) {
        records.retain(|record| self.shows(record));
        let Self::NamedOrMatching { names, .. } = self else { return };
        // The record of a pattern may show the pause of that pattern.
        let was_used = |record: &Record| record.fence != Fence::default() || !record.queue.is_empty();
        let is_key = |name: &Key| records.iter().any(|record| record.key == *name && was_used(record));
        let patterns: Vec<&Key> = names.iter().filter(|name| !is_key(name)).collect();
        let is_match = |record: &Record| patterns.iter().any(|pattern| matches(pattern.as_str(), &record.key));
        records.retain(|record| names.contains(&record.key) || is_match(record));
        for pattern in patterns {
            if records.iter().any(|record| record.key != *pattern && matches(pattern.as_str(), &record.key)) {
                records.retain(|record| record.key != *pattern || is_in_use(record));
            }
        }
    }

    /// Returns whether to show a record. Free keys are hidden unless the user asked for them.
    ///
    /// The list of pauses is shown instead of the keys that are only paused.
    fn shows(&self, record: &Record) -> bool {
        match self {
            Self::Named(_) | Self::Awaited(_) | Self::Matching(_) => true,
            Self::NamedOrMatching { names, free } => *free || names.contains(&record.key) || is_in_use(record),
            Self::Every { .. } if record.key == Key::pauses() => !record.holders.is_empty(),
            Self::Every { free, .. } => {
                *free || record.holders.iter().any(|holder| holder.pause.is_none()) || !record.queue.is_empty()
            }
        }
    }

    /// Returns the key if the filter selects exactly one.
    pub(in crate::command) fn single(&self) -> Option<&Key> {
        match self {
            Self::Named(keys) => keys.first().filter(|_| keys.len() == 1),
            Self::Awaited(key) => Some(key),
            Self::NamedOrMatching { .. } | Self::Matching(_) | Self::Every { .. } => None,
        }
    }
}

/// The keys of a list in their order, with their records.
pub(in crate::command) struct Listed {
    pub(in crate::command) records: Vec<(Key, Inspected)>,
    /// The error of a part of the store that did not answer, whose keys are missing.
    pub(in crate::command) unseen: Option<StoreError>,
    /// Which keys the list has. Some stores always list all.
    pub(in crate::command) scope: Scope,
}

/// Reads the listed keys that are wanted, and the `named` ones. A store whose list has the records is read once.
pub(in crate::command) fn list_records(
    store: &dyn Store,
    scope: Scope,
    is_wanted: &dyn Fn(&Key) -> bool,
    named: &[Key],
) -> Result<Listed, StoreError> {
    if let Some(listed) = store.inspect_listed(&|key| is_wanted(key) || named.contains(key)) {
        let missing = named.iter().map(|key| (key.clone(), Ok(None)));
        let records: BTreeMap<Key, Inspected> = missing.chain(listed?).collect();
        return Ok(Listed { records: records.into_iter().collect(), unseen: None, scope: Scope::All });
    }
    let mut listing = store.list(scope)?;
    listing.keys.retain(is_wanted);
    listing.keys.extend(named.iter().cloned());
    listing.keys.sort_unstable();
    listing.keys.dedup();
    let records = store.inspect_all(&listing.keys)?;
    Ok(Listed { records: listing.keys.into_iter().zip(records).collect(), unseen: listing.unseen.pop(), scope })
}

/// Returns whether a key is held, paused or waited for.
fn is_in_use(record: &Record) -> bool {
    !record.holders.is_empty() || !record.queue.is_empty()
}
