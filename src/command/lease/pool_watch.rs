//! Reads the records of a pool in a thread of its own, each time that one of its keys may have become free.
//!
//! An observer tells when that is. A SQL database is polled instead, over a new connection each time: it has few
//! connections, and it can only turn away the waiters that join a queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;
use std::{io, thread};

use crate::clock::{BootInstant, jitter};
use crate::command::open_store;
use crate::config::Settings;
use crate::event::Event;
use crate::event_loop::EventSender;
use crate::holder;
use crate::message_code::log_info;
use crate::model::{Key, Record};
use crate::signal;
use crate::store::{Changed, Observer, OpenMode, Store, StoreError};
use crate::url_scheme::Scheme;

/// The longest time between two reads of a key with an observer, which may miss a change.
const OBSERVED_INTERVAL: Duration = Duration::from_secs(5);

/// The limit of the random pause before a read. It doubles with each read, so that many waiters of a busy pool do not all
/// read each change. A quiet time of an observer resets it.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// The highest value of that limit.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The pause between two reads is up to this many times as long as a read took. So a slow store is asked less often.
const RELIEF_FACTOR: u32 = 8;

/// The longest pause for the relief of a store.
const MAX_RELIEF: Duration = Duration::from_secs(8);

/// The state of a pool at one time.
pub(super) struct Reading {
    /// The store for requests that follow from this reading.
    pub(super) store: Arc<dyn Store>,
    /// The records that could be read, in the order of the keys. There is at least one.
    pub(super) records: Vec<Record>,
}

/// When to read again.
#[derive(Clone, Copy)]
pub(super) enum NextRead {
    /// After a short pause.
    Soon,
    /// When a key may have become free.
    AfterChange,
}

/// The thread. It reads once at its start, and once after each call of [`PoolWatch::resume`].
pub(super) struct PoolWatch {
    readings: Receiver<Result<Reading, StoreError>>,
    resume: Sender<NextRead>,
}

impl PoolWatch {
    /// Starts the thread. It sends [`Event::Waited`] after each read.
    pub(super) fn start(
        settings: &Settings,
        store: &Arc<dyn Store>,
        keys: &[Key],
        events: EventSender,
    ) -> io::Result<Self> {
        let ((sender, readings), (resume, resumed)) = (mpsc::channel(), mpsc::channel());
        let scheme = store.identity().split(':').next().and_then(Scheme::named);
        let mut reader = Reader {
            settings: settings.clone(),
            store: Arc::clone(store),
            keys: keys.to_vec(),
            is_database: scheme.is_some_and(Scheme::is_database),
            observer: None,
            records: BTreeMap::new(),
            changed: BTreeSet::new(),
            all_due: BootInstant::now(),
            pause: FIRST_PAUSE,
        };
        let run = move || {
            loop {
                let started = BootInstant::now();
                let reading = reader.read();
                let (has_failed, took) = (reading.is_err(), BootInstant::now().since(started));
                // Without a receiver, the next line ends the thread.
                let _ = sender.send(reading);
                events.send(Event::Waited);
                match resumed.recv() {
                    Ok(NextRead::Soon) => reader.all_due = BootInstant::now(),
                    Ok(NextRead::AfterChange) => {}
                    Err(_) => return,
                }
                reader.wait(has_failed, took);
            }
        };
        signal::with_signals_blocked(|| thread::Builder::new().name("pool".into()).spawn(run))?;
        Ok(Self { readings, resume })
    }

    /// Returns the result of a read, or `None` if it has not arrived yet.
    pub(super) fn take(&self) -> Option<Result<Reading, StoreError>> {
        self.readings.try_recv().ok()
    }

    /// Asks for the next read. The caller no longer uses the store of the last one.
    pub(super) fn resume(&self, next: NextRead) {
        // The thread ends only after this sender is dropped.
        let _ = self.resume.send(next);
    }
}

