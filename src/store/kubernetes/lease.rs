//! The Lease of a key. An annotation has the record, and the `spec` shows the holders to `kubectl`.

use std::io;

use serde_json::{Value, json};

use super::address::Address;
use super::error::RequestError;
use crate::model::{Holder, Key, LevelId, Record, Timestamp};
use crate::store::api::error::no_record;
use crate::store::engine::RecentWrites;
use crate::store::net::into_text;

/// The label whose value is the prefix of the store.
pub(super) const PREFIX_LABEL: &str = "dlock/prefix";
const KEY_ANNOTATION: &str = "dlock/key";
const RECORD_ANNOTATION: &str = "dlock/record";
const WRITES_ANNOTATION: &str = "dlock/writes";

/// The start of the labels of the waiters that a change may concern. Each waiter watches only Leases with its own label.
///
/// Each event has the whole queue. If all waiters got all events, the traffic would grow with the cube of their number.
const WAITER_LABEL: &str = "waiter.dlock/";

/// The number of waiters at the head of a queue that have a label, and take over from those before them that are dead.
pub(super) const HEAD: usize = 4;

/// A Lease as the server has sent it. The default value stands for a missing one.
#[derive(Clone, Default)]
pub(in crate::store) struct Lease(pub(super) Value);

impl Lease {
    pub(super) fn name(&self) -> Option<&str> {
        self.0["metadata"]["name"].as_str()
    }

    pub(super) fn version(&self) -> Option<&str> {
        self.0["metadata"]["resourceVersion"].as_str()
    }

    /// Returns the key, or `None` if this is not the Lease that the store uses for it.
    pub(super) fn key(&self, address: &Address) -> Option<Key> {
        let annotation = |name| self.0["metadata"]["annotations"][name].as_str();
        let if_own = |key: &str| Key::parse(key).ok().filter(|key| self.name() == Some(&address.lease_name(key)));
        // A run needs only the record. So a list must not miss a Lease whose other annotation was changed.
        annotation(KEY_ANNOTATION).and_then(if_own).or_else(|| {
            let record: Value = serde_json::from_str(annotation(RECORD_ANNOTATION)?).ok()?;
            if_own(record["key"].as_str()?)
        })
    }

    /// Returns the record, or `None` if the Lease is missing. The Lease of another program is an error.
    pub(super) fn record(&self, key: &Key) -> Result<Option<Record>, RequestError> {
        let Some(name) = self.name() else { return Ok(None) };
        let text = self.0["metadata"]["annotations"][RECORD_ANNOTATION].as_str().unwrap_or_default();
        let invalid = |why| RequestError::Invalid(no_record(key, &format!(" in the Lease '{name}'"), &why));
        Record::decode(key, text.as_bytes()).map(Some).map_err(invalid)
    }

    pub(super) fn writes(&self) -> RecentWrites {
        let text = self.0["metadata"]["annotations"][WRITES_ANNOTATION].as_str().unwrap_or_default();
        serde_json::from_str(text).unwrap_or_default()
    }

    /// Returns when the holders were last changed, by the clock of the client that did it.
    pub(super) fn renewed_at(&self) -> Option<Timestamp> {
        parse_time(&self.0["spec"]["renewTime"])
    }

    /// Lets the server track the next write, so that its answer has a [`stamp`]. It does so only if it has an entry.
    pub(super) fn ask_for_stamp(&mut self) {
        self.0["metadata"]["managedFields"] = json!([{
            "manager": "dlock", "operation": "Update", "apiVersion": "coordination.k8s.io/v1", "fieldsType": "FieldsV1",
            "fieldsV1": { "f:metadata": { "f:annotations": { format!("f:{WRITES_ANNOTATION}"): {} } } },
        }]);
    }

    /// Adds the id of another write, and returns it.
    pub(super) fn add_write(&mut self) -> io::Result<String> {
        let mut writes = self.writes();
        let id = writes.add()?;
        self.0["metadata"]["annotations"][WRITES_ANNOTATION] = serde_json::to_string(&writes)?.into();
        Ok(id)
    }

    /// Returns the Lease with the record `after` in place of `before`.
    ///
    /// It keeps its `resourceVersion` and its `uid`. Without the `uid`, an update would create a deleted Lease again.
    pub(super) fn with_record(&self, address: &Address, before: &Record, after: &Record, now: Timestamp) -> Value {
        let mut metadata = self.0["metadata"].clone();
        metadata["name"] = address.lease_name(&after.key).into();
        if let Some(labels) = metadata["labels"].as_object_mut() {
            labels.retain(|name, _| !name.starts_with(WAITER_LABEL));
        }
        let concerned =
            after.queue.iter().enumerate().filter(|(place, waiter)| *place < HEAD || waiter.offered_at.is_some());
        for waiter in concerned.map(|(_, waiter)| waiter.lease).chain(after.dismissed_since(before)) {
            metadata["labels"][waiter_label(waiter)] = "".into();
        }
        metadata["labels"][PREFIX_LABEL] = address.prefix.as_str().into();
        metadata["annotations"][KEY_ANNOTATION] = after.key.as_str().into();
        metadata["annotations"][RECORD_ANNOTATION] = into_text(after.encode()).into();
        // This stops the server from tracking who has set each field, which costs time in each update.
        metadata["managedFields"] = json!([{}]);
        let is_same = self.name().is_some() && before.holders == after.holders;
        let spec = if is_same { self.0["spec"].clone() } else { spec(after, now) };
        json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": spec })
    }
}

/// Returns the time that the API server itself has given to the last write of a Lease, if it has tracked that.
pub(super) fn stamp(lease: &Value) -> Option<Timestamp> {
    lease["metadata"]["managedFields"].as_array()?.iter().filter_map(|entry| parse_time(&entry["time"])).max()
}

fn parse_time(text: &Value) -> Option<Timestamp> {
    let time: jiff::Timestamp = text.as_str()?.parse().ok()?;
    Some(Timestamp::from_micros(time.as_microsecond().try_into().ok()?))
}

pub(super) fn waiter_label(waiter: LevelId) -> String {
    format!("{WAITER_LABEL}{}", waiter.short())
}

/// Returns the `spec` for holders that have changed or renewed their leases `now`. dlock never reads it.
fn spec(record: &Record, now: Timestamp) -> Value {
    let Some(first) = record.holders.first() else { return json!({}) };
    let state = if first.pause.is_some() { "paused by " } else { "" };
    let others =
        if record.holders.len() > 1 { format!(" and {} more", record.holders.len() - 1) } else { String::new() };
    let left = record.holders.iter().filter_map(Holder::ends_at).max().unwrap_or(now).since(now);
    let time = |time: Timestamp| {
        Some(format!("{:.6}", jiff::Timestamp::from_microsecond(time.micros().try_into().ok()?).ok()?))
    };
    json!({
        "holderIdentity": format!("{state}{}{others}", first.info),
        "acquireTime": time(first.granted_at),
        "renewTime": time(now),
        "leaseDurationSeconds": i32::try_from(left.as_millis().div_ceil(1000).max(1)).unwrap_or(i32::MAX),
    })
}
