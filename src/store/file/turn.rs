//! The turn of a process to change a key's file.
//!
//! A level changes the record, shows that it is alive, and waits through one open file description. The kernel keeps all
//! locks of a file in one list. It searches this list for each lock, a second time for a description that has no lock yet, and
//! three times when a description is closed. With a description for each purpose, long queues would be slow.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::lock::{self, DOOR, MUTEX};

/// An open file description of a key's file.
#[derive(Debug)]
pub(super) struct KeyFile {
    pub(super) file: File,
    pub(super) inode: u64,
    /// Whether a thread has its turn through this description. The kernel would give the mutex to other threads as well.
    is_in_turn: AtomicBool,
}

impl KeyFile {
    pub(super) fn new(file: File) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self { inode: file.metadata()?.ino(), file, is_in_turn: false.into() }))
    }
}

/// The mutex of a key's file. It is unlocked on drop.
pub(super) struct Turn {
    pub(super) opened: Arc<KeyFile>,
    has_mutex: bool,
}

impl Turn {
    /// Begins a turn with a file that [`lock::take_mutex`] has returned.
    pub(super) fn new(locked: File) -> io::Result<Self> {
        let opened = KeyFile::new(locked)?;
        opened.is_in_turn.store(true, Ordering::Relaxed);
        Ok(Self { opened, has_mutex: true })
    }

    /// Begins a turn with a file that stays open. Returns `None` if another process or thread has its turn.
    pub(super) fn try_with(opened: Arc<KeyFile>) -> io::Result<Option<Self>> {
        if opened.is_in_turn.swap(true, Ordering::Acquire) {
            return Ok(None);
        }
        let mut turn = Self { opened, has_mutex: false };
        turn.has_mutex = lock::try_lock(&turn.opened.file, &MUTEX)?;
        Ok(turn.has_mutex.then_some(turn))
    }

    /// Ends the turn, and unlocks all bytes before `end` in the same step. So a waiter that wakes up finds the mutex free.
    pub(super) fn end_with_bytes(mut self, end: u64) -> io::Result<()> {
        self.has_mutex = false;
        lock::unlock(&self.opened.file, &(MUTEX.start..end))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if self.has_mutex
            && let Err(error) = lock::unlock(&self.opened.file, &(MUTEX.start..DOOR.end))
        {
            log::debug!("the mutex of a key's file stays locked until the file is closed: {error}");
        }
        self.opened.is_in_turn.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{DOOR, KeyFile, MUTEX, Turn, lock};

    #[test]
    fn turns_exclude_each_other_through_the_same_description_and_through_others() {
        let file = tempfile::tempfile().expect("a file");
        let [own, other] = [(); 2].map(|()| lock::reopen(&file).and_then(KeyFile::new).expect("it opens"));
        let begin = |opened| Turn::try_with(Arc::clone(opened)).expect("it works");
        let turn = begin(&own).expect("the mutex is free");
        for opened in [&own, &other, &own] {
            assert!(begin(opened).is_none());
        }
        drop(turn);
        for opened in [&other, &own] {
            assert!(begin(opened).is_some());
        }
    }

    #[test]
    fn a_newcomer_keeps_only_its_own_bytes_after_its_turn() {
        let file = tempfile::tempfile().expect("a file");
        assert!(lock::try_lock(&file, &(0..4)).expect("it works"));
        let opened = Arc::clone(&Turn::new(file).expect("it is open").opened);
        let locked = [MUTEX, DOOR, 2..3, 3..4].map(|byte| lock::is_locked(&opened.file, &byte).expect("it works"));
        assert_eq!(locked, [false, false, true, true]);
    }
}
