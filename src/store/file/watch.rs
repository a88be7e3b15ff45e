//! Follows all changes of a key, or of all keys.
//!
//! The kernel reports each file that is written in the directory. The death of a holder or waiter writes nothing, but
//! unlocks its bytes, so threads wait for that.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent};

use super::directory::Directory;
use super::lock;
use super::wait::{POLL_INTERVAL, poll_timeout};
use crate::model::{Key, Record, Role};
use crate::os::signal;
use crate::store::directory::io_error;
use crate::store::{Changed, Observer, StoreError, lock as lock_mutex};

/// How many bytes are watched at once, each by a thread of its own. For any others, the record is read regularly.
const MAX_THREADS: usize = 500;

/// An observer of the keys in a directory.
pub(super) struct DirectoryObserver {
    directory: Directory,
    only: Option<Key>,
    /// `None` if the kernel has no more inotify instances.
    inotify: Option<Inotify>,
    wake_ups: Arc<WakeUps>,
    files: HashMap<Key, Watched>,
}

/// A key's file, and those of its bytes that threads wait for.
struct Watched {
    file: Arc<File>,
    bytes: HashSet<u64>,
}

/// What the threads share with the observer.
struct WakeUps {
    state: Mutex<ThreadState>,
    event: EventFd,
}

#[derive(Default)]
struct ThreadState {
    /// The keys with a byte that was unlocked.
    keys: BTreeSet<Key>,
    /// The number of threads.
    threads: usize,
}

impl DirectoryObserver {
    pub(super) fn new(directory: Directory, only: Option<Key>) -> io::Result<Self> {
        let inotify = watch_directory(&directory)?;
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let wake_ups = Arc::new(WakeUps { state: Mutex::default(), event });
        Ok(Self { directory, only, inotify, wake_ups, files: HashMap::new() })
    }

    /// Closes the files of keys without holders and waiters, so that an observer of many keys does not keep all of
    /// their files open.
    fn close_unused(&mut self, shown: &[Record]) {
        if shown.is_empty() {
            return;
        }
        let live_bytes: BTreeMap<&Key, HashSet<u64>> =
            shown.iter().map(|record| (&record.key, liveness_bytes(record))).collect();
        self.files.retain(|key, watched| {
            let bytes = live_bytes.get(key);
            watched.bytes.retain(|byte| bytes.is_some_and(|bytes| bytes.contains(byte)));
            bytes.is_some_and(|bytes| !bytes.is_empty())
        });
    }

    /// Starts to watch the holders and waiters of a record. Returns `false` if there are too many threads.
    fn watch_record(&mut self, record: &Record) -> Result<bool, StoreError> {
        let key = &record.key;
        let bytes = liveness_bytes(record);
        if bytes.is_empty() {
            return Ok(true);
        }
        if !self.files.contains_key(key) {
            let Some(file) = self.directory.open_by_name(&self.directory.file_name(key))? else { return Ok(true) };
            self.files.insert(key.clone(), Watched { file: Arc::new(file), bytes: HashSet::new() });
        }
        let Some(watched) = self.files.get_mut(key) else { return Ok(true) };
        for byte in bytes {
            if watched.bytes.contains(&byte) {
                continue;
            }
            if !self
                .wake_ups
                .sleep(key, &watched.file, byte)
                .map_err(|e| io_error("watch", self.directory.path(), &e))?
            {
                return Ok(false);
            }
            watched.bytes.insert(byte);
        }
        Ok(true)
    }

    /// Returns the keys that have changed.
    fn read_changes(&mut self) -> Result<Changed, StoreError> {
        let mut keys = std::mem::take(&mut self.wake_ups.state().keys);
        let _ = self.wake_ups.event.read();
        let events = self.inotify.as_ref().map(Inotify::read_events);
        let events = match events {
            None | Some(Err(Errno::EAGAIN)) => Vec::new(),
            Some(events) => events.map_err(|error| io_error("watch", self.directory.path(), &error.into()))?,
        };
        for InotifyEvent { mask, name, .. } in events {
            // The directory was created or deleted, or the kernel has lost events.
            let Some(name) = name.filter(|_| self.directory.exists()) else { return Ok(Changed::Any) };
            let name = name.to_string_lossy();
            let known = self.files.keys().find(|key| self.directory.file_name(key) == name).cloned();
            match known.or_else(|| self.directory.parse_name(&name)) {
                Some(key) => {
                    if mask.intersects(AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVE) {
                        // From now on, the name belongs to another file.
                        self.files.remove(&key);
                    }
                    keys.insert(key);
                }
                // The name does not contain the whole key, and the file that does is gone.
                None if mask.intersects(AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVED_FROM)
                    && self.directory.is_key_file(&name) =>
                {
                    return Ok(Changed::Any);
                }
                // If the file has no valid key either, it is not dlock's, or is still being written and will cause
                // another event.
                None if self.directory.is_key_file(&name) => keys.extend(self.directory.key_in_file(&name)),
                None => {}
            }
        }
        keys.retain(|key| self.only.as_ref().is_none_or(|only| only == key));
        Ok(Changed::Keys(keys))
    }
}

