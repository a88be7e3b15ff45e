//! Stores the entries of an overflow queue.
//!
//! They are messages of the bucket: a ring of [`SLOTS`] subjects for each key. Each entry has a higher number than the last
//! one, so they are in the order in which the clients came. If many come at the same time, some numbers are left out. The
//! record names the first entry that has not moved to it.

use std::ops::Range;
use std::time::Duration;

use super::NatsBackend;
use super::error::RequestError;
use super::swap::{parse_swap_reply, swap};
use super::value::{Snapshot, Value, Version, swap_headers};
use super::wire::connection::{ApiRequest, Connection, plain};
use crate::codes::log_info;
use crate::model::{Key, LevelId, Record};
use crate::os::clock::{BootInstant, jitter};
use crate::store::engine::{Backend as _, Backoff, Call, Write};

/// The number of subjects for the entries of one key.
const SLOTS: u64 = 4096;

/// How many slots may be free between two entries.
pub(super) const MAX_GAP: u64 = 32;

/// The last word of the subject that has the number of the last entry.
const END: &str = "end";

/// The backoff of a new client after another one has taken the same slot.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(4), longest: Duration::from_millis(100) };

/// Returns the number of an entry.
pub(super) fn number(entry: &str) -> Option<u64> {
    entry.split_once(' ')?.0.parse().ok()
}

/// Returns an entry with this number, or the rest of one if `waiter` is empty.
pub(super) fn numbered(number: u64, waiter: &str) -> String {
    format!("{number:020} {waiter}")
}

impl NatsBackend {
    /// Returns the number at which a new overflow queue of `record` begins.
    pub(super) fn first_number(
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
    pub(super) fn append_entry(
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
    pub(super) fn advance_end(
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
    pub(super) fn read_numbers(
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

/// Parses the reply to a request for an entry. Returns it with the sequence number of its message.
fn parse_entry(reply: &[u8]) -> Result<Option<(String, u64)>, RequestError> {
    let value = Value::parse(reply)?;
    Ok(value.map(|value| (String::from_utf8_lossy(&value.payload).into_owned(), value.sequence)))
}
