//! Observes the changes of keys.
//!
//! Most changes are announced on one channel, with the name of their key. For the others, the observer compares the versions
//! of all rows.

use std::collections::BTreeSet;
use std::time::Duration;

use super::PostgresBackend;
use super::address::Address;
use super::error::RequestError;
use super::wire::connection::{Connection, with};
use crate::model::{Key, Record};
use crate::os::clock::BootInstant;
use crate::store::engine::{Backend as _, Server as _};
use crate::store::sql::rows::overflow_name;
use crate::store::sql::versions::{OBSERVER_POLL, ObservedRows, REPLY_TIMEOUT};
use crate::store::{Changed, Cx, Observer, StoreError};

/// How often to compare the versions of the rows if notifications arrive. This also shows whether the server answers.
const COMPARISON: Duration = Duration::from_secs(1);

/// An observer of the changes of one key or of all keys.
pub(super) struct Listener {
    connection: Connection,
    /// Whether notifications do not arrive.
    polls: bool,
    rows: ObservedRows,
    next_comparison: BootInstant,
    /// The queries for the versions of the observed rows.
    versions: [String; 2],
    address: Address,
}

impl Listener {
    pub(super) fn new(backend: &PostgresBackend, key: Option<&Key>) -> Result<Self, RequestError> {
        let (channel, until) = (&*backend.channels.changes, backend.until());
        let (connection, ()) = backend.take_connection(Some(channel), Cx::until(until), |connection, until| {
            backend.listen(connection, channel, until)
        })?;
        let mut listener = Self {
            connection,
            polls: backend.must_poll(),
            rows: ObservedRows::new(key),
            next_comparison: until,
            versions: if key.is_some() { &backend.statements.versions_of_key } else { &backend.statements.versions }
                .clone(),
            address: backend.address.clone(),
        };
        listener.compare()?;
        Ok(listener)
    }

    /// Returns the keys whose rows have changed since the last call.
    fn compare(&mut self) -> Result<BTreeSet<Key>, RequestError> {
        let key = self.rows.key.clone();
        // The names of the queues come before the blank.
        let queue = key.as_ref().map_or_else(|| " ".into(), overflow_name);
        let changed = self.rows.compare(|after| {
            let name = key.as_ref().map_or(after, Key::as_str);
            let [records, queues] = &self.versions;
            let statements = [with(records, [name.into()]), with(queues, [queue.clone()])];
            let results = self.connection.execute(&statements, BootInstant::now().after(REPLY_TIMEOUT));
            let mut results = RequestError::unless_missing(results)?.into_iter().flatten();
            Ok::<_, RequestError>([(); 2].map(|()| results.next().unwrap_or_default().rows))
        })?;
        let period = if self.polls { OBSERVER_POLL } else { COMPARISON };
        self.next_comparison = BootInstant::now().after(period.max(self.rows.rest()));
        Ok(changed)
    }

    fn next_changes(&mut self, timeout: Option<Duration>) -> Result<Changed, RequestError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        let mut keys = BTreeSet::new();
        loop {
            let next = until.map_or(self.next_comparison, |until| until.min(self.next_comparison));
            let wake = if keys.is_empty() { next } else { BootInstant::now() };
            let notification = if self.polls {
                std::thread::sleep(wake.left());
                None
            } else {
                self.connection.next_notification(wake)?
            };
            match notification {
                Some(notification) if self.connection.channels.contains(&notification.channel) => {
                    keys.extend(self.rows.observed(&notification.payload));
                }
                None if self.next_comparison.left().is_zero() => keys.extend(self.compare()?),
                None if !keys.is_empty() || until.is_some_and(|until| until.left().is_zero()) => {
                    return Ok(Changed::Keys(keys));
                }
                Some(_) | None => {}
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
