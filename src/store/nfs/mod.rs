//! A store in a directory that many hosts share by NFS. It needs no file locks.
//!
//! | name in the directory | contents |
//! |---|---|
//! | `dlock.nfs/` | marks the store, tells the server's time, and has the keys that are being created |
//! | `KEY.key/h.N.NONCE` | the head, a link whose name says which record is valid. A change renames it |
//! | `KEY.key/d.N.NONCE` | a record, which never changes |
//! | `KEY.key/x.N.NONCE` | the last head of a key that is being deleted |
//!
//! No name of a head or a record is used twice, so a stale cache of them can only make a write fail.
//!
//! A call on a hard mount waits for as long as the server is silent. So dlock never touches the directory itself. It sends
//! requests to a [`helper`] process, and stops to wait for them as on any other connection.

mod address;
mod connection;
mod doctor;
mod error;
mod helper;
mod protocol;
mod transact;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

pub(crate) use self::address::NfsAddress;
use self::connection::Connection;
pub(crate) use self::connection::end_helper;
use self::error::{Reported, RequestError};
pub(crate) use self::helper::serve_if_asked;
use self::protocol::{Found, Head, HelperRequest, Listed};
use self::transact::Version;
use crate::model::{Key, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;
use crate::store::engine::{Backend, Client, ListVersions, PollingObserver, Server as _, use_engine};
use crate::store::net::coarse_time::CoarseTime;
use crate::store::{Cx, ErrorKind, Observer, Page, Scope, SetupOutcome, StoreError, lock};

/// How far a time stamp with a fraction may lag. It has the time of the last tick of the server's kernel, which can be late.
const FINE_GRAIN: Duration = Duration::from_millis(100);

/// The records in a shared directory.
pub(super) struct NfsBackend {
    address: NfsAddress,
    client: Client<Connection, Version>,
    last_time: Mutex<Option<CoarseTime>>,
}

impl NfsBackend {
    /// Creates the backend without a request. `timeout` limits the operations that have no timeout of their own.
    pub(super) fn new(address: &NfsAddress, timeout: Duration) -> Self {
        let client = Client::new(address.to_string(), address.to_string(), false, timeout);
        Self { address: address.clone(), client, last_time: Mutex::default() }
    }

    /// Returns a time of the server. Asks for it unless the last one is younger than `max_age`.
    fn time(
        &self,
        connection: &mut Connection,
        max_age: Duration,
        until: BootInstant,
    ) -> Result<CoarseTime, RequestError> {
        let sent = BootInstant::now();
        if let Some(last) = lock(&self.last_time).filter(|last| sent.since(last.sent) < max_age) {
            return Ok(last);
        }
        let shown: Timestamp = connection.ask(&HelperRequest::Time, until)?;
        // Some file systems keep only whole seconds.
        let grain = if shown.micros().is_multiple_of(1_000_000) { Duration::from_secs(1) } else { FINE_GRAIN };
        Ok(*lock(&self.last_time).insert(CoarseTime { shown, grain, sent }))
    }

    /// Returns the keys of all pages of the list.
    fn keys(&self) -> Result<BTreeSet<Key>, RequestError> {
        let (mut keys, mut from) = (BTreeSet::new(), None);
        loop {
            let page = self.list_page(self.context(), Scope::All, from.as_deref())?;
            keys.extend(page.keys);
            from = page.next;
            if from.is_none() {
                return Ok(keys);
            }
        }
    }
}

impl Backend for NfsBackend {
    type Reported = Reported;
    type Connection = Connection;
    type Version = Version;

    use_engine!();

    const READ_BATCH: usize = 1;

    fn client(&self) -> &Client<Connection, Version> {
        &self.client
    }

    fn error(&self, failure: RequestError) -> StoreError {
        let mut error = error::for_user(failure, &self.address);
        // A server refuses all clients while it reloads its exports.
        if error.kind == ErrorKind::Untrusted && lock(&self.last_time).is_some() {
            error.kind = ErrorKind::Unreachable;
        }
        error
    }

    fn list_page(&self, cx: Cx, _: Scope, from: Option<&str>) -> Result<Page, RequestError> {
        let request = HelperRequest::List { from: from.and_then(|from| from.parse().ok()).unwrap_or_default() };
        let Listed { keys, unusable, next } =
            self.with_connection(cx, |connection, until| connection.ask(&request, until))?;
        let unnamed = unusable.into_iter().map(|(key, why)| (key, self.error(RequestError::Invalid(why))));
        Ok(Page { unnamed: unnamed.collect(), ..Page::new(keys, next.map(|next| next.to_string())) })
    }

    fn ask_clock(&self, cx: Cx) -> Result<Timestamp, RequestError> {
        let time = self.with_connection(cx, |connection, until| self.time(connection, Duration::ZERO, until))?;
        Ok(self.client.clock.note_coarse(time))
    }

    fn diagnose(&self, silence: Duration) -> Result<Diagnosis, RequestError> {
        let facts =
            self.with_connection(self.context(), |connection, until| connection.ask(&HelperRequest::Examine, until))?;
        Ok(doctor::diagnose(&self.address, &facts, silence))
    }

    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, RequestError> {
        Ok(match key {
            Some(_) => Box::new(PollingObserver::new(key)),
            None => Box::new(PollingObserver::comparing(Self::new(&self.address, self.until().left()))?),
        })
    }

    fn clock_grain(&self) -> Duration {
        lock(&self.last_time).map_or(FINE_GRAIN, |time| time.grain)
    }

    fn set_up(&self, until: BootInstant) -> Result<SetupOutcome, RequestError> {
        let request = HelperRequest::SetUp { may_be_local: self.address.may_be_local };
        self.with_connection(Cx::until(until), |connection, until| connection.ask(&request, until))
            .map(|()| SetupOutcome::Ready)
    }
}

impl ListVersions for NfsBackend {
    type Tag = Head;

    const RESTS: bool = true;

    fn list_versions(&self, known: &BTreeMap<Key, Head>) -> Result<BTreeMap<Key, Head>, RequestError> {
        // That also finds a store which has been moved or unmounted.
        self.ask_clock(self.context())?;
        let mut heads = BTreeMap::new();
        for key in self.keys()? {
            let known = known.get(&key).copied();
            let request = HelperRequest::Read { key: key.clone(), known };
            let head =
                match self.with_connection(self.context(), |connection, until| connection.ask(&request, until))? {
                    Found::Known => known,
                    Found::Record { head, .. } => Some(head),
                    Found::Nothing | Found::Unusable(_) => None,
                };
            heads.extend(head.map(|head| (key, head)));
        }
        Ok(heads)
    }
}
