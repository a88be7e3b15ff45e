//! Parses the replies of the lock script.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use redis::Value;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json, json};

use super::address::Endpoint;
use super::error::{RequestError, ServerError};
use crate::model::{
    AcquireResult, BuildState, Decision, Fence, Grant, Holder, Key, LAYOUT, Mode, Obstacle, Record, Refusal, Released,
    Renewed, Timestamp, Unlocked, Waiter,
};
use crate::store::Membership;

/// Fields with numbers that the script stores as strings, because Lua would round them.
pub(super) const NUMBER_FIELDS: [&str; 11] = [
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
pub(super) const JSON_FIELDS: [&str; 3] = ["info", "ending", "by"];

/// The reply of a script: a status word, followed by its values.
pub(super) struct Reply(Vec<Value>);

/// The reply of the lock script, and the server that sent it.
pub(super) struct ScriptReply {
    pub(super) reply: Reply,
    pub(super) server: Endpoint,
}

impl ScriptReply {
    pub(super) fn read<T>(&self, read: impl FnOnce(&Reply) -> Result<T, RequestError>) -> Result<T, RequestError> {
        read(&self.reply).map_err(|failure| failure.at_server(&self.server))
    }

    /// Returns whether the reply has this status.
    pub(super) fn is(&self, status: &str) -> Result<bool, RequestError> {
        self.read(|reply| Ok(reply.status()? == status))
    }
}

/// The reply to `acquire`.
pub(super) struct AcquireReply {
    pub(super) answer: AcquireResult,
    /// The server's clock, if the key was not free.
    pub(super) clock: Option<Timestamp>,
    /// What to watch for, if the caller is in the queue.
    pub(super) queued: Option<QueuedReply>,
}

/// A record as the server has stored it.
pub(super) struct StoredRecord {
    pub(super) record: Record,
    /// The server's clock when it read the record.
    pub(super) now: Timestamp,
}

/// What a waiter has to know: the server's clock, and when the next lease or offer may end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct QueuedReply {
    pub(super) now: Timestamp,
    pub(super) next_end: Option<Timestamp>,
    /// Whether this waiter watches for that end.
    pub(super) is_watcher: bool,
}

impl Reply {
    /// Parses the reply of a script.
    ///
    /// # Errors
    /// [`RequestError`] if the server refused the command, or if no script of dlock gives this reply.
    pub(super) fn read(value: Value) -> Result<Self, RequestError> {
        match value {
            Value::ServerError(error) => Err(RequestError::from(error)),
            Value::Array(values) => {
                let reply = Self(values);
                if reply.status()? == "newer" {
                    let layout = reply.text(1)?;
                    let message = format!(
                        "a newer dlock wrote its record (layout {layout}, this one knows {LAYOUT}); upgrade this one"
                    );
                    return Err(RequestError::Invalid(message));
                }
                if reply.status()? == "ring" {
                    return Err(RequestError::Server(ServerError::OtherNodeList(Membership(reply.fields(1)?))));
                }
                Ok(reply)
            }
            _ => Err(invalid_record()),
        }
    }

    pub(super) fn parts(&self) -> &[Value] {
        &self.0
    }

    pub(super) fn status(&self) -> Result<&str, RequestError> {
        self.text(0)
    }

    fn text(&self, index: usize) -> Result<&str, RequestError> {
        self.0.get(index).and_then(text).ok_or_else(invalid_record)
    }

    pub(super) fn number(&self, index: usize) -> Result<u64, RequestError> {
        self.0.get(index).and_then(number).ok_or_else(invalid_record)
    }

