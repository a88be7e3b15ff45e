//! Lists the levels that a run has yet to release, so that another process can finish that work.
//!
//! A level is in the list from the moment at which it is requested until the store has refused or released it. The list is a
//! file in memory, which a fork shares and which outlasts a kill of its writer.

use std::fs::File;
use std::io::{self, BufReader};
use std::mem;
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use super::limits::RequestLimits;
use super::release::release_until;
use crate::codes::log_info;
use crate::model::{
    AcquireRequest, CommandExit, Decision, Event, Fence, JobNote, Key, LevelId, Mode, OwnerInfo, Record, Released,
    Timestamp,
};
use crate::os::clock::{BootInstant, Deadline};
use crate::os::mutex::lock;
use crate::os::sys;
use crate::store::{
    Admin, Connections, Cx, Edit, Edited, Inspected, Observer, Page, Query, Renewal, Scope, Store, StoreError,
    StoreInfo, WaitFor,
};

/// The levels that the store may have, and that this process has to release.
pub(crate) struct Ledger {
    file: File,
    entries: Mutex<Vec<Entry>>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Entry {
    key: Key,
    level: LevelId,
    ttl: Duration,
    /// How the command has ended, or `None` if it has not started.
    exit: Option<CommandExit>,
    /// The success of a job, which counts also after the end of its lease.
    success: Option<Success>,
    /// From when on an outage explains that the store lacks the level: from its deadline, or from the second try of its release.
    /// `None` stands for a time in the past.
    #[serde(skip)]
    in_doubt_from: Option<BootInstant>,
    /// Whether a release was sent. It may have taken effect.
    #[serde(skip)]
    was_sent: bool,
    /// Whether the store has answered it. The entry stays, because a release is repeated after a late answer.
    is_released: bool,
    /// The grant, if a success of this level would be that of the key's job.
    #[serde(skip)]
    grant: Option<JobGrant>,
}

#[derive(Clone)]
struct JobGrant {
    fence: Fence,
    info: OwnerInfo,
    at: BootInstant,
}

#[derive(Clone, Serialize, Deserialize)]
struct Success {
    release: Event,
    /// When the command has ended, as the time since boot.
    ended: Duration,
}

impl Entry {
    const fn new(key: Key, level: LevelId, ttl: Duration) -> Self {
        Self {
            key,
            level,
            ttl,
            exit: None,
            success: None,
            in_doubt_from: None,
            was_sent: false,
            is_released: false,
            grant: None,
        }
    }

    /// Returns for how long a release is of use: until the lease expires, or as long as later runs need its success.
    fn lifetime(&self) -> Duration {
        let Some(exit) = self.exit.as_ref().filter(|_| self.success.is_some()) else { return self.ttl };
        exit.once_per_ms.map_or(Duration::MAX, Duration::from_millis).max(self.ttl)
    }

    fn set_exit(&mut self, exit: Option<CommandExit>) {
        // A command that runs on is stopped if its release fails, so that success must not count later.
        let success = exit.as_ref().filter(|exit| exit.must_be_recorded() && !exit.has_run_on);
        match (success, &self.grant) {
            (None, _) => self.success = None,
            (Some(exit), Some(JobGrant { fence, info, at })) if self.success.is_none() => {
                let now = BootInstant::now();
                let release = Event::of_release(self.level, *fence, info, now.since(*at), exit.clone());
                self.success = Some(Success { release, ended: now.as_duration() });
            }
            _ => {}
        }
        self.exit = exit;
    }
}

impl Ledger {
    pub(crate) fn new() -> io::Result<Arc<Self>> {
        let file = File::from(memfd_create(c"ledger", MFdFlags::MFD_CLOEXEC)?);
        Ok(Arc::new(Self { file, entries: Mutex::default() }))
    }

    /// Returns a store that passes all calls on to `store`, and keeps this list up to date.
    pub(crate) fn attach(self: &Arc<Self>, store: Arc<dyn Store>) -> Arc<dyn Store> {
        Arc::new(ListingStore { store, ledger: Arc::clone(self) })
    }

    pub(crate) fn descriptor(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.entries).iter().all(|entry| entry.is_released)
    }

    /// Returns the shortest ttl of the levels.
    pub(crate) fn ttl(&self) -> Duration {
        lock(&self.entries).iter().map(|entry| entry.ttl).min().unwrap_or_default()
    }

    /// Notes with which exit each key has to be released, if this process ends before it has done so.
    pub(crate) fn set_exits(&self, exit_for: &dyn Fn(&Key) -> Option<CommandExit>) {
        self.change(|entries| entries.iter_mut().for_each(|entry| entry.set_exit(exit_for(&entry.key))));
    }

    /// Reads the list in a fork, after the process that has written it is done. A damaged list counts as empty.
    pub(crate) fn inherit(&self) {
        let mut text = serde_json::Deserializer::from_reader(BufReader::new(&self.file));
        // The rest of a longer list may follow.
        *lock(&self.entries) = Vec::deserialize(&mut text).unwrap_or_default();
    }

