//! The overflow queue of a key; see [`crate::store::engine::overflow`].
//!
//! An entry is written once. Its client subscribes to the notifications of its level. So the server tells at once if it is gone,
//! and the clients that wait there need not show that they are alive.
//!
//! The entries are messages of the bucket: a ring of [`SLOTS`] subjects for each key. Each entry has a higher number than the
//! last one, so they are in the order in which the clients came. If many come at the same time, some numbers are left out. The
//! record names the first entry that has not moved to it.

use std::ops::Range;
use std::time::Duration;

use super::NatsBackend;
use super::error::RequestError;
use super::transact::record_limit;
use super::value::{Snapshot, Value, Version, parse_swap_reply, swap, swap_headers};
use super::wire::connection::{ApiRequest, Connection, plain};
use crate::codes::log_info;
use crate::model::{Key, LevelId, LevelState, Record, Timestamp, WAITER_TTL, Waiter};
use crate::os::clock::{BootInstant, jitter};
use crate::store::Cx;
use crate::store::engine::entries::{append, is_overtaken, waiter_of};
use crate::store::engine::overflow::{BATCH_SIZE, HELPERS};
use crate::store::engine::{
    Backend as _, Backoff, Call, Overflow, Place, QueueLimits, Refill, Server as _, Wait, Write,
};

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

/// The number of subjects for the entries of one key.
const SLOTS: u64 = 4096;

/// How many slots may be free between two entries.
const MAX_GAP: u64 = 32;

/// The last word of the subject that has the number of the last entry.
const END: &str = "end";