    /// Returns the reply to `acquire`.
    pub(super) fn acquire_result(&self) -> Result<AcquireReply, RequestError> {
        let mut clock = None;
        let answer = match self.status()? {
            "granted" => AcquireResult::Granted(Grant {
                fence: Fence(self.number(1)?),
                depth: self.count(2)?,
                waited: Duration::from_micros(self.number(3)?),
                may_be_paused: self.number(4)? == 1,
            }),
            "queued" => {
                let next = Some(self.text(3)?).filter(|next| !next.is_empty());
                let next = next
                    .map(|next| next.parse().map(Timestamp::from_micros).map_err(|_| invalid_record()))
                    .transpose()?;
                let queued = QueuedReply {
                    now: Timestamp::from_micros(self.number(2)?),
                    next_end: next,
                    is_watcher: self.number(4)? == 1,
                };
                let answer = AcquireResult::Queued(self.count(1)?);
                return Ok(AcquireReply { answer, clock: Some(queued.now), queued: Some(queued) });
            }
            "busy" => {
                clock = Some(Timestamp::from_micros(self.number(2)?));
                AcquireResult::Busy(self.holders(3)?, self.count(1)?)
            }
            "refused" => AcquireResult::Refused(match self.text(1)? {
                "lost" => Refusal::Lost,
                "fence" => Refusal::Fence(Fence(self.number(2)?)),
                "ahead" => Refusal::Ahead(Duration::from_micros(self.number(2)?)),
                "too deep" => Refusal::TooDeep(u32::try_from(self.number(2)?).map_err(|_| invalid_record())?),
                "narrower" => {
                    let mut fields: HashMap<String, Mode> =
                        serde_json::from_str(self.text(2)?).map_err(|_| invalid_record())?;
                    Refusal::Narrower(fields.remove("mode").ok_or_else(invalid_record)?)
                }
                _ => return Err(invalid_record()),
            }),
            _ => return Err(invalid_record()),
        };
        Ok(AcquireReply { answer, clock, queued: None })
    }

    /// Returns the holders from the index `first` to the end of the reply. Each has its lease and its JSON.
    fn holders(&self, first: usize) -> Result<Vec<Holder>, RequestError> {
        (first..self.0.len()).step_by(2).map(|index| parse_holder(self.text(index)?, self.text(index + 1)?)).collect()
    }

    /// Completes the `result` of this reply to `acquire` with the values that follow it.
    pub(super) fn explain(&self, result: AcquireResult) -> Result<Decision, RequestError> {
        let slot = match result {
            AcquireResult::Granted(_) => u32::try_from(self.number(5)?).ok().filter(|slot| *slot > 0),
            AcquireResult::Queued(_) => return Ok(Decision::Queued(Some(self.holders(5)?))),
            _ => None,
        };
        let superseded = |state| self.number(3).map(|number| Some(Obstacle::Superseded(number, state)));
        let obstacle = match self.text(2).unwrap_or_default() {
            "removed" => Some(Obstacle::Removed(serde_json::from_str(self.text(3)?).map_err(|_| invalid_record())?)),
            "owned" => Some(Obstacle::Owned(Box::new(parse_holder(self.text(3)?, self.text(4)?)?))),
            "ended" => Some(Obstacle::Ended),
            "newer waits" => superseded(BuildState::Waits)?,
            "newer holds" => superseded(BuildState::Holds)?,
            "newer has held" => superseded(BuildState::HasHeld)?,
            _ => None,
        };
        Ok(Decision::new(result, slot, obstacle))
    }

    /// Returns the reply to `renew`.
    pub(super) fn renewed(&self) -> Result<Renewed, RequestError> {
        Ok(match self.status()? {
            "until" => Renewed::Until(Some(Timestamp::from_micros(self.number(1)?))),
            "revoked" => Renewed::Revoked,
            "not yours" => Renewed::NotYours,
            _ => return Err(invalid_record()),
        })
    }

    /// Returns the reply to `release`.
    pub(super) fn released(&self) -> Result<Released, RequestError> {
        Ok(match self.status()? {
            "freed" => Released::Freed,
            "cooling" => Released::Cooling,
            "left" => Released::Left,
            "unqueued" => Released::Unqueued,
            "not yours" => Released::NotYours,
            _ => return Err(invalid_record()),
        })
    }

    /// Returns the reply to `unlock`.
    pub(super) fn unlocked(&self) -> Result<Unlocked, RequestError> {
        Ok(Unlocked { ended: self.count(1)?, told: self.count(2)? })
    }

    /// Returns the reply to `look`: the stored record and the server's clock.
    pub(super) fn record(&self, key: &Key) -> Result<Option<StoredRecord>, RequestError> {
        if self.status()? == "none" {
            return Ok(None);
        }
        let (record, now) = self.parse_record(key)?;
        // This node of a ring has another node list than the caller. Its record is out of date unless the key is held.
        if self.0.len() > 7 && record.clone().seen(&now).holders.is_empty() {
            return Err(RequestError::Server(ServerError::OtherNodeList(Membership(self.fields(7)?))));
        }
        Ok(Some(StoredRecord { record, now }))
    }

