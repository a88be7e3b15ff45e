//! Notifications about changes.
//!
//! Each level that waits or holds has a subject of its own, so that it only wakes for changes that affect it. Each key
//! has another subject for observers.

use super::{Connection, NatsBackend, RequestError};
use crate::clock::BootInstant;
use crate::model::{Key, LevelId, Record};
use crate::store::engine::notify::{self, LOOK};

impl NatsBackend {
    /// Returns the subjects on which to announce a change that the caller made. It has moved the clients in `moved` from the
    /// overflow queue to the record.
    pub(super) fn notifications(
        &self,
        key: &Key,
        (before, after): (&Record, &Record),
        moved: &[LevelId],
        me: Option<LevelId>,
    ) -> Vec<String> {
        let Some(mut notifications) = notify::notifications(before, after, me) else { return Vec::new() };
        let is_new = |level: &&LevelId| Some(**level) != me && notifications.iter().all(|(known, _)| known != *level);
        let moved: Vec<_> = moved.iter().filter(is_new).map(|level| (*level, LOOK)).collect();
        notifications.extend(moved);
        let bucket = &self.address.bucket;
        let subjects =
            notifications.into_iter().map(|(level, event)| format!("{}.{event}", bucket.level_subject(level)));
        subjects.chain([bucket.changes_of(key)]).collect()
    }

    /// Returns a connection with a subscription to a subject. Leaves at least `reserved` idle connections in the pool.
    pub(super) fn listen(
        &self,
        subject: &str,
        reserved: usize,
        until: BootInstant,
    ) -> Result<Connection, RequestError> {
        let listen = |mut connection: Connection| match connection.subscribe(subject, until) {
            Ok(()) => Ok(connection),
            Err(failure) => Err(failure.at_server(&connection.server)),
        };
        self.idle.with(Some(subject), reserved, || self.open(until), listen)
    }
}
