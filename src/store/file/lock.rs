//! Byte locks on a key's file.
//!
//! They belong to the open file description (`F_OFD_SETLK`, fcntl(2)). So they last as long as any process has it open,
//! and the kernel removes them when the last one has closed it.
//!
//! The kernel keeps all locks of a file in one list. It searches this list for each lock, a second time for a
//! description that has no lock yet, and three times when a description is closed. So a level uses one description to
//! change the record, to show that it is alive, and to wait. It opens another one if the mutex is busy, and while its
//! command runs.

use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use crate::model::{Mode, Role, Ticket};
use crate::os::clock::BootInstant;

/// The byte that is locked during a change of the record.
pub(super) const MUTEX: Range<u64> = 0..1;

/// The byte for which newcomers queue before they queue for the mutex. So the holder and the waiters of a key find at most one
/// of them ahead.
const TURNSTILE: Range<u64> = 1..2;

/// How long newcomers queue for the turnstile. The one ahead may be stopped.
const TURNSTILE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the bytes that a level keeps locked to show that it is alive.
///
/// Each ticket has two bytes: one for its place in the queue, and one for its hold. An exclusive holder keeps the first
/// one, too, so that waiters that sleep on it need not wake.
pub(super) fn liveness_bytes(ticket: Ticket, role: Role, mode: Mode) -> Range<u64> {
    match (role, mode) {
        (Role::Waiting, _) => queue_byte(ticket)..queue_byte(ticket) + 1,
        (Role::Holding, Mode::Exclusive) => queue_byte(ticket)..queue_byte(ticket) + 2,
        (Role::Holding, _) => queue_byte(ticket) + 1..queue_byte(ticket) + 2,
    }
}

/// Returns the byte for a ticket's place in the queue.
pub(super) const fn queue_byte(ticket: Ticket) -> u64 {
    2 * ticket
}

