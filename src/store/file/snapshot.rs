//! Reads a key's record together with the clock that its timestamps refer to.

use std::collections::HashSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

use super::directory::Kind;
use super::format::{self, Content, IN_NAMESPACE, Page};
use super::{FileBackend, lock, lock_mutex, micros, wall_clock};
use crate::codes::log_warn;
use crate::model::{Clock, Key, LevelId, Mode, Record, RecordError, Rest, Role, Ticket, Timestamp, Waiter};
use crate::os::clock::{self, BootInstant};
use crate::os::process;
use crate::store::{ErrorKind, StoreError};

/// How often a record is read again if others keep changing it. A change takes longer than a read, so this is enough.
pub(super) const MAX_READS: u32 = 20;

/// The length from which on only a part of a queue is checked.
const LONG_QUEUE: usize = 32;

/// How many present waiters are looked for at the head of the queue, and how many ahead of the caller.
const NEAR: usize = 4;

/// The number of parts of a long queue, of which one is checked.
const PARTS: usize = 32;

/// The largest difference in microseconds at which the key's clock counts as equal to the wall clock. The two are read
/// one after the other, so they always differ a little.
const MAX_CLOCK_DIFFERENCE: u64 = 50_000;

/// The part of a record that is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// All of it.
    Whole,
    /// The holders and the first waiters.
    Near,
}

/// A record as it was read, with its clock.
pub(super) struct Snapshot<'a> {
    pub(super) file: &'a File,
    pub(super) now: Timestamp,
    /// The boot in which the key's clock began, and its difference to `CLOCK_BOOTTIME` of this process; see [`Page`].
    boot: [u8; 16],
    base: i64,
    pub(super) generation: u64,
    pub(super) bytes: Vec<u8>,
    pub(super) record: Record,
    /// The waiters that are not in `record`, because the caller does not need them.
    pub(super) rest: Rest,
    /// The waiters that are gone, if only a part of a long queue is checked.
    pub(super) absent: Option<HashSet<Ticket>>,
}

impl Clock for Snapshot<'_> {
    fn now(&self) -> Timestamp {
        self.now
    }

    fn attends(&self, ticket: Ticket, role: Role) -> bool {
        if let Some(absent) = self.absent.as_ref().filter(|_| role == Role::Waiting) {
            return !absent.contains(&ticket);
        }
        // An exclusive holder keeps both bytes locked, and any other holder only the second one.
        let byte = lock::queue_byte(ticket) + u64::from(role == Role::Holding);
        // If the lock cannot be checked, the level counts as alive.
        lock::is_locked(self.file, &(byte..byte + 1)).unwrap_or(true)
    }

    /// Returns the time stamp of the file. Each write removes the dead holders, so the others were alive then.
    fn last_sign_of_life(&self) -> Option<Timestamp> {
        let written = self.file.metadata().and_then(|file| file.modified()).ok()?;
        Some(Timestamp::default().after(written.duration_since(UNIX_EPOCH).ok()?))
    }
}

/// The clock for a record that changed while it was read. The locks may no longer match the record, so every level
/// counts as alive.
struct OutdatedClock(Timestamp);

impl Clock for OutdatedClock {
    fn now(&self) -> Timestamp {
        self.0
    }

    fn attends(&self, _: Ticket, _: Role) -> bool {
        true
    }
}

