//! The format in which the lock script stores a record: a hash with a field for each part.

use std::collections::{BTreeMap, HashMap};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json, json};

use super::error::{RequestError, ServerError};
use super::reply::{Reply, invalid_record, text};
use super::ring::Membership;
use crate::model::{Event, Holder, Key, Record, Timestamp, Waiter};

/// The fields of a job, by their names in the hash and in [`Record`]. Heartbeats and waiters must not change them.
///
/// A field in this table is read with the record, written by `job.rs`, removed by `dlock forget`, and moved with its key in a ring.
pub(super) const JOB_FIELDS: [Field; 7] = [
    ("schedule", Encoding::Plain),
    ("scheduled_success", Encoding::ForLua),
    ("attempt", Encoding::ForLua),
    ("starts", Encoding::Plain),
    ("dismissed", Encoding::Plain),
    ("marks", Encoding::ForLua),
    ("forgotten", Encoding::Plain),
];

/// The further fields that the end of a run changes.
pub(super) const RESULT_FIELDS: [Field; 2] = [("success", Encoding::ForLua), ("tally", Encoding::ForLua)];

/// The name of a field, and how it is stored.
pub(super) type Field = (&'static str, Encoding);

/// Fields with numbers that the script stores as strings, because Lua would round them.
const NUMBER_FIELDS: [&str; 11] = [
    "rank",
    "build_number",
    "sequence_before",
    "fence",
    "granted_at",
    "asked_at",
    "hold_until",
    "until",
    "ticket",
    "at",
    "micros",
];

/// Fields with JSON that the script stores as strings, so that their numbers and unknown parts stay as they are.
const JSON_FIELDS: [&str; 3] = ["info", "ending", "by"];

/// How the JSON of a field is stored.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    /// As in all other stores.
    Plain,
    /// As Lua writes it, with the [`NUMBER_FIELDS`] and the [`JSON_FIELDS`] as strings.
    ForLua,
}

impl Encoding {
    pub(super) fn encode(self, value: &Json) -> String {
        match self {
            Self::Plain => value.to_string(),
            // cjson escapes these two characters, too.
            Self::ForLua => as_stored(value.clone()).to_string().replace('/', r"\/").replace('\x7f', r"\u007f"),
        }
    }

    fn decode(self, text: &str) -> Result<Json, RequestError> {
        match self {
            Self::Plain => serde_json::from_str(text).map_err(|_| invalid_record()),
            Self::ForLua => parse_value(text),
        }
    }
}

/// A record as the server has stored it.
pub(super) struct StoredRecord {
    pub(super) record: Record,
    /// The server's clock when it read the record.
    pub(super) now: Timestamp,
}

impl Reply {
    /// Returns the reply to `look`: the stored record and the server's clock.
    pub(super) fn record(&self, key: &Key) -> Result<Option<StoredRecord>, RequestError> {
        if self.status()? == "none" {
            return Ok(None);
        }
        let (record, now) = self.parse_record(key)?;
        // This node of a ring has another node list than the caller. Its record is out of date unless the key is held.
        if self.parts().len() > 7 && record.clone().seen(&now).holders.is_empty() {
            return Err(RequestError::Server(ServerError::OtherNodeList(Membership(self.fields(7)?))));
        }
        Ok(Some(StoredRecord { record, now }))
    }

    /// Returns the server's clock and the fields of the hash from the reply to `look`. A missing record has no fields.
    pub(super) fn record_fields(&self) -> Result<(Timestamp, BTreeMap<String, String>), RequestError> {
        Ok((Timestamp::from_micros(self.number(1)?), self.fields(2)?))
    }