/// The backoff of a new client after another one has taken the same slot.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(4), longest: Duration::from_millis(100) };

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
                let expiry = match (waiter_of(entry), silent_for) {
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
            append(&mut record, &moved, now);
            change.left.extend(moved.iter().filter_map(|(entry, _)| waiter_of(entry)).map(|waiter| waiter.lease));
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
            append(record, &here.map(|(entry, _)| (entry, now.after(WAITER_TTL))).collect::<Vec<_>>(), now);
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
        let me = waiter_of(entry).filter(|me| record.removal(me.lease).is_none());
        let Some(me) = me else { return Ok(Place::Lost) };
        if record.standing(me.lease) != LevelState::Gone {
            return Ok(Place::Moved);
        }
        let ahead =
            number(entry).and_then(|own| own.checked_sub(record.overflow_start)).filter(|_| record.has_overflow);
        // The queue was emptied when it came, or it seemed to be dead.
        let Some(ahead) = ahead else { return Ok(Place::Lost) };
        let is_short = LIMITS.needs_refill(&record, now);
        let may_help = ahead < HELPERS || is_short || is_overtaken(me.asked_at, &record);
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
        let waiters: Vec<_> = entries.iter().map(|entry| waiter_of(entry)).collect();
        let subject = |waiter: &Waiter| format!("{}.{word}", self.address.bucket.level_subject(waiter.lease));
        let subjects: Vec<String> = waiters.iter().flatten().map(subject).collect();
        let mut answers = connection.have_listeners(&subjects, until)?.into_iter();
        let mut is_listening = |waiter: &Waiter| {
            let is_new = now.since(waiter.asked_at) < RETURN_TIME;
            answers.next() == Some(true) || is_new || Some(waiter.lease) == me
        };
        Ok(waiters.iter().map(|waiter| waiter.as_ref().is_some_and(&mut is_listening)).collect())
    }

    /// Returns the number at which a new overflow queue of `record` begins.
    fn first_number(
        &self,
        connection: &mut Connection,
        record: &Record,
        until: BootInstant,
    ) -> Result<u64, RequestError> {
        let reply = connection.request(&[self.get_end(&record.key)], until)?;
        let end = parse_entry(&reply[0])?.and_then(|(end, _)| number(&end));
        // A record that a user has deleted counts from 0 again. A small distance comes from clients that have just joined.
        Ok(end.filter(|end| *end > record.overflow_start + 2 * MAX_GAP).map_or(record.overflow_start, |end| end + 1))
    }

    /// Writes a new entry behind the last one, and returns it with its number. Returns `None` if there is no free slot.
    fn append_entry(
        &self,
        connection: &mut Connection,
        me: LevelId,
        snapshot: &Snapshot,
        entry: &str,
        until: BootInstant,
    ) -> Result<Option<String>, RequestError> {
        let record = &snapshot.current;
        let get_end = || self.get_end(&record.key);
        // The slots of entries before this one can be used again.
        let first = if record.has_overflow { record.overflow_start } else { u64::MAX };
        let mut end = record.overflow_start.checked_sub(1);
        let (mut reply, mut losses) = (connection.request(&[get_end()], until)?, 0_u32);
        while !until.left().is_zero() {
            let known = reply.last().map_or(Ok(None), |end| parse_entry(end))?;
            let end_sequence = known.as_ref().map_or(0, |(_, sequence)| *sequence);
            end = end.max(known.and_then(|(end, _)| number(&end)));
            // If many come at the same time, each takes another slot.
            let gap = jitter(Duration::from_nanos((1 << losses.min(16)).min(MAX_GAP) - 1)).as_nanos();
            let next = end.map_or(0, |end| end + 1) + u64::try_from(gap).unwrap_or_default();
            if next >= first.saturating_add(SLOTS) {
                return Ok(None);
            }
            reply = connection.request(&[self.get_entry(&record.key, next), get_end()], until)?;
            let old = reply.first().map_or(Ok(None), |slot| parse_entry(slot))?;
            let sequence = old.as_ref().map_or(0, |(_, sequence)| *sequence);
            let is_taken = old.and_then(|(old, _)| number(&old)) >= Some(next.min(first));
            let entry = numbered(next, entry.split_once(' ').map_or("", |(_, waiter)| waiter));
            if !is_taken {
                // Even if the answer is lost, the entry may be there.
                self.client.entries.insert(&record.key, me, entry.clone());
                if self.write_entry(connection, snapshot, &entry, sequence, end_sequence, until)? {
                    return Ok(Some(entry));
                }
                self.client.entries.forget(&record.key, me);
            }
            BACKOFF.sleep(&mut losses, until);
        }
        Err(RequestError::Contended.unchanged())
    }

    /// Writes an entry. Returns `false` if another client was faster.
    ///
    /// The sequence numbers are those of the messages that it replaces: in its slot, and under [`END`].
    fn write_entry(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot,
        entry: &str,
        in_slot: u64,
        at_end: u64,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let (key, own) = (&snapshot.current.key, number(entry).unwrap_or_default());
        // Even if the first write fails, there is an entry with this number.
        let writes =
            [self.swap_request(snapshot, self.slot(key, own), entry, in_slot), self.set_end(snapshot, own, at_end)];
        let replies = connection.request(&writes, until)?;
        // An old cluster may accept two competing writes.
        let must_check = snapshot.version.stream.is_some();
        if parse_swap_reply(&replies[0])?.is_none()
            || must_check && self.read_numbers(connection, key, own..own + 1, until)? != [entry]
        {
            return Ok(false);
        }
        if parse_swap_reply(&replies[1])?.is_none() {
            self.advance_end(connection, snapshot, own, until)?;
        }
        Ok(true)
    }

    /// Raises the number under [`END`] to at least `own`, so that the next client does not come before that entry.
    fn advance_end(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot,
        own: u64,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        loop {
            let known = parse_entry(&connection.request(&[self.get_end(&snapshot.current.key)], until)?[0])?;
            let sequence = known.as_ref().map_or(0, |(_, sequence)| *sequence);
            if known.and_then(|(end, _)| number(&end)) >= Some(own)
                || swap(connection, self.set_end(snapshot, own, sequence), until)?.is_some()
            {
                return Ok(());
            }
        }
    }

    fn get_end(&self, key: &Key) -> ApiRequest {
        self.get(&self.address.bucket.overflow(key, END))
    }

    fn set_end(&self, snapshot: &Snapshot, number: u64, sequence: u64) -> ApiRequest {
        let bucket = &self.address.bucket;
        let subject = bucket.publish_subject(&bucket.overflow(&snapshot.current.key, END));
        self.swap_request(snapshot, subject, &numbered(number, ""), sequence)
    }

    /// Returns a request to replace the message with this `sequence` number.
    fn swap_request(&self, snapshot: &Snapshot, subject: String, text: &str, sequence: u64) -> ApiRequest {
        let headers = swap_headers(snapshot, &self.address.bucket.stream(), sequence, None);
        ApiRequest { headers, ..plain(subject, text) }
    }

    /// Returns the subject to publish to, so that the bucket stores the entry with this number.
    pub(super) fn slot(&self, key: &Key, number: u64) -> String {
        let bucket = &self.address.bucket;
        bucket.publish_subject(&bucket.overflow(key, &(number % SLOTS).to_string()))
    }

    fn get_entry(&self, key: &Key, number: u64) -> ApiRequest {
        self.get(&self.address.bucket.overflow(key, &(number % SLOTS).to_string()))
    }

    /// Reads the entries with these numbers.
    fn read_numbers(
        &self,
        connection: &mut Connection,
        key: &Key,
        numbers: Range<u64>,
        until: BootInstant,
    ) -> Result<Vec<String>, RequestError> {
        let slots: Vec<ApiRequest> = numbers.clone().map(|number| self.get_entry(key, number)).collect();
        let replies = connection.request(&slots, until)?;
        let mut entries = Vec::new();
        for (number, slot) in numbers.zip(replies) {
            entries.extend(
                parse_entry(&slot)?.map(|(entry, _)| entry).filter(|entry| self::number(entry) == Some(number)),
            );
        }
        Ok(entries)
    }

    /// Shortens entries that have moved to the record. The next clients use their slots again, but only after many others.
    pub(super) fn shorten_entries(&self, connection: &mut Connection, write: &Write<'_, Version>) {
        let Call { key, until, .. } = *write.call;
        let request = |number| plain(self.slot(key, number), numbered(number, ""));
        let requests: Vec<ApiRequest> =
            write.overflow.gone.iter().filter_map(|entry| number(entry)).map(request).collect();
        if requests.is_empty() {
            return;
        }
        if let Err(failure) = connection.request(&requests, until) {
            log_info!(
                NotNotified,
                "the queue of '{key}' keeps entries that it no longer needs: {}",
                self.error(failure)
            );
        }
    }
}

/// Returns the number of an entry.
pub(super) fn number(entry: &str) -> Option<u64> {
    entry.split_once(' ')?.0.parse().ok()
}

/// Returns an entry with this number, or the rest of one if `waiter` is empty.
fn numbered(number: u64, waiter: &str) -> String {
    format!("{number:020} {waiter}")
}

/// Parses the reply to a request for an entry. Returns it with the sequence number of its message.
fn parse_entry(reply: &[u8]) -> Result<Option<(String, u64)>, RequestError> {
    let value = Value::parse(reply)?;
    Ok(value.map(|value| (String::from_utf8_lossy(&value.payload).into_owned(), value.sequence)))
}
