//! Checks how the engine reacts to single faults, with a backend whose calls fail where a test says so.

use std::sync::Mutex;
use std::time::Duration;

use super::memory::{Connection, Refusal, RequestError};
use crate::model::{AcquireRequest, Decision, Key, LeaseId, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;
use crate::store::engine::snapshot::Snapshot;
use crate::store::engine::wait::Waits;
use crate::store::engine::watch::PollingObserver;
use crate::store::engine::{
    Admission, Backend, Client, Entry, Liveness, Overflow, Read, Server, Swapped, Transactions, Wait, Write, use_engine,
};
use crate::store::net::socket::Endpoint;
use crate::store::{Cx, Inspected, Observer, Page, Query, Scope, Store, StoreError, Transact as _, WaitFor, lock};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A fault that occurs once.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InjectedFault {
    MalformedRecord,
    MalformedReply,
    UnreadableQueue,
    FailedSubscription,
    EndedSession,
    FailedAdmission,
}

/// A backend in which the lease 1 holds each key, and which stores nothing.
struct Scripted {
    client: Client<Connection, ()>,
    has_overflow: bool,
    fault: Mutex<Option<InjectedFault>>,
    calls: Mutex<Vec<&'static str>>,
}

impl Scripted {
    fn new(fault: Option<InjectedFault>) -> Self {
        Self {
            client: Client::new("scripted:".into(), "scripted".into(), true, TIMEOUT),
            has_overflow: fault == Some(InjectedFault::UnreadableQueue),
            fault: Mutex::new(fault),
            calls: Mutex::default(),
        }
    }

    /// Returns whether this fault occurs now.
    fn has(&self, fault: InjectedFault) -> bool {
        lock(&self.fault).take_if(|next| *next == fault).is_some()
    }

    /// Returns an error of the server if this fault occurs now.
    fn fail_on(&self, fault: InjectedFault) -> Result<(), RequestError> {
        if self.has(fault) { Err(RequestError::Protocol) } else { Ok(()) }
    }

    fn has_idle_connection(&self) -> bool {
        self.client.idle.take(None, 0).is_some()
    }

    fn read_two(&self) -> Result<Vec<Inspected>, StoreError> {
        Store::read(self, Cx::default(), Query::Records(&[key("a"), key("b")]))
    }

    /// Requests a key for the lease 2.
    fn request_key(&self) -> Result<Decision, StoreError> {
        self.transact(&key("k"), Some(lease(2)), |record, clock| record.acquire(clock, &request(2)))
    }
}

impl Backend for Scripted {
    type Reported = Refusal;
    type Connection = Connection;
    type Version = ();

    use_engine!();

    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, RequestError> {
        Ok(Box::new(PollingObserver::new(key)))
    }

    fn client(&self) -> &Client<Connection, ()> {
        &self.client
    }

    fn error(&self, failure: RequestError) -> StoreError {
        failure.into_store_error(&"scripted")
    }

    fn list_page(&self, _: Cx, _: Scope, _: Option<&str>) -> Result<Page, RequestError> {
        Ok(Page::new(Vec::new(), None))
    }

    fn ask_clock(&self, _: Cx) -> Result<Timestamp, RequestError> {
        Ok(Timestamp::default())
    }

    fn diagnose(&self, _: Duration) -> Result<Diagnosis, RequestError> {
        Ok(Diagnosis::default())
    }
}

impl Server for Scripted {
    fn connect(&self, _: Cx) -> Result<Connection, RequestError> {
        lock(&self.calls).push("connect");
        Ok(Connection { server: Endpoint::Unix("server".into()), opened: BootInstant::now() })
    }

    fn endpoint(connection: &Connection) -> &Endpoint {
        &connection.server
    }

    fn read(&self, _: &mut Connection, key: &Key, _: BootInstant) -> Read<Self> {
        lock(&self.calls).push("read");
        self.fail_on(InjectedFault::MalformedReply)?;
        if self.has(InjectedFault::MalformedRecord) {
            return Err(RequestError::Invalid("it is no record".into()));
        }
        let (mut record, now) = (Record::new(key.clone()), Timestamp::default());
        assert!(matches!(record.acquire(&now, &request(1)), Decision::Granted { .. }));
        record.has_overflow = self.has_overflow;
        Ok(Some(Snapshot::new(key, Some(record), Liveness::new(), now, ())))
    }

    /// Returns each error as that of its key, like a backend that sends all requests at once.
    fn read_many(
        &self,
        _: Cx,
        connection: &mut Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Read<Self>>, RequestError> {
        Ok(keys.iter().map(|key| Server::read(self, connection, key, until)).collect())
    }

    fn remove(
        &self,
        _: &mut Self::Connection,
        _: &Snapshot<Self::Version>,
        _: BootInstant,
    ) -> Result<bool, RequestError> {
        unreachable!("no script deletes a key")
    }

    fn swap(&self, _: &mut Connection, _: &mut Write<'_, ()>) -> Result<Swapped<()>, RequestError> {
        lock(&self.calls).push("swap");
        Ok(Swapped::Written(None))
    }

    /// Keeps each connection, like a backend that can roll back.
    fn put_back(&self, connection: Connection, _: Option<&RequestError>, _: Cx) {
        self.client.idle.keep(Cx::default(), connection);
    }
}

impl Transactions for Scripted {
    fn admit_waiter(&self, _: &mut Connection, _: BootInstant) -> Result<Admission<Self>, RequestError> {
        self.fail_on(InjectedFault::FailedAdmission)?;
        Ok(if self.has(InjectedFault::EndedSession) { Admission::SessionEnded } else { Admission::Granted })
    }
}

impl Waits for Scripted {
    type Waiting = ();

    fn channel(&self, _: &Wait<'_>) -> Option<String> {
        Some("channel".into())
    }

    fn subscribe(&self, _: &mut Connection, _: &str, _: &Wait<'_>, _: BootInstant) -> Result<(), RequestError> {
        self.fail_on(InjectedFault::FailedSubscription)
    }
}

impl Overflow for Scripted {
    type Queued = ();

    fn read_entries(
        &self,
        _: &mut Connection,
        _: &Key,
        _: Option<&str>,
        _: BootInstant,
    ) -> Result<Vec<Entry>, RequestError> {
        self.fail_on(InjectedFault::UnreadableQueue).map(|()| Vec::new())
    }
}

fn key(name: &str) -> Key {
    Key::parse(name).expect("a key")
}

fn lease(number: u8) -> LeaseId {
    LeaseId::new([number; 16])
}

fn request(number: u8) -> AcquireRequest {
    super::request(lease(number), TIMEOUT, None)
}

#[test]
fn a_malformed_reply_fails_the_read_of_all_keys_and_names_its_server() {
    let error = Scripted::new(Some(InjectedFault::MalformedReply)).read_two().expect_err("it fails");
    assert!(error.message.starts_with("memory at ") && !error.maybe_done, "{error:?}");
}

#[test]
fn a_malformed_record_or_an_unreadable_queue_does_not_hide_other_keys() {
    for fault in [InjectedFault::MalformedRecord, InjectedFault::UnreadableQueue] {
        let records = Scripted::new(Some(fault)).read_two().expect("the server has answered");
        assert!(matches!(records[..], [Err(_), Ok(Some(_))]), "{records:?}");
    }
}

#[test]
fn to_close_a_store_only_ends_the_waits_of_holders() {
    let backend = Scripted::new(None);
    backend.client.watchers.close(|| ());
    let wait = |watch| backend.wait(&key("k"), &watch, Some(Duration::ZERO)).is_ok();
    assert!(wait(WaitFor::Turn(lease(2))) && wait(WaitFor::Ends(vec![lease(1)])));
    assert!(!wait(WaitFor::Hold(lease(1))));
}

#[test]
fn a_connection_is_closed_after_a_failed_subscription() {
    let backend = Scripted::new(Some(InjectedFault::FailedSubscription));
    backend.wait(&key("k"), &WaitFor::Turn(lease(2)), Some(Duration::ZERO)).expect_err("it fails");
    assert!(!backend.has_idle_connection());
}

#[test]
fn a_waiter_whose_session_has_ended_begins_again_before_it_writes() {
    let backend = Scripted::new(Some(InjectedFault::EndedSession));
    assert!(matches!(backend.request_key(), Ok(Decision::Queued { .. })));
    assert_eq!(*lock(&backend.calls), ["connect", "read", "connect", "read", "swap"]);
}

#[test]
fn a_waiter_that_was_not_refused_keeps_its_connection() {
    let backend = Scripted::new(Some(InjectedFault::FailedAdmission));
    assert!(backend.request_key().is_err_and(|error| !error.maybe_done));
    assert!(backend.has_idle_connection());
}

#[test]
fn a_failed_refill_without_a_transaction_may_have_left_an_entry() {
    assert!(Scripted::new(Some(InjectedFault::UnreadableQueue)).request_key().is_err_and(|error| error.maybe_done));
}
