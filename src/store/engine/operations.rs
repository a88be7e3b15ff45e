//! Makes a [`Backend`] of a [`Server`]: reads and deletes records, and names the loops for changes and waits.

use super::backend::Failure;
use super::overflow::Overflow;
use super::server::{Read, of_one_key};
use crate::model::{Key, Record};
use crate::store::net::error::RequestError;
use crate::store::{Cx, Inspected};

/// Implements the methods of [`Backend`] that take several requests, with the loops of the engine.
macro_rules! use_engine {
    () => {
        fn change<T>(
            &self,
            call: &mut $crate::store::engine::Call<'_>,
            change: impl FnMut(&mut $crate::model::Record, &dyn $crate::model::Clock) -> T,
        ) -> Result<T, $crate::store::engine::Failure<Self>> {
            $crate::store::engine::change(self, call, change)
        }

        fn read_records(
            &self,
            cx: $crate::store::Cx,
            keys: &[$crate::model::Key],
            is_whole: bool,
        ) -> Result<Vec<$crate::store::Inspected>, $crate::store::engine::Failure<Self>> {
            $crate::store::engine::read_records(self, cx, keys, is_whole)
        }

        fn delete_record(
            &self,
            cx: $crate::store::Cx,
            key: &$crate::model::Key,
            is_unused: &dyn Fn(&$crate::model::Record) -> bool,
        ) -> Result<bool, $crate::store::engine::Failure<Self>> {
            $crate::store::engine::delete_record(self, cx, key, is_unused)
        }

        fn await_change(
            &self,
            wait: &$crate::store::engine::Wait<'_>,
        ) -> Result<(), $crate::store::engine::Failure<Self>> {
            $crate::store::engine::wait(self, wait)
        }

        fn make_way_for_commands(&self, until: $crate::os::clock::BootInstant) {
            $crate::store::engine::make_way(self, until);
        }
    };
}
pub(in crate::store) use use_engine;

/// See [`Backend::read_records`].
pub(in crate::store) fn read_records<S: Overflow>(
    server: &S,
    cx: Cx,
    keys: &[Key],
    is_whole: bool,
) -> Result<Vec<Inspected>, Failure<S>> {
    let mut records = Vec::with_capacity(keys.len());
    let reads: Result<Vec<_>, _> = server.with_connection(cx, |connection, until| {
        server.read_many(cx, connection, keys, until)?.into_iter().map(of_one_key::<S>).collect()
    });
    for read in reads.map_err(RequestError::unchanged)? {
        let mut read = read.map(|snapshot| snapshot?.into_record());
        if let Ok(Some(record)) = &mut read
            && record.has_overflow
            && (is_whole || S::SHOWS_OVERFLOW_TO_WAITERS)
        {
            let now = server.client().clock.for_rules(server.now());
            match server.with_connection(cx, |connection, _| server.add_overflow(connection, record, now, cx)) {
                Ok(()) => {}
                Err(failure) if S::FAILS_OVER => return Err(failure.unchanged()),
                Err(failure) => read = Err(failure),
            }
        }
        records.push(read.map_err(|failure| server.error(failure)));
    }
    Ok(records)
}

/// See [`Backend::delete_record`].
pub(in crate::store) fn delete_record<S: Overflow>(
    server: &S,
    cx: Cx,
    key: &Key,
    is_unused: &dyn Fn(&Record) -> bool,
) -> Result<bool, Failure<S>> {
    server.with_connection(cx, |connection, until| {
        let read =
            |connection: &mut _| -> Read<S> { Ok(server.read(connection, key, until)?.filter(|it| it.is_stored)) };
        let Some(snapshot) = read(connection)? else { return Ok(true) };
        let mut record = snapshot.current.clone().seen(&snapshot.now);
        if record.has_overflow {
            server.add_overflow(connection, &mut record, snapshot.now, cx)?;
        }
        if !is_unused(&record) {
            return Ok(false);
        }
        if server.remove(connection, &snapshot, until)? {
            return Ok(true);
        }
        match read(connection)? {
            Some(after) if after.current == snapshot.current => Err(RequestError::Invalid(format!(
                "it has not deleted '{key}', although that is unchanged; look for a policy or a trigger that forbids it"
            ))),
            // The server may have got the request twice, or from another client.
            after => Ok(after.is_none()),
        }
    })
}
