//! The leases of a run, which needs all of them at once.

use std::io;
use std::ops::Index;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use super::lease::Lease;
use crate::events::event::Event;
use crate::events::event_loop::{EventLoop, EventSender};
use crate::events::joint_deadline::{JointDeadline, LeaseNumber};
use crate::model::{CommandExit, Key, LevelState, Released};
use crate::os::signal;
use crate::store::{Store, StoreError};

/// Leases of one store that are only useful together.
pub struct LeaseSet {
    store: Arc<dyn Store>,
    /// The leases in the order in which they were acquired.
    leases: Vec<Lease>,
    /// The number of leases that have a heartbeat. They are the first ones.
    kept: usize,
    deadlines: JointDeadline,
    lost: Option<LeaseNumber>,
    pause_watch: Option<PauseWatch>,
    is_paused: bool,
}

impl LeaseSet {
    /// Creates a set without leases.
    #[must_use]
    pub fn new(store: Arc<dyn Store>) -> Self {
        let deadlines = JointDeadline::default();
        Self { store, leases: Vec::new(), kept: 0, deadlines, lost: None, pause_watch: None, is_paused: false }
    }

    /// Returns the store of the leases.
    #[must_use]
    pub const fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// Adds a lease that was acquired from the store of this set.
    pub fn add(&mut self, lease: Lease) {
        self.deadlines.add(lease.number, lease.deadline);
        self.leases.push(lease);
    }

    /// Returns whether the set has no leases.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Returns the leases in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = &Lease> {
        self.leases.iter()
    }

    /// Returns the deadlines of all leases, as far as [`LeaseSet::apply`] has seen their renewals.
    pub(crate) const fn deadlines(&self) -> &JointDeadline {
        &self.deadlines
    }

    /// Returns the key of a lease that an event names.
    pub(crate) fn key_of(&self, number: LeaseNumber) -> Option<&Key> {
        self.leases.iter().find(|lease| lease.number == number).map(Lease::key)
    }

    /// Starts the heartbeats of the leases that have none. They send their events to `events`.
    ///
    /// `kill_after` is the time that a command has to end.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn keep(&mut self, kill_after: Duration, events: &EventLoop) -> io::Result<()> {
        for lease in &self.leases[self.kept..] {
            lease.heartbeat(kill_after, events.sender()).start()?;
            self.kept += 1;
        }
        Ok(())
    }

    /// Does the same as [`LeaseSet::keep`] once a heartbeat has something to do, in a wait of `events`.
    ///
    /// Most commands are shorter than that.
    pub(crate) fn keep_later(&mut self, kill_after: Duration, events: &mut EventLoop) {
        for lease in &self.leases[self.kept..] {
            let heartbeat = lease.heartbeat(kill_after, events.sender());
            events.postpone(heartbeat.begins_at(), move || heartbeat.start_or_retry());
        }
        self.kept = self.leases.len();
    }

    /// Applies an event that arrives before the command is started.
    pub fn apply(&mut self, event: &Event) {
        match event {
            Event::Renewed(lease, deadline) => self.deadlines.extend(*lease, *deadline),
            Event::Lost(lease, _) | Event::Revoked(lease, _) if self.deadlines.includes(*lease) => {
                self.lost.get_or_insert(*lease);
            }
            _ => {}
        }
    }

    /// Returns the key of the first lease that was lost or revoked, if any.
    #[must_use]
    pub fn lost(&self) -> Option<&Key> {
        self.lost.and_then(|lease| self.key_of(lease))
    }

    /// Begins to look for a pause of the present keys, while the caller waits for another one.
    pub(crate) fn watch_pauses(&mut self, events: &EventLoop) -> io::Result<()> {
        let keys: Vec<Key> = self.leases.iter().filter(|lease| lease.is_new()).map(|lease| lease.key.clone()).collect();
        if !keys.is_empty() {
            self.pause_watch = Some(PauseWatch::start(Arc::clone(&self.store), keys, events.sender())?);
        }
        Ok(())
    }

    /// Returns whether a key was paused before the set was complete. A key of an enclosing run does not count.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused || self.pause_watch.as_ref().is_some_and(PauseWatch::is_paused)
    }

    /// Asks the store for the leases that were acquired before the last one. [`LeaseSet::lost`] returns the result.
    ///
    /// A heartbeat may not have noticed yet that its lease was lost during the wait for the next key.
    ///
    /// # Errors
    /// [`StoreError`] if the store does not answer, or cannot read a record.
    pub(crate) fn check_earlier(&mut self) -> Result<(), StoreError> {
        self.pause_watch = None;
        let Some((_, earlier @ [_, ..])) = self.leases.split_last() else { return Ok(()) };
        let keys: Vec<Key> = earlier.iter().map(|lease| lease.key.clone()).collect();
        for (lease, record) in earlier.iter().zip(self.store.inspect_all(&keys)?) {
            let record = record?;
            self.is_paused |= lease.is_new() && record.as_ref().is_some_and(|record| record.pauses().next().is_some());
            let state = record.map_or(LevelState::Gone, |record| record.standing(lease.level));
            if state != (LevelState::Holding { revoked: false }) {
                self.lost.get_or_insert(lease.number);
            }
        }
        Ok(())
    }

    /// Returns the file descriptors that show the store that the command is alive. The guardian keeps them open.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot create one.
    pub(crate) fn signs_of_life(&self) -> Result<Vec<OwnedFd>, StoreError> {
        self.leases.iter().filter_map(|lease| lease.sign_of_life().transpose()).collect()
    }

    /// Releases all leases and removes them from the set. Calls `report` with each result.
    ///
    /// `ending` returns how the command ended, for the history of a key. The last lease is released first. So a run that
    /// waits for the first key finds the others free. Only a lease with a success to record comes before all others.
    pub fn release(
        &mut self,
        ending: &dyn Fn(&Key) -> Option<CommandExit>,
        mut report: impl FnMut(&Lease, Option<&CommandExit>, Result<Released, StoreError>),
    ) {
        let mut has_failed = false;
        // Another release may use up the time of a success, or the last connection to a full server.
        self.leases.sort_by_cached_key(|lease| ending(&lease.key).as_ref().is_some_and(CommandExit::must_be_recorded));
        while let Some(lease) = self.leases.pop() {
            let ending = ending(&lease.key);
            let released = lease.end(ending.as_ref(), has_failed);
            has_failed |= released.is_err();
            report(&lease, ending.as_ref(), released);
        }
        *self = Self::new(Arc::clone(&self.store));
    }
}