impl Snapshot<'_> {
    /// Checks only those waiters of a long queue on which the next operation of `me` depends. The kernel needs as long for
    /// one check as the queue is long.
    ///
    /// These are the waiters at the head, which may be offered the key, and those right ahead of `me`, which it watches.
    /// Of the others, a different part is checked each second, so that killed waiters do not stay for long.
    fn check_near(mut self, me: LevelId) -> Self {
        let queue = &self.record.queue;
        if queue.len() < LONG_QUEUE {
            return self;
        }
        let mut absent = HashSet::new();
        let mut is_present = |waiter: &Waiter| {
            let is_present = waiter.until.is_some() || self.attends(waiter.ticket, Role::Waiting);
            if !is_present {
                absent.insert(waiter.ticket);
            }
            is_present
        };
        let mut present = 0;
        for waiter in queue {
            present += usize::from(is_present(waiter));
            let offers = match waiter.mode {
                // All readers may be offered the key at once.
                Mode::Shared => usize::MAX,
                Mode::Exclusive => 1,
                Mode::Slots(slots) => usize::try_from(slots.get()).unwrap_or(usize::MAX),
            };
            if present >= offers.max(NEAR) {
                break;
            }
        }
        let position = queue.iter().position(|waiter| waiter.lease == me).unwrap_or(queue.len());
        queue[..position].iter().rev().filter(|waiter| is_present(waiter)).take(NEAR).for_each(drop);
        // A dead build must not supersede another one.
        for waiter in queue.iter().filter(|waiter| waiter.terms().sequence.is_some()) {
            is_present(waiter);
        }
        let part = usize::try_from(self.now.micros() / 1_000_000).unwrap_or_default() % PARTS;
        for waiter in queue.iter().skip(part).step_by(PARTS) {
            is_present(waiter);
        }
        self.absent = Some(absent);
        self
    }

    /// Returns the next page of the file, with the `bytes` of a changed `record`.
    pub(super) fn next_page(&self, record: &Record, bytes: Vec<u8>) -> Page {
        // A plain run needs no clock, and saves the system calls.
        let offset = if record.is_timed() { clock::namespace_offset() } else { 0 };
        let boot = if offset == 0 { self.boot } else { with_mark(self.boot) };
        Page { generation: self.generation + 1, boot, base: self.base + offset, record: bytes }
    }

    /// Returns the record as an operation would find it now.
    pub(super) fn current(&self) -> Record {
        self.record.clone().seen(self)
    }

    /// Returns the record as it was when it was read, for a key that changes faster than it can be read.
    pub(super) fn as_read(&self) -> Record {
        self.record.clone().seen(&OutdatedClock(self.now))
    }
}

