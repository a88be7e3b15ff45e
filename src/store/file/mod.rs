//! The file store, which keeps one file for each key in a local directory.
//!
//! The kernel tells whether a holder is alive. A `dlock run` locks bytes of the key's file ([`lock`]). The lock lasts
//! as long as `dlock run` or its guardian has the file open. So a death is noticed at once, without waiting for a TTL.
//! The record itself ([`format`]) is changed under a mutex, which is another byte of the file. Waiters sleep until the
//! bytes of those ahead of them are unlocked ([`wait`]).

mod cleanup;
mod directory;
mod doctor;
mod format;
mod liveness;
mod lock;
mod snapshot;
mod wait;
mod watch;

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::fcntl::Flock;
use nix::sys::stat::futimens;
use nix::sys::time::TimeSpec;
use nix::unistd::{AccessFlags, access};

use self::directory::{Directory, Kind};
use self::liveness::LivenessLock;
use self::lock::{KeyFile, LockedFile};
use self::snapshot::{Extent, MAX_READS, Snapshot};
use self::wait::{FileWaiter, WaitPlan, WakeUp};
use self::watch::DirectoryObserver;
use super::{
    Admin, Capabilities, Connections, Cx, Edit, Edited, ErrorKind, Inspected, Observer, Page, Query, Renewal, Scope,
    SetupOutcome, Store, StoreError, StoreInfo, WaitFor, lock as lock_mutex,
};
use crate::model::{
    AcquireRequest, Clock, CommandExit, Decision, Event, EventLog, Fence, FenceCheck, Holder, Key, LevelId, Record,
    Released, Timestamp, WaitMode,
};
use crate::os::clock::{self, BootInstant};
use crate::store::diagnosis::Diagnosis;
use crate::store::directory::io_error;

/// How long to wait for another process to finish its change. Changes take microseconds, so a process that takes this
/// long is stopped, or the machine is overloaded.
const MUTEX_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps records in the files of a directory.
#[derive(Debug)]
pub struct FileBackend {
    directory: Directory,
    info: StoreInfo,
    liveness_locks: Mutex<HashMap<LevelId, LivenessLock>>,
    waiters: Mutex<HashMap<Key, Arc<FileWaiter>>>,
    /// The events of the last change. A release usually finds those that its grant has written.
    written_events: Mutex<EventLog>,
    /// Whether this process has to clean up the directory after its last change.
    may_clean_up: AtomicBool,
    /// Keeps the files of held keys from being deleted because of their age.
    ageing: OnceLock<Option<Flock<OwnedFd>>>,
}

impl FileBackend {
    /// Opens the store in `path`. If the directory is missing, it is created if `create` is true, and otherwise the
    /// store has no keys.
    ///
    /// # Errors
    /// Fails if the directory cannot be created, or cannot be trusted.
    pub fn open(path: &Path, create: bool) -> Result<Self, StoreError> {
        Ok(Self::new(Directory::open(path, create, Kind::Locks)?))
    }

    /// Opens the store for the resources that `dlock guard` keeps in `path`, beside the locks there.
    ///
    /// # Errors
    /// Fails if the directory cannot be created, or cannot be trusted.
    pub fn guards(path: &Path) -> Result<Self, StoreError> {
        Ok(Self::new(Directory::open(path, true, Kind::Guards)?))
    }

    /// Fails if this user could not create the directory `path`, or files in it. Creates nothing.
    pub(crate) fn check_rights(path: &Path) -> Result<(), StoreError> {
        let existing = path.ancestors().find(|folder| folder.exists()).unwrap_or(path);
        let action = if existing == path { "write to" } else { "create" };
        access(existing, AccessFlags::W_OK | AccessFlags::X_OK).map_err(|errno| io_error(action, path, &errno.into()))
    }

    fn new(directory: Directory) -> Self {
        // Different paths may lead to the same directory.
        let canonical = directory.path().canonicalize();
        let path = canonical.as_deref().unwrap_or(directory.path());
        let identity = format!("{}:{}", directory.kind.scheme(), path.display());
        let capabilities = Capabilities { needs_heartbeat: false, ..Capabilities::OF_SERVER };
        Self {
            info: StoreInfo { identity, name: directory.path().display().to_string(), capabilities },
            may_clean_up: Self::is_first_today(&directory).into(),
            directory,
            liveness_locks: Mutex::default(),
            waiters: Mutex::default(),
            written_events: Mutex::default(),
            ageing: OnceLock::new(),
        }
    }

    fn key_error(&self, action: &str, key: &Key, error: &io::Error) -> StoreError {
        io_error(action, &self.directory.file_path(key), error)
    }

