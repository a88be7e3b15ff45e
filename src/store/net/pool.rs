//! A pool of idle connections.

use std::sync::Mutex;

use super::error::{ClassifyError, RequestError};
use crate::store::lock;

/// A connection that can be kept in a pool.
pub(in crate::store) trait PooledConnection {
    /// Returns whether the connection can be used again: it is open, and no answer is pending.
    fn is_usable(&mut self) -> bool;

    /// Returns whether the connection is subscribed to notifications.
    fn listens(&self) -> bool {
        false
    }

    /// Returns whether the connection is subscribed to this `channel`.
    fn listens_to(&self, _channel: &str) -> bool {
        false
    }
}

/// The idle connections of a store.
pub(in crate::store) struct ConnectionPool<C>(Mutex<Vec<C>>);

impl<C> Default for ConnectionPool<C> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<C: PooledConnection> ConnectionPool<C> {
    /// Takes an idle connection, preferably one that is subscribed to `channel`.
    ///
    /// Returns `None` if this would leave fewer than `reserve` connections in the pool.
    pub(in crate::store) fn take(&self, channel: Option<&str>, reserve: usize) -> Option<C> {
        let mut idle = lock(&self.0);
        idle.retain_mut(C::is_usable);
        if idle.len() <= reserve {
            return None;
        }
        let subscribed = channel.and_then(|channel| idle.iter().position(|connection| connection.listens_to(channel)));
        // Otherwise prefer a connection without subscriptions, and leave the subscribed ones to waiters.
        let unsubscribed = || idle.iter().rposition(|connection| !connection.listens());
        let index = subscribed.or_else(unsubscribed).unwrap_or(idle.len() - 1);
        Some(idle.remove(index))
    }

    /// Returns a connection to the pool.
    pub(in crate::store) fn keep(&self, connection: C) {
        lock(&self.0).push(connection);
    }

    /// Closes the idle connections beyond the first `count`.
    pub(in crate::store) fn shrink_to(&self, count: usize) {
        lock(&self.0).truncate(count);
    }

    /// Closes all idle connections.
    pub(in crate::store) fn clear(&self) {
        lock(&self.0).clear();
    }

    /// Runs `work` on an idle connection (see [`Self::take`]), or on a new one if there is none.
    ///
    /// If the idle connection turns out to be closed, the others are as well. In this case the pool is emptied, and
    /// `work` runs again on a new connection.
    pub(in crate::store) fn with<T, S: ClassifyError>(
        &self,
        channel: Option<&str>,
        reserve: usize,
        open: impl FnOnce() -> Result<C, RequestError<S>>,
        mut work: impl FnMut(C) -> Result<T, RequestError<S>>,
    ) -> Result<T, RequestError<S>> {
        if let Some(connection) = self.take(channel, reserve) {
            match work(connection) {
                Err(failure) if failure.is_stale() => lock(&self.0).clear(),
                done => return done,
            }
        }
        work(open()?)
    }

    /// Closes the connections for which `is_good` returns false.
    pub(in crate::store) fn retain(&self, is_good: impl Fn(&C) -> bool) {
        lock(&self.0).retain(is_good);
    }
}