    /// Tries for a while to release each level in `store`, a success first. Returns the first error.
    pub(crate) fn release_all(self: &Arc<Self>, store: Arc<dyn Store>) -> Result<(), StoreError> {
        let store = self.attach(store);
        let mut entries = lock(&self.entries).clone();
        entries.retain(|entry| !entry.is_released);
        entries.sort_by_key(|entry| entry.success.is_none());
        let mut result = Ok(());
        for Entry { key, level, ttl, exit, .. } in entries {
            let limits = RequestLimits::of_late_release(ttl);
            result = result.and(release_until(&store, &key, level, exit.as_ref(), limits).map(drop));
        }
        result
    }

    /// Removes the entries that are of no use any more, this `time` after the end of the run.
    pub(crate) fn forget_outdated(&self, time: Duration) {
        lock(&self.entries).retain(|entry| time < entry.lifetime());
    }

    fn change<T>(&self, change: impl FnOnce(&mut Vec<Entry>) -> T) -> T {
        let mut entries = lock(&self.entries);
        let result = change(&mut entries);
        let text = serde_json::to_vec(&*entries).map_err(io::Error::from);
        // With a limit on the size of files, a killed run costs its whole lease.
        if let Err(error) = text.and_then(|text| self.file.write_all_at(&text, 0)) {
            log_info!(SystemError, "cannot note the leases for a later release: {}", sys::words(&error));
        }
        result
    }
}

fn find(entries: &mut [Entry], level: LevelId) -> Option<&mut Entry> {
    entries.iter_mut().find(|entry| entry.level == level)
}

/// A store whose requests and releases change a [`Ledger`].
struct ListingStore {
    store: Arc<dyn Store>,
    ledger: Arc<Ledger>,
}

impl Store for ListingStore {
    fn acquire(&self, cx: Cx, key: &Key, request: &AcquireRequest) -> Result<Decision, StoreError> {
        let (level, ttl) = (request.level, request.ttl.unwrap_or_default());
        let deadline = Deadline::of_lease(BootInstant::now(), ttl);
        let was_listed = self.ledger.change(|entries| {
            let was_listed = find(entries, level).is_some();
            if !was_listed {
                entries.push(Entry::new(key.clone(), level, ttl));
            }
            was_listed
        });
        let decision = self.store.acquire(cx, key, request);
        match &decision {
            Ok(Decision::Granted { grant, .. }) => {
                let is_job =
                    level == request.lease && (request.mode == Mode::Exclusive || request.info.runs_on.is_some());
                if is_job && let Some(entry) = find(&mut lock(&self.ledger.entries), level) {
                    let (info, at) = (request.info.clone(), BootInstant::now());
                    entry.grant = Some(JobGrant { fence: grant.fence, info, at });
                    entry.in_doubt_from = Some(deadline.moment());
                }
            }
            Err(error) if error.maybe_done || was_listed => {}
            // A place in the queue soon ends by itself.
            _ => self.ledger.change(|entries| entries.retain(|entry| entry.level != level)),
        }
        decision
    }

    fn release(&self, cx: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError> {
        let began = BootInstant::now();
        self.ledger.change(|entries| {
            if let Some(entry) = find(entries, level) {
                entry.set_exit(exit.cloned());
                entry.is_released = false;
                if mem::replace(&mut entry.was_sent, true) {
                    entry.in_doubt_from = None;
                }
            }
        });
        let mut released = self.store.release(cx, key, level, exit)?;
        // Without an outage, the store has lost the lease while the command ran, and the caller has to know that.
        let is_in_doubt = |entry: &&mut Entry| entry.in_doubt_from.is_none_or(|from| from.left().is_zero());
        let success =
            find(&mut lock(&self.ledger.entries), level).filter(is_in_doubt).and_then(|it| it.success.clone());
        if let (Released::NotYours, Some(Success { release, ended })) = (released, success) {
            let ago = BootInstant::now().since(BootInstant::since_boot(ended));
            let note = Edit::NoteJob(JobNote::Success { release: Box::new(release), ago });
            self.store.edit(cx.rest_since(began), key, &note)?;
            released = Released::Freed;
        }
        self.ledger.change(|entries| {
            entries.retain(|entry| entry.level != level || entry.success.is_some());
            if let Some(entry) = find(entries, level) {
                entry.is_released = true;
            }
        });
        Ok(released)
    }

    fn info(&self) -> &StoreInfo {
        self.store.info()
    }

    fn renew(&self, cx: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError> {
        let renewal = self.store.renew(cx, key, level, ttl)?;
        if let Some(entry) = find(&mut lock(&self.ledger.entries), level).filter(|entry| !entry.was_sent) {
            entry.in_doubt_from = Some(Deadline::of_lease(renewal.counts_from, ttl).moment());
        }
        Ok(renewal)
    }

    fn edit(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Edited, StoreError> {
        self.store.edit(cx, key, edit)
    }

    fn read(&self, cx: Cx, query: Query) -> Result<Vec<Inspected>, StoreError> {
        self.store.read(cx, query)
    }

    fn list(&self, cx: Cx, scope: Scope, from: Option<&str>) -> Result<Page, StoreError> {
        self.store.list(cx, scope, from)
    }

    fn delete_if(&self, cx: Cx, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.store.delete_if(cx, key, is_unused)
    }

    fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.store.wait(key, watch, timeout)
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        self.store.observe(key)
    }

    fn clock(&self, cx: Cx) -> Result<Timestamp, StoreError> {
        self.store.clock(cx)
    }

    fn admin(&self) -> &dyn Admin {
        self.store.admin()
    }

    fn connections(&self) -> &dyn Connections {
        self.store.connections()
    }
}
