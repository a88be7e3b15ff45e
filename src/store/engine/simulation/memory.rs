//! A store in memory: a server with compare-and-swap and overflow queues, and the backend for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::network::Network;
use super::{Bug, checks};
use crate::model::{Key, Record, Timestamp, WAITER_TTL};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;
use crate::store::engine::overflow::{BATCH_SIZE, HELPERS};
use crate::store::engine::snapshot::Snapshot;
use crate::store::engine::wait::Waits;
use crate::store::engine::watch::PollingObserver;
use crate::store::engine::{
    Backend, Begun, Call, Client, Entry, Overflow, Place, QueueLimits, Read, Server, Swapped, Transactions, Wait,
    Write, use_engine,
};
use crate::store::net::coarse_time::CoarseTime;
use crate::store::net::error::{self, ClassifyError};
use crate::store::net::pool::PooledConnection;
use crate::store::net::socket::Endpoint;
use crate::store::{Cx, ErrorKind, Observer, Page, Scope, StoreError};

pub(super) type RequestError = error::RequestError<Refusal>;

/// What the server has for a key.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) record: Record,
    /// The overflow queue, in the order of arrival.
    pub(super) entries: Vec<Entry>,
    version: u64,
}

/// The server.
pub(super) struct Tables {
    pub(super) keys: BTreeMap<Key, Stored>,
    /// The resolution of its clock.
    pub(super) grain: Duration,
    pub(super) bug: Option<Bug>,
}

impl Tables {
    fn now(&self) -> Timestamp {
        let (elapsed, grain) = (BootInstant::now().as_duration().as_micros(), self.grain.as_micros());
        let shown = Duration::from_micros((elapsed / grain * grain).try_into().unwrap_or(u64::MAX));
        Timestamp::from_micros(1_700_000_000_000_000).after(shown)
    }

    /// Replaces the record and changes its entries, if it still has this `version`. Returns the new version.
    fn swap(&mut self, record: Record, version: u64, gone: &[String], own: Option<Entry>) -> Option<u64> {
        let empty = Stored { record: Record::new(record.key.clone()), entries: Vec::new(), version: 0 };
        let before = self.keys.get(&record.key).unwrap_or(&empty);
        if before.version != version && self.bug != Some(Bug::SwapIgnoresVersion) {
            return None;
        }
        let mut entries = before.entries.clone();
        entries.retain(|(entry, _)| !gone.contains(entry));
        if let Some(own) = own {
            match entries.iter_mut().find(|(entry, _)| *entry == own.0) {
                Some(known) => *known = own,
                None => entries.push(own),
            }
        }
        let after = Stored { record, entries, version: before.version + 1 };
        checks::write(before, &after, self.now());
        let version = after.version;
        self.keys.insert(after.record.key.clone(), after);
        Some(version)
    }

    fn entries(&mut self, key: &Key) -> &mut [Entry] {
        self.keys.get_mut(key).map_or(&mut [], |stored| &mut stored.entries)
    }
}

/// The backend of one process.
pub(super) struct MemoryBackend {
    client: Client<Connection, u64>,
    network: Arc<Network>,
    grain: Duration,
    bug: Option<Bug>,
}

impl MemoryBackend {
    pub(super) fn new(network: Arc<Network>, grain: Duration, bug: Option<Bug>, timeout: Duration) -> Self {
        Self { client: Client::new("memory:".into(), "memory".into(), true, timeout), network, grain, bug }
    }

    fn fetch(&self, key: &Key, until: BootInstant) -> Result<Snapshot<u64>, RequestError> {
        let (asked, sent) = (key.clone(), BootInstant::now());
        let (stored, now) = self.network.request(until, move |tables| {
            (tables.keys.get(&asked).map(|stored| (stored.record.clone(), stored.version)), tables.now())
        })?;
        let (record, version) = stored.unzip();
        let time = CoarseTime { shown: now, grain: self.clock_grain(), sent };
        Ok(self.client.clock.snapshot(key, record, time, version.unwrap_or(0)))
    }
}

impl Backend for MemoryBackend {
    type Reported = Refusal;
    type Connection = Connection;
    type Version = u64;

    use_engine!();

    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, RequestError> {
        Ok(Box::new(PollingObserver::new(key)))
    }

    fn client(&self) -> &Client<Connection, u64> {
        &self.client
    }

    fn error(&self, failure: RequestError) -> StoreError {
        self.client.note_retry_after(&failure);
        failure.into_store_error(&"memory")
    }

    fn list_page(&self, cx: Cx, _: Scope, _: Option<&str>) -> Result<Page, RequestError> {
        self.network.request(cx.end(), |tables| Page::new(tables.keys.keys().cloned().collect(), None))
    }

    fn ask_clock(&self, cx: Cx) -> Result<Timestamp, RequestError> {
        Ok(self.client.clock.note(self.network.request(cx.end(), |tables| tables.now())?))
    }

    fn diagnose(&self, _: Duration) -> Result<Diagnosis, RequestError> {
        Ok(Diagnosis::default())
    }

