//! The events of a key, which are stored beside its record.
//!
//! Clients that take a key do not need its events, and etcd keeps all versions of a record until it is compacted. So a
//! change that causes events writes them to an entry of their own, in the same transaction. Its name is made of the
//! number of grants and the revision of the record that the change replaced.

use super::EtcdBackend;
use super::address::range_end;
use super::error::RequestError;
use super::snapshot::Snapshot;
use super::wire::answer::Kv;
use super::wire::api::{self, Operation};
use super::wire::connection::Connection;
use crate::codes::log_warn_if_new;
use crate::model::{Event, EventBatch, EventKind, Holder, MAX_EVENTS, Record};
use crate::os::clock::BootInstant;

/// After this many new events, those before them are deleted.
const BATCH_SIZE: usize = MAX_EVENTS * 3 / 2;

/// Counts the events of a change from `before` to `record`, and begins a new batch if the present one is full.
pub(super) fn count(before: &Record, record: &mut Record) {
    let removed = usize::from(removes_grant(before, record));
    if record.events.len() == removed {
        return;
    }
    let batch = record.event_batch.get_or_insert_default();
    batch.size = batch.size.saturating_add(record.events.len()).saturating_sub(removed);
    if batch.size >= BATCH_SIZE {
        *batch = EventBatch { grants: record.counters.grants, size: 0 };
    }
}

/// Returns whether a change takes the last grant out of the history, because its holder has started no command.
fn removes_grant(before: &Record, record: &Record) -> bool {
    let has_ended = |holder: &Holder| before.is_last_event(holder) && record.hold(holder.lease).is_none();
    record.events.is_empty() && before.holders.iter().any(has_ended)
}

/// Returns the operations that store the events of a change, which replaces `snapshot` by `record`.
pub(super) fn store_events(prefix: &str, snapshot: &Snapshot, record: &Record) -> Vec<Operation> {
    let before = &snapshot.current;
    let start_of = |grants: u64| format!("{prefix}{grants:020}");
    let name_of = |grants: u64| format!("{}.{:020}", start_of(grants), snapshot.written);
    let grants = record.counters.grants;
    if record.forgotten != before.forgotten {
        return vec![api::delete_all(prefix, &range_end(prefix))];
    }
    if removes_grant(before, record) {
        return vec![api::delete_all(&start_of(grants), &range_end(prefix))];
    }
    if record.events.is_empty() {
        return Vec::new();
    }
    // A grant gets an entry of its own, so that it can be removed alone.
    let (grant, others): (Vec<&Event>, _) = record.events.iter().partition(|event| event.kind == EventKind::Granted);
    let mut operations = Vec::new();
    for (number, events) in [(before.counters.grants, others), (grants, grant)] {
        if !events.is_empty() {
            operations.push(api::put(&name_of(number), &serde_json::to_vec(&events).unwrap_or_default(), None));
        }
    }
    let [old_batch, batch] = [before, record].map(|record| record.event_batch.unwrap_or_default());
    if snapshot.written == 0 {
        // There is no record, so all other events are left from one that was deleted by hand.
        operations.push(api::delete_all(prefix, &name_of(grants)));
        operations.push(api::delete_all(&format!("{}\0", name_of(grants)), &range_end(prefix)));
    } else if batch.grants != old_batch.grants {
        operations.push(api::delete_all(prefix, &start_of(old_batch.grants)));
    }
    operations
}

impl EtcdBackend {
    /// Reads the events of all snapshots that have a record, and adds them.
    pub(super) fn add_events(
        &self,
        connection: &mut Connection,
        snapshots: &mut [Result<Snapshot, RequestError>],
        until: BootInstant,
    ) -> Result<(), RequestError> {
        let mut existing: Vec<&mut Snapshot> =
            snapshots.iter_mut().flatten().filter(|snapshot| snapshot.stored.is_some()).collect();
        let range = |snapshot: &&mut Snapshot| {
            let prefix = self.address.events_prefix(&snapshot.current.key);
            api::range(&prefix, &range_end(&prefix))
        };
        let requests: Vec<_> = existing.iter().map(range).collect();
        for (snapshot, answer) in existing.iter_mut().zip(connection.request_all(&requests, until)?) {
            snapshot.current.events.extend(answer?.kvs.iter().flat_map(|kv| parse_events(kv, snapshot.written)));
            let limit = snapshot.current.events.back().map_or(0, Event::limit_of_history);
            let surplus = snapshot.current.events.len().saturating_sub(limit);
            snapshot.current.events.drain(..surplus);
            snapshot.current.event_batch = None;
        }
        Ok(())
    }
}

/// Returns the events in an entry. Those that are newer than the record, which was written at revision `written`, are
/// left out.
fn parse_events(kv: &Kv, written: i64) -> Vec<Event> {
    let replaced = kv.key().rsplit_once('.').and_then(|(_, replaced)| replaced.parse::<i64>().ok());
    match replaced {
        Some(replaced) if replaced >= written => Vec::new(),
        _ => serde_json::from_str(&kv.value()).unwrap_or_else(|_| {
            log_warn_if_new!(ForeignEntry, "'{}' is not a valid list of events; dlock ignores it", kv.key());
            Vec::new()
        }),
    }
}