impl FileBackend {
    /// Reads the record without taking the mutex. See [`Self::snapshot_from`] for `me`.
    pub(super) fn read_snapshot<'a>(
        &self,
        key: &Key,
        file: &'a File,
        me: Option<LevelId>,
    ) -> Result<Snapshot<'a>, StoreError> {
        let read = || format::read(file).map_err(|error| self.key_error("read", key, &error));
        // While others write, a slot may be incomplete. Or the two slots may be read before and after two changes, and
        // then the newer one is outdated. Two equal reads in a row rule out both.
        let mut content = read()?;
        for _ in 0..MAX_READS {
            let again = read()?;
            if again == content && content != Content::Damaged {
                break;
            }
            content = again;
        }
        self.snapshot_from(key, file, me, Extent::Near, content)
    }

    /// Creates a snapshot from the content of a file.
    ///
    /// With `me` and [`Extent::Near`], it has the part of the record that a change by this level usually depends on.
    pub(super) fn snapshot_from<'a>(
        &self,
        key: &Key,
        file: &'a File,
        me: Option<LevelId>,
        extent: Extent,
        content: Content,
    ) -> Result<Snapshot<'a>, StoreError> {
        let near_to = me.filter(|_| extent == Extent::Near);
        let page = match content {
            Content::Page(page) => Some(page),
            Content::Empty => None,
            Content::Damaged => {
                self.check_damage(key, file)?;
                None
            }
        };
        let (record, rest) = match &page {
            Some(page) => self.decode(key, &page.record, near_to).map_err(|error| self.record_error(key, &error))?,
            None => (Record::new(key.clone()), Rest::default()),
        };
        // While leases have a TTL, the key's clock follows `CLOCK_BOOTTIME`, so that setting the wall clock does not
        // affect them.
        let wall_time = wall_clock();
        let since_boot = micros(BootInstant::now().as_duration());
        let by_wall_clock = wall_time - since_boot;
        let at = |base: i64| Timestamp::from_micros(u64::try_from(since_boot + base).unwrap_or(0));
        let is_of_this_boot = |page: &Page| match process::boot_id() {
            Some(boot) => with_mark(boot) == with_mark(page.boot),
            // Time that went backwards proves another boot. A wrong guess only makes a lease last longer.
            None => at(own_base(page, by_wall_clock)) >= record.last_change(),
        };
        let (boot, base) = match &page {
            Some(page) if record.is_timed() && is_of_this_boot(page) => {
                (process::boot_id().unwrap_or(page.boot), own_base(page, by_wall_clock))
            }
            // No boot has an id of zeros.
            _ => (process::boot_id().unwrap_or_default(), by_wall_clock),
        };
        // After a step of the wall clock, the key's clock makes the same step, and so do all ends. New events would
        // otherwise get wrong times for as long as one fixed time follows another.
        let step = by_wall_clock - base;
        let (record, base) = if step.unsigned_abs() < MAX_CLOCK_DIFFERENCE {
            (record, base)
        } else if near_to.is_some() {
            // The times of all waiters have to move.
            return self.snapshot_from(key, file, me, Extent::Whole, page.map_or(Content::Empty, Content::Page));
        } else {
            (record.moved(step), by_wall_clock)
        };
        let now = at(base);
        let (generation, bytes) = page.map_or((0, Vec::new()), |page| (page.generation, page.record));
        let snapshot = Snapshot { file, now, boot, base, generation, bytes, record, rest, absent: None };
        Ok(if let Some(me) = me { snapshot.check_near(me) } else { snapshot })
    }

    /// Parses a record, or the part of it that a change by `near_to` usually depends on.
    fn decode(&self, key: &Key, bytes: &[u8], near_to: Option<LevelId>) -> Result<(Record, Rest), RecordError> {
        let parse = |bytes: &[u8]| match near_to {
            Some(me) => Record::decode_for(key, bytes, me, 0),
            None => Record::decode(key, bytes).map(|record| (record, Rest::default())),
        };
        let known = std::mem::take(&mut *lock_mutex(&self.written_events));
        let Some(without_events) = known.cut_from(bytes) else { return parse(bytes) };
        let (mut record, rest) = parse(&without_events)?;
        record.events = known;
        Ok((record, rest))
    }

    /// Checks whether a file without a valid page can be replaced.
    ///
    /// After a crash of the machine the file may be incomplete, and its holder is gone, so the key starts anew. It is
    /// an error if the file was written since the last boot. It is also one for guarded resources, whose fencing tokens
    /// are on the disk before anyone relies on them.
    fn check_damage(&self, key: &Key, file: &File) -> Result<(), StoreError> {
        let written = file.metadata().map_err(|error| self.key_error("access", key, &error))?.mtime();
        let booted = (wall_clock() - micros(BootInstant::now().as_duration()) + clock::namespace_offset()) / 1_000_000;
        let path = self.directory.file_path(key);
        if written >= booted || self.directory.kind == Kind::Guards {
            let remedy = self.directory.kind.remedy(key);
            let message = format!("'{}' is damaged or not dlock's; {remedy}", path.display());
            return Err(StoreError::new(ErrorKind::Untrusted, message));
        }
        log_warn!(DamagedRecord, "'{}' was damaged before this boot; starting '{key}' afresh", path.display());
        Ok(())
    }

    fn record_error(&self, key: &Key, error: &RecordError) -> StoreError {
        let path = self.directory.file_path(key);
        let path = path.display();
        match error {
            RecordError::Newer(layout) => {
                let message = format!("'{path}' was written by a newer dlock (layout {layout}); upgrade this one");
                StoreError::new(ErrorKind::Unfit, message)
            }
            RecordError::Corrupt(why) => {
                let remedy = self.directory.kind.remedy(key);
                let message = format!("'{path}' holds no record of '{key}': {why}; {remedy}");
                StoreError::new(ErrorKind::Untrusted, message)
            }
        }
    }
}

/// Returns a boot id with the bit [`IN_NAMESPACE`].
const fn with_mark(boot: [u8; 16]) -> [u8; 16] {
    (u128::from_be_bytes(boot) | IN_NAMESPACE).to_be_bytes()
}

