//! The overflow queue of a key; see [`crate::store::engine::overflow`]. [`super::entries`] stores its entries.
//!
//! An entry is written once. Its client subscribes to the notifications of its level. So the server tells at once if it is gone,
//! and the clients that wait there need not show that they are alive.

use std::time::Duration;

use super::NatsBackend;
use super::entries::{MAX_GAP, number, numbered};
use super::error::RequestError;
use super::transact::record_limit;
use super::value::Snapshot;
use super::wire::connection::{Connection, plain};
use crate::clock::{BootInstant, jitter};
use crate::model::{Key, LevelId, LevelState, Record, Timestamp, WAITER_TTL, Waiter};
use crate::store::engine::overflow::{self, BATCH_SIZE, HELPERS, OverflowChange, needs_refill, refill_due};

/// The length of a queue from which on new clients go to the overflow queue. They compete with each other there, and not with
/// the holders and waiters that change the record.
const LONG_QUEUE: usize = 16;

/// How many entries to read at once for display.
const READ_BATCH: u64 = 256;

/// The longest time that a client needs to subscribe after its request, or after it has lost its connection.
const RETURN_TIME: Duration = Duration::from_secs(5);

/// For how long after the first silent client others that are silent count as gone at once.
const MAX_SILENCE: Duration = Duration::from_secs(30);

/// How many times one change reads entries, if most clients are gone.
const MAX_BATCHES: usize = 4;

/// How often the oldest waiters ask for the key, in case no other client moves them to the record.
const HELP_INTERVAL: Duration = Duration::from_secs(1);

/// How often the others look whether they are still waiting, and how much less often for each one ahead.
const LOOK_INTERVAL: (Duration, Duration) = (Duration::from_secs(15), Duration::from_millis(100));

/// The last words of the subjects that ask whether a client is there: before it moves to the record, and for display.
const MOVES: &str = "moves";
const SHOWN: &str = "shown";

impl NatsBackend {
    /// Moves the oldest waiters of the overflow queue to `record`, if that has room.
    pub(super) fn refill(
        &self,
        connection: &mut Connection,
        (me, record): (Option<LevelId>, &mut Record),
        now: Timestamp,
        until: BootInstant,
    ) -> Result<OverflowChange, RequestError> {
        let mut change = OverflowChange::default();
        if let Some(me) = me {
            record.has_overflow |= self.check_own_entry(connection, me, record, until)?;
        }
        let silent_for = record.silent_at.map(|at| now.since(at)).filter(|span| *span < MAX_SILENCE);
        let mut count = 2 * MAX_GAP;
        for _ in 0..MAX_BATCHES {
            if !needs_refill(record, now) {
                break;
            }
            let numbers = record.overflow_start..record.overflow_start + count;
            let entries = self.read_entries(connection, &record.key, numbers.clone(), until)?;
            // At first, only those that usually move are asked.
            let asked = if count == READ_BATCH { entries.len() } else { entries.len().min(BATCH_SIZE) };
            let listening = self.are_listening(connection, (&entries[..asked], MOVES), me, now, until)?;
            let (mut moved, mut rest) = (Vec::new(), &entries[..]);
            let (mut size, mut is_full) = (record.encode().len(), false);
            let has_waiters = !record.clone().seen(&now).queue.is_empty();
            for (entry, is_listening) in entries.iter().zip(listening) {
                // One waiter moves to an empty queue in any case. Otherwise the key would never be granted again.
                is_full = size + entry.len() > record_limit(connection) && (has_waiters || !moved.is_empty());
                if is_full || moved.len() == BATCH_SIZE {
                    break;
                }
                rest = &rest[1..];
                change.gone.push(entry.clone());
                let expiry = match (overflow::waiter(entry), silent_for) {
                    (Some(_), _) if is_listening => WAITER_TTL,
                    // It has had time to come back.
                    (Some(_), Some(silent_for)) if silent_for > RETURN_TIME => continue,
                    (Some(_), silent_for) => {
                        record.silent_at = record.silent_at.filter(|_| silent_for.is_some()).or(Some(now));
                        RETURN_TIME
                    }
                    (None, _) => continue,
                };
                size += entry.len();
                moved.push((entry.clone(), now.after(expiry)));
            }
            overflow::append(record, &moved, now);
            change
                .left
                .extend(moved.iter().filter_map(|(entry, _)| overflow::waiter(entry)).map(|waiter| waiter.lease));
            let next = rest.first().and_then(|entry| number(entry));
            let last = entries.last().and_then(|entry| number(entry));
            record.has_overflow = next.is_some() || last.is_some_and(|last| last + MAX_GAP >= numbers.end);
            record.overflow_start = next.or(last.map(|last| last + 1)).unwrap_or(record.overflow_start);
            if is_full {
                break;
            }
            count = READ_BATCH;
        }
        Ok(change)
    }