    /// Takes the mutex of a key's file for a change by `me`. Returns `None` if there is no file.
    fn lock_file(&self, key: &Key, me: Option<LevelId>, create: bool) -> Result<Option<LockedFile>, StoreError> {
        let lock_error = |error| self.key_error("lock", key, &error);
        // Another process may have deleted the file since it was opened.
        let is_current = |locked: &LockedFile| self.directory.has_inode(key, locked.opened.inode);
        let own = me.and_then(|me| self.liveness_lock(me));
        let is_newcomer = me.is_some() && own.is_none();
        if let Some(own) = own.filter(|own| !own.is_guarded)
            && let Some(locked) = LockedFile::try_with(own.opened).map_err(lock_error)?.filter(is_current)
        {
            return Ok(Some(locked));
        }
        loop {
            let Some(file) = self.directory.open_file(key, create)? else { return Ok(None) };
            let Some(file) = lock::take_mutex(file, is_newcomer, MUTEX_TIMEOUT).map_err(lock_error)? else {
                let path = self.directory.file_path(key);
                let message = format!(
                    "'{}' is kept locked by another dlock, which may be stopped (state T in ps)",
                    path.display()
                );
                return Err(StoreError::new(ErrorKind::Stuck, message));
            };
            let locked = LockedFile::new(file).map_err(|error| self.key_error("access", key, &error))?;
            if is_current(&locked) {
                return Ok(Some(locked));
            }
        }
    }

    /// Writes a record, and waits until it is on the disk if it has to survive a crash.
    fn write(&self, key: &Key, snapshot: &Snapshot<'_>, record: &Record, bytes: Vec<u8>) -> Result<(), StoreError> {
        let file = snapshot.file;
        let page = snapshot.next_page(record, bytes);
        let is_full = page.record.len() > format::FULL_RECORD && record.queue.len() > snapshot.record.queue.len();
        let written = if is_full { Err(io::ErrorKind::FileTooLarge.into()) } else { format::write(file, &page) };
        written.map_err(|error| {
            // An error of the operating system has a number: the size of files may be limited.
            if error.kind() == io::ErrorKind::FileTooLarge && error.raw_os_error().is_none() {
                let message = format!("the record of '{key}' is too large: too many clients wait for the key");
                return StoreError::new(ErrorKind::Os, message);
            }
            self.key_error("write", key, &error)
        })?;
        if record.must_last() || snapshot.record.must_last() || record.forgotten != snapshot.record.forgotten {
            file.sync_data().map_err(|error| self.key_error("write", key, &error))?;
            // The process that created the file may have died before the file's name was on the disk.
            // It does not wait for that if it only acquires the key for a run.
            let is_awaited = |success: &Event| success.ending.as_ref().is_some_and(|ending| ending.once_per);
            let has_succeeded =
                record.last_success().is_some_and(|new| is_awaited(new) && snapshot.record.last_success() != Some(new));
            let is_newly_kept = record.is_kept() && !snapshot.record.is_kept();
            if snapshot.generation == 0 || record.passed != snapshot.record.passed || has_succeeded || is_newly_kept {
                self.directory.sync().map_err(|error| self.key_error("write", key, &error))?;
            }
        }
        Ok(())
    }

    /// Checks whether a command with this fence may use the resource `key`, which `level` holds; see [`Record::pass`].
    pub fn pass(&self, key: &Key, level: LevelId, fence: Fence) -> Result<FenceCheck, StoreError> {
        self.transact(key, Some(level), |record, _| record.pass(level, fence))
    }

