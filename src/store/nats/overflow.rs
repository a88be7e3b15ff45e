//! The overflow queue of a key; see [`crate::store::engine::overflow`]. [`super::entries`] stores its entries.
//!
//! An entry is written once. Its client subscribes to the notifications of its level. So the server tells at once if it is gone,
//! and the clients that wait there need not show that they are alive.

use std::time::Duration;

use super::NatsBackend;
use super::entries::{MAX_GAP, number, numbered};
use super::error::RequestError;
use super::transact::record_limit;
use super::value::{Snapshot, Version};
use super::wire::connection::{Connection, plain};
use crate::model::{LevelId, LevelState, Record, Timestamp, WAITER_TTL, Waiter};
use crate::os::clock::{BootInstant, jitter};
use crate::store::Cx;
use crate::store::engine::overflow::{self, BATCH_SIZE, HELPERS};
use crate::store::engine::{Call, Overflow, Place, QueueLimits, Refill, Server as _, Wait, Write};

const LIMITS: QueueLimits = QueueLimits::USUAL;

/// The length of a queue from which on new clients go to the overflow queue. They compete with each other there, and not with
/// the holders and waiters that change the record.
const LONG_QUEUE: usize = 16;

/// How many entries to read at once for display.
const ENTRY_BATCH: u64 = 256;

/// The longest time that a client needs to subscribe after its request, or after it has lost its connection.
const RETURN_TIME: Duration = Duration::from_secs(5);

/// For how long after the first silent client others that are silent count as gone at once.
const MAX_SILENCE: Duration = Duration::from_secs(30);

/// How many times one change reads entries, if most clients are gone.
const MAX_BATCHES: usize = 4;

/// How often the oldest waiters ask for the key, in case no other client moves them to the record.
const HELP_INTERVAL: Duration = Duration::from_secs(1);

/// How often the others check whether they are still waiting, and how much less often for each one ahead.
const CHECK_INTERVAL: (Duration, Duration) = (Duration::from_secs(15), Duration::from_millis(100));

/// The last words of the subjects that ask whether a client is there: before it moves to the record, and for display.
const MOVES: &str = "moves";
const SHOWN: &str = "shown";

impl Overflow for NatsBackend {
    type Queued = ();

    const SHOWS_OVERFLOW_TO_WAITERS: bool = false;

    fn queue_limits(&self) -> Option<QueueLimits> {
        Some(LIMITS)
    }

    fn refill(
        &self,
        connection: &mut Connection,
        call: &Call<'_>,
        snapshot: &Snapshot,
    ) -> Result<Refill, RequestError> {
        let (Call { me, until, .. }, now) = (*call, snapshot.now);
        let Refill { mut record, mut change } = Refill::none(&snapshot.current);
        if let Some(me) = me {
            record.has_overflow |= self.check_own_entry(connection, me, &record, until)?;
        }
        let silent_for = record.silent_at.map(|at| now.since(at)).filter(|span| *span < MAX_SILENCE);
        let mut count = 2 * MAX_GAP;
        for _ in 0..MAX_BATCHES {
            if !LIMITS.needs_refill(&record, now) {
                break;
            }
            let numbers = record.overflow_start..record.overflow_start + count;
            let entries = self.read_numbers(connection, &record.key, numbers.clone(), until)?;
            // At first, only those that usually move are asked.
            let asked = if count == ENTRY_BATCH { entries.len() } else { entries.len().min(BATCH_SIZE) };
            let listening = self.are_listening(connection, &entries[..asked], MOVES, me, now, until)?;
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
            overflow::append(&mut record, &moved, now);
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
            count = ENTRY_BATCH;
        }
        Ok(Refill { record, change })
    }

    fn add_overflow(
        &self,
        connection: &mut Connection,
        record: &mut Record,
        now: Timestamp,
        cx: Cx,
    ) -> Result<(), RequestError> {
        let (mut next, mut is_last) = (record.overflow_start, false);
        while !is_last {
            let entries = self.read_numbers(connection, &record.key, next..next + ENTRY_BATCH, cx.end())?;
            let listening = self.are_listening(connection, &entries, SHOWN, None, now, cx.end())?;
            next += ENTRY_BATCH;
            is_last = entries.last().and_then(|last| number(last)).is_none_or(|last| last + MAX_GAP < next);
            let here = entries.into_iter().zip(listening).filter(|(_, is_listening)| *is_listening);
            overflow::append(record, &here.map(|(entry, _)| (entry, now.after(WAITER_TTL))).collect::<Vec<_>>(), now);
        }
        Ok(())
    }

