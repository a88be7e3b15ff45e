//! The end of a long queue, which most changes of a record need not parse.
//!
//! The release of a key, or its grant to a waiter near the head of the queue, only depends on the holders and the first
//! waiters. Parsing and writing a thousand waiters takes several times as long as everything else that happens then.

use memchr::memmem;
use serde_json::value::RawValue;

use super::owner::TERMS_START;
use super::{Key, LevelId, LevelState, OFFERS, Record, RecordError};

/// How many waiters of a long queue are parsed, if the first one wants the key for itself.
const PARSED: usize = 8;

/// How many are parsed otherwise. Up to [`OFFERS`] of them may get the key at once.
const PARSED_TO_SHARE: usize = 3 * OFFERS;

/// What stands before the first waiter, and after the last one.
const QUEUE_START: &[u8] = br#","queue":["#;
const QUEUE_END: &[u8] = b"]}";

/// How each waiter begins.
pub(crate) const WAITER_START: &[u8] = br#"{"lease":""#;

/// What a waiter contains that wants the key for itself.
const EXCLUSIVE: &str = r#""mode":"exclusive""#;

/// The part of a queue that was not parsed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rest {
    /// The waiters as JSON: `,{…},{…}`. Empty if there are none.
    waiters: Vec<u8>,
    /// The caller, if it was not in the record.
    newcomer: Option<LevelId>,
}

impl Record {
    /// Parses what a change by `me` needs to know of the record of `key`. Returns the rest of the queue as well.
    ///
    /// `further` waiters are behind those in `bytes`. If there are any, a level that is not in the result may be one of them.
    ///
    /// # Errors
    /// [`RecordError`] if the record has a newer layout, is invalid, or belongs to another key.
    pub(crate) fn decode_for(
        key: &Key,
        bytes: &[u8],
        me: LevelId,
        further: usize,
    ) -> Result<(Self, Rest), RecordError> {
        if let Some((near, waiters)) = split(bytes)
            // A request may depend on any waiter with terms, or send it away.
            && memmem::find(waiters, TERMS_START.as_bytes()).is_none()
            && let Ok(mut record) = Self::decode(key, &near)
        {
            let is_known = record.standing(me) != LevelState::Gone;
            if is_known || further > 0 || memmem::find(waiters, me.secret().as_bytes()).is_none() {
                record.unread = count_waiters(waiters) + further;
                return Ok((record, Rest { waiters: waiters.to_vec(), newcomer: (!is_known).then_some(me) }));
            }
        }
        let mut record = Self::decode(key, bytes)?;
        record.unread = further;
        Ok((record, Rest::default()))
    }

    /// Returns the record as JSON, with the unread rest of its queue.
    ///
    /// # Panics
    /// Never: JSON can represent every record.
    pub(crate) fn encode_with(&self, rest: &Rest) -> Vec<u8> {
        let mut bytes = self.encode();
        if !rest.waiters.is_empty() {
            bytes.truncate(bytes.len() - QUEUE_END.len());
            bytes.extend(if self.queue.is_empty() { &rest.waiters[1..] } else { &rest.waiters });
            bytes.extend(QUEUE_END);
        }
        bytes
    }
}

impl Rest {
    /// Returns whether a change to `record` depends on waiters that were not parsed.
    ///
    /// That is so if the first of them may be offered the key, or if a newcomer gets the key or joins the queue. A newcomer
    /// also looks for waiters that were killed.
    pub(crate) fn is_needed_by(&self, record: &Record) -> bool {
        let queue = &record.queue;
        // An offer depends on the waiters ahead: if one of them gets none, nor does any behind it.
        let may_be_next = queue.len() < OFFERS && queue.last().is_none_or(|last| last.offered_at.is_some());
        let has_joined = self.newcomer.is_some_and(|me| record.standing(me) != LevelState::Gone);
        record.unread > 0 && (may_be_next || has_joined)
    }
}

/// Returns the record with the first waiters, and the others. Returns `None` if the queue is short.
///
/// The rest is not even scanned. If the queue is not the last field, as in records of version 0.1.0, the result is no
/// valid record.
fn split(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut end = queue_start(bytes)?;
    let (mut parsed, mut limit) = (0, PARSED);
    while parsed < limit {
        let waiter;
        (waiter, end) = next_waiter(bytes, end)?;
        if parsed == 0 && !waiter.contains(EXCLUSIVE) {
            limit = PARSED_TO_SHARE;
        }
        parsed += 1;
    }
    let rest = bytes[end..].strip_suffix(QUEUE_END)?;
    rest.starts_with(b",").then(|| ([&bytes[..end], QUEUE_END].concat(), rest))
}

