//! The encoding of records. Two versions of dlock may share a store, so neither may lose data of the other.

use std::time::Duration;

use crate::support::ask;
use dlock::model::{
    AcquireRequest, Clock, CommandExit, EventKind, Fence, Key, LAYOUT, LeaseId, Mode, OwnerInfo, Record, RecordError,
    Role, Ticket, Timestamp, WaitMode,
};
use serde_json::{Value, json};

/// A clock that stands still. All owners are alive.
struct Still;

impl Clock for Still {
    fn now(&self) -> Timestamp {
        Timestamp::from_micros(1_700_000_000_000_000)
    }

    fn attends(&self, _: Ticket, _: Role) -> bool {
        true
    }
}

fn key() -> Key {
    Key::parse("deploy/prod").expect("it is a key")
}

fn lease(number: u8) -> LeaseId {
    LeaseId::new([number; 16])
}

fn ask(number: u8) -> AcquireRequest {
    AcquireRequest {
        mode: Mode::Slots(2.try_into().expect("2 is above 0")),
        wait_mode: WaitMode::SignOfLife(Duration::from_secs(15)),
        min_hold: Duration::from_secs(60),
        max_reentry: 16,
        info: OwnerInfo { host: "web3".into(), pid: 4121, program: Some("rsync".into()), ..OwnerInfo::default() },
        ..ask::ask(lease(number), Duration::from_secs(30))
    }
}

/// Returns a record with all kinds of entries: a cooling hold, a holder, a waiter and events.
fn full() -> Record {
    let mut record = Record::new(key());
    for number in 1..=3 {
        record.acquire(&Still, &ask(number));
    }
    record.release(&Still, lease(1), Some(CommandExit { exit: Some(3), signal: None, ..CommandExit::default() }));
    record
}

/// Returns JSON pointers to all objects in `value`, which is itself at `at`.
fn objects(value: &Value, at: &str) -> Vec<String> {
    let inner = |(name, value): (String, &Value)| objects(value, &format!("{at}/{name}"));
    match value {
        Value::Object(map) => {
            let inside = map.iter().map(|(name, value)| (name.clone(), value)).flat_map(inner);
            std::iter::once(at.to_owned()).chain(inside).collect()
        }
        Value::Array(all) => {
            all.iter().enumerate().map(|(at, value)| (at.to_string(), value)).flat_map(inner).collect()
        }
        _ => Vec::new(),
    }
}

fn written(record: &Record) -> Value {
    serde_json::from_slice(&record.encode()).expect("a record is JSON")
}

fn read(value: &Value) -> Result<Record, RecordError> {
    Record::decode(&key(), value.to_string().as_bytes())
}

#[test]
fn a_record_survives_encoding_and_decoding() {
    for record in [Record::new(key()), full()] {
        assert_eq!(Record::decode(&key(), &record.encode()), Ok(record));
    }
}

#[test]
fn unknown_fields_of_a_newer_version_survive_a_change() {
    let mut value = written(&full());
    // A mode is an object too, but a new kind of mode needs a new layout.
    let mut pointers = objects(&value, "");
    pointers.retain(|pointer| !pointer.ends_with("/mode"));
    for pointer in &pointers {
        value.pointer_mut(pointer).expect("it was there")["newer"] = json!({ "at": pointer, "n": [1, 2.5, null] });
    }
    value["events"][0]["kind"] = json!("transferred");
    let mut record = read(&value).expect("unknown fields are no reason to refuse a record of our layout");

    record.renew(&Still, lease(2), Duration::from_secs(99));
    record.unlock(&Still, &[lease(2)], false, &OwnerInfo::default());
    record.acquire(&Still, &ask(4));
    let changed = written(&record);

    assert_ne!(changed, value);
    for pointer in &pointers {
        let newer = json!({ "at": pointer, "n": [1, 2.5, null] });
        assert_eq!(changed.pointer(&format!("{pointer}/newer")), Some(&newer), "in '{pointer}'");
    }
    assert_eq!(changed["events"][0]["kind"], "transferred");
    for pointer in
        ["", "/counters", "/holders/0", "/holders/1/levels/0", "/queue/0", "/queue/0/info", "/events/2/ending"]
    {
        assert!(pointers.iter().any(|known| known == pointer), "the record should have tried '{pointer}'");
    }
}

