//! Backend for NATS JetStream.
//!
//! A key-value bucket holds one record for each key. A write succeeds only if the record has not changed since it was
//! read. Each waiter and each holder subscribes to a subject of its own, on which other clients notify it of changes.

mod address;
mod doctor;
mod error;
mod overflow;
mod read;
mod schema;
mod transact;
mod value;
mod wait;
mod watch;
mod wire;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

pub use self::address::Address as NatsAddress;
use self::error::{RequestError, ServerError};
use self::value::Version;
use self::wire::connection::{Connection, KnownServer};
use super::engine::{Backend, Client, Server as _, use_engine};
use super::net::credentials::CurrentCredentials;
use super::net::socket::share_of_time;
use super::retry::retry;
use super::{Cx, ErrorKind, Observer, Page, Scope, SetupOutcome, StoreError, StoreUrl, lock};
use crate::model::{Key, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;

/// The maximum number of servers to try that the URL does not name. They share the time with the others, and clients may
/// be unable to reach them.
const MAX_OTHER_SERVERS: usize = 3;

/// A store in a NATS key-value bucket.
pub struct NatsBackend {
    client: Client<Connection, Version>,
    address: NatsAddress,
    credentials: CurrentCredentials<NatsAddress>,
    /// The servers of the URL, and after them others of the cluster, which the servers have named.
    servers: Mutex<Vec<KnownServer>>,
    /// The index of the server to try first. It moves on when a server fails.
    first_server: AtomicUsize,
    /// Whether the server of the last connection reports its time.
    reports_time: AtomicBool,
}

impl NatsBackend {
    /// Returns the store at `address`. It connects with the first operation.
    ///
    /// An operation without a time limit of its own may take up to `timeout`. If `creates_bucket` is set, a change of a
    /// key creates a missing bucket.
    #[must_use]
    pub fn new(address: &NatsAddress, creates_bucket: bool, timeout: Duration) -> Self {
        Self {
            client: Client::new(address.identity(), address.to_string(), creates_bucket, timeout),
            address: address.clone(),
            credentials: CurrentCredentials::new(address.clone()),
            servers: Mutex::new(address.hosts.iter().cloned().map(KnownServer::in_url).collect()),
            first_server: AtomicUsize::new(0),
            reports_time: AtomicBool::new(true),
        }
    }

    /// Sets a fixed time for all later operations, or returns to the server's clock with `None`.
    ///
    /// Only tests of the lock rules need it.
    pub fn set_clock(&self, now: Option<Timestamp>) {
        self.client.clock.fix(now);
    }

    /// Returns by when a server has to answer a read. One that falls silent after the login must leave time for the others.
    fn end_of_read(&self, until: BootInstant) -> BootInstant {
        until.min(share_of_time(BootInstant::now().after(self.client.timeout), self.address.hosts.len()))
    }

    /// Returns a connection with a subscription to a subject.
    fn listen(&self, subject: &str, until: BootInstant) -> Result<Connection, RequestError> {
        let subscribed = self
            .take_connection(Some(subject), Cx::until(until), |connection, until| connection.subscribe(subject, until));
        Ok(subscribed.map_err(RequestError::unchanged)?.0)
    }
}

impl Backend for NatsBackend {
    type Reported = ServerError;
    type Connection = Connection;
    type Version = Version;

    use_engine!();

    const READ_BATCH: usize = 200;

    fn client(&self) -> &Client<Connection, Self::Version> {
        &self.client
    }

    fn prefer_next_server(&self) {
        self.first_server.fetch_add(1, Ordering::Relaxed);
    }

    fn use_credentials(&self, url: &StoreUrl) -> bool {
        let StoreUrl::Nats(address) = url else { return false };
        self.credentials.replace((**address).clone());
        true
    }

    fn error(&self, failure: RequestError) -> StoreError {
        if let Some(server) = failure.server().filter(|_| failure.may_be_the_server()) {
            let servers = lock(&self.servers);
            if let Some(failed) =
                servers.iter().position(|known| known.endpoint == *server).filter(|_| servers.len() > 1)
            {
                self.first_server.store(failed + 1, Ordering::Relaxed);
                // Each idle connection to that server would cost another failed try.
                self.client.idle.retain(|connection| connection.server != *server);
            }
        }
        // While a server reads its configuration again, its accounts have no JetStream for a moment.
        let may_pass = failure.lacks_jetstream() && self.client.clock.estimate().is_some();
        let advice = failure.prune_advice(self.reports_time.load(Ordering::Relaxed));
        let mut error = failure.into_store_error(&self.credentials.get().access);
        if let Some(advice) = advice {
            error.message = format!("{}; {advice}", error.message);
        }
        if may_pass { StoreError { kind: ErrorKind::Unreachable, ..error } } else { error }
    }

    fn list_page(&self, cx: Cx, _: Scope, from: Option<&str>) -> Result<Page, RequestError> {
        let page = self.with_connection(cx, |connection, _| self.list_subjects(cx, connection, from));
        page.map_err(RequestError::unchanged)
    }

    fn verify_deletion(&self, timeout: Duration) -> Result<(), StoreError> {
        let check = || {
            let info = self.with_connection(self.context(), |connection, until| {
                schema::read_info(connection, &self.address, until)
            })?;
            info.map_or(Ok(()), |info| self.check_purge(&info))
        };
        retry(timeout, || Duration::ZERO, || check().map_err(|failure| self.error(failure)))
    }

    /// Returns the server's time, whether or not the bucket exists.
    fn ask_clock(&self, cx: Cx) -> Result<Timestamp, RequestError> {
        let any_key = Key::parse("clock").map_err(|_| RequestError::Protocol)?;
        let time = self.with_connection(cx, |connection, until| {
            let snapshot = self.read_snapshot(connection, &any_key, true, self.end_of_read(until))?;
            snapshot.map_or_else(|| self.time_without_bucket(connection), |snapshot| Ok(snapshot.now))
        });
        time.map_err(RequestError::unchanged)
    }

    fn diagnose(&self, _: Duration) -> Result<Diagnosis, RequestError> {
        self.examine_server()
    }

    /// Creates the bucket if it is missing, and checks its settings.
    fn set_up(&self, until: BootInstant) -> Result<SetupOutcome, RequestError> {
        let read_info = |connection: &mut Connection| schema::read_info(connection, &self.address, self.until());
        self.with_connection(Cx::until(until), |connection, _| {
            if read_info(connection)?.is_none() {
                schema::create(connection, &self.address, self.until())?;
                read_info(connection)?;
            }
            Ok(SetupOutcome::Ready)
        })
    }

    fn set_up_script(&self) -> Option<String> {
        Some(schema::script(&self.address))
    }

    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, RequestError> {
        Ok(Box::new(watch::Listener::new(self, key)?))
    }
}
