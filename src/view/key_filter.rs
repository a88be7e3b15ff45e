//! Selects keys and reads their records.

use std::collections::{BTreeMap, BTreeSet};

use super::scan::{Reader, Scan};
use crate::codes::log_warn_if_new;
use crate::model::{Key, Record, matches};
use crate::store::{Cx, ErrorKind, Inspected, Query, Scope, Store, StoreError};

/// The keys that a subcommand reads.
#[derive(Clone, Debug)]
pub(crate) enum KeyFilter {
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

/// The records that could be read, or what the caller has made of them.
#[derive(Debug)]
pub(crate) struct ReadResult<T = Record> {
    pub(crate) records: Vec<T>,
    pub(crate) gaps: Gaps,
}

/// What could not be read, or was not.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    /// The error of the part of the store that did not answer, if any. Its records are missing.
    pub(crate) unseen: Option<StoreError>,
    /// The keys whose records cannot be read, each with the reason.
    pub(crate) unreadable: BTreeMap<Key, ErrorKind>,
    /// Whether the filter may select free keys with a schedule that were not read.
    pub(crate) lacks_jobs: bool,
}

impl<T> ReadResult<T> {
    /// Returns the records, or an error if any is missing.
    pub(crate) fn complete(self) -> Result<Vec<T>, StoreError> {
        self.gaps.unseen.map_or(Ok(self.records), Err)
    }
}

impl Gaps {
    /// Returns an error that explains to the user which keys are missing.
    pub(crate) fn missing(self) -> Option<StoreError> {
        let error = self.unseen?;
        let message = format!("{error}; its keys are missing from the output");
        Some(StoreError { message, ..error })
    }
}

impl KeyFilter {
    /// Reads the records to show, without a retry; see [`Self::fold`].
    pub(crate) fn read(&self, store: &dyn Store, cx: Cx) -> Result<ReadResult, StoreError> {
        let keep = |record| self.shows(&record).then_some(record);
        let mut found = self.fold(Reader::without_retry(store).in_context(cx), self.scope(), keep)?;
        self.retain_shown(&mut found.records);
        Ok(found)
    }

    /// Returns the keys that a list needs for all records to show.
    pub(crate) const fn scope(&self) -> Scope {
        match self {
            Self::Every { free: false, .. } | Self::NamedOrMatching { free: false, .. } => Scope::Live,
            _ => Scope::All,
        }
    }

    /// Passes the selected records to `keep` as they come, at least those within `reach`. Returns its results in the order of
    /// their keys, or in that of the names if the filter has nothing else.
    ///
    /// An invalid record that the user did not name only causes a warning. If a part of the store does not answer, the
    /// other records are still read.
    pub(crate) fn fold<T>(
        &self,
        reader: Reader,
        scope: Scope,
        mut keep: impl FnMut(Record) -> Option<T>,
    ) -> Result<ReadResult<T>, StoreError> {
        let mut kept = Vec::new();
        let mut keep = |record: Record, kept: &mut Vec<(Key, T)>| {
            let key = record.key.clone();
            kept.extend(keep(record).map(|part| (key, part)));
        };
        let mut jobs = Vec::new();
        // A list of the keys in use has the side leases of a job, but not its own record.
        let mut unlisted = BTreeSet::new();
        let mut gaps = self.visit(reader, scope, &mut |record| {
            if reader.has_side_leases && record.key.has_only_entries() {
                let runs = record.holders.iter().filter_map(|holder| holder.info.runs_on.as_ref());
                unlisted.extend(runs.map(|run| run.job.clone()).filter(|job| self.includes(job)));
            }
            if reader.has_side_leases && record.may_have_side_leases() {
                jobs.push(record);
            } else if reader.has_host_groups || !record.key.has_only_entries() || self.includes(&record.key) {
                keep(record, &mut kept);
            }
        })?;
        for key in kept.iter().map(|(key, _)| key).chain(jobs.iter().map(|job| &job.key)) {
            unlisted.remove(key);
        }
        jobs.extend(self.collect(self.inspect(reader, &Vec::from_iter(unlisted))?, &mut gaps)?);
        self.join_side_leases(reader, &mut jobs, &mut gaps)?;
        for job in jobs {
            keep(job, &mut kept);
        }
        match self {
            Self::Named(names) => kept.sort_by_cached_key(|(key, _)| names.iter().position(|name| name == key)),
            _ => kept.sort_unstable_by(|(one, _), (other, _)| one.cmp(other)),
        }
        Ok(ReadResult { records: kept.into_iter().map(|(_, part)| part).collect(), gaps })
    }

