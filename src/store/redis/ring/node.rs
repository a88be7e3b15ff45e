//! A Redis server as a node of a ring.

use std::time::Duration;

use redis::{Value, cmd};

use super::membership::{KeyHistory, Membership, Node, NodeList, Outcome, Step, StepReply};
use crate::model::{Fence, Key, LAYOUT, LeaseId, Timestamp};
use crate::store::redis::cluster::RoutedCommand;
use crate::store::redis::error::RequestError;
use crate::store::redis::record::JOB_FIELDS;
use crate::store::redis::reply::{self, Reply};
use crate::store::redis::script::micros;
use crate::store::redis::{Address, RedisStore};
use crate::store::{Cx, StoreError};

/// The script with the steps that change a ring's node list.
const MEMBERSHIP_SCRIPT: &str = include_str!("membership.lua");

/// How long a free key is kept, as in the scripts.
const KEPT: Duration = Duration::from_hours(30 * 24);

/// The fields of a record that exist while the key is free, besides those of its job.
const KEPT_FIELDS: [&str; 14] = [
    "fence",
    "layout",
    "last_ticket",
    "grants",
    "expiries",
    "evictions",
    "success",
    "period_ms",
    "secondary_success",
    "sequence",
    "removed",
    "refused",
    "interventions",
    "pauses_seen",
];

impl RedisStore {
    /// Returns the store at `address` as a node of the ring with this list.
    ///
    /// Without a list, the store shows what the server has for any list. Then no keys can be acquired.
    #[must_use]
    pub fn node(address: &Address, list: Option<&NodeList>, timeout: Duration) -> Self {
        Self { ring_stamp: list.map(NodeList::stamp), ..Self::new(address, timeout) }
    }

    fn take_step(&self, step: Step) -> Result<StepReply, RequestError> {
        let mut command = cmd("EVAL");
        command.arg(MEMBERSHIP_SCRIPT).arg(1).arg(self.ring_name());
        match step {
            Step::Look => command.arg("look").arg(""),
            Step::Close { by, list, timeout } => {
                command.arg("close").arg(by).arg(micros(timeout)).arg(list.stamp()).arg(list.to_string())
            }
            Step::Keep(by) => command.arg("keep").arg(by),
            Step::Open(by) => command.arg("open").arg(by),
            Step::Leave(by) => command.arg("leave").arg(by),
            Step::Undo(by) => command.arg("undo").arg(by),
        };
        // Steps can be repeated without further effect. But the state in a later reply may include changes by other
        // callers.
        let options = self.options(Cx::default());
        let (reply, server) = self.router.ask(&RoutedCommand::new(0, command), options)?;
        step_reply(reply).map_err(|failure| failure.at_server(&server))
    }

    fn read_histories(&self, keys: &[Key]) -> Result<Vec<KeyHistory>, RequestError> {
        let mut histories = Vec::new();
        for (key, [fields, events]) in keys.iter().zip(self.read_fields_and_events(keys)?) {
            let is_hold = |name: &String| name.starts_with("h:");
            let [fields, events] = if fields.iter().step_by(2).any(is_hold) {
                // No operation has run since the lease ended. Renewing an unknown lease removes the ended one and
                // changes nothing else.
                self.run_script(Cx::default(), key, "renew", &[&LeaseId::new([0; 16]).secret(), "0"])?;
                self.read_fields_and_events(std::slice::from_ref(key))?.pop().ok_or(RequestError::Protocol)?
            } else {
                [fields, events]
            };
            let (pairs, _) = fields.as_chunks();
            let is_kept =
                |name: &str| KEPT_FIELDS.contains(&name) || JOB_FIELDS.iter().any(|(other, _)| *other == name);
            let kept = pairs.iter().filter(|[name, _]| is_kept(name));
            let number = |wanted: &str| pairs.iter().find(|[name, _]| name == wanted)?[1].parse::<u64>().ok();
            if let Some(layout) = number("layout").filter(|layout| *layout > LAYOUT.into()) {
                let message = format!("a newer dlock wrote the record of '{key}' (layout {layout}); upgrade this one");
                return Err(RequestError::Invalid(message));
            }
            // A key with a schedule may never have been held.
            let has_schedule = fields.iter().step_by(2).any(|name| name == "schedule");
            let Some(fence) = number("fence").or(has_schedule.then_some(0)).map(Fence) else { continue };
            histories.push(KeyHistory { key: key.clone(), fence, fields: kept.flatten().cloned().collect(), events });
        }
        Ok(histories)
    }

