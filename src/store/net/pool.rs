//! A pool of idle connections.

use std::sync::Mutex;

use super::error::{ClassifyError, RequestError};
use crate::store::{Cx, lock};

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
pub(in crate::store) struct ConnectionPool<C> {
    /// The connection that has answered last comes last.
    trusted: Mutex<Vec<C>>,
    /// A connection that may be dead. It is only used if the server has no room for a new one.
    distrusted: Mutex<Option<C>>,
}

impl<C> Default for ConnectionPool<C> {
    fn default() -> Self {
        Self { trusted: Mutex::default(), distrusted: Mutex::default() }
    }
}

impl<C: PooledConnection> ConnectionPool<C> {
    /// Takes an idle connection, preferably one that is subscribed to `channel`.
    ///
    /// Returns `None` if this would leave fewer than `reserve` connections in the pool. With a reserve, it takes the oldest
    /// connection, so that the others are known to work.
    pub(in crate::store) fn take(&self, channel: Option<&str>, reserve: usize) -> Option<C> {
        let mut idle = lock(&self.trusted);
        idle.retain_mut(C::is_usable);
        if idle.len() <= reserve {
            return None;
        }
        let subscribed = channel.and_then(|channel| idle.iter().position(|connection| connection.listens_to(channel)));
        // Otherwise prefer a connection without subscriptions, and leave the subscribed ones to waiters.
        let age = |index| if reserve > 0 { index } else { idle.len() - index };
        let index = subscribed.or_else(|| (0..idle.len()).min_by_key(|index| (idle[*index].listens(), age(*index))))?;
        Some(idle.remove(index))
    }

    /// Returns whether there are idle connections, and the server has closed all of them.
    #[cfg(feature = "redis")]
    pub(in crate::store) fn is_closed(&self) -> bool {
        let mut idle = lock(&self.trusted);
        let had_some = !idle.is_empty();
        idle.retain_mut(C::is_usable);
        had_some && idle.is_empty()
    }

    /// Returns a connection that has just answered to the pool.
    pub(in crate::store) fn keep(&self, cx: Cx, connection: C) {
        // Another try was faster, maybe because this connection leads to a former primary.
        if cx.is_abandoned() {
            return;
        }
        lock(&self.trusted).push(connection);
        lock(&self.distrusted).take();
    }

    /// Stops to use the idle connections, because a firewall may have forgotten all of them.
    ///
    /// One stays open until another has answered.
    pub(in crate::store) fn distrust(&self, cx: Cx) {
        // Another try has found a connection that works.
        if cx.is_abandoned() {
            return;
        }
        if let Some(last) = std::mem::take(&mut *lock(&self.trusted)).pop() {
            *lock(&self.distrusted) = Some(last);
        }
    }

    /// Takes the connection that [`Self::distrust`] has kept.
    pub(in crate::store) fn take_distrusted(&self) -> Option<C> {
        lock(&self.distrusted).take_if(C::is_usable)
    }

    /// Closes the idle connections beyond the first `count`.
    pub(in crate::store) fn shrink_to(&self, count: usize) {
        lock(&self.trusted).truncate(count);
    }

    /// Closes all idle connections.
    pub(in crate::store) fn clear(&self) {
        self.retain(|_| false);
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
                Err(failure) if failure.is_stale() => self.clear(),
                done => return done,
            }
        }
        match open() {
            Err(failure) if failure.is_crowded() && reserve == 0 => work(self.take_distrusted().ok_or(failure)?),
            opened => work(opened?),
        }
    }

    /// Closes the connections for which `is_good` returns false.
    pub(in crate::store) fn retain(&self, is_good: impl Fn(&C) -> bool) {
        lock(&self.trusted).retain(&is_good);
        lock(&self.distrusted).take_if(|connection| !is_good(connection));
    }
}

#[cfg(test)]
mod tests {
    use super::{ConnectionPool, PooledConnection};
    use crate::store::Cx;

    impl PooledConnection for &str {
        fn is_usable(&mut self) -> bool {
            true
        }
    }

    fn pool() -> ConnectionPool<&'static str> {
        let pool = ConnectionPool::default();
        pool.keep(Cx::default(), "of the grant");
        pool.keep(Cx::default(), "of the heartbeat");
        pool
    }

    #[test]
    fn a_wait_leaves_the_connection_that_has_answered_last_to_a_release() {
        let pool = pool();
        assert_eq!([pool.take(None, 1), pool.take(None, 1)], [Some("of the grant"), None]);
        assert_eq!(pool.take(None, 0), Some("of the heartbeat"));
    }

    #[test]
    fn one_distrusted_connection_stays_until_another_has_answered() {
        for (has_answered, kept) in [(false, Some("of the heartbeat")), (true, None)] {
            let pool = pool();
            pool.distrust(Cx::default());
            pool.distrust(Cx::default());
            assert_eq!(pool.take(None, 0), None);
            if has_answered {
                pool.keep(Cx::default(), "new");
            }
            assert_eq!(pool.take_distrusted(), kept);
        }
    }
}
