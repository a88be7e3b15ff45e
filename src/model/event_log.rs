//! The events in a record, which are parsed when they are needed.

use std::collections::VecDeque;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;

use memchr::arch::all::is_prefix;
use memchr::memmem;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

use super::{Event, Timestamp};

/// What stands before the events of a record.
const EVENTS_START: &[u8] = br#"],"events":"#;

/// A list of events, oldest first.
///
/// Each grant and each release adds an event, and hardly ever looks at the others. So the list keeps their text, and
/// parses it at the first access. An event that cannot be parsed is left out then: a damaged history is no reason to
/// refuse a lock.
#[derive(Clone, Default)]
pub struct EventLog {
    /// The events as JSON. `None` if `events` has changed since.
    texts: Option<Vec<Box<RawValue>>>,
    events: OnceLock<VecDeque<Event>>,
}

/// The events that a store has written beside the record since it last deleted old ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventBatch {
    /// The number of grants at that time.
    pub(crate) grants: u64,
    pub(crate) size: usize,
}

impl EventLog {
    /// Returns when an event took place: the last one for 0, and so on. Parses no other event.
    pub(crate) fn time_of_last(&self, index: usize) -> Option<Timestamp> {
        #[derive(Deserialize)]
        struct TimeOnly {
            at: Timestamp,
        }
        let Some(texts) = &self.texts else { return self.iter().nth_back(index).map(|event| event.at) };
        let text = texts.iter().nth_back(index)?;
        serde_json::from_str(text.get()).ok().map(|event: TimeOnly| event.at)
    }

    /// Returns the events, newest first. Parses only those that the caller takes.
    pub(crate) fn newest_first(&self) -> Box<dyn Iterator<Item = Event> + '_> {
        match &self.texts {
            Some(texts) => Box::new(texts.iter().rev().filter_map(|text| serde_json::from_str(text.get()).ok())),
            None => Box::new(self.iter().rev().cloned()),
        }
    }

    /// Returns the JSON of a record without its events, if they have exactly the text of this list.
    ///
    /// The events are most of a record. A caller that still has them need not scan them again.
    pub(crate) fn cut_from(&self, record: &[u8]) -> Option<Vec<u8>> {
        // An empty list could also be a field of something else in the record.
        let texts = self.texts.as_ref().filter(|texts| !texts.is_empty())?;
        let list = serde_json::to_vec(texts).ok()?;
        let (before, rest) = record.split_at(memmem::find(record, EVENTS_START)? + EVENTS_START.len());
        is_prefix(rest, &list).then(|| [before, b"[]", &rest[list.len()..]].concat())
    }

    /// Adds an event, and removes the oldest ones if there are more than `max`.
    ///
    /// # Panics
    /// Never: JSON can represent every event.
    pub(super) fn push(&mut self, event: Event, max: usize) {
        if let Some(texts) = &mut self.texts {
            self.events = OnceLock::new();
            texts.push(to_raw_value(&event).expect("an event has text keys only, so JSON can hold it"));
            texts.drain(..texts.len().saturating_sub(max));
        } else {
            self.push_back(event);
            let surplus = self.len().saturating_sub(max);
            self.drain(..surplus);
        }
    }
}

impl Deref for EventLog {
    type Target = VecDeque<Event>;

    fn deref(&self) -> &Self::Target {
        self.events.get_or_init(|| {
            let texts = self.texts.iter().flatten();
            texts.filter_map(|text| serde_json::from_str(text.get()).ok()).collect()
        })
    }
}

impl DerefMut for EventLog {
    fn deref_mut(&mut self) -> &mut Self::Target {
        let _: &VecDeque<Event> = self;
        self.texts = None;
        self.events.get_mut().expect("it was parsed above")
    }
}

impl From<VecDeque<Event>> for EventLog {
    fn from(events: VecDeque<Event>) -> Self {
        Self { texts: None, events: events.into() }
    }
}

impl<'a> IntoIterator for &'a EventLog {
    type Item = &'a Event;
    type IntoIter = std::collections::vec_deque::Iter<'a, Event>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl PartialEq for EventLog {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl fmt::Debug for EventLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl Serialize for EventLog {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.texts {
            Some(texts) => texts.serialize(serializer),
            None => (**self).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for EventLog {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self { texts: Some(Vec::deserialize(deserializer)?), events: OnceLock::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::EventLog;
    use crate::model::{Event, Record};

    fn event(number: u64) -> Event {
        let event = serde_json::json!({
            "at": number, "kind": "granted", "lease": "", "fence": number, "micros": 0, "newer": [1],
            "info": { "host": "h", "pid": 1, "user": "u" },
        });
        serde_json::from_value(event).expect("an event")
    }

    #[test]
    fn a_list_that_was_read_changes_like_any_other() {
        for count in 0..5 {
            let mut list = EventLog::from((0..count).map(event).collect::<std::collections::VecDeque<_>>());
            let text = serde_json::to_string(&list).expect("JSON");
            let mut read: EventLog = serde_json::from_str(&text).expect("its own text");
            assert_eq!(read, list);
            for number in 5..9 {
                list.push(event(number), 3);
                read.push(event(number), 3);
                assert_eq!(read, list);
                assert_eq!(serde_json::to_string(&read).expect("JSON"), serde_json::to_string(&list).expect("JSON"));
            }
            read.back_mut().expect("an event").withdrawn = true;
            assert_eq!((read.len(), read[2].withdrawn, list[2].withdrawn), (3, true, false));
            assert!(serde_json::to_string(&read).expect("JSON").contains("withdrawn"));
        }
    }

    /// Returns a record as it is after reading, with the events of these numbers.
    fn read_record(numbers: &[u64]) -> Record {
        let mut record = Record::new(crate::model::Key::parse("k").expect("a key"));
        for number in numbers {
            record.push_event(event(*number));
        }
        Record::decode(&record.key, &record.encode()).expect("its own text")
    }

    #[test]
    fn known_events_are_cut_from_a_record_whose_other_parts_have_changed() {
        let mut record = read_record(&[1, 2]);
        let known = record.events.clone();
        record.last_ticket += 1;
        let cut = known.cut_from(&record.encode()).expect("the events are the same");
        record.events = EventLog::default();
        assert_eq!(cut, record.encode());
    }

    #[test]
    fn other_events_are_not_cut_from_a_record() {
        let known = read_record(&[1, 2]).events;
        for numbers in [&[][..], &[1], &[2], &[1, 3], &[2, 1], &[1, 2, 3], &[0, 1, 2]] {
            assert_eq!(known.cut_from(&read_record(numbers).encode()), None, "{numbers:?}");
        }
        let nested = br#"{"holders":[{"levels":[],"events":[]}],"events":[{}]}"#;
        assert_eq!(read_record(&[]).events.cut_from(nested), None);
    }

    #[test]
    fn a_damaged_event_is_left_out_and_locks_nobody_out() {
        let mut record = Record::new(crate::model::Key::parse("k").expect("a key"));
        (1..=3).for_each(|number| record.push_event(event(number)));
        let text = String::from_utf8(record.encode()).expect("JSON").replacen(r#""at":2"#, r#""at":"noon""#, 1);
        let mut damaged = Record::decode(&record.key, text.as_bytes()).expect("a record");
        damaged.push_event(event(4));
        assert_eq!(damaged.events.iter().map(|event| event.fence.0).collect::<Vec<_>>(), [1, 3, 4]);
        assert!(String::from_utf8(damaged.encode()).expect("JSON").contains("noon"));
    }
}
