//! Reads the records of a whole store in batches, so that neither its time limit nor the memory depends on their number.

use std::time::Duration;
use std::vec;

use crate::codes::log_warn_if_new;
use crate::config::settings::Settings;
use crate::holder;
use crate::model::Key;
use crate::os::progress::Progress;
use crate::store::{Cx, Inspected, Page, Query, Scope, Store, StoreError};

/// The most records in a batch.
const BATCH_SIZE: usize = 1000;

/// A store, and for how long each request to it is retried.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) store: &'a dyn Store,
    pub(super) cx: Cx<'a>,
    timeout: Option<Duration>,
    needs_all_parts: bool,
    /// Whether a list also yields the hidden keys of the groups of hosts.
    pub(super) has_host_groups: bool,
    /// Whether the record of a job comes with its side leases; see [`Record::join`](crate::model::Record::join).
    pub(super) has_side_leases: bool,
}

impl<'a> Reader<'a> {
    /// Returns a reader that retries each request for `--store-timeout`.
    pub(crate) fn new(settings: &Settings, store: &'a dyn Store) -> Self {
        Self { timeout: Some(settings.store_timeout.value), ..Self::without_retry(store) }
    }

    /// Returns a reader for a caller that has its own way to retry.
    pub(crate) fn without_retry(store: &'a dyn Store) -> Self {
        Self {
            store,
            cx: Cx::default(),
            timeout: None,
            needs_all_parts: false,
            has_host_groups: false,
            has_side_leases: false,
        }
    }

    pub(super) fn in_context(self, cx: Cx<'a>) -> Self {
        Self { cx, ..self }
    }

    /// Returns a reader whose requests fail, and are retried, if any part of the store does not answer.
    pub(crate) fn of_all_parts(self) -> Self {
        Self { needs_all_parts: true, ..self }
    }

    /// Returns a reader whose lists also yield the records of all groups of hosts.
    pub(crate) fn with_host_groups(self) -> Self {
        Self { has_host_groups: true, ..self }
    }

    /// Returns a reader that joins the record of each job with that of its side leases.
    pub(crate) fn with_side_leases(self) -> Self {
        Self { has_side_leases: true, ..self }
    }

    pub(crate) fn retry<T>(self, mut request: impl FnMut() -> Result<T, StoreError>) -> Result<T, StoreError> {
        match self.timeout {
            Some(timeout) => holder::retry_on(self.store, timeout, request),
            None => request(),
        }
    }

    /// Reads the records of these keys. It is an error if the store answers for none of them.
    pub(super) fn inspect(self, keys: &[Key]) -> Result<Vec<(Key, Inspected)>, StoreError> {
        self.inspect_or_fail_if(keys, || true)
    }

    /// Reads the list of pauses.
    pub(super) fn inspect_pauses(self) -> Inspected {
        self.retry(|| self.store.read_one(self.cx, Query::Record(&Key::pauses())))
    }

    /// Reads the records of some keys of a list. It is only an error if no part of the store answers.
    pub(super) fn inspect_some(self, keys: &[Key]) -> Result<Vec<(Key, Inspected)>, StoreError> {
        self.inspect_or_fail_if(keys, || self.store.clock(self.cx).is_err())
    }

    fn inspect_or_fail_if(self, keys: &[Key], fails: impl Fn() -> bool) -> Result<Vec<(Key, Inspected)>, StoreError> {
        let records = self.retry(|| {
            let records = self.store.read(self.cx, Query::Records(keys))?;
            let is_unseen = |record: &Inspected| record.as_ref().is_err_and(StoreError::is_temporary);
            match records.iter().rfind(|record| is_unseen(record)) {
                Some(Err(error)) if self.needs_all_parts => Err(error.clone()),
                Some(Err(error)) if records.iter().all(is_unseen) && fails() => Err(error.clone()),
                _ => Ok(records),
            }
        })?;
        Ok(keys.iter().cloned().zip(records).collect())
    }

    fn list_page(self, scope: Scope, from: Option<&str>) -> Result<Page, StoreError> {
        self.retry(|| {
            let page = self.store.list(self.cx, scope, from)?;
            match page.unseen.last() {
                Some(error) if self.needs_all_parts => Err(error.clone()),
                _ => Ok(page),
            }
        })
    }
}

/// A pass over the keys of a store. It lists them page by page, and then reads the records that the list did not have.
pub(crate) struct Scan<'a> {
    reader: Reader<'a>,
    is_wanted: &'a dyn Fn(&Key) -> bool,
    stage: Stage,
    progress: Progress,
    /// The keys that the list has. That may be more than the caller has asked for.
    pub(crate) scope: Scope,
    /// The error of a part of the store that did not answer, whose keys are missing.
    pub(crate) unseen: Option<StoreError>,
    /// See [`Page::unnamed`]. Each of them may be a wanted key.
    pub(crate) unnamed: Vec<(Key, StoreError)>,
}

enum Stage {
    Listing { asked: Scope, from: Option<String>, keys: Vec<Key> },
    Reading { keys: vec::IntoIter<Key>, total: usize },
}

impl<'a> Scan<'a> {
    pub(crate) fn new(reader: Reader<'a>, scope: Scope, is_wanted: &'a dyn Fn(&Key) -> bool) -> Self {
        let stage = Stage::Listing { asked: scope, from: None, keys: Vec::new() };
        Self { reader, is_wanted, stage, progress: Progress::start(), scope, unseen: None, unnamed: Vec::new() }
    }

    /// Returns the number of keys that have yet to be read, or `None` before the end of the list.
    pub(crate) fn keys_left(&self) -> Option<usize> {
        if let Stage::Reading { keys, .. } = &self.stage { Some(keys.len()) } else { None }
    }

    /// Returns some more of the wanted keys with their records, in no order. Returns `None` after the last ones.
    ///
    /// A batch may be empty. A key whose record has gone since the list is left out.
    pub(crate) fn next_batch(&mut self) -> Result<Option<Vec<(Key, Inspected)>>, StoreError> {
        let mut batch = match &mut self.stage {
            Stage::Listing { asked, from, keys } => {
                let mut page = self.reader.list_page(*asked, from.as_deref())?;
                self.progress.advance(page.keys.len() + page.records.len() + page.skipped, None);
                self.scope = page.scope;
                self.unseen = page.unseen.pop().or(self.unseen.take());
                for (_, error) in &page.unnamed {
                    log_warn_if_new!(UnreadableRecord, "{error}");
                }
                self.unnamed.append(&mut page.unnamed);
                keys.extend(page.keys.into_iter().filter(self.is_wanted));
                *from = page.next;
                if from.is_none() {
                    let mut keys = std::mem::take(keys);
                    keys.sort_unstable();
                    keys.dedup();
                    self.stage = Stage::Reading { total: keys.len(), keys: keys.into_iter() };
                }
                page.records.retain(|(key, _)| (self.is_wanted)(key));
                page.records
            }
            Stage::Reading { keys, total } => {
                let keys: Vec<Key> = keys.take(BATCH_SIZE).collect();
                if keys.is_empty() {
                    return Ok(None);
                }
                self.progress.advance(0, Some(*total));
                let records = self.reader.inspect_some(&keys)?;
                self.progress.advance(keys.len(), Some(*total));
                records
            }
        };
        batch.retain(|(_, record)| !matches!(record, Ok(None)));
        Ok(Some(batch))
    }
}
