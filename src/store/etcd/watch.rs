//! Follows all changes of a key, or of all keys, through an etcd watch.

use std::collections::BTreeSet;
use std::time::Duration;

use super::EtcdBackend;
use super::address::{Address, range_end};
use super::error::{RequestError, watch_canceled};
use super::wire::answer::Range;
use super::wire::api::{self, Rpc};
use super::wire::connection::{Connection, WatchConnection};
use crate::model::{Key, Record};
use crate::os::clock::BootInstant;
use crate::store::engine::Backend as _;
use crate::store::{Changed, Observer, StoreError};

/// How long a member may send nothing before it is asked whether it is alive.
const PING_INTERVAL: Duration = Duration::from_secs(8);

/// How long its answer may take.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// An observer of the records in etcd.
pub(super) struct EtcdObserver {
    stream: WatchConnection,
    /// A connection to the same member, to ask whether it is alive.
    ping_connection: Connection,
    last_heard: BootInstant,
    address: Address,
}

impl EtcdObserver {
    pub(super) fn new(backend: &EtcdBackend, key: Option<&Key>) -> Result<Self, RequestError> {
        let address = &backend.address;
        let (from, end) = match key {
            Some(key) => (address.record_name(key), None),
            None => (address.keys_prefix(), Some(range_end(&address.keys_prefix()))),
        };
        let until = backend.until();
        let (ping_connection, now) =
            backend.with_connection(until, |connection, until| connection.request(&cheap_request(address), until))?;
        let connection = backend.open(&ping_connection.server, until)?;
        let watch = api::watch(&from, end.as_deref(), now.header.revision + 1, false);
        let stream = connection.watch(&[watch], until)?;
        Ok(Self { stream, ping_connection, last_heard: BootInstant::now(), address: address.clone() })
    }

    fn next_change(&mut self, timeout: Option<Duration>) -> Result<Changed, RequestError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        let mut keys = BTreeSet::new();
        loop {
            let ping_at = self.last_heard.after(PING_INTERVAL);
            let wake = if keys.is_empty() { until.unwrap_or(ping_at).min(ping_at) } else { BootInstant::now() };
            match self.stream.next(wake)? {
                // The changes since then were compacted, so they are unknown.
                Some(message) if message.canceled && message.compact_revision > 0 => return Ok(Changed::Any),
                Some(message) if message.canceled => return Err(watch_canceled(&message.cancel_reason)),
                Some(message) => {
                    self.last_heard = BootInstant::now();
                    let changed = message.events.iter().filter_map(|event| self.address.parse_name(&event.kv.key()));
                    keys.extend(changed.filter(|(_, is_record)| *is_record).map(|(key, _)| key));
                }
                None if !keys.is_empty() || until.is_some_and(|until| until.left().is_zero()) => {
                    return Ok(Changed::Keys(keys));
                }
                None => {
                    self.ping_connection
                        .request(&cheap_request(&self.address), BootInstant::now().after(PING_TIMEOUT))?;
                    self.last_heard = BootInstant::now();
                }
            }
        }
    }
}

/// Returns a request that costs the server little.
fn cheap_request(address: &Address) -> Rpc<Range> {
    api::names_in(&address.keys_prefix(), &range_end(&address.keys_prefix()), 1)
}

impl Observer for EtcdObserver {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        let server = self.stream.server().clone();
        self.next_change(timeout).map_err(|failure| failure.at_server(&server).into_store_error(&self.address))
    }
}
