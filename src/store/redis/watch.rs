//! Subscribes to changes.
//!
//! The lock script publishes the name of each key that it changes on a channel of that key. An observer may miss
//! messages while it is disconnected, so it reads the records again after that. Waiters do not depend on these
//! messages.

use std::collections::BTreeSet;
use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::address::{Address, Endpoint};
use super::connection::Connection;
use super::error::RequestError;
use super::{RedisStore, reply};
use crate::model::{Key, Record};
use crate::os::clock::BootInstant;
use crate::os::signal;
use crate::store::{Changed, Cx, ErrorKind, Observer, StoreError};

/// How long the server may be silent before it is asked for a sign of life.
const MAX_SILENCE: Duration = Duration::from_secs(8);

/// The time limit for the reply to that, and for the rest of a message that has begun.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a thread checks whether its changes are still wanted.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A connection on which the server reports changes.
pub(super) struct Subscription {
    connection: Connection,
    subscribe: Cmd,
    address: Address,
    /// When the last message arrived.
    last_message: BootInstant,
}

impl Subscription {
    pub(super) fn new(store: &RedisStore, key: Option<&Key>) -> Result<Self, RequestError> {
        let until = BootInstant::now().after(store.timeout);
        // All nodes of a cluster publish each message.
        let slot = key.map_or(0, |key| store.slot(key));
        let server = store.router.server_of(slot, until)?;
        let subscribed = Self::open(store, &server, key, until);
        if subscribed.is_err() {
            store.router.update_route(Cx::default(), slot, &server, None);
        }
        subscribed.map_err(|failure| failure.at_server(&server))
    }

    fn open(
        store: &RedisStore,
        server: &Endpoint,
        key: Option<&Key>,
        until: BootInstant,
    ) -> Result<Self, RequestError> {
        let mut connection = store.router.pool.open(server, until)?;
        let subscribe = match key {
            Some(key) => cmd("SUBSCRIBE").arg(store.part_name(key, "changes")).take(),
            None => cmd("PSUBSCRIBE").arg(format!("{}:*", glob(&store.address.prefix))).take(),
        };
        match connection.ask(std::slice::from_ref(&subscribe), until.left())?.pop() {
            Some(Value::ServerError(error)) => Err(RequestError::from(error)),
            _ => Ok(Self { connection, subscribe, address: store.address.clone(), last_message: BootInstant::now() }),
        }
    }

    /// Returns the keys that the server reports before the next pause, or `None` if it is silent for `span`.
    fn listen(&mut self, span: Duration) -> Result<Option<BTreeSet<Key>>, RequestError> {
        let mut changed = None;
        let mut span = span;
        while let Some(message) = self.connection.next_message(span, REPLY_TIMEOUT)? {
            span = Duration::ZERO;
            let keys: &mut BTreeSet<Key> = changed.get_or_insert_default();
            if let Value::Array(parts) = &message
                && matches!(parts.first().and_then(reply::text), Some("message" | "pmessage"))
            {
                keys.extend(parts.last().and_then(reply::text).and_then(|key| Key::parse(key).ok()));
            }
        }
        Ok(changed)
    }

    fn next_changes(&mut self, timeout: Option<Duration>) -> Result<BTreeSet<Key>, RequestError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        loop {
            let left = until.map_or(Duration::MAX, BootInstant::left);
            let mut changed = self.listen(left.min(self.last_message.after(MAX_SILENCE).left()))?;
            if changed.is_none() && self.last_message.after(MAX_SILENCE).left().is_zero() {
                // Subscribing again changes nothing, and the server answers it.
                self.connection.send(std::slice::from_ref(&self.subscribe), REPLY_TIMEOUT)?;
                changed = Some(self.listen(REPLY_TIMEOUT)?.ok_or(RequestError::Timeout)?);
            }
            if changed.is_some() {
                self.last_message = BootInstant::now();
            }
            let keys = changed.unwrap_or_default();
            if !keys.is_empty() || until.is_some_and(|until| until.left().is_zero()) {
                return Ok(keys);
            }
        }
    }
}

impl Observer for Subscription {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        let changed = self.next_changes(timeout).map_err(|failure| failure.at_server(&self.connection.server));
        changed.map(Changed::Keys).map_err(|failure| failure.into_store_error(&self.address))
    }
}

/// Escapes a text for use in a pattern.
fn glob(text: &str) -> String {
    let escape = |c: char| if "*?[]^\\".contains(c) { vec!['\\', c] } else { vec![c] };
    text.chars().flat_map(escape).collect()
}

/// An observer of the nodes of a ring or a quorum. A thread listens to each of them.
pub(super) struct JointObserver {
    changes: Receiver<Result<Changed, StoreError>>,
    /// How many more observers may fail.
    tolerated: usize,
    /// The threads run as long as this exists.
    _wanted: Arc<()>,
}

impl JointObserver {
    /// Starts a thread for each observer.
    ///
    /// `tolerated` of them may fail before [`Observer::next`] returns an error.
    pub(super) fn new(observers: Vec<Box<dyn Observer>>, tolerated: usize) -> io::Result<Self> {
        let (sender, changes) = mpsc::channel();
        let wanted = Arc::new(());
        for observer in observers {
            let (sender, wanted) = (sender.clone(), Arc::downgrade(&wanted));
            let listen = move || listen(observer, &sender, &wanted);
            signal::spawn("listener", listen)?;
        }
        Ok(Self { changes, tolerated, _wanted: wanted })
    }
}

fn listen(mut observer: Box<dyn Observer>, sender: &Sender<Result<Changed, StoreError>>, wanted: &Weak<()>) {
    while wanted.strong_count() > 0 {
        let changed = observer.next(&[], Some(CHECK_INTERVAL));
        let is_last = changed.is_err();
        if changed.as_ref().is_ok_and(|changed| *changed == Changed::Keys(BTreeSet::new())) {
            continue;
        }
        if sender.send(changed).is_err() || is_last {
            return;
        }
    }
}

impl Observer for JointObserver {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        let mut keys = BTreeSet::new();
        loop {
            let left = if keys.is_empty() { until.map_or(Duration::MAX, BootInstant::left) } else { Duration::ZERO };
            match self.changes.recv_timeout(left) {
                Ok(Ok(Changed::Keys(more))) => keys.extend(more),
                Ok(Err(_)) if self.tolerated > 0 => self.tolerated -= 1,
                Ok(other) => return other,
                Err(RecvTimeoutError::Timeout) => return Ok(Changed::Keys(keys)),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(StoreError::new(ErrorKind::Unreachable, "dlock gets no more changes from any node"));
                }
            }
        }
    }
}