    fn parse_record(&self, key: &Key) -> Result<(Record, Timestamp), RequestError> {
        let now = Timestamp::from_micros(self.number(1)?);
        let mut fields: HashMap<&str, &str> = self.pairs(2)?.into_iter().collect();
        let tickets = self.pairs(3)?;
        let waiters: HashMap<&str, &str> = self.pairs(4)?.into_iter().collect();
        let signs_of_life: HashMap<&str, &str> = self.pairs(5)?.into_iter().collect();
        let mut holders = Vec::new();
        fields.retain(|name, value| {
            let lease = name.strip_prefix("h:");
            holders.extend(lease.map(|lease| parse_holder(lease, value)));
            lease.is_none()
        });
        let mut holders: Vec<Holder> = holders.into_iter().collect::<Result<_, _>>()?;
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
        let count = |name| fields.get(name).map_or(Ok(0_u64), |text| text.parse().map_err(|_| invalid_record()));
        let list = |name| fields.get(name).map_or(Ok(json!([])), |list| parse_value(list));
        let interventions: Vec<String> = fields
            .get("interventions")
            .map_or(Ok(Vec::new()), |list| serde_json::from_str(list))
            .map_err(|_| invalid_record())?;
        let interventions: Vec<_> = interventions.iter().map(|event| parse_object(event)).collect::<Result<_, _>>()?;
        let event = |name| fields.get(name).map(|event| parse_object(event)).transpose();
        let as_sent =
            |name| fields.get(name).map(|text| serde_json::from_str::<Json>(text).map_err(|_| invalid_record()));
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
            "success": event("success")?,
            "schedule": as_sent("schedule").transpose()?,
            "scheduled_success": event("scheduled_success")?,
            "attempt": event("attempt")?,
            "starts": as_sent("starts").transpose()?,
            "dismissed": as_sent("dismissed").transpose()?,
            "marks": list("marks")?,
            "forgotten": as_sent("forgotten").transpose()?,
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
        serde_json::from_value(record).map(|record| (record, now)).map_err(|_| invalid_record())
    }

    fn count(&self, index: usize) -> Result<usize, RequestError> {
        usize::try_from(self.number(index)?).map_err(|_| invalid_record())
    }

    fn list(&self, index: usize) -> Result<&[Value], RequestError> {
        match self.0.get(index) {
            Some(Value::Array(values)) => Ok(values),
            _ => Err(invalid_record()),
        }
    }

    /// Returns the fields of a hash.
    pub(super) fn fields(&self, index: usize) -> Result<BTreeMap<String, String>, RequestError> {
        Ok(self.pairs(index)?.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    fn pairs(&self, index: usize) -> Result<Vec<(&str, &str)>, RequestError> {
        let pairs = self.list(index)?.chunks(2).map(|pair| Some((text(pair.first()?)?, text(pair.get(1)?)?)));
        pairs.collect::<Option<_>>().ok_or_else(invalid_record)
    }
}

fn parse_holder(lease: &str, text: &str) -> Result<Holder, RequestError> {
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

/// Returns whether the reply gives something that must not be lost: a lease, an extension, a place in the queue, or
/// the start or the end of a job.
pub(super) fn must_persist(reply: &Value) -> bool {
    let Value::Array(parts) = reply else { return false };
    matches!(
        parts.first().and_then(text),
        Some("granted" | "until" | "queued" | "freed" | "left" | "cooling" | "removed" | "noted")
    )
}

pub(super) fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(bytes) => str::from_utf8(bytes).ok(),
        Value::SimpleString(text) => Some(text),
        _ => None,
    }
}

/// Returns the reply to `TIME`, which has seconds and microseconds.
pub(super) fn clock(value: &Value) -> Option<Timestamp> {
    let Value::Array(parts) = value else { return None };
    let (seconds, micros) = (number(parts.first()?)?, number(parts.get(1)?)?);
    Some(Timestamp::from_micros(seconds.checked_mul(1_000_000)?.checked_add(micros)?))
}

pub(super) fn number(value: &Value) -> Option<u64> {
    match value {
        Value::Int(number) => u64::try_from(*number).ok(),
        value => text(value)?.parse().ok(),
    }
}

pub(super) fn invalid_record() -> RequestError {
    RequestError::Invalid("its record of this key is not a valid dlock record".into())
}
