//! An open file description of a key's file, and the mutex that is taken through it.
//!
//! The kernel keeps all locks of a file in one list. It searches this list for each lock, a second time for a
//! description that has no lock yet, and three times when a description is closed. So a level uses one description to
//! change the record, to show that it is alive, and to wait. It opens another one if the mutex is busy, and while its
//! command runs.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::lock::{self, MUTEX, TURNSTILE};

/// An open file description of a key's file.
#[derive(Debug)]
pub(super) struct KeyFile {
    pub(super) file: File,
    pub(super) inode: u64,
    /// Whether a [`LockedFile`] uses this description. Threads share its locks, so the kernel does not keep them apart.
    is_in_use: AtomicBool,
}

impl KeyFile {
    pub(super) fn new(file: File) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self { inode: file.metadata()?.ino(), file, is_in_use: false.into() }))
    }
}

/// A key's file whose mutex this thread has. The mutex is unlocked on drop.
pub(super) struct LockedFile {
    pub(super) opened: Arc<KeyFile>,
    has_mutex: bool,
}

impl LockedFile {
    /// Wraps a file that [`lock::take_mutex`] has returned.
    pub(super) fn new(locked: File) -> io::Result<Self> {
        let opened = KeyFile::new(locked)?;
        opened.is_in_use.store(true, Ordering::Relaxed);
        Ok(Self { opened, has_mutex: true })
    }

    /// Takes the mutex through a description that stays open. Returns `None` if another process or thread has it.
    pub(super) fn try_with(opened: Arc<KeyFile>) -> io::Result<Option<Self>> {
        if opened.is_in_use.swap(true, Ordering::Acquire) {
            return Ok(None);
        }
        let mut locked = Self { opened, has_mutex: false };
        locked.has_mutex = lock::try_lock(&locked.opened.file, &MUTEX)?;
        Ok(locked.has_mutex.then_some(locked))
    }

    /// Unlocks the mutex and all other bytes before `end` in one step. So a waiter that wakes up finds the mutex free.
    ///
    /// A description serves one level, so no other level loses a lock.
    pub(super) fn unlock_up_to(mut self, end: u64) -> io::Result<()> {
        self.has_mutex = false;
        lock::unlock(&self.opened.file, &(MUTEX.start..end))
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // A newcomer that had to wait has the turnstile, too.
        if self.has_mutex
            && let Err(error) = lock::unlock(&self.opened.file, &(MUTEX.start..TURNSTILE.end))
        {
            log::debug!("the mutex of a key's file stays locked until the file is closed: {error}");
        }
        self.opened.is_in_use.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{KeyFile, LockedFile, MUTEX, TURNSTILE, lock};

    #[test]
    fn the_mutex_excludes_users_of_the_same_description_and_of_others() {
        let file = tempfile::tempfile().expect("a file");
        let [own, other] = [(); 2].map(|()| lock::reopen(&file).and_then(KeyFile::new).expect("it opens"));
        let take = |opened| LockedFile::try_with(Arc::clone(opened)).expect("it works");
        let locked = take(&own).expect("the mutex is free");
        for opened in [&own, &other, &own] {
            assert!(take(opened).is_none());
        }
        drop(locked);
        for opened in [&other, &own] {
            assert!(take(opened).is_some());
        }
    }

    #[test]
    fn a_newcomer_keeps_only_its_own_bytes_after_its_change() {
        let file = tempfile::tempfile().expect("a file");
        assert!(lock::try_lock(&file, &(0..4)).expect("it works"));
        let opened = Arc::clone(&LockedFile::new(file).expect("it is open").opened);
        let locked = [MUTEX, TURNSTILE, 2..3, 3..4].map(|byte| lock::is_locked(&opened.file, &byte).expect("it works"));
        assert_eq!(locked, [false, false, true, true]);
    }
}