    fn parse_record(&self, key: &Key) -> Result<(Record, Timestamp), RequestError> {
        let (now, fields) = self.record_fields()?;
        let tickets = self.pairs(3)?;
        let waiters: HashMap<&str, &str> = self.pairs(4)?.into_iter().collect();
        let signs_of_life: HashMap<&str, &str> = self.pairs(5)?.into_iter().collect();
        let mut holders = Vec::new();
        for (name, text) in &fields {
            if let Some(lease) = name.strip_prefix("h:") {
                holders.push(parse_holder(lease, text)?);
            }
        }
        holders.sort_unstable_by_key(|hold| hold.fence);
        let mut queue = Vec::new();
        for (lease, ticket) in tickets {
            // The server evicted a part of the queue. The next operation removes the rest.
            let Some(waiter) = waiters.get(lease) else { continue };
            let mut waiter = parse_object(waiter)?;
            waiter.insert("lease".into(), lease.into());
            waiter.insert("ticket".into(), parse_number(ticket)?);
            // A waiter without a sign of life is dead.
            waiter.insert("until".into(), parse_number(signs_of_life.get(lease).unwrap_or(&"0"))?);
            if let Some(since) = fields.get(&*format!("o:{lease}")) {
                waiter.insert("offered_at".into(), parse_number(since)?);
            }
            queue.push(from_fields::<Waiter>(waiter)?);
        }
        let mut events =
            self.list(6)?.iter().map(|event| text(event).ok_or_else(invalid_record)).collect::<Result<Vec<_>, _>>()?;
        events.reverse();
        let events: Vec<Json> =
            events.into_iter().map(|event| parse_object(event).map(Json::Object)).collect::<Result<_, _>>()?;
        let count = |name: &str| fields.get(name).map_or(Ok(0_u64), |text| text.parse().map_err(|_| invalid_record()));
        let list = |name: &str| fields.get(name).map_or(Ok(json!([])), |list| parse_value(list));
        let interventions: Vec<String> = fields
            .get("interventions")
            .map_or(Ok(Vec::new()), |list| serde_json::from_str(list))
            .map_err(|_| invalid_record())?;
        let interventions: Vec<_> = interventions.iter().map(|event| parse_object(event)).collect::<Result<_, _>>()?;
        let record = json!({
            "layout": count("layout")?,
            "key": key,
            "fence": count("fence")?,
            "last_ticket": count("last_ticket")?,
            "holders": holders,
            "queue": queue,
            "events": events,
            // A damaged tally is no reason to refuse a lock.
            "tally": fields.get("tally").and_then(|tally| parse_value(tally).ok()),
            "success": fields.get("success").map(|event| parse_object(event)).transpose()?,
            "secondary_success": fields.get("secondary_success").map(|time| parse_number(time)).transpose()?,
            "sequence": fields.get("sequence").map(|number| parse_number(number)).transpose()?,
            "owners": list("owners")?,
            "removed": list("removed")?,
            "refused": list("refused")?,
            "interventions": interventions,
            "pauses_seen": fields.contains_key("pauses_seen"),
            "counters": {
                "grants": count("grants")?, "expiries": count("expiries")?, "evictions": count("evictions")?,
            },
        });
        Ok((with_fields(record, &JOB_FIELDS, &fields)?, now))
    }
}

/// Returns a record that has only these `fields` of a `hash`.
pub(super) fn parse_part(key: &Key, fields: &[Field], hash: &BTreeMap<String, String>) -> Result<Record, RequestError> {
    with_fields(json!(Record::new(key.clone())), fields, hash)
}

/// Adds these `fields` of a `hash` to the other parts of a record.
fn with_fields(mut record: Json, fields: &[Field], hash: &BTreeMap<String, String>) -> Result<Record, RequestError> {
    for &(name, encoding) in fields {
        if let Some(text) = hash.get(name) {
            record[name] = encoding.decode(text)?;
        }
    }
    serde_json::from_value(record).map_err(|_| invalid_record())
}

pub(super) fn parse_holder(lease: &str, text: &str) -> Result<Holder, RequestError> {
    let mut hold = parse_object(text)?;
    hold.insert("lease".into(), lease.into());
    hold.entry("levels").or_insert_with(|| json!([]));
    from_fields(hold)
}