/// Opens the same file again, with a new open file description that has locks of its own.
///
/// This does not use the file's name, which may belong to another file by now.
fn reopen(file: &File) -> io::Result<File> {
    File::options().read(true).write(true).open(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Takes the mutex of a key's file. Returns `None` if it is taken, and the file does not change for `timeout`.
///
/// While others change the file, the caller waits behind them.
pub(super) fn take_mutex(file: File, is_newcomer: bool, timeout: Duration) -> io::Result<Option<File>> {
    if try_lock(&file, &MUTEX)? {
        return Ok(Some(file));
    }
    if is_newcomer {
        let until = BootInstant::now().after(TURNSTILE_TIMEOUT);
        let taken = lock_in_turn(reopen(&file)?, [TURNSTILE, MUTEX], timeout, || until.left().is_zero())?;
        if taken.is_some() {
            return Ok(taken);
        }
    }
    lock_in_turn(file, [MUTEX], timeout, || false)
}

/// Waits for each of the bytes, and locks it. Returns `None` if the file does not change for `timeout`, or if `is_over`.
fn lock_in_turn<const N: usize>(
    file: File,
    bytes: [Range<u64>; N],
    timeout: Duration,
    is_over: impl Fn() -> bool,
) -> io::Result<Option<File>> {
    // Only a blocking call is woken in time and in turn, but it has no timeout. So a thread makes the call. If it gets
    // the lock too late, its receiver is gone and the file is closed, which releases the lock.
    let watched = file.try_clone()?;
    let mut changed = watched.metadata()?.modified()?;
    let (taken, result) = mpsc::sync_channel(1);
    thread::Builder::new().name("mutex".into()).stack_size(64 << 10).spawn(move || {
        let locked = bytes.iter().try_for_each(|byte| set(&file, libc::F_WRLCK, byte, true).map(drop));
        let _ = taken.send(locked.map(|()| file));
    })?;
    loop {
        if let Ok(file) = result.recv_timeout(timeout) {
            return file.map(Some);
        }
        let before = std::mem::replace(&mut changed, watched.metadata()?.modified()?);
        if before == changed || is_over() {
            return Ok(None);
        }
    }
}

/// Locks bytes for writing. Returns `false` if one of them is locked already.
pub(super) fn try_lock(file: &File, bytes: &Range<u64>) -> io::Result<bool> {
    set(file, libc::F_WRLCK, bytes, false)
}

/// Unlocks bytes. All processes that share the open file description lose the lock.
pub(super) fn unlock(file: &File, bytes: &Range<u64>) -> io::Result<()> {
    set(file, libc::F_UNLCK, bytes, false).map(drop)
}

/// Sleeps until no one else has a byte locked for writing. Returns early if the kernel reports an error.
pub(super) fn await_unlock(file: &File, byte: u64) {
    let byte = byte..byte + 1;
    if set(file, libc::F_RDLCK, &byte, true).is_ok() {
        let _ = unlock(file, &byte);
    }
}

/// Returns whether one of the bytes is locked for writing, through `file` or through another open file description.
pub(super) fn is_locked(file: &File, bytes: &Range<u64>) -> io::Result<bool> {
    let mut lock = flock(libc::F_RDLCK, bytes);
    // `F_OFD_GETLK` would overlook the locks of `file` itself.
    fcntl(file, FcntlArg::F_GETLK(&mut lock))?;
    Ok(libc::c_int::from(lock.l_type) != libc::F_UNLCK)
}

fn set(file: &File, kind: libc::c_int, bytes: &Range<u64>, wait: bool) -> io::Result<bool> {
    let lock = flock(kind, bytes);
    loop {
        let set = if wait { FcntlArg::F_OFD_SETLKW(&lock) } else { FcntlArg::F_OFD_SETLK(&lock) };
        match fcntl(file, set) {
            Ok(_) => return Ok(true),
            Err(Errno::EINTR) => {}
            Err(Errno::EAGAIN | Errno::EACCES) if !wait => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
}

fn flock(kind: libc::c_int, bytes: &Range<u64>) -> libc::flock {
    let offset = |byte: u64| libc::off_t::try_from(byte).expect("tickets count acquisitions, and stay far below 2^62");
    libc::flock {
        l_type: libc::c_short::try_from(kind).expect("lock types are 0, 1 and 2"),
        l_whence: libc::c_short::try_from(libc::SEEK_SET).expect("SEEK_SET is 0"),
        l_start: offset(bytes.start),
        l_len: offset(bytes.end - bytes.start),
        // This must be zero for locks of an open file description.
        l_pid: 0,
    }
}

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
    /// Wraps a file that [`take_mutex`] has returned.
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
        locked.has_mutex = try_lock(&locked.opened.file, &MUTEX)?;
        Ok(locked.has_mutex.then_some(locked))
    }

    /// Unlocks the mutex and all other bytes before `end` in one step. So a waiter that wakes up finds the mutex free.
    ///
    /// A description serves one level, so no other level loses a lock.
    pub(super) fn unlock_up_to(mut self, end: u64) -> io::Result<()> {
        self.has_mutex = false;
        unlock(&self.opened.file, &(MUTEX.start..end))
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // A newcomer that had to wait has the turnstile, too.
        if self.has_mutex
            && let Err(error) = unlock(&self.opened.file, &(MUTEX.start..TURNSTILE.end))
        {
            log::debug!("the mutex of a key's file stays locked until the file is closed: {error}");
        }
        self.opened.is_in_use.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::ops::Range;
    use std::os::unix::fs::MetadataExt as _;
    use std::sync::Arc;
    use std::thread;
    use std::time::Duration;

    use super::{KeyFile, LockedFile, MUTEX, TURNSTILE, is_locked, reopen, take_mutex, try_lock};

    fn open(file: &File) -> File {
        reopen(file).expect("it can be opened again")
    }

    /// Returns how many clients wait for a locked byte of a file.
    fn waiting_for(file: &File, byte: &Range<u64>) -> usize {
        let end = format!(":{} {1} {1}", file.metadata().expect("it is open").ino(), byte.start);
        let locks = fs::read_to_string("/proc/locks").expect("the kernel lists all locks");
        // The waiters follow their lock. The list repeats a lock if other locks change between two reads.
        locks.lines().filter(|line| line.ends_with(&end)).skip(1).take_while(|line| line.contains("-> ")).count()
    }

    /// Waits until so many clients wait for a file. Returns how many of them wait for the turnstile, and for the mutex.
    fn await_blocked(file: &File, count: usize) -> (usize, usize) {
        loop {
            let (turnstile, mutex) = (waiting_for(file, &TURNSTILE), waiting_for(file, &MUTEX));
            if turnstile + mutex >= count {
                return (turnstile, mutex);
            }
            thread::yield_now();
        }
    }

    // The order of the turns depends on the scheduler, so this checks where the clients wait.
    #[test]
    fn clients_of_a_key_wait_behind_at_most_one_newcomer() {
        const NEWCOMERS: usize = 20;
        let file = &tempfile::tempfile().expect("a file");
        let first = open(file);
        assert!(try_lock(&first, &MUTEX).expect("it works"));
        thread::scope(|scope| {
            let take = |is_newcomer| {
                let taken = move || take_mutex(open(file), is_newcomer, Duration::from_secs(60)).expect("it works");
                scope.spawn(move || assert!(taken().is_some()));
            };
            (0..NEWCOMERS).for_each(|_| take(true));
            assert_eq!(await_blocked(file, NEWCOMERS), (NEWCOMERS - 1, 1));
            take(false);
            assert_eq!(await_blocked(file, NEWCOMERS + 1), (NEWCOMERS - 1, 2));
            drop(first);
        });
    }

    #[test]
    fn newcomers_do_not_wait_for_one_that_is_stopped() {
        let file = tempfile::tempfile().expect("a file");
        let (stopped, busy) = (open(&file), open(&file));
        assert!(try_lock(&stopped, &TURNSTILE).expect("it works") && try_lock(&busy, &MUTEX).expect("it works"));
        thread::scope(|scope| {
            // The timeout has to run out at the turnstile, but it also limits the wait for the mutex. So it is not short.
            let newcomer = scope.spawn(|| take_mutex(open(&file), true, Duration::from_secs(10)));
            await_blocked(&file, 1);
            drop(busy);
            assert!(newcomer.join().expect("it ends").expect("it works").is_some());
        });
    }

    #[test]
    fn the_mutex_excludes_users_of_the_same_description_and_of_others() {
        let file = tempfile::tempfile().expect("a file");
        let [own, other] = [(); 2].map(|()| reopen(&file).and_then(KeyFile::new).expect("it opens"));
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
        assert!(try_lock(&file, &(0..4)).expect("it works"));
        let opened = Arc::clone(&LockedFile::new(file).expect("it is open").opened);
        let locked = [MUTEX, TURNSTILE, 2..3, 3..4].map(|byte| is_locked(&opened.file, &byte).expect("it works"));
        assert_eq!(locked, [false, false, true, true]);
    }
}
