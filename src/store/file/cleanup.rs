//! Deletes the files of keys that were free for a long time, and makes those of other free keys small.
//!
//! Otherwise a directory would grow for ever, and copies of it would contain 1 MiB for each key.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::directory::{Directory, Kind};
use super::format::{self, Content, Page};
use super::snapshot::Extent;
use super::{FileBackend, lock, micros, wall_clock};
use crate::model::{Key, Record, matches};
use crate::os::clock::BootInstant;
use crate::store::StoreError;

/// How long the file of a free key without a schedule is kept. A job that runs once a year keeps its history.
const KEPT: Duration = Duration::from_hours(400 * 24);

/// How long a key must be free before its file is made small. Its record is on the disk by then.
const RECENT: Duration = Duration::from_secs(3600);

/// The maximum time for a directory. The next day continues with other files.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The free space in bytes that a disk must have. The file of a key that is cut gives back its space for a moment, and
/// on a full disk another program could take that.
const MIN_FREE: u64 = 64 << 20;

impl FileBackend {
    /// Cleans up the directory if this process was the first one today that opened it to change it.
    ///
    /// The caller has finished its last change, so no command waits for this.
    pub(super) fn clean_up_once_a_day(&self) {
        if !self.may_clean_up.swap(false, Ordering::Relaxed) {
            return;
        }
        // The directory works without this, so ignore errors.
        let _ = self.directory.touch();
        // If nothing has changed for years, the clock may be wrong, and all files may only seem to be old. If it is right,
        // the next day cleans up.
        let age = wall_clock() / 1_000_000 - self.directory.changed;
        if (0..micros(KEPT) / 1_000_000).contains(&age) {
            self.clean_up(RECENT, KEPT);
        }
    }

    /// Returns whether a process that opens the directory now is the first one today.
    pub(super) fn is_first_today(directory: &Directory) -> bool {
        let day = |seconds: i64| seconds.div_euclid(86_400);
        // The resources of `dlock guard` must never be forgotten.
        directory.kind == Kind::Locks && day(directory.changed) != day(wall_clock() / 1_000_000)
    }

    /// Deletes the files of keys that were free for longer than `kept`, and makes those of keys small that were free for
    /// longer than `recent`.
    ///
    /// The directory works without this, so it ignores errors. It ends after a second.
    pub fn clean_up(&self, recent: Duration, kept: Duration) {
        let mut names = self.directory.file_names().unwrap_or_default();
        let start = usize::try_from(wall_clock()).unwrap_or_default() % names.len().max(1);
        names.rotate_left(start);
        let until = BootInstant::now().after(TIMEOUT);
        for name in names.iter().filter_map(|name| name.to_str()).take_while(|_| !until.left().is_zero()) {
            let key = self.directory.parse_name(name).or_else(|| self.directory.key_in_file(name));
            if let Some(key) = key
                && let Ok(Some(file)) = self.directory.open_file(&key, false)
            {
                let _ = self.clean_up_file(&key, &file, [recent, kept]);
            }
        }
    }

    /// Deletes the file of a free key or makes it small, see [`Self::clean_up`].
    ///
    /// A process that has opened the file waits for the mutex. Then it notices that the file is gone, and creates it
    /// again. All versions of dlock do that.
    fn clean_up_file(&self, key: &Key, file: &File, [recent, kept]: [Duration; 2]) -> Result<(), StoreError> {
        let error = |error: io::Error| self.key_error("clean up", key, &error);
        let age = || file.metadata()?.modified().map(|time| time.elapsed().unwrap_or_default());
        let is_small = file.metadata().map_err(error)?.len() <= format::SLOT_SIZE;
        // A pause changes the file, but is no use of the key.
        let is_unused =
            || self.read_record(key).is_ok_and(|it| it.is_some_and(|it| !it.fence.is_none() && is_old(&it, kept)));
        let unchanged_for = age().map_err(error)?;
        if unchanged_for < recent || is_small && unchanged_for < kept && !is_unused() {
            return Ok(());
        }
        // Others would wait for this if it happened under the mutex.
        file.sync_data().map_err(error)?;
        if !lock::try_lock(file, &lock::MUTEX).map_err(error)? {
            return Ok(());
        }
        // Another process may have used the key in the meantime.
        let is_quiet = age().map(|age| age >= recent).map_err(error);
        let cleaned = is_quiet.and_then(|is_quiet| if is_quiet { self.shrink(key, file, kept) } else { Ok(()) });
        // Closing the file is not enough: a child that another thread starts shares the lock until its `exec`.
        cleaned.and(lock::unlock(file, &lock::MUTEX).map_err(error))
    }