    /// Returns the fields of the record and the events of each key.
    fn read_fields_and_events(&self, keys: &[Key]) -> Result<Vec<[Vec<String>; 2]>, RequestError> {
        let ask = |key: &Key| {
            let record = cmd("HGETALL").arg(self.part_name(key, "record")).take();
            [record, cmd("LRANGE").arg(self.part_name(key, "events")).arg(0).arg(-1).take()]
        };
        let replies =
            self.ask_single_server(&keys.iter().flat_map(ask).collect::<Vec<_>>(), self.deadline(Cx::default()))?;
        let texts = |reply: &Value| match reply {
            Value::Array(values) => values.iter().map(|value| reply::text(value).map(str::to_owned)).collect(),
            _ => None,
        };
        let both = |[fields, events]: &[Value; 2]| Some([texts(fields)?, texts(events)?]);
        replies.as_chunks().0.iter().map(|replies| both(replies).ok_or(RequestError::Protocol)).collect()
    }

    fn adopt_histories(&self, by: &str, histories: &[KeyHistory]) -> Result<Outcome, RequestError> {
        let adopt = |history: &KeyHistory| {
            let KeyHistory { key, fence, fields, events } = history;
            let [record, event_list] = ["record", "events"].map(|part| self.part_name(key, part));
            let names = [self.ring_name(), record, event_list, self.index_name(0), self.in_use_name(0)];
            let mut command = cmd("EVAL");
            command.arg(MEMBERSHIP_SCRIPT).arg(names.len()).arg(&names[..]).arg("adopt").arg(by);
            command.arg(key.as_str()).arg(fence.0).arg(fields.len()).arg(fields).arg(events);
            command
        };
        let replies =
            self.ask_single_server(&histories.iter().map(adopt).collect::<Vec<_>>(), self.deadline(Cx::default()))?;
        let outcomes = replies.into_iter().map(|reply| step_reply(reply).map(|reply| reply.outcome));
        let outcomes: Vec<Outcome> = outcomes.collect::<Result<_, _>>()?;
        Ok(outcomes.into_iter().find(|outcome| *outcome != Outcome::Done).unwrap_or(Outcome::Done))
    }

    fn let_expire(&self, keys: &[Key]) -> Result<(), RequestError> {
        let commands = |key: &Key| {
            let expire = |part| cmd("EXPIRE").arg(self.part_name(key, part)).arg(KEPT.as_secs()).take();
            [expire("record"), expire("events"), cmd("ZREM").arg(self.in_use_name(0)).arg(key.as_str()).take()]
        };
        self.ask_single_server(&keys.iter().flat_map(commands).collect::<Vec<_>>(), self.deadline(Cx::default()))
            .map(drop)
    }
}

fn step_reply(reply: Value) -> Result<StepReply, RequestError> {
    let invalid = || RequestError::Invalid("its record of the ring's nodes is not a valid dlock record".into());
    let reply = Reply::read(reply)?;
    let outcome = match reply.status()? {
        "done" => Outcome::Done,
        "busy" => Outcome::Busy,
        "taken" => Outcome::Taken,
        _ => return Err(invalid()),
    };
    Ok(StepReply { outcome, now: Timestamp::from_micros(reply.number(1)?), membership: Membership(reply.fields(2)?) })
}

impl Node for RedisStore {
    fn step(&self, step: Step) -> Result<StepReply, StoreError> {
        self.take_step(step).map_err(|failure| self.store_error(failure))
    }

    fn past(&self, keys: &[Key]) -> Result<Vec<KeyHistory>, StoreError> {
        self.read_histories(keys).map_err(|failure| self.store_error(failure))
    }

    fn retire(&self, keys: &[Key]) -> Result<(), StoreError> {
        self.let_expire(keys).map_err(|failure| self.store_error(failure))
    }

    fn adopt(&self, by: &str, histories: &[KeyHistory]) -> Result<Outcome, StoreError> {
        self.adopt_histories(by, histories).map_err(|failure| self.store_error(failure))
    }
}
