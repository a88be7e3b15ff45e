//! Releases a key in one round trip, if no other client has changed its record since this process has written it.

use super::error::RequestError;
use super::wire::connection::PRESENCE;
use super::{MysqlBackend, lock};
use crate::clock::BootInstant;
use crate::model::{Clock, Key, LevelId, LevelState, Record, Timestamp};
use crate::store::RecordBackend as _;

impl MysqlBackend {
    /// Remembers a record that `me` has written, with its version, for the release.
    ///
    /// If others wait, they change the record, so it is not worth that.
    pub(super) fn remember_written(&self, me: Option<LevelId>, record: Record, version: u64) {
        let Some(me) = me.filter(|me| matches!(record.standing(*me), LevelState::Holding { .. })) else { return };
        if record.queue.is_empty() {
            lock(&self.written).insert((record.key.clone(), me), (record, version));
        }
    }

    /// Applies `change` to the record that `me` has written last, if that releases the key, and writes the result.
    ///
    /// Returns `None` if this process has to read the record first.
    pub(super) fn release_unread<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        until: BootInstant,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<Option<T>, RequestError> {
        let Some(me) = me else { return Ok(None) };
        let Some((before, version)) = lock(&self.written).remove(&(key.clone(), me)) else { return Ok(None) };
        let now: Timestamp = lock(&self.test_clock).unwrap_or_else(|| self.now());
        let mut after = before;
        let result = change(&mut after, &now);
        if after.standing(me) != LevelState::Gone {
            return Ok(None);
        }
        let Some(mut connection) = self.idle.take(Some(PRESENCE), 0) else { return Ok(None) };
        let update = self.statements.update(&after, version, self.now().after(until.left()));
        let disappear = self.has_presence().then(|| self.disappear_if_changed(me));
        let updated = connection.execute(&[update].into_iter().chain(disappear).collect::<Vec<_>>(), until);
        let server = connection.server.clone();
        self.keep_if_usable(connection, updated.as_ref().err(), until);
        match updated {
            Ok(results) => Ok(results.first().is_some_and(|result| result.changed > 0).then_some(result)),
            // Another client keeps the row locked. The usual way finds out more.
            Err(failure) if failure.is_locked_out() || failure.is_collision() => Ok(None),
            Err(failure) => Err(failure.at_commit().at_server(&server)),
        }
    }
}