    /// Changes the record of a key atomically, on behalf of the level `me`. `change` may run several times.
    fn transact<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        mut change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, StoreError> {
        let locked = if let Some(locked) = self.lock_file(key, me, false)? {
            locked
        } else {
            let mut record = Record::new(key.clone());
            let fresh = record.clone();
            let answer = change(&mut record, &self.now());
            if record == fresh {
                return Ok(answer);
            }
            self.lock_file(key, me, true)?
                .ok_or_else(|| StoreError::new(ErrorKind::Os, format_args!("cannot create the file of '{key}'")))?
        };
        let file = &locked.opened.file;
        let read = || format::read(file).map_err(|error| self.key_error("read", key, &error));
        let mut snapshot = self.snapshot_from(key, file, me, Extent::Near, read()?)?;
        // Only the new record needs the events, which are most of its size.
        let events = std::mem::take(&mut snapshot.record.events);
        let mut record = snapshot.record.clone();
        record.events = events;
        let mut answer = change(&mut record, &snapshot);
        if snapshot.rest.is_needed_by(&record) {
            snapshot = self.snapshot_from(key, file, me, Extent::Whole, read()?)?;
            record = snapshot.record.clone();
            answer = change(&mut record, &snapshot);
        }
        let bytes = record.encode_with(&snapshot.rest);
        if bytes == snapshot.bytes {
            return Ok(answer);
        }
        let liveness_change = me.map_or(Ok(None), |level| self.lock_liveness(key, &locked, level, &record))?;
        let written = self.write(key, &snapshot, &record, bytes);
        let (before, after) = (&snapshot.record, &record);
        let dismissed: Vec<LevelId> = after.dismissed_since(before).filter(|waiter| Some(*waiter) != me).collect();
        // A change that unlocks no bytes on which others sleep notifies them by the file's time stamp.
        let is_silent = liveness_change.is_none() && (&before.holders, &before.queue) != (&after.holders, &after.queue);
        let mut touched = Ok(());
        // A request with `--replace` revokes leases while it joins the queue.
        let is_told = |was: &Holder| after.hold(was.lease).is_some_and(|is| is.revoked && !was.revoked);
        if written.is_ok() && (is_silent || before.holders.iter().any(is_told) || !dismissed.is_empty()) {
            touched = futimens(file, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_NOW);
            dismissed.into_iter().for_each(wait::wake_dismissed);
        }
        if let Some(change) = liveness_change {
            let unlocked = self.finish_change(locked, change, written.is_ok());
            unlocked.map_err(|error| self.key_error("unlock", key, &error))?;
        } else {
            drop(locked);
        }
        touched.map_err(|error| self.key_error("touch", key, &error.into()))?;
        written?;
        *lock_mutex(&self.written_events) = std::mem::take(&mut record.events);
        // The level was released, or it expires by time and needs this process no longer.
        if me.is_some_and(|level| record.sign_of_life(level).is_none()) {
            self.clean_up_once_a_day();
        }
        Ok(answer)
    }

    fn read_record(&self, key: &Key) -> Inspected {
        // The file need not be writable to inspect a key.
        let Some(file) = self.directory.open_by_name(&self.directory.file_name(key))? else { return Ok(None) };
        let mut snapshot = self.read_snapshot(key, &file, None)?;
        for _ in 0..MAX_READS {
            let record = snapshot.current();
            // A release writes the record first, and unlocks the bytes after that. If the record was read before the
            // write and the locks were checked after it, the holder would look dead. So read until nothing changes.
            let newer = self.read_snapshot(key, &file, None)?;
            if newer.generation == snapshot.generation {
                return Ok((snapshot.generation > 0).then_some(record));
            }
            snapshot = newer;
        }
        Ok(Some(snapshot.as_read()))
    }

    /// Reads the records one after the other. An invalid record does not hide the others.
    fn read_each(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        let read = |key| match self.read_record(key) {
            Err(error) if !matches!(error.kind, ErrorKind::Unfit | ErrorKind::Untrusted) => Err(error),
            inspected => Ok(inspected),
        };
        keys.iter().map(read).collect()
    }
}

impl Store for FileBackend {
    fn info(&self) -> &StoreInfo {
        &self.info
    }

    fn acquire(&self, _: Cx, key: &Key, request: &AcquireRequest) -> Result<Decision, StoreError> {
        // The kernel notices when a process dies, so neither a place in the queue nor the lease of a `dlock run` expires.
        let mut attended = request.clone();
        attended.ttl = request.ttl.filter(|_| !request.attended);
        if request.wait_mode != WaitMode::None {
            attended.wait_mode = WaitMode::Attended;
        }
        self.transact(key, Some(request.level), |record, clock| record.acquire(clock, &attended))
    }