impl Observer for DirectoryObserver {
    fn next(&mut self, shown: &[Record], limit: Option<Duration>) -> Result<Changed, StoreError> {
        self.close_unused(shown);
        let mut unwatched = BTreeSet::new();
        // Without inotify, all keys are read regularly anyway.
        for record in if self.inotify.is_some() { shown } else { &[] } {
            if !self.watch_record(record)? {
                unwatched.insert(record.key.clone());
            }
        }
        let is_complete = self.inotify.is_some() && unwatched.is_empty();
        let timeout = limit.into_iter().chain((!is_complete).then_some(POLL_INTERVAL)).min();
        let mut fds = vec![PollFd::new(self.wake_ups.event.as_fd(), PollFlags::POLLIN)];
        fds.extend(self.inotify.as_ref().map(|inotify| PollFd::new(inotify.as_fd(), PollFlags::POLLIN)));
        match poll(&mut fds, poll_timeout(timeout)) {
            Ok(0) if limit.is_some_and(|limit| limit < POLL_INTERVAL) => Ok(Changed::Keys(BTreeSet::new())),
            Ok(0) if self.inotify.is_none() => Ok(Changed::Any),
            Ok(0) | Err(Errno::EINTR) => Ok(Changed::Keys(unwatched)),
            Ok(_) => self.read_changes(),
            Err(error) => Err(io_error("watch", self.directory.path(), &error.into())),
        }
    }
}

impl WakeUps {
    fn state(&self) -> MutexGuard<'_, ThreadState> {
        lock_mutex(&self.state)
    }

    /// Starts a thread that waits until a byte is unlocked. Returns `false` if there are too many threads.
    fn sleep(self: &Arc<Self>, key: &Key, file: &Arc<File>, byte: u64) -> io::Result<bool> {
        {
            let mut state = self.state();
            if state.threads >= MAX_THREADS {
                return Ok(false);
            }
            state.threads += 1;
        }
        let (wake_ups, key, file) = (Arc::clone(self), key.clone(), Arc::clone(file));
        let sleep = move || {
            lock::await_unlock(&file, byte);
            let mut state = wake_ups.state();
            state.keys.insert(key);
            state.threads -= 1;
            drop(state);
            let _ = wake_ups.event.write(1);
        };
        signal::with_signals_blocked(|| {
            thread::Builder::new().name("observer".into()).stack_size(64 << 10).spawn(sleep)
        })?;
        Ok(true)
    }
}

/// Returns a byte for each holder and waiter of a record, which it keeps locked while it is alive.
fn liveness_bytes(record: &Record) -> HashSet<u64> {
    let holding = record.holders.iter().flat_map(|hold| {
        let levels = hold.levels.iter().filter(|level| level.until.is_none());
        levels.map(|level| (level.ticket, Role::Holding, hold.mode))
    });
    let waiting = record.queue.iter().filter(|waiter| waiter.until.is_none());
    let waiting = waiting.map(|waiter| (waiter.ticket, Role::Waiting, waiter.mode));
    holding.chain(waiting).map(|(ticket, role, mode)| lock::liveness_bytes(ticket, role, mode).start).collect()
}

fn watch_directory(directory: &Directory) -> io::Result<Option<Inotify>> {
    use AddWatchFlags as On;
    let mask = On::IN_MODIFY | On::IN_ATTRIB | On::IN_CREATE | On::IN_DELETE | On::IN_MOVE;
    let self_events = On::IN_DELETE_SELF | On::IN_MOVE_SELF;
    let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK);
    let existing = directory.path().ancestors().find(|path| path.exists()).unwrap_or(directory.path());
    // If the directory does not exist yet, watch the nearest parent for its creation.
    let mask = if directory.exists() { mask | self_events } else { On::IN_CREATE | On::IN_MOVED_TO | self_events };
    match inotify.and_then(|inotify| inotify.add_watch(existing, mask).map(|_| inotify)) {
        Ok(inotify) => Ok(Some(inotify)),
        Err(Errno::EMFILE | Errno::ENOSPC | Errno::ENOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