/// The state of the thread.
struct Reader {
    settings: Settings,
    store: Arc<dyn Store>,
    keys: Vec<Key>,
    is_database: bool,
    observer: Option<Box<dyn Observer>>,
    records: BTreeMap<Key, Record>,
    /// The keys that the observer has reported since the last read.
    changed: BTreeSet<Key>,
    /// From this time on, a read includes all keys.
    all_due: BootInstant,
    /// The longest pause before the next read.
    pause: Duration,
}

impl Reader {
    /// Reads the records. Leaves out the keys on a server that does not answer, as long as another server does.
    fn read(&mut self) -> Result<Reading, StoreError> {
        if self.is_database {
            self.store = open_store(&self.settings, OpenMode::Lock)?;
        }
        let mut keys: Vec<Key> = std::mem::take(&mut self.changed).into_iter().collect();
        if keys.is_empty() || self.all_due.left().is_zero() {
            keys.clone_from(&self.keys);
            self.all_due = BootInstant::now().after(OBSERVED_INTERVAL);
        }
        let mut outage = None;
        for (key, inspected) in keys.iter().zip(self.store.inspect_all(&keys)?) {
            self.records.remove(key);
            match inspected {
                Ok(record) => {
                    self.records.insert(key.clone(), record.unwrap_or_else(|| Record::new(key.clone())));
                }
                Err(error) if error.is_temporary() => outage = Some(error),
                Err(error) => return Err(error),
            }
        }
        let records: Vec<Record> = self.keys.iter().filter_map(|key| self.records.get(key).cloned()).collect();
        outage.filter(|_| records.is_empty()).map_or(Ok(Reading { store: Arc::clone(&self.store), records }), Err)
    }

    /// Waits until it is time for the next read. The last one `took` this long.
    fn wait(&mut self, has_failed: bool, took: Duration) {
        let relief = (took * RELIEF_FACTOR).min(MAX_RELIEF);
        if self.is_database {
            self.store.close();
        }
        let observer = self.observer.take();
        if self.is_database || has_failed {
            return holder::backoff(self.next_pause().max(relief));
        }
        let waited = match observer {
            Some(mut observer) => self.await_change(&mut *observer, relief).map(|()| observer),
            // The next read finds the changes before this call.
            None => self.store.observe(None),
        };
        match waited {
            Ok(observer) => self.observer = Some(observer),
            Err(error) => {
                log_info!(Retry, "{error}; trying again");
                self.changed.clear();
                holder::backoff(self.next_pause());
            }
        }
    }

    /// Returns the longest pause before the next read, and doubles it.
    fn next_pause(&mut self) -> Duration {
        let pause = self.pause;
        self.pause = MAX_PAUSE.min(pause * 2);
        pause
    }

    /// Waits until one of the keys has changed, or a time in its record has passed.
    fn await_change(&mut self, observer: &mut dyn Observer, relief: Duration) -> Result<(), StoreError> {
        let (records, started): (Vec<Record>, _) = (self.records.values().cloned().collect(), BootInstant::now());
        if let Some(end) = records.iter().filter_map(Record::next_end).min() {
            self.all_due = self.all_due.min(started.after(end.since(self.store.now())));
        }
        while self.changed.is_empty() && !self.all_due.left().is_zero() {
            self.note(observer.next(&records, Some(self.all_due.left()))?);
        }
        if BootInstant::now().since(started) > MAX_PAUSE / 2 {
            self.pause = FIRST_PAUSE;
        }
        // Most waiters then find the key taken, and do not request it.
        thread::sleep(jitter(self.next_pause().max(relief)));
        self.note(observer.next(&[], Some(Duration::ZERO))?);
        Ok(())
    }

    fn note(&mut self, changed: Changed) {
        match changed {
            Changed::Keys(keys) => self.changed.extend(keys.into_iter().filter(|key| self.keys.contains(key))),
            Changed::Any => self.all_due = BootInstant::now(),
        }
    }
}
