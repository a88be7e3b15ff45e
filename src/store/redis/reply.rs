//! Parses the replies of the lock script.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use redis::Value;

use super::address::Endpoint;
use super::error::{RequestError, ServerError};
use super::life::Life;
use super::record::parse_holder;
use super::ring::Membership;
use crate::model::{
    BuildState, Decision, Fence, Grant, Holder, LAYOUT, Mode, Obstacle, Refusal, Released, Renewed, Timestamp, Unlocked,
};

/// The reply of a script: a status word, followed by its values.
pub(super) struct Reply(Vec<Value>);

/// The reply of the lock script, and the server that sent it.
pub(super) struct ScriptReply {
    pub(super) reply: Reply,
    pub(super) server: Endpoint,
    pub(super) life: Option<Life>,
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
    pub(super) answer: Decision,
    /// The server's clock, if the key was not free.
    pub(super) clock: Option<Timestamp>,
    /// What to watch for, if the caller is in the queue.
    pub(super) queued: Option<QueuedReply>,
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
            "granted" => {
                let grant = Grant {
                    fence: Fence(self.number(1)?),
                    depth: self.count(2)?,
                    waited: Duration::from_micros(self.number(3)?),
                    may_be_paused: self.number(4)? == 1,
                };
                Decision::Granted { grant, slot: u32::try_from(self.number(5)?).ok().filter(|slot| *slot > 0) }
            }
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
                let answer = Decision::Queued { place: self.count(1)?, kept: Some(self.holders(5)?) };
                return Ok(AcquireReply { answer, clock: Some(queued.now), queued: Some(queued) });
            }
            "busy" => {
                clock = Some(Timestamp::from_micros(self.number(2)?));
                Decision::Busy { holders: self.holders(3)?, waiting: self.count(1)? }
            }
            "grace" => return Err(RequestError::Server(ServerError::Grace)),
            "refused" if self.text(1)? == "lost" => {
                self.obstacle()?.map_or(Decision::Refused(Refusal::Lost), Decision::Obstructed)
            }
            "refused" => Decision::Refused(match self.text(1)? {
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

    /// Returns the obstacle in a reply to `acquire` that refuses the request as lost, if it names one.
    fn obstacle(&self) -> Result<Option<Obstacle>, RequestError> {
        let superseded = |state| self.number(3).map(|number| Some(Obstacle::Superseded { number, state }));
        Ok(match self.text(2).unwrap_or_default() {
            "removed" => Some(Obstacle::Removed(serde_json::from_str(self.text(3)?).map_err(|_| invalid_record())?)),
            "owned" => Some(Obstacle::Owned(Box::new(parse_holder(self.text(3)?, self.text(4)?)?))),
            "ended" => Some(Obstacle::Ended),
            "newer waits" => superseded(BuildState::Waits)?,
            "newer holds" => superseded(BuildState::Holds)?,
            "newer has held" => superseded(BuildState::HasHeld)?,
            _ => None,
        })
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

    fn count(&self, index: usize) -> Result<usize, RequestError> {
        usize::try_from(self.number(index)?).map_err(|_| invalid_record())
    }

    pub(super) fn list(&self, index: usize) -> Result<&[Value], RequestError> {
        match self.0.get(index) {
            Some(Value::Array(values)) => Ok(values),
            _ => Err(invalid_record()),
        }
    }

    /// Returns the fields of a hash.
    pub(super) fn fields(&self, index: usize) -> Result<BTreeMap<String, String>, RequestError> {
        Ok(self.pairs(index)?.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub(super) fn pairs(&self, index: usize) -> Result<Vec<(&str, &str)>, RequestError> {
        let pairs = self.list(index)?.chunks(2).map(|pair| Some((text(pair.first()?)?, text(pair.get(1)?)?)));
        pairs.collect::<Option<_>>().ok_or_else(invalid_record)
    }
}

/// Returns whether the reply gives something that must not be lost: a lease, an extension, a place in the queue, or
/// the start or the end of a job.
pub(super) fn must_persist(reply: &Value) -> bool {
    let Value::Array(parts) = reply else { return false };
    if let Some(answer) = Life::answer_in(parts) {
        return must_persist(answer);
    }
    matches!(
        parts.first().and_then(text),
        Some("granted" | "until" | "queued" | "freed" | "left" | "cooling" | "removed" | "noted")
    )
}

/// Returns whether the server does not know the script, because it was restarted or has never seen it.
pub(super) fn lacks_script(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if error.code() == "NOSCRIPT")
}

/// Returns a reply, or fails if it is an error of the server.
pub(super) fn accepted(reply: Value) -> Result<Value, RequestError> {
    match reply {
        Value::ServerError(error) => Err(error.into()),
        reply => Ok(reply),
    }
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
