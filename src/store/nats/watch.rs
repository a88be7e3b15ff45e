//! Observes the changes of keys. Each change is announced on a subject of its key.

use std::collections::BTreeSet;
use std::time::Duration;

use super::address::{Address, decode_key};
use super::{Connection, NatsBackend, RequestError};
use crate::model::{Key, Record};
use crate::os::clock::BootInstant;
use crate::store::engine::Backend as _;
use crate::store::{Changed, Observer, StoreError};

/// How long a server may be silent until it is checked with a PING.
const MAX_SILENCE: Duration = Duration::from_secs(8);

/// How long the reply to a PING may take.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// An observer with a subscription to the changes of one key or of all keys.
pub(super) struct Listener {
    connection: Connection,
    address: Address,
}

impl Listener {
    pub(super) fn new(backend: &NatsBackend, key: Option<&Key>) -> Result<Self, RequestError> {
        let bucket = &backend.address.bucket;
        let subject = key.map_or_else(|| bucket.changes() + "*", |key| bucket.changes_of(key));
        let connection = backend.listen(&subject, backend.until())?;
        Ok(Self { connection, address: backend.address.clone() })
    }

    fn next_changes(&mut self, timeout: Option<Duration>) -> Result<Changed, RequestError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        let next =
            |period| until.unwrap_or_else(|| BootInstant::now().after(period)).min(BootInstant::now().after(period));
        let prefix = self.address.bucket.changes();
        let mut keys = BTreeSet::new();
        loop {
            let wake = if keys.is_empty() { next(MAX_SILENCE) } else { BootInstant::now() };
            match self.connection.next_notification(wake)? {
                Some(subject) => keys.extend(subject.strip_prefix(&prefix).and_then(decode_key)),
                None if !keys.is_empty() || until.is_some_and(|until| until.left().is_zero()) => {
                    return Ok(Changed::Keys(keys));
                }
                None => self.connection.ping(BootInstant::now().after(PING_TIMEOUT))?,
            }
        }
    }
}

impl Observer for Listener {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        self.next_changes(timeout)
            .map_err(|failure| failure.at_server(&self.connection.server).into_store_error(&self.address))
    }
}
