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
use crate::clock::BootInstant;
use crate::codes::log_warn;
use crate::model::{Event, MAX_EVENTS, Record};

/// Old events are deleted once in this many grants.
const PRUNE_INTERVAL: u64 = 8;

/// Returns the operations that store the events of a change, which replaces `snapshot` by `record`.
///
/// Each grant is an event, so entries that are more than [`MAX_EVENTS`] grants old can go.
pub(super) fn store_events(prefix: &str, snapshot: &Snapshot, record: &Record) -> Vec<Operation> {
    if record.forgotten != snapshot.current.forgotten {
        return vec![api::delete_all(prefix, &range_end(prefix))];
    }
    if record.events.is_empty() {
        return Vec::new();
    }
    let (grants, written) = (record.counters.grants, snapshot.written);
    let events = serde_json::to_vec(&record.events).unwrap_or_default();
    let name = format!("{prefix}{grants:020}.{written:020}");
    let oldest = format!("{prefix}{:020}", grants.saturating_sub(MAX_EVENTS as u64));
    let mut operations = vec![api::put(&name, &events, None)];
    if written == 0 {
        // There is no record, so all other events are left from one that was deleted by hand.
        operations.push(api::delete_all(prefix, &name));
        operations.push(api::delete_all(&format!("{name}\0"), &range_end(prefix)));
    } else if grants.is_multiple_of(PRUNE_INTERVAL) {
        operations.push(api::delete_all(prefix, &oldest));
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
            let surplus = snapshot.current.events.len().saturating_sub(MAX_EVENTS);
            snapshot.current.events.drain(..surplus);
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
            log_warn!(ForeignEntry, "'{}' is not a valid list of events; dlock ignores it", kv.key());
            Vec::new()
        }),
    }
}
