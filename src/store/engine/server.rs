//! The single calls that every server has, and the use of its connections.

use super::backend::{Backend, Failure};
use super::plan::Write;
use super::snapshot::Snapshot;
use crate::model::{EventKind, Key, LevelState};
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::net::error::RequestError;
use crate::store::net::socket::Endpoint;

/// The result of a write.
pub(in crate::store) enum Swapped<V> {
    /// It has taken effect. If the new version is known, a holder can release the key without a read.
    Written(Option<V>),
    /// Another client has changed the record, so the change has to be applied again after a pause.
    ///
    /// The write has not taken effect, or the other client has undone it: on NATS, it may move a waiter to the record
    /// while that waiter leaves.
    Lost,
    /// It has not taken effect, and the next try may follow at once. This does not count as a lost race.
    Again,
}

/// The result of a read of one record; `None` if there is nothing to change or to wait for.
pub(in crate::store) type Read<S> = Result<Option<Snapshot<<S as Backend>::Version>>, Failure<S>>;

/// A server that keeps one record for each key.
pub(in crate::store) trait Server: Backend {
    /// Whether [`Backend::error`] turns to another server. Any failed request then fails a read of many keys, so that the
    /// caller repeats it there.
    const FAILS_OVER: bool = false;

    /// Opens a connection and logs in.
    fn connect(&self, cx: Cx) -> Result<Self::Connection, Failure<Self>>;

    /// Returns the server at the other end of a connection.
    fn endpoint(connection: &Self::Connection) -> &Endpoint;

    /// Reads the record of a key with the server's time.
    ///
    /// Returns `None` if the store is not set up. A backend with row locks may also do so for a key without a record.
    fn read(&self, connection: &mut Self::Connection, key: &Key, until: BootInstant) -> Read<Self>;

    /// Writes a record on the condition that it still has the version in `write.before`.
    ///
    /// A backend with its own [`Transactions::commit`] only gets releases without a read here. It returns
    /// [`Swapped::Again`] if the condition fails, since the next try locks the row.
    ///
    /// Only a reply of the server decides. Without one this returns an error, since the write may yet take effect.
    fn swap(
        &self,
        connection: &mut Self::Connection,
        write: &mut Write<'_, Self::Version>,
    ) -> Result<Swapped<Self::Version>, Failure<Self>>;

    /// Deletes a record, and what else its key has, on the condition that it still has this version. Returns whether it did.
    ///
    /// No write that is based on this version may succeed afterwards.
    fn remove(
        &self,
        connection: &mut Self::Connection,
        snapshot: &Snapshot<Self::Version>,
        until: BootInstant,
    ) -> Result<bool, Failure<Self>>;

    /// Reads the records of keys. Each key has a result of its own, so that a malformed record does not hide the others.
    ///
    /// The first request has to end by `until`. Further ones get their time from the context.
    fn read_many(
        &self,
        _cx: Cx,
        connection: &mut Self::Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Read<Self>>, Failure<Self>> {
        keys.iter().map(|key| of_one_key::<Self>(self.read(connection, key, until))).collect()
    }

    /// Returns whether a server has the lease on whose behalf the call is made.
    ///
    /// Such a server has followed the one that granted the lease. The id of a store proves less, since an old copy has it, too.
    /// The server may lack the holders of other keys, so the connection must serve no other request.
    fn has_own_lease(&self, connection: &mut Self::Connection, cx: Cx) -> Result<bool, Failure<Self>> {
        let Some((key, level)) = cx.own_level else { return Ok(false) };
        let Some(record) = self.read(connection, key, cx.end())?.and_then(Snapshot::into_record) else {
            return Ok(false);
        };
        // The answer to a release may have been lost.
        let was_released =
            record.events.iter().any(|event| event.kind == EventKind::Released && event.lease == level.short());
        Ok(was_released || matches!(record.standing(level), LevelState::Holding { .. }))
    }

    /// Returns a connection to the pool if it can be used again. After a failure, late replies may still arrive on it.
    fn put_back(&self, connection: Self::Connection, failure: Option<&Failure<Self>>, cx: Cx) {
        if failure.is_none() {
            self.client().idle.keep(cx, connection);
        }
    }

    /// Runs `work` on an idle connection, preferably one with this `channel`, or on a new one. Returns the connection, too.
    ///
    /// `work` gets the end of the operation. It may run twice, so it must be read-only or idempotent.
    fn take_connection<T>(
        &self,
        channel: Option<&str>,
        cx: Cx,
        mut work: impl FnMut(&mut Self::Connection, BootInstant) -> Result<T, Failure<Self>>,
    ) -> Result<(Self::Connection, T), Failure<Self>> {
        let until = cx.end();
        let cx = cx.with_end(until);
        let work = |mut connection| match work(&mut connection, until) {
            Ok(done) => Ok((connection, done)),
            Err(failure) => Err(self.give_up(connection, failure, cx)),
        };
        self.client().idle.with(channel, 0, || self.connect(cx), work)
    }

    /// Runs `work` like [`Self::take_connection`], and returns the connection to the pool.
    fn with_connection<T>(
        &self,
        cx: Cx,
        work: impl FnMut(&mut Self::Connection, BootInstant) -> Result<T, Failure<Self>>,
    ) -> Result<T, Failure<Self>> {
        let cx = cx.with_end(cx.end());
        let (connection, done) = self.take_connection(None, cx, work)?;
        self.put_back(connection, None, cx);
        Ok(done)
    }

    /// Ends the use of a connection after a failure, and adds its server to the failure.
    fn give_up(&self, connection: Self::Connection, failure: Failure<Self>, cx: Cx) -> Failure<Self> {
        let failure = failure.at_server(Self::endpoint(&connection));
        self.put_back(connection, Some(&failure), cx);
        failure
    }
}

/// Returns the result of a read as that of its key, unless the server or the connection has failed.
pub(super) fn of_one_key<S: Backend>(read: Read<S>) -> Result<Read<S>, Failure<S>> {
    match read {
        Err(failure) if !matches!(failure, RequestError::Invalid(_)) => Err(failure),
        read => Ok(read),
    }
}