/// Returns the number of waiters in a part of a queue. It is at least 1 if there are any.
///
/// Otherwise the number is for people: fields of newer versions could change it.
fn count_waiters(waiters: &[u8]) -> usize {
    memmem::find_iter(waiters, WAITER_START).count().max(usize::from(!waiters.is_empty()))
}

/// Returns the position of the first waiter.
///
/// In strings, quotes are escaped, so only the name of a field can look like one. If it is a field of something else in
/// the record, the brackets do not match after a cut.
fn queue_start(bytes: &[u8]) -> Option<usize> {
    memmem::find(bytes, QUEUE_START).map(|start| start + QUEUE_START.len())
}

/// Returns the waiter that begins at `start`, or after a comma there, and its end.
fn next_waiter(bytes: &[u8], start: usize) -> Option<(&str, usize)> {
    let start = start + usize::from(bytes.get(start) == Some(&b','));
    let mut values = serde_json::Deserializer::from_slice(&bytes[start..]).into_iter::<&RawValue>();
    let waiter = values.next()?.ok()?;
    Some((waiter.get(), start + values.byte_offset()))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::{PARSED, Rest};
    use crate::model::{
        AcquireRequest, Clock, Key, LeaseId, Mode, OwnerInfo, Record, Role, Ticket, Timestamp, WaitMode, Waiter,
    };

    fn lease(number: u64) -> LeaseId {
        LeaseId::new(u128::from(number).to_be_bytes())
    }

    /// Returns a record with so many waiters. Their notes look like parts of a record.
    fn with_waiters(count: u64) -> Record {
        let mut record = Record::new(Key::parse("k").expect("a key"));
        record.queue.extend((1..=count).map(|ticket| Waiter {
            lease: lease(ticket),
            mode: Mode::Exclusive,
            ticket,
            asked_at: Timestamp::default(),
            until: None,
            offered_at: None,
            info: OwnerInfo { note: Some(r#"]},"queue":[{"é\"#.repeat(9)), ..OwnerInfo::default() }.into(),
            reads_offer: false,
            unknown: serde_json::Map::new(),
        }));
        record
    }

    /// A clock of a store in which the first waiters may be dead.
    struct Dead(Ticket);

    impl Clock for Dead {
        fn now(&self) -> Timestamp {
            Timestamp::from_micros(1_000_000)
        }

        fn attends(&self, ticket: Ticket, role: Role) -> bool {
            role == Role::Holding || ticket > self.0
        }
    }

    #[test]
    fn a_change_has_the_same_result_whatever_was_parsed() {
        let mut random = 0x0139_408d_cbbf_7a44 ^ harness::seed();
        let mut below = |limit: u64| {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            (random >> 16) % limit
        };
        let mut partly = 0;
        for case in 0..500 {
            let modes = [Mode::Exclusive, Mode::Shared, Mode::Slots(NonZeroU32::new(3).expect("not 0"))];
            let (count, usual) = (below(120), modes[usize::try_from(below(3)).expect("small")]);
            let mut whole = with_waiters(count);
            whole.last_ticket = count;
            for waiter in &mut whole.queue {
                waiter.mode = if below(20) == 0 { modes[usize::try_from(below(3)).expect("small")] } else { usual };
            }
            let clock = Dead(below(12).saturating_sub(8) * below(20));
            let request = |lease, mode, wait_mode| AcquireRequest {
                lease,
                level: lease,
                mode,
                ttl: None,
                wait_mode,
                if_fence: None,
                proposal: None,
                min_hold: std::time::Duration::ZERO,
                max_reentry: 0,
                attended: true,
                info: OwnerInfo::default(),
            };
            if below(2) == 0 {
                whole.queue.insert(0, Waiter { lease: lease(999), ticket: 999, ..with_waiters(1).queue.remove(0) });
                whole.acquire(&clock, &request(lease(999), whole.queue[0].mode, WaitMode::None));
            }
            let me = lease([999, 1, 2, 7, below(150), 1000 + case][usize::try_from(below(6)).expect("small")]);
            let wait_mode = if below(2) == 0 { WaitMode::None } else { WaitMode::Attended };
            let (acquires, request) = (below(3) > 0, request(me, usual, wait_mode));
            let change = |record: &mut Record| {
                if acquires {
                    format!("{:?}", record.acquire(&clock, &request))
                } else {
                    format!("{:?}", record.release(&clock, me, None))
                }
            };
            let bytes = whole.encode();
            let (mut near, rest) = Record::decode_for(&whole.key, &bytes, me, 0).expect("a record");
            let answer = change(&mut near);
            if rest == Rest::default() || rest.is_needed_by(&near) {
                continue;
            }
            partly += 1;
            assert_eq!(answer, change(&mut whole), "{case}");
            assert_eq!(Record::decode(&whole.key, &near.encode_with(&rest)), Ok(whole), "{case}");
        }
        assert!(partly > 150, "{partly}");
    }

    #[test]
    fn a_change_near_the_head_of_a_long_queue_leaves_the_rest_as_it_is() {
        let whole = with_waiters(200);
        let (mut near, rest) = Record::decode_for(&whole.key, &whole.encode(), lease(2), 0).expect("a record");
        assert_eq!(near.queue, whole.queue[..PARSED]);
        for removed in 0..=PARSED {
            let mut expected = whole.clone();
            expected.queue.drain(..removed);
            assert_eq!(Record::decode(&whole.key, &near.encode_with(&rest)), Ok(expected));
            assert_eq!(rest.is_needed_by(&near), near.queue.is_empty());
            near.queue.drain(..near.queue.len().min(1));
        }
    }

    #[test]
    fn the_rest_is_needed_once_all_waiters_that_were_parsed_are_offered_the_key() {
        let mut whole = with_waiters(200);
        whole.queue.iter_mut().for_each(|waiter| waiter.mode = Mode::Shared);
        for offers in 0..2 * super::OFFERS {
            let (mut near, rest) = Record::decode_for(&whole.key, &whole.encode(), lease(1), 0).expect("a record");
            near.queue.truncate(super::OFFERS);
            near.queue.iter_mut().take(offers).for_each(|waiter| waiter.offered_at = Some(Timestamp::default()));
            assert!(!rest.is_needed_by(&near), "no further waiter may be offered the key");
            near.queue.truncate(super::OFFERS - 1);
            assert_eq!(rest.is_needed_by(&near), offers >= near.queue.len());
        }
    }

    #[test]
    fn fields_of_newer_versions_cannot_look_like_the_queue() {
        let record = with_waiters(200);
        let text = String::from_utf8(record.encode()).expect("JSON");
        let nested = r#"{"a":1,"queue":[{},{}],"events":[]}"#;
        for text in [
            text.replacen(r#""holders":[]"#, &format!(r#""newer":{nested},"holders":[]"#), 1),
            text.replace(r#""counters":{"#, &format!(r#""counters":{{"newer":{nested},"#)),
        ] {
            let whole = Record::decode(&record.key, text.as_bytes()).expect("a record");
            let (near, rest) = Record::decode_for(&record.key, text.as_bytes(), lease(1), 0).expect("a record");
            assert_eq!(Record::decode(&record.key, &near.encode_with(&rest)), Ok(whole));
        }
    }

    #[test]
    fn a_record_of_version_0_1_0_is_parsed_as_a_whole() {
        let whole = with_waiters(200);
        let mut text = String::from_utf8(whole.encode()).expect("JSON");
        let queue = text.split_off(text.find(r#","queue":["#).expect("it is there"));
        let text = text.replacen(r#","events""#, &format!(r#"{},"events""#, &queue[..queue.len() - 1]), 1) + "}";
        let near = Record::decode_for(&whole.key, text.as_bytes(), lease(1), 0);
        assert_eq!(near, Ok((whole, Rest::default())));
    }

    #[test]
    fn a_short_queue_and_one_with_a_distant_caller_are_parsed_as_a_whole() {
        for (waiters, me) in [(PARSED as u64, 1), (200, 150)] {
            let whole = with_waiters(waiters);
            assert_eq!(Record::decode_for(&whole.key, &whole.encode(), lease(me), 0), Ok((whole, Rest::default())));
        }
    }
}