    /// Returns whether the caller has an entry that still counts. Forgets it if not.
    fn check_own_entry(
        &self,
        connection: &mut Connection,
        me: LevelId,
        record: &Record,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let Some(entry) = self.overflow_entries.get(&record.key, me) else { return Ok(false) };
        let number = number(&entry).unwrap_or_default();
        // The answer to its write may have been lost, or the bucket was purged.
        let counts = number >= record.overflow_start
            && self.read_entries(connection, &record.key, number..number + 1, until)?.contains(&entry);
        if !counts {
            self.overflow_entries.forget(&record.key, me);
        }
        Ok(counts)
    }

    /// Lets the caller join the overflow queue if the change from `before` to `after` adds it to a long queue.
    ///
    /// Others have changed the record `lost_swaps` times since this client has tried to join.
    pub(super) fn join_overflow(
        &self,
        connection: &mut Connection,
        (me, lost_swaps): (LevelId, u32),
        snapshot: &Snapshot,
        (before, after): (&Record, &mut Record),
        (change, until): (&mut OverflowChange, BootInstant),
    ) -> Result<(), RequestError> {
        let key = before.key.clone();
        let in_record = before.has_overflow.then(|| after.clone());
        change.join_or_leave(&self.overflow_entries, me, (before, after), snapshot.now);
        let Some((entry, _)) = &mut change.own else {
            let has_joined = after.queue.len() > before.queue.len();
            if has_joined && after.queue.len() >= LONG_QUEUE && !after.has_overflow {
                after.has_overflow = true;
                after.overflow_start = self.first_number(connection, after, until)?;
            }
            return Ok(());
        };
        let is_new = self.overflow_entries.get(&key, me).is_none();
        if is_new {
            let added = self.add_entry(connection, me, snapshot, entry, until);
            // The server answers, but is busy with many clients that come at the same time.
            let Some(added) = added.map_err(RequestError::after_lost_writes)? else {
                // All slots are in use.
                change.own = None;
                after.clone_from(in_record.as_ref().unwrap_or(before));
                return Ok(());
            };
            *entry = added;
            connection.announce(&self.address.bucket.changes_of(&key), until)?;
        }
        if is_new || lost_swaps > 0 {
            // Others change the record, so only the first newcomer has to write it.
            after.clone_from(before);
            after.has_overflow = true;
        }
        if !snapshot.current.has_overflow {
            // The first entry may be missing, or the record was deleted and the bucket was purged.
            let start = after.overflow_start;
            let entries = self.read_entries(connection, &key, start..start + 2 * MAX_GAP, until)?;
            let first = entries.first().or(change.own.as_ref().map(|(entry, _)| entry));
            after.overflow_start = first.and_then(|entry| number(entry)).unwrap_or(start);
        }
        Ok(())
    }

    /// Removes the caller's entry after its client has left the queue. Returns whether another client has moved it to the record
    /// at the same time.
    pub(super) fn withdraw(
        &self,
        connection: &mut Connection,
        me: LevelId,
        snapshot: &Snapshot,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let key = &snapshot.current.key;
        let Some(entry) = self.overflow_entries.get(key, me) else { return Ok(false) };
        // No other client uses its slot before the record counts further.
        let number = number(&entry).unwrap_or_default();
        connection.request(&[plain(self.slot(key, number), numbered(number, ""))], until)?;
        self.overflow_entries.forget(key, me);
        connection.announce(&self.address.bucket.changes_of(key), until)?;
        let now = self.read_snapshot(connection, key, false, until)?;
        Ok(now.is_some_and(|now| now.current.standing(me) != LevelState::Gone))
    }