    /// Deletes the file of a key under its mutex, if its record `is_unused`. Returns whether the key is gone.
    pub(super) fn delete_file(&self, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        let Some(locked) = self.lock_file(key, None, false)? else { return Ok(true) };
        let file = &locked.opened.file;
        let content = format::read(file).map_err(|error| self.key_error("read", key, &error))?;
        let snapshot = self.snapshot_from(key, file, None, Extent::Whole, content)?;
        if !is_unused(&snapshot.record.clone().seen(&snapshot)) {
            return Ok(false);
        }
        let deleted = self.directory.delete(&self.directory.file_name(key));
        deleted.map(|()| true).map_err(|error| self.key_error("delete", key, &error))
    }

    /// Deletes, cuts or rewrites the file of a key if the key is free. The caller has the mutex.
    fn shrink(&self, key: &Key, file: &File, kept: Duration) -> Result<(), StoreError> {
        let error = |error: io::Error| self.key_error("clean up", key, &error);
        let metadata = file.metadata().map_err(error)?;
        let Content::Page(page) = format::read(file).map_err(error)? else { return Ok(()) };
        let snapshot = self.snapshot_from(key, file, None, Extent::Whole, Content::Page(page.clone()))?;
        let record = snapshot.record.clone().seen(&snapshot);
        if !record.is_free() || !self.directory.has_inode(key, metadata.ino()) {
            return Ok(());
        }
        if record != snapshot.record || !page.is_first() {
            // The next day continues with this page, which is in the first slot then.
            let generation = (page.generation + 1).next_multiple_of(2);
            format::write(file, &Page { generation, record: record.encode(), ..page }).map_err(error)
        } else if is_old(&record, kept) && !self.is_in_a_pause(key)? {
            self.directory.delete(&self.directory.file_name(key)).map_err(error)
        } else if metadata.len() > format::SLOT_SIZE && self.directory.free_space() > MIN_FREE {
            format::cut(file, &page).map_err(error)
        } else {
            Ok(())
        }
    }

    /// Returns whether a pause includes the name of a key. If the key was taken out of it, only its record says so.
    fn is_in_a_pause(&self, key: &Key) -> Result<bool, StoreError> {
        let list = self.read_record(&Key::pauses())?;
        let mut patterns = list.iter().flat_map(|list| &list.holders).filter_map(|holder| holder.pause.as_deref());
        Ok(patterns.any(|pattern| matches(pattern, key)))
    }
}

/// Returns whether a key has nothing that must stay, and was not used for the time `kept`.
fn is_old(record: &Record, kept: Duration) -> bool {
    // A key that was never held may have nothing but its pauses.
    let paused_at = record.interventions.last().filter(|_| record.fence.is_none()).map(|event| event.at);
    let used_at = record.last_use().max(paused_at.unwrap_or_default());
    !record.is_kept() && wall_clock() - i64::try_from(used_at.micros()).unwrap_or(i64::MAX) > micros(kept)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{FileBackend, Key, lock};
    use crate::model::Fence;

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_mutex() {
        let dir = tempfile::tempdir().expect("a directory");
        let backend = FileBackend::open(&dir.path().join("locks"), true).expect("it is ours");
        let key = Key::parse("k").expect("a key");
        backend.transact(&key, None, |record, _| record.fence = Fence(1)).expect("it is written");
        let open = || backend.directory.open_file(&key, false).expect("it opens").expect("it exists");
        let (file, other) = (open(), open());
        let _copy_in_a_fork = file.try_clone().expect("a descriptor");
        backend.clean_up_file(&key, &file, [Duration::ZERO; 2]).expect("it works");
        drop(file);
        assert!(lock::try_lock(&other, &lock::MUTEX).expect("it works"));
    }
}
