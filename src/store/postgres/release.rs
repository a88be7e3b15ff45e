//! Releases a key in one round trip, if no other client has changed its record since this process has written it.

use super::error::RequestError;
use super::schema::{BEGIN, LIMITS};
use super::transact::{IDLE_TIMEOUT, millis, text};
use super::wire::connection::{Statement, plain, with};
use super::{PostgresBackend, lock};
use crate::clock::BootInstant;
use crate::model::{Clock, Key, LevelId, LevelState, Record};
use crate::store::RecordBackend as _;

impl PostgresBackend {
    /// Remembers a record that `me` has written, for its release.
    ///
    /// If others wait, they change the record, so it is not worth that.
    pub(super) fn remember_written(&self, me: Option<LevelId>, record: &Record) {
        let Some(me) = me.filter(|me| matches!(record.standing(*me), LevelState::Holding { .. })) else { return };
        if record.queue.is_empty() {
            lock(&self.written).insert((record.key.clone(), me), record.clone());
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
        notifies: bool,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<Option<T>, RequestError> {
        let Some(me) = me else { return Ok(None) };
        let Some(before) = lock(&self.written).remove(&(key.clone(), me)) else { return Ok(None) };
        let now = lock(&self.test_clock).unwrap_or_else(|| self.now());
        let mut after = before.clone();
        let result = change(&mut after, &now);
        if after.standing(me) != LevelState::Gone {
            return Ok(None);
        }
        let Some(mut connection) = self.idle.take(None, 0) else { return Ok(None) };
        let limit = millis(until.left() * 9 / 10);
        let mut statements: Vec<Statement> = vec![
            plain(BEGIN),
            with(LIMITS, [limit.clone(), limit, millis(IDLE_TIMEOUT)]),
            with(&self.statements.replace, [key.as_str().into(), text(&before), text(&after)]),
        ];
        statements.extend(
            notifies.then(|| self.channels.notifications(key, &before, (&after, &[]), Some(me), now)).flatten(),
        );
        statements.push(plain("COMMIT"));
        match connection.execute(&statements, until) {
            Ok(results) => {
                self.idle.keep(connection);
                let is_written = results.get(2).is_some_and(|result| result.changed() > 0);
                let is_committed = results.last().is_some_and(|result| result.tag == "COMMIT");
                Ok((is_written && is_committed).then_some(result))
            }
            // Another client keeps the row locked. The usual way finds out more.
            Err(failure) if failure.is_locked_out() => Ok(None),
            Err(failure) => Err(self.commit_failed(connection, Some(me), (after, now), failure, until)),
        }
    }
}