    fn clock_grain(&self) -> Duration {
        if self.bug == Some(Bug::CoarseClockPassesForExact) { Duration::ZERO } else { self.grain }
    }
}

impl Server for MemoryBackend {
    fn connect(&self, cx: Cx) -> Result<Connection, RequestError> {
        Ok(Connection { server: Endpoint::Unix("memory".into()), opened: self.network.connect(cx.end())? })
    }

    fn endpoint(connection: &Connection) -> &Endpoint {
        &connection.server
    }

    fn read(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        self.network.pass(connection.opened, until)?;
        self.fetch(key, until).map(Some)
    }

    fn remove(
        &self,
        _: &mut Self::Connection,
        _: &Snapshot<Self::Version>,
        _: BootInstant,
    ) -> Result<bool, RequestError> {
        unreachable!("no simulated client deletes a key")
    }

    fn swap(&self, connection: &mut Connection, write: &mut Write<'_, u64>) -> Result<Swapped<u64>, RequestError> {
        self.network.pass(connection.opened, write.call.until)?;
        let (record, version) = (write.after.clone(), write.before.version);
        let (gone, own) = (write.overflow.gone.clone(), write.overflow.own.clone());
        match self.network.write(write.call.until, move |tables| tables.swap(record, version, &gone, own)) {
            Err(_) if self.bug == Some(Bug::LostReplyMeansNo) => Ok(Swapped::Lost),
            swapped => Ok(swapped?.map_or(Swapped::Lost, |version| Swapped::Written(Some(version)))),
        }
    }
}

impl Transactions for MemoryBackend {
    const READ_PROVES_WRITE: bool = true;

    /// Like a database, this tells when the read has left the queue of a pooler.
    fn begin(&self, call: &Call<'_>, _: u32) -> Result<Begun<Self>, RequestError> {
        let mut sent = None;
        let (connection, snapshot) = self.take_connection(None, call.cx, |connection, until| {
            self.network.pass(connection.opened, until)?;
            sent.get_or_insert_with(BootInstant::now);
            self.fetch(call.key, until)
        })?;
        Ok(Begun::Read { connection, snapshot, sent })
    }
}

impl Waits for MemoryBackend {
    type Waiting = ();

    fn has_many_holders(&self, _: BootInstant) -> Result<bool, RequestError> {
        Ok(self.network.has_many_holders.load(Ordering::Relaxed))
    }
}

impl Overflow for MemoryBackend {
    type Queued = ();

    /// Returns limits that a few clients reach.
    fn queue_limits(&self) -> Option<QueueLimits> {
        Some(QueueLimits { full: 3, short: 1, ..QueueLimits::USUAL })
    }

    fn read_entries(
        &self,
        _: &mut Connection,
        key: &Key,
        after: Option<&str>,
        until: BootInstant,
    ) -> Result<Vec<Entry>, RequestError> {
        let key = key.clone();
        let mut entries = self.network.request(until, move |tables| tables.entries(&key).to_vec())?;
        if self.bug == Some(Bug::NewestEntryComesFirst) {
            entries.reverse();
        }
        let Some(after) = after else { return Ok(entries) };
        let start = entries.iter().position(|(entry, _)| entry == after).map_or(0, |last| last + 1);
        Ok(entries.into_iter().skip(start).take(BATCH_SIZE).collect())
    }

    fn find_entry(
        &self,
        _: &mut Connection,
        wait: &Wait<'_>,
        entry: &str,
        renews: bool,
        (): &mut (),
    ) -> Result<Place, RequestError> {
        let (key, own) = (wait.key.clone(), entry.to_owned());
        self.network.request(wait.deadline(), move |tables| {
            let (now, entries) = (tables.now(), tables.entries(&key));
            let Some(at) = entries.iter().position(|(entry, _)| *entry == own) else { return Place::Moved };
            if renews {
                entries[at].1 = now.after(WAITER_TTL);
            }
            let ahead = entries[..at].iter().filter(|(_, until)| *until > now).count() as u64;
            Place::Waiting { ahead, may_help: ahead < HELPERS, pause: None }
        })
    }
}

pub(super) struct Connection {
    pub(super) server: Endpoint,
    pub(super) opened: BootInstant,
}

impl PooledConnection for Connection {
    fn is_usable(&mut self) -> bool {
        true
    }
}

/// The errors that the server reports.
#[derive(Debug)]
pub(super) enum Refusal {
    /// It wants fewer requests, perhaps none for this time.
    Throttled(Option<Duration>),
    Full,
}

impl ClassifyError for Refusal {
    type Address = &'static str;

    const SERVER: &str = "memory";
    const PROTOCOL: &str = "any protocol";

    fn is_definite(&self) -> bool {
        true
    }

    fn is_crowded(&self) -> bool {
        matches!(self, Self::Full)
    }

    fn is_throttling(&self) -> bool {
        matches!(self, Self::Throttled(_))
    }

    fn retry_after(&self) -> Option<Duration> {
        if let Self::Throttled(delay) = self { *delay } else { None }
    }

    fn meaning(self, _: &&'static str) -> (ErrorKind, String) {
        (ErrorKind::Crowded, format!("{self:?}"))
    }
}
