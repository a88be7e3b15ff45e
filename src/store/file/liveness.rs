//! The byte locks that show that the levels of this process are alive.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::lock::{KeyFile, LockedFile};
use super::{FileBackend, lock};
use crate::model::{Key, LevelId, Record};
use crate::store::{ErrorKind, StoreError, lock as lock_mutex};

/// The bytes of a file that a level of this process keeps locked.
#[derive(Clone, Debug)]
pub(super) struct LivenessLock {
    pub(super) opened: Arc<KeyFile>,
    bytes: Range<u64>,
    /// Whether a guardian shares the description. Changes then use another one: if this process were killed during a
    /// change, the guardian would keep the mutex locked.
    pub(super) is_guarded: bool,
}

/// A change of a level's liveness lock.
pub(super) struct LivenessChange {
    level: LevelId,
    /// The lock before the change. It has no bytes if the level had none.
    before: LivenessLock,
    /// The bytes that the record demands.
    wanted: Range<u64>,
}

impl FileBackend {
    /// Returns the liveness lock of a level, if it has one.
    pub(super) fn liveness_lock(&self, level: LevelId) -> Option<LivenessLock> {
        lock_mutex(&self.liveness_locks).get(&level).cloned()
    }

    /// Locks the bytes that show that a level is alive, as the record demands it. This happens before the record is
    /// written.
    ///
    /// Returns `None` if the level needs no lock and has had none.
    pub(super) fn lock_liveness(
        &self,
        key: &Key,
        locked: &LockedFile,
        level: LevelId,
        record: &Record,
    ) -> Result<Option<LivenessChange>, StoreError> {
        let wanted =
            record.sign_of_life(level).map_or(0..0, |(ticket, role, mode)| lock::liveness_bytes(ticket, role, mode));
        let mut old = self.liveness_lock(level);
        if let Some(deleted) = old.take_if(|old| old.opened.inode != locked.opened.inode) {
            lock_mutex(&self.liveness_locks).remove(&level);
            // Wake the waiters of the deleted file. A drop is not enough, because waiting threads keep it open.
            if !deleted.is_guarded {
                let unlocked = lock::unlock(&deleted.opened.file, &deleted.bytes);
                unlocked.map_err(|error| self.key_error("unlock", key, &error))?;
            }
        }
        if wanted.is_empty() {
            return Ok(old.map(|before| LivenessChange { level, before, wanted }));
        }
        let before =
            old.unwrap_or_else(|| LivenessLock { opened: Arc::clone(&locked.opened), bytes: 0..0, is_guarded: false });
        if !lock::try_lock(&before.opened.file, &wanted).map_err(|error| self.key_error("lock", key, &error))? {
            let path = self.directory.file_path(key);
            let message = format!(
                "another process has locked the bytes of a ticket in '{}' that was never assigned to it",
                path.display()
            );
            return Err(StoreError::new(ErrorKind::Untrusted, message));
        }
        self.ageing.get_or_init(|| self.directory.keep_old_files());
        Ok(Some(LivenessChange { level, before, wanted }))
    }

    /// Notes which bytes a level keeps after a change, and unlocks the others and the mutex.
    ///
    /// The level keeps the new bytes if the record was written, and the earlier ones if not.
    pub(super) fn finish_change(&self, locked: LockedFile, change: LivenessChange, written: bool) -> io::Result<()> {
        let LivenessChange { level, before, wanted } = change;
        let (keep, unneeded) = if written { (&wanted, &before.bytes) } else { (&before.bytes, &wanted) };
        if keep.is_empty() {
            lock_mutex(&self.liveness_locks).remove(&level);
        } else {
            lock_mutex(&self.liveness_locks).insert(level, LivenessLock { bytes: keep.clone(), ..before.clone() });
        }
        let unneeded = difference(unneeded, keep);
        if unneeded.is_empty() {
            Ok(())
        } else if keep.is_empty() && Arc::ptr_eq(&before.opened, &locked.opened) {
            locked.unlock_up_to(unneeded.end)
        } else {
            lock::unlock(&before.opened.file, &unneeded)
        }
    }
}

impl Drop for FileBackend {
    /// Unlocks the bytes of all levels without a guardian, because waiting threads keep the descriptions open.
    fn drop(&mut self) {
        for own in lock_mutex(&self.liveness_locks).values().filter(|own| !own.is_guarded) {
            if let Err(error) = lock::unlock(&own.opened.file, &own.bytes) {
                log::debug!("a level counts as alive until its file is closed: {error}");
            }
        }
    }
}

/// Returns the part of `old` that is not in `new`. If they overlap, both belong to the same ticket.
fn difference(old: &Range<u64>, new: &Range<u64>) -> Range<u64> {
    if new.contains(&old.start) { new.end.min(old.end)..old.end } else { old.clone() }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::path::Path;
    use std::time::Duration;

    use super::{FileBackend, lock};
    use crate::model::{AcquireRequest, Key, LevelId, WaitMode};
    use crate::store::file::snapshot::tests::ask;
    use crate::store::{Connections as _, Store as _, WaitFor};

    const FIRST: LevelId = LevelId::new([1; 16]);
    const SECOND: LevelId = LevelId::new([2; 16]);

    fn key() -> Key {
        Key::parse("k").expect("a key")
    }

    /// Opens a store, in which `level` then holds the key or waits for it.
    fn acquire(folder: &Path, level: LevelId) -> FileBackend {
        let backend = FileBackend::open(folder, true).expect("it is ours");
        let request = AcquireRequest { wait_mode: WaitMode::Attended, ..ask(level, None) };
        backend.transact(&key(), Some(level), |record, clock| record.acquire(clock, &request)).expect("it works");
        backend
    }

    #[test]
    fn the_guardian_of_a_running_command_never_shares_the_mutex() {
        let folder = tempfile::tempdir().expect("a directory");
        let holder = acquire(folder.path(), FIRST);
        let guardian = File::from(holder.sign_of_life(FIRST).expect("it works").expect("the level has a lock"));
        // A description can lock a byte again that it has locked.
        let shares = holder.transact(&key(), Some(FIRST), |_, _| lock::try_lock(&guardian, &lock::MUTEX));
        assert!(!shares.expect("it works").expect("it works"));
    }

    #[test]
    fn a_closed_store_leaves_the_queue_and_a_guardian_keeps_the_key() {
        let folder = tempfile::tempdir().expect("a directory");
        let [holder, waiter] = [FIRST, SECOND].map(|level| acquire(folder.path(), level));
        let _guardian = holder.sign_of_life(FIRST).expect("it works");
        // This leaves a thread that waits for the holder.
        waiter.wait(&key(), &WaitFor::Turn(SECOND), Some(Duration::from_millis(50))).expect("it works");
        drop((holder, waiter));
        let observer = FileBackend::open(folder.path(), false).expect("it is ours");
        let record = observer.read_record(&key()).expect("it works").expect("the key has a record");
        assert_eq!((record.holders.len(), record.queue.len()), (1, 0));
    }
}