    /// Returns for each entry whether its client listens, or has not had the time for that. `word` tells the clients why they
    /// are asked.
    fn are_listening(
        &self,
        connection: &mut Connection,
        (entries, word): (&[String], &str),
        me: Option<LevelId>,
        now: Timestamp,
        until: BootInstant,
    ) -> Result<Vec<bool>, RequestError> {
        let waiters: Vec<_> = entries.iter().map(|entry| overflow::waiter(entry)).collect();
        let subject = |waiter: &Waiter| format!("{}.{word}", self.address.bucket.level_subject(waiter.lease));
        let subjects: Vec<String> = waiters.iter().flatten().map(subject).collect();
        let mut answers = connection.have_listeners(&subjects, until)?.into_iter();
        let mut is_listening = |waiter: &Waiter| {
            let is_new = now.since(waiter.asked_at) < RETURN_TIME;
            answers.next() == Some(true) || is_new || Some(waiter.lease) == me
        };
        Ok(waiters.iter().map(|waiter| waiter.as_ref().is_some_and(&mut is_listening)).collect())
    }

    /// Adds the waiters of the overflow queue to a record, for display.
    pub(super) fn add_overflow(&self, connection: &mut Connection, record: &mut Record) -> Result<(), RequestError> {
        let (now, mut next) = (crate::store::RecordBackend::now(self), record.overflow_start);
        let mut is_last = !record.has_overflow;
        while !is_last {
            let entries = self.read_entries(connection, &record.key, next..next + READ_BATCH, self.until())?;
            let listening = self.are_listening(connection, (&entries, SHOWN), None, now, self.until())?;
            next += READ_BATCH;
            is_last = entries.last().and_then(|last| number(last)).is_none_or(|last| last + MAX_GAP < next);
            let here = entries.into_iter().zip(listening).filter(|(_, is_listening)| *is_listening);
            overflow::append(record, &here.map(|(entry, _)| (entry, now.after(WAITER_TTL))).collect::<Vec<_>>(), now);
        }
        Ok(())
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
        let number = number(&entry).unwrap_or_default();
        let mut could_help = false;
        loop {
            let Some(snapshot) = self.read_snapshot(connection, key, false, BootInstant::now().after(limit))? else {
                return Ok(true);
            };
            let record = &snapshot.current;
            if record.standing(me) != LevelState::Gone {
                self.overflow_entries.forget(key, me);
                return Ok(false);
            }
            let place = number.checked_sub(record.overflow_start).filter(|_| record.has_overflow);
            // The queue was emptied when it came, or it seemed to be dead.
            let Some(place) = place else { return Ok(true) };
            let is_short = needs_refill(record, snapshot.now);
            let is_overtaken = overflow::waiter(&entry).is_some_and(|own| overflow::is_overtaken(own.asked_at, record));
            let may_help = place < HELPERS || is_short || is_overtaken;
            if may_help && could_help || until.is_some_and(|until| until.left().is_zero()) {
                return Ok(true);
            }
            could_help = may_help;
            let longest = LOOK_INTERVAL.0 + LOOK_INTERVAL.1 * u32::try_from(place).unwrap_or(u32::MAX);
            let pause = if may_help { HELP_INTERVAL } else { longest + jitter(longest / 2) };
            // Most waiters of the record may be dead.
            let room = refill_due(record).filter(|_| !is_short);
            let room = room.map(|due| due.since(snapshot.now) + jitter(HELP_INTERVAL) + longest / 5);
            let wake = BootInstant::now().after(room.unwrap_or(pause).min(pause));
            let mut wake = until.map_or(wake, |until| until.min(wake));
            while let Some(subject) = connection.next_notification(wake)? {
                if subject.ends_with(MOVES) {
                    // Another message follows, but it may be lost.
                    wake = wake.min(BootInstant::now().after(HELP_INTERVAL));
                } else if !subject.ends_with(SHOWN) {
                    break;
                }
            }
        }
    }
}