    fn renew(&self, _: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError> {
        let counts_from = BootInstant::now();
        let result = self.transact(key, Some(level), |record, clock| record.renew(clock, level, ttl))?;
        Ok(Renewal { result, counts_from })
    }

    fn release(&self, _: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError> {
        // The command has ended, and its sign of life is closed.
        if let Some(liveness_lock) = lock_mutex(&self.liveness_locks).get_mut(&level) {
            liveness_lock.is_guarded = false;
        }
        self.transact(key, Some(level), |record, clock| record.release(clock, level, exit.cloned()))
    }

    fn edit(&self, _: Cx, key: &Key, edit: &Edit) -> Result<Edited, StoreError> {
        self.transact(key, edit.level(), edit.change())
    }

    fn read(&self, _: Cx, query: Query) -> Result<Vec<Inspected>, StoreError> {
        match query {
            Query::Records(keys) => self.read_each(keys),
            Query::Record(key) | Query::Head(key) | Query::Copies { key, .. } => Ok(vec![Ok(self.read_record(key)?)]),
        }
    }

    fn list(&self, _: Cx, _: Scope, _: Option<&str>) -> Result<Page, StoreError> {
        directory::list_keys(&self.directory)
    }

    fn delete_if(&self, _: Cx, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.delete_file(key, is_unused)
    }

    fn clock(&self, _: Cx) -> Result<Timestamp, StoreError> {
        // An access to the file system is what takes time in this store.
        let metadata = std::fs::metadata(self.directory.path());
        if let Err(error) = metadata
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(io_error("access", self.directory.path(), &error));
        }
        Ok(self.now())
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        let directory = Directory::open(self.directory.path(), false, self.directory.kind)?;
        let observer = DirectoryObserver::new(directory, key.cloned());
        Ok(Box::new(observer.map_err(|error| io_error("watch", self.directory.path(), &error))?))
    }

    fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        let deadline = timeout.map(|timeout| BootInstant::now().after(timeout));
        loop {
            let Some(waiter) = self.waiter(key, watch)? else { return Ok(()) };
            // Read the record after the waiter is set up, so that no later change is missed.
            let Some(plan) = self.plan_wait(key, &waiter.opened.file, watch)? else { return Ok(()) };
            let left = deadline.map(BootInstant::left);
            if left.is_some_and(|left| left.is_zero()) {
                return Ok(());
            }
            match waiter.sleep(&plan, left).map_err(|error| self.key_error("watch", key, &error))? {
                // The caller has to run an operation, which does what is due.
                WakeUp::Timeout => return Ok(()),
                WakeUp::Event if plan.is_next => return Ok(()),
                // Leave the processors to the client that takes the key now. If it is done with it already, the key is free.
                WakeUp::Event => {
                    let rest = waiter.sleep(&WaitPlan::courtesy(), left);
                    if rest.map_err(|error| self.key_error("watch", key, &error))? == WakeUp::Event {
                        return Ok(());
                    }
                }
                WakeUp::Unknown => {}
            }
        }
    }

    fn admin(&self) -> &dyn Admin {
        self
    }

    fn connections(&self) -> &dyn Connections {
        self
    }
}

impl Admin for FileBackend {
    fn diagnose(&self, _: Duration) -> Result<Diagnosis, StoreError> {
        doctor::examine(&self.directory)
    }

    fn set_up(&self, _: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        self.clock(Cx::default()).map(|_| SetupOutcome::NotNeeded)
    }

    fn check_deletion(&self, _: Option<Duration>) -> Result<Duration, StoreError> {
        Ok(Duration::ZERO)
    }
}

impl Connections for FileBackend {
    fn now(&self) -> Timestamp {
        Timestamp::default().after(clock::wall_clock())
    }

    fn sign_of_life(&self, level: LevelId) -> Result<Option<OwnedFd>, StoreError> {
        let mut liveness_locks = lock_mutex(&self.liveness_locks);
        let Some(liveness_lock) = liveness_locks.get_mut(&level) else { return Ok(None) };
        // The caller passes the descriptor to a guardian.
        liveness_lock.is_guarded = true;
        let file = liveness_lock.opened.file.try_clone();
        Ok(Some(file.map_err(|error| io_error("keep a file open in", self.directory.path(), &error))?.into()))
    }
}

impl FileBackend {
    /// Returns what to wait for, or `None` if it is time to act.
    ///
    /// This drops the record, which may list a thousand waiters, before the caller sleeps.
    fn plan_wait(&self, key: &Key, file: &File, watch: &WaitFor) -> Result<Option<WaitPlan>, StoreError> {
        let me = if let WaitFor::Turn(me) = watch { Some(*me) } else { None };
        let snapshot = self.read_snapshot(key, file, me)?;
        Ok(wait::plan(&snapshot.current(), snapshot.now, watch))
    }

    /// Returns the waiter for this condition, or `None` if the key has no file.
    fn waiter(&self, key: &Key, watch: &WaitFor) -> Result<Option<Arc<FileWaiter>>, StoreError> {
        let is_current =
            |waiter: &&Arc<FileWaiter>| waiter.watch == *watch && self.directory.has_inode(key, waiter.opened.inode);
        if let Some(waiter) = lock_mutex(&self.waiters).get(key).filter(is_current) {
            return Ok(Some(Arc::clone(waiter)));
        }
        let own = if let WaitFor::Turn(me) = watch { self.liveness_lock(*me) } else { None };
        let opened = if let Some(own) = own.filter(|own| self.directory.has_inode(key, own.opened.inode)) {
            own.opened
        } else {
            let Some(file) = self.directory.open_file(key, false)? else { return Ok(None) };
            KeyFile::new(file).map_err(|error| self.key_error("access", key, &error))?
        };
        let waiter = Arc::new(FileWaiter::new(opened, watch).map_err(|error| self.key_error("watch", key, &error))?);
        lock_mutex(&self.waiters).insert(key.clone(), Arc::clone(&waiter));
        Ok(Some(waiter))
    }
}

fn wall_clock() -> i64 {
    micros(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

fn micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}