/// Parses a JSON object that a script stored, like [`parse_value`].
fn parse_object(text: &str) -> Result<Map<String, Json>, RequestError> {
    if let Json::Object(object) = parse_value(text)? { Ok(object) } else { Err(invalid_record()) }
}

/// Parses JSON that a script stored, including the numbers and the JSON in its strings.
fn parse_value(text: &str) -> Result<Json, RequestError> {
    let mut value = serde_json::from_str(text).map_err(|_| invalid_record())?;
    restore_types(&mut value).ok_or_else(invalid_record)?;
    Ok(value)
}

fn restore_types(value: &mut Json) -> Option<()> {
    match value {
        Json::Array(values) => values.iter_mut().try_for_each(restore_types),
        Json::Object(fields) => fields.iter_mut().try_for_each(|(name, value)| match value {
            Json::String(text) if NUMBER_FIELDS.contains(&&**name) => {
                *value = text.parse::<u64>().ok()?.into();
                Some(())
            }
            Json::String(text) if JSON_FIELDS.contains(&&**name) => {
                *value = serde_json::from_str(text).ok()?;
                Some(())
            }
            value => restore_types(value),
        }),
        _ => Some(()),
    }
}

fn from_fields<T: DeserializeOwned>(fields: Map<String, Json>) -> Result<T, RequestError> {
    serde_json::from_value(Json::Object(fields)).map_err(|_| invalid_record())
}

fn parse_number(number: &str) -> Result<Json, RequestError> {
    number.parse::<u64>().map(Json::from).map_err(|_| invalid_record())
}

/// Returns the argument of `restore`: the fields of the record with its past, as the script stores them.
pub(super) fn encode_past(record: &Record) -> String {
    let event = |event: &Event| as_stored(json!(event));
    let fields = [
        ("success", record.last_success().map(event)),
        ("scheduled_success", record.scheduled_success.as_deref().map(event)),
        ("attempt", record.attempt.as_deref().map(event)),
        ("starts", record.starts.as_ref().map(|starts| json!(starts))),
        ("dismissed", record.dismissals().map(|dismissed| json!(dismissed))),
        ("schedule", record.schedule.as_ref().map(|schedule| json!(schedule))),
        // A holder may have been counted on other nodes already.
        ("tally", record.tally().filter(|_| record.holders.is_empty()).map(|tally| as_stored(json!(tally)))),
        ("owners", (!record.owners.is_empty() && record.holders.is_empty()).then(|| as_stored(json!(record.owners)))),
        ("sequence", record.sequence.map(Json::from)),
        ("fence", Some(record.fence.0.into())),
        ("forgotten", record.forgotten.map(|forgotten| json!(forgotten))),
    ];
    let known = fields.into_iter().filter_map(|(name, value)| Some((name, value?.to_string())));
    known.collect::<Json>().to_string()
}

/// Returns a value as the script stores it.
fn as_stored(value: Json) -> Json {
    let field = |(name, value): (String, Json)| {
        let is_text = NUMBER_FIELDS.contains(&&*name) || JSON_FIELDS.contains(&&*name);
        (name, if is_text { value.to_string().into() } else { as_stored(value) })
    };
    match value {
        Json::Array(values) => values.into_iter().map(as_stored).collect(),
        Json::Object(fields) => fields.into_iter().map(field).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Encoding;

    #[test]
    fn marks_have_the_bytes_that_lua_writes() {
        let marks = json!([{ "name": "*/5 \u{7f}\u{1}é", "rank": 1_700_000_000_000_001_u64 }]);
        let text = Encoding::ForLua.encode(&marks);
        assert_eq!(text, r#"[{"name":"*\/5 \u007f\u0001é","rank":"1700000000000001"}]"#);
        assert_eq!(Encoding::ForLua.decode(&text).ok(), Some(marks));
    }
}