impl Index<&Key> for LeaseSet {
    type Output = Lease;

    /// Returns the lease of a key.
    ///
    /// # Panics
    /// If the set has no lease of the key.
    fn index(&self, key: &Key) -> &Lease {
        self.leases.iter().find(|lease| lease.key == *key).expect("the caller has acquired the key")
    }
}

// Notices that a key is paused while its holder still waits for another key.
//
// Stores tell a holder only about changes of its own lease. So a thread reads the records from time to time.

/// The time between two reads.
const PERIOD: Duration = Duration::from_secs(1);

/// A thread that looks for a pause of some keys, until this is dropped.
pub(super) struct PauseWatch {
    is_paused: Arc<AtomicBool>,
    /// Ends the thread when it is dropped.
    _alive: Sender<()>,
}

impl PauseWatch {
    /// Starts the thread. It sends [`Event::Waited`] when it has found a pause.
    pub(super) fn start(store: Arc<dyn Store>, keys: Vec<Key>, events: EventSender) -> io::Result<Self> {
        let (alive, dropped) = mpsc::channel();
        let watch = Self { is_paused: Arc::default(), _alive: alive };
        let is_paused = Arc::clone(&watch.is_paused);
        let run = move || {
            let mut period = PERIOD;
            while dropped.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
                match is_any_paused(&*store, &keys) {
                    Ok(true) => {
                        is_paused.store(true, Ordering::Relaxed);
                        return events.send(Event::Waited);
                    }
                    // Each read may be a login with an old password.
                    Err(error) if !error.is_temporary() => period = period.saturating_mul(2),
                    // An error only delays the news. The records are read again before a command starts.
                    Ok(false) | Err(_) => period = PERIOD,
                }
            }
        };
        signal::spawn("pauses", run)?;
        Ok(watch)
    }

    /// Returns whether one of the keys was paused.
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }
}

fn is_any_paused(store: &dyn Store, keys: &[Key]) -> Result<bool, StoreError> {
    for key in keys {
        if store.inspect_head(key)?.is_some_and(|record| record.pauses().next().is_some()) {
            return Ok(true);
        }
    }
    Ok(false)
}