/// Returns the difference between the clock of a page and `CLOCK_BOOTTIME` of this process. That of the wall clock is `by_wall_clock`.
fn own_base(page: &Page, by_wall_clock: i64) -> i64 {
    // A version before 0.8.0 stores the difference in its own time namespace, which may be this one.
    let fits = page.boot != with_mark(page.boot) && page.base.abs_diff(by_wall_clock) < MAX_CLOCK_DIFFERENCE;
    if fits { page.base } else { page.base - clock::namespace_offset() }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
    use std::thread;
    use std::time::Duration;

    use super::{FileBackend, micros, wall_clock};
    use crate::model::{AcquireRequest, EventKind, Key, LeaseId, Mode, OwnerInfo, Timestamp, WaitMode};
    use crate::store::StoreError;
    use crate::store::file::format::{self, Content, Page};

    /// Returns an exclusive request that does not wait.
    pub(in crate::store::file) fn ask(lease: LeaseId, ttl: Option<Duration>) -> AcquireRequest {
        AcquireRequest {
            lease,
            level: lease,
            mode: Mode::Exclusive,
            ttl,
            wait_mode: WaitMode::None,
            if_fence: None,
            proposal: None,
            min_hold: Duration::ZERO,
            max_reentry: 0,
            attended: false,
            info: OwnerInfo::default(),
        }
    }

    #[test]
    fn a_key_that_is_given_back_while_it_is_read_has_not_expired() {
        let folder = tempfile::tempdir().expect("a directory");
        let backend = FileBackend::open(folder.path(), true).expect("it is ours");
        let key = Key::parse("k").expect("a key");
        let done = AtomicBool::new(false);
        let reads = AtomicU32::new(0);
        thread::scope(|scope| {
            let reader = scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let Some(record) = backend.read_record(&key).expect("it is ours") else { continue };
                    let expired = record.events.iter().find(|event| event.kind == EventKind::Expired);
                    assert_eq!(expired, None, "after {reads:?} reads");
                    reads.fetch_add(1, Ordering::Relaxed);
                }
            });
            // The scheduler decides how often the reader runs, so the writes go on until it has read enough.
            let needs_more = || reads.load(Ordering::Relaxed) <= 100 && !reader.is_finished();
            for number in (0..u32::MAX).take_while(|number| *number < 1_000 || needs_more()) {
                let lease = LeaseId::new(u128::from(number).to_be_bytes());
                backend.transact(&key, Some(lease), |record, clock| record.acquire(clock, &ask(lease, None)))?;
                backend.transact(&key, Some(lease), |record, clock| record.release(clock, lease, None))?;
            }
            done.store(true, Ordering::Relaxed);
            reader.join().expect("no read saw one expire");
            assert!(reads.load(Ordering::Relaxed) > 100);
            Ok::<_, StoreError>(())
        })
        .expect("it is ours");
    }

    #[test]
    fn a_lease_is_told_by_the_wall_clock_also_if_that_was_set_since() {
        let (ttl, set) = (Duration::from_secs(60), Duration::from_secs(3600));
        let folder = tempfile::tempdir().expect("a directory");
        let backend = FileBackend::open(folder.path(), true).expect("it is ours");
        let (key, lease) = (Key::parse("k").expect("a key"), LeaseId::new([1; 16]));
        let ask = ask(lease, Some(ttl));
        backend.transact(&key, Some(lease), |record, clock| record.acquire(clock, &ask)).expect("it is free");
        let file = backend.directory.open_file(&key, false).expect("it is ours").expect("it is there");
        for set in [micros(set), -micros(set)] {
            let Content::Page(page) = format::read(&file).expect("it can be read") else { panic!("no page") };
            let mut record = crate::model::Record::decode(&key, &page.record).expect("a record").moved(set);
            record.fence.0 += 1;
            let changed =
                Page { generation: page.generation + 1, base: page.base + set, record: record.encode(), ..page };
            format::write(&file, &changed).expect("it can be written");
            let seen = backend.read_record(&key).expect("it is ours").expect("it is there");
            let now = Timestamp::from_micros(wall_clock().unsigned_abs());
            let left = seen.holders[0].ends_at().expect("it has an end").since(now);
            assert!(left <= ttl && left + Duration::from_secs(20) > ttl, "{left:?}");
        }
    }
}