    fn prepare_entry(&self, connection: &mut Connection, write: &mut Write<'_, Version>) -> Result<(), RequestError> {
        let Call { key, me, until, lost_races, .. } = *write.call;
        let (Some(me), Some((entry, _))) = (me, &mut write.overflow.own) else {
            let length = write.after.queue.len();
            if length > write.filled.queue.len() && length >= LONG_QUEUE && !write.after.has_overflow {
                write.after.has_overflow = true;
                write.after.overflow_start = self.first_number(connection, &write.after, until)?;
            }
            return Ok(());
        };
        if write.was_in_overflow {
            // The request that has written the entry may have ended early.
            let own = number(entry).unwrap_or_default();
            self.advance_end(connection, write.before, own, until).map_err(RequestError::after_lost_writes)?;
        } else {
            // After a timeout, the server answers, but is busy with many clients that come at the same time.
            let added = self.append_entry(connection, me, write.before, entry, until);
            let Some(added) = added.map_err(RequestError::after_lost_writes)? else {
                write.stay_in_record();
                return Ok(());
            };
            *entry = added;
            connection.announce(&self.address.bucket.changes_of(key), until)?;
        }
        if !write.was_in_overflow || lost_races > 0 {
            // Others change the record, so only the first newcomer has to write it.
            write.after.clone_from(&write.filled);
            write.after.has_overflow = true;
        }
        if !write.before.current.has_overflow {
            // The first entry may be missing, or the record was deleted and the bucket was purged.
            let start = write.after.overflow_start;
            let entries = self.read_numbers(connection, key, start..start + 2 * MAX_GAP, until)?;
            write.after.overflow_start = number(entries.first().unwrap_or(entry)).unwrap_or(start);
        }
        Ok(())
    }

    fn find_entry(
        &self,
        connection: &mut Connection,
        wait: &Wait<'_>,
        entry: &str,
        _: bool,
        (): &mut (),
    ) -> Result<Place, RequestError> {
        let Some(Snapshot { current: record, now, .. }) = self.read(connection, wait.key, wait.deadline())? else {
            return Ok(Place::Lost);
        };
        let me = overflow::waiter(entry).filter(|me| record.removal(me.lease).is_none());
        let Some(me) = me else { return Ok(Place::Lost) };
        if record.standing(me.lease) != LevelState::Gone {
            return Ok(Place::Moved);
        }
        let ahead =
            number(entry).and_then(|own| own.checked_sub(record.overflow_start)).filter(|_| record.has_overflow);
        // The queue was emptied when it came, or it seemed to be dead.
        let Some(ahead) = ahead else { return Ok(Place::Lost) };
        let is_short = LIMITS.needs_refill(&record, now);
        let may_help = ahead < HELPERS || is_short || overflow::is_overtaken(me.asked_at, &record);
        let longest = CHECK_INTERVAL.0 + CHECK_INTERVAL.1 * u32::try_from(ahead).unwrap_or(u32::MAX);
        let pause = if may_help { HELP_INTERVAL } else { longest + jitter(longest / 2) };
        // Most waiters of the record may be dead.
        let room = LIMITS.refill_due(&record).filter(|_| !is_short);
        let room = room.map(|due| due.since(now) + jitter(HELP_INTERVAL) + longest / 5);
        Ok(Place::Waiting { ahead, may_help, pause: Some(room.unwrap_or(pause).min(pause)) })
    }

    fn sleep_in_overflow(
        &self,
        connection: &mut Connection,
        _: &Wait<'_>,
        _: &str,
        _: u64,
        mut wake: BootInstant,
        (): &mut (),
    ) -> Result<bool, RequestError> {
        while let Some(subject) = connection.next_notification(wake)? {
            if subject.ends_with(MOVES) {
                // Another message follows, but it may be lost.
                wake = wake.min(BootInstant::now().after(HELP_INTERVAL));
            } else if !subject.ends_with(SHOWN) {
                break;
            }
        }
        Ok(true)
    }
}

impl NatsBackend {
    /// Returns whether the caller has an entry that still counts. Forgets it if not.
    fn check_own_entry(
        &self,
        connection: &mut Connection,
        me: LevelId,
        record: &Record,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let Some(entry) = self.client.entries.get(&record.key, me) else { return Ok(false) };
        let number = number(&entry).unwrap_or_default();
        // The answer to its write may have been lost, or the bucket was purged.
        let counts = number >= record.overflow_start
            && self.read_numbers(connection, &record.key, number..number + 1, until)?.contains(&entry);
        if !counts {
            self.client.entries.forget(&record.key, me);
        }
        Ok(counts)
    }

    /// Removes the caller's entry if it has left the queue. Returns whether another client has moved it to the record at the
    /// same time.
    pub(super) fn withdraw(
        &self,
        connection: &mut Connection,
        write: &Write<'_, Version>,
    ) -> Result<bool, RequestError> {
        let Call { key, me, until, .. } = *write.call;
        let has_left = |me: &LevelId| write.overflow.own.is_none() && write.after.standing(*me) == LevelState::Gone;
        let Some(me) = me.filter(has_left) else { return Ok(false) };
        let Some(entry) = self.client.entries.get(key, me) else { return Ok(false) };
        // No other client uses its slot before the record counts further.
        let number = number(&entry).unwrap_or_default();
        connection.request(&[plain(self.slot(key, number), numbered(number, ""))], until)?;
        self.client.entries.forget(key, me);
        connection.announce(&self.address.bucket.changes_of(key), until)?;
        let now = self.read(connection, key, until)?;
        Ok(now.is_some_and(|now| now.current.standing(me) != LevelState::Gone))
    }

    /// Returns for each entry whether its client listens, or has not had the time for that. `word` tells the clients why they
    /// are asked.
    fn are_listening(
        &self,
        connection: &mut Connection,
        entries: &[String],
        word: &str,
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
}