    fn join_side_leases(&self, reader: Reader, jobs: &mut [Record], gaps: &mut Gaps) -> Result<(), StoreError> {
        let keys: Vec<Key> = jobs.iter().map(|job| Key::of_side_leases(&job.key)).collect();
        if keys.is_empty() {
            return Ok(());
        }
        let sides = self.collect(reader.inspect_some(&keys)?, gaps)?;
        let sides: BTreeMap<&Key, &Record> = sides.iter().map(|side| (&side.key, side)).collect();
        for (job, key) in jobs.iter_mut().zip(&keys) {
            if let Some(side) = sides.get(key) {
                job.join(side);
            }
        }
        Ok(())
    }

    /// Reads the named keys, and lists the store only if there is a pattern.
    fn visit(&self, reader: Reader, scope: Scope, visit: &mut dyn FnMut(Record)) -> Result<Gaps, StoreError> {
        let mut names = match self {
            Self::Named(names) | Self::NamedOrMatching { names, .. } => names.clone(),
            Self::Awaited(key) => vec![key.clone()],
            Self::Matching(patterns) if !patterns.iter().any(|pattern| pattern.contains('*')) => {
                patterns.iter().filter_map(|name| Key::parse(name).ok()).filter(|key| !key.is_hidden()).collect()
            }
            Self::Matching(_) | Self::Every { .. } => Vec::new(),
        };
        if !matches!(self, Self::Named(_)) {
            names.sort_unstable();
            names.dedup();
        }
        let mut gaps = Gaps::default();
        let mut of_names = self.collect(self.inspect(reader, &names)?, &mut gaps)?;
        let patterns: Vec<&str> = match self {
            Self::Named(_) | Self::Awaited(_) => Vec::new(),
            Self::NamedOrMatching { names, .. } => names.iter().map(Key::as_str).collect(),
            Self::Matching(patterns) => patterns.iter().map(String::as_str).collect(),
            Self::Every { .. } => vec!["*"],
        };
        if !patterns.iter().any(|pattern| pattern.contains('*')) {
            self.add_pauses(&mut of_names, || reader.inspect_pauses())?;
            of_names.into_iter().for_each(visit);
            return Ok(gaps);
        }
        let is_wanted = |key: &Key| {
            self.includes(key) && !names.contains(key) && patterns.iter().any(|pattern| matches(pattern, key))
        };
        // The pauses of the names come with the list, which saves a request.
        let is_for_names = |key: &Key| *key == Key::pauses() && self.shows_listed_pauses();
        let wants_entries = reader.has_host_groups || reader.has_side_leases;
        let is_needed = |key: &Key| is_wanted(key) || is_for_names(key) || wants_entries && key.has_only_entries();
        let (mut scan, mut pauses) = (Scan::new(reader, scope, &is_needed), Ok(None));
        while let Some(mut batch) = scan.next_batch()? {
            batch.extract_if(.., |(key, _)| is_for_names(key)).for_each(|(_, record)| pauses = record);
            let mut records = self.collect(batch, &mut gaps)?;
            self.add_pauses(&mut records, || reader.inspect_pauses())?;
            records.into_iter().for_each(&mut *visit);
        }
        gaps.unreadable.extend(scan.unnamed.drain(..).map(|(key, error)| (key, error.kind)));
        self.add_pauses(&mut of_names, || pauses)?;
        of_names.into_iter().for_each(visit);
        Ok(Gaps { unseen: scan.unseen.take().or(gaps.unseen), lacks_jobs: scan.scope < Scope::Jobs, ..gaps })
    }

    /// Reads the records of these keys.
    pub(crate) fn read_keys(&self, reader: Reader, keys: &[Key]) -> Result<ReadResult, StoreError> {
        let mut gaps = Gaps::default();
        let mut records = self.collect(self.inspect(reader, keys)?, &mut gaps)?;
        self.add_pauses(&mut records, || reader.inspect_pauses())?;
        Ok(ReadResult { records, gaps })
    }

