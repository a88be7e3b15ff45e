//! Waits in the overflow queue of a key; see [`crate::store::engine::overflow`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;

use super::PostgresBackend;
use super::error::RequestError;
use super::schema::BEGIN;
use super::wire::connection::{Connection, Statement, plain, with};
use crate::clock::{BootInstant, jitter};
use crate::model::{Clock, Key, LevelId, LevelState, Record, Timestamp, WAITER_TTL};
use crate::store::engine::overflow::{self, OverflowChange, entries};
use crate::store::engine::row::Snapshot;

/// How often the oldest waiters ask for the key, in case no other client moves it to the record.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the others renew their entries, and check whether they are among the oldest. Up to half as much is added at random.
const RENEW_INTERVAL: Duration = WAITER_TTL.checked_div(3).expect("a divisor");

/// How often to look for the own entry if notifications do not arrive.
const POLL: Duration = Duration::from_millis(600);

impl PostgresBackend {
    /// Moves the oldest waiters of the overflow queue to `record`, if that has room.
    pub(super) fn refill(
        &self,
        connection: &mut Connection,
        (me, record): (Option<LevelId>, &mut Record),
        now: Timestamp,
        until: BootInstant,
    ) -> Result<OverflowChange, RequestError> {
        let name = overflow::name(&record.key);
        OverflowChange::refill(&self.overflow_entries, (me, record), now, |last| {
            let results = connection.execute(&[with(&self.statements.oldest, [name.clone(), last.into()])], until)?;
            Ok(results.first().map(|result| entries(&result.rows)).unwrap_or_default())
        })
    }

    /// Adds a newcomer to the overflow queue without locking the row of the key. Returns `None` if there is no such queue.
    ///
    /// If the last waiter leaves the overflow queue at the same time, this one notices that it is among the oldest there.
    pub(super) fn join_overflow<T>(
        &self,
        key: &Key,
        me: LevelId,
        until: BootInstant,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<Option<T>, RequestError> {
        let results = self.execute(&[with(&self.statements.read, [key.as_str().into()])], until)?;
        let Some(row) = results.first().and_then(|result| result.rows.first()) else { return Ok(None) };
        let Snapshot { current, now, .. } = self.read_row(key, row)?;
        let mut record = current.clone();
        let result = change(&mut record, &now);
        let mut overflow = OverflowChange::default();
        if current.has_overflow {
            self.join_or_leave_overflow(me, (&current, &mut record), now, &mut overflow);
        }
        if overflow.own.is_none() {
            return Ok(None);
        }
        let mut statements = vec![plain(BEGIN)];
        statements.extend(self.overflow_statements(key, &overflow));
        statements.push(plain("COMMIT"));
        // Even if the answer is lost, the entry may be there.
        self.overflow_entries.note(key, me, &overflow);
        self.execute(&statements, until)?;
        self.was_served.store(true, Ordering::Relaxed);
        Ok(Some(result))
    }

    /// Notes in `after` that the caller looks at the record, and lets it join or leave the overflow queue.
    pub(super) fn join_or_leave_overflow(
        &self,
        me: LevelId,
        (before, after): (&Record, &mut Record),
        now: Timestamp,
        change: &mut OverflowChange,
    ) {
        if let (LevelState::Gone, LevelState::Waiting(place)) = (before.standing(me), after.standing(me)) {
            after.queue[place].reads_offer = true;
        }
        change.join_or_leave(&self.overflow_entries, me, (before, after), now);
    }

    /// Returns the statements that store a change.
    pub(super) fn overflow_statements(&self, key: &Key, change: &OverflowChange) -> Vec<Statement<'_>> {
        let name = overflow::name(key);
        let gone = json!(change.gone).to_string();
        let delete = (!change.gone.is_empty()).then(|| with(&self.statements.delete_liveness, [name.clone(), gone]));
        let add = change.own.as_ref().map(|(entry, until)| {
            with(&self.statements.renew_liveness, [name, entry.clone(), until.micros().to_string()])
        });
        add.into_iter().chain(delete).collect()
    }

    /// Waits until the caller has moved from the overflow queue to the record or has to ask for the key, but not after
    /// `until`. Returns whether it has to ask. Does nothing if it is not there.
    pub(super) fn wait_in_overflow(
        &self,
        connection: &mut Connection,
        key: &Key,
        me: LevelId,
        (until, limit): (Option<BootInstant>, Duration),
    ) -> Result<bool, RequestError> {
        let Some(entry) = self.overflow_entries.get(key, me) else { return Ok(false) };
        let mut renew_at = BootInstant::now().after(RENEW_INTERVAL);
        let mut was_oldest = false;
        loop {
            let is_due = renew_at.left().is_zero();
            if is_due {
                renew_at = BootInstant::now().after(RENEW_INTERVAL + jitter(RENEW_INTERVAL / 2));
            }
            let look = if is_due { &self.statements.renew_overflow } else { &self.statements.find_overflow };
            let look = with(look, [overflow::name(key), entry.clone()]);
            let results =
                connection.execute(&[plain(BEGIN), look, plain("COMMIT")], BootInstant::now().after(limit))?;
            let is_oldest = match results.get(1).and_then(|result| result.value(0)) {
                // It has moved to the record, or this process was stopped for too long.
                None => {
                    self.overflow_entries.forget(key, me);
                    return Ok(false);
                }
                Some(value) => value == "t",
            };
            if is_oldest && was_oldest || until.is_some_and(|until| until.left().is_zero()) {
                return Ok(true);
            }
            was_oldest = is_oldest;
            let pause = if self.must_poll() { POLL } else { CHECK_INTERVAL };
            let wake = if is_oldest || self.must_poll() { BootInstant::now().after(pause) } else { renew_at };
            let wake = until.map_or(wake, |until| until.min(wake));
            if self.must_poll() {
                std::thread::sleep(wake.left());
            } else {
                connection.next_notification(wake)?;
            }
        }
    }

    /// Adds the waiters of the overflow queue to a record, for display.
    pub(super) fn add_overflow(&self, mut record: Record) -> Result<Record, RequestError> {
        if record.has_overflow {
            let result = self.query(with(&self.statements.all_overflow, [overflow::name(&record.key)]))?;
            let entries = entries(&result.unwrap_or_default().rows);
            overflow::append(&mut record, &entries, crate::store::RecordBackend::now(self));
        }
        Ok(record)
    }
}