#[test]
fn only_the_record_of_a_resource_has_a_passed_fence() {
    let mut record = full();
    assert_eq!(written(&record).get("passed"), None, "a record of a lock is as older versions know it");
    record.pass(lease(2), Fence(u64::MAX));
    assert_eq!(written(&record)["passed"], json!(u64::MAX));
    assert_eq!(Record::decode(&key(), &record.encode()), Ok(record));
}

#[test]
fn an_event_of_an_unknown_kind_keeps_its_name() {
    let mut value = written(&full());
    value["events"][0]["kind"] = json!("transferred");
    let record = read(&value).expect("a new kind of event is no new layout");
    assert_eq!(record.events[0].kind, EventKind::Other("transferred".into()));
    assert_eq!(record.events[1].kind, EventKind::Granted);
}

#[test]
fn a_newer_layout_is_refused_whatever_its_other_fields_are() {
    let mut value = written(&full());
    value["layout"] = json!(LAYOUT + 1);
    assert_eq!(read(&value), Err(RecordError::Newer(LAYOUT + 1)));
    for invalid in [json!({ "layout": 7 }), json!({ "layout": 7, "key": 1, "holders": "none", "fence": [] })] {
        assert_eq!(read(&invalid), Err(RecordError::Newer(7)), "{invalid}");
    }
    value["key"] = json!("other");
    assert_eq!(read(&value), Err(RecordError::Newer(LAYOUT + 1)), "of another key");
}

#[test]
fn invalid_bytes_are_a_corrupt_record() {
    let whole = full().encode();
    let half = &whole[..whole.len() / 2];
    let twice = [whole.clone(), whole.clone()].concat();
    for bytes in [b"".as_slice(), b"\0\0\0\0", b"null", b"{}", b"{\"layout\":\"7\"}", half, &twice] {
        let read = Record::decode(&key(), bytes);
        assert!(matches!(read, Err(RecordError::Corrupt(_))), "{read:?} from {:?}", String::from_utf8_lossy(bytes));
    }
    for (pointer, invalid) in [
        ("/fence", json!(-1)),
        // A counter at its maximum could not rise any more.
        ("/fence", json!(u64::MAX)),
        ("/last_ticket", json!(u64::MAX)),
        ("/counters/grants", json!(u64::MAX)),
        ("/holders/0/lease", json!("07")),
        ("/queue/0/mode", json!({ "slots": 0 })),
    ] {
        let mut value = written(&full());
        *value.pointer_mut(pointer).expect("a full record has it") = invalid;
        assert!(matches!(read(&value), Err(RecordError::Corrupt(_))), "{pointer}");
    }
}

#[test]
fn the_record_of_another_key_is_corrupt_and_the_error_names_that_key() {
    let other = Key::parse("deploy/test").expect("it is a key");
    let Err(RecordError::Corrupt(why)) = Record::decode(&other, &full().encode()) else {
        panic!("a record was taken for that of another key");
    };
    assert!(why.contains("'deploy/prod'"), "{why}");
}

#[test]
fn debug_output_and_events_contain_no_lease_id() {
    let record = full();
    let events = written(&record)["events"].to_string();
    for number in 1..=3 {
        assert!(!format!("{record:?}").contains(&lease(number).secret()));
        assert!(!events.contains(&lease(number).secret()));
    }
}

/// A clock at a given time. All owners are dead.
struct Late(Timestamp);

impl Clock for Late {
    fn now(&self) -> Timestamp {
        self.0
    }

    fn attends(&self, _: Ticket, _: Role) -> bool {
        false
    }
}

#[test]
fn an_expiry_seen_by_a_reader_is_not_reported_again_after_the_write() {
    let mut record = Record::new(key());
    let at = |seconds| Late(Still.now().after(Duration::from_secs(seconds)));
    record.acquire(&Still, &AcquireRequest { ttl: None, min_hold: Duration::ZERO, ..ask(1) });
    let seen = record.clone().seen(&at(1));
    record.acquire(&at(2), &ask(2));
    assert_eq!([&seen, &record].map(|record| record.counters.expiries), [1, 1], "it was noticed twice");
    let kinds: Vec<_> = record.events_after(Some(&seen), Timestamp::default()).map(|event| &event.kind).collect();
    assert_eq!(kinds, [&EventKind::Granted]);
}