    fn inspect(&self, reader: Reader, keys: &[Key]) -> Result<Vec<(Key, Inspected)>, StoreError> {
        let mut read = match (self, keys) {
            (_, []) => Vec::new(),
            (Self::Awaited(_), [key]) => {
                vec![(key.clone(), Ok(reader.retry(|| reader.store.read_one(reader.cx, Query::Head(key)))?))]
            }
            (Self::NamedOrMatching { .. }, _) => reader.inspect_some(keys)?,
            _ => reader.inspect(keys)?,
        };
        if matches!(self, Self::Matching(_)) {
            read.retain(|(_, record)| !matches!(record, Ok(None)));
        }
        Ok(read)
    }

    /// Returns the records among the results of reads, and adds the errors to `gaps`.
    fn collect(&self, read: Vec<(Key, Inspected)>, gaps: &mut Gaps) -> Result<Vec<Record>, StoreError> {
        let mut records = Vec::new();
        for (key, inspected) in read {
            match (self, inspected) {
                (_, Ok(record)) => {
                    let mut record = record.unwrap_or_else(|| Record::new(key));
                    record.holders.retain(|holder| holder.pause.as_ref().is_none_or(|pause| self.may_select(pause)));
                    records.push(record);
                }
                (_, Err(error)) if error.is_temporary() => gaps.unseen = Some(error),
                (Self::Named(_) | Self::Awaited(_), Err(error)) => return Err(error),
                (Self::NamedOrMatching { names, .. }, Err(error)) if names.contains(&key) && !key.is_pattern() => {
                    return Err(error);
                }
                (Self::NamedOrMatching { .. } | Self::Matching(_) | Self::Every { .. }, Err(error)) => {
                    log_warn_if_new!(UnreadableRecord, "{error}");
                    gaps.unreadable.insert(key, error.kind);
                }
            }
        }
        Ok(records)
    }

    /// Returns whether a record gets the pauses that are only in the list of pauses.
    const fn shows_listed_pauses(&self) -> bool {
        !matches!(self, Self::Matching(_) | Self::Every { .. })
    }

    /// Adds the pauses of keys that the user has named, and that no run has used yet. They are only in the list.
    fn add_pauses(&self, records: &mut [Record], read_list: impl FnOnce() -> Inspected) -> Result<(), StoreError> {
        let mut new: Vec<&mut Record> = records.iter_mut().filter(|record| record.may_miss_pauses()).collect();
        if new.is_empty() || !self.shows_listed_pauses() {
            return Ok(());
        }
        for pause in read_list()?.iter().flat_map(Record::pauses) {
            let pattern = pause.pause.as_deref().unwrap_or_default();
            let lacks = |record: &Record| record.hold(pause.lease).is_none() && !record.was_resumed(pause.lease);
            for record in new.iter_mut().filter(|record| matches(pattern, &record.key) && lacks(record)) {
                // A key without a record is paused as soon as the list says so. Only the pattern itself may be unfinished.
                let is_unfinished = pause.info.is_unfinished_pause && record.key.is_pattern();
                let mut pause = pause.clone();
                pause.info.is_unfinished_pause = is_unfinished;
                record.holders.push(pause);
            }
        }
        Ok(())
    }

    /// Returns whether the filter selects a key.
    pub(crate) fn includes(&self, key: &Key) -> bool {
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
    /// A pattern is shown as a free key only if it matches no record.
    pub(crate) fn retain_shown(&self, records: &mut Vec<Record>) {
        records.retain(|record| self.shows(record));
        let Self::NamedOrMatching { names, free } = self else { return };
        // A run may have used the text of a pattern as its key.
        let is_match = |record: &Record| is_in_use(record) || *free && !record.fence.is_none();
        for pattern in names.iter().filter(|name| name.is_pattern()) {
            if records.iter().any(|record| record.key != *pattern && matches(pattern.as_str(), &record.key)) {
                records.retain(|record| record.key != *pattern || is_match(record));
            }
        }
    }

    /// Returns whether to show a record. Free keys are hidden unless the user asked for them.
    ///
    /// The list of pauses is shown instead of the keys that are only paused.
    pub(crate) fn shows(&self, record: &Record) -> bool {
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
    pub(crate) fn single(&self) -> Option<&Key> {
        match self {
            Self::Named(keys) => keys.first().filter(|_| keys.len() == 1),
            Self::Awaited(key) => Some(key),
            Self::NamedOrMatching { .. } | Self::Matching(_) | Self::Every { .. } => None,
        }
    }
}

/// Returns whether a key is held, paused or waited for.
fn is_in_use(record: &Record) -> bool {
    !record.holders.is_empty() || !record.queue.is_empty()
}
