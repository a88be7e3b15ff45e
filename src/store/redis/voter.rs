//! A Redis server as a voter of a quorum.

use std::time::Duration;

use redis::{Value, cmd};

use super::error::RequestError;
use super::reply::{self, Reply};
use super::request::Request;
use super::{RedisStore, arguments, lock};
use crate::model::{AcquireRequest, Key, LevelId, Record, Released};
use crate::os::clock::BootInstant;
use crate::store::redis::quorum::{NodeUptime, Origin, Vote, Voter};
use crate::store::{Cx, StoreError, WaitFor};

impl Voter for RedisStore {
    fn vote(&self, key: &Key, request: &AcquireRequest, within: Duration) -> Result<Option<Vote>, StoreError> {
        let reply = self.request_key(key, request, within);
        let heard = BootInstant::now();
        let vote = reply.and_then(|reply| {
            reply.read(|reply| {
                let vote = reply.vote()?;
                vote.map(|(reply, tenure)| Ok((reply.acquire_result()?, tenure))).transpose()
            })
        });
        let vote = vote.map_err(|failure| self.store_error(failure))?;
        Ok(vote.map(|(answer, tenure)| Vote { answer: self.record_answer(request, answer, heard), tenure }))
    }

    fn found(&self, life: &str, within: Duration) -> Result<(), StoreError> {
        let command = cmd("HSET").arg(self.voter_name()).arg("founder").arg(life).take();
        let request = Request { slot: 0, command, record_only: None };
        let reply = self.router.ask(&request, super::RequestOptions::until(BootInstant::now().after(within)));
        match reply.map_err(|failure| self.store_error(failure))? {
            (Value::ServerError(error), server) => Err(self.store_error(RequestError::from(error).at_server(&server))),
            _ => Ok(()),
        }
    }

    fn withdraw(&self, key: &Key, level: LevelId, within: Duration) -> Result<Released, StoreError> {
        let reply = self.run_script(Cx::within(within), key, "withdraw", &[&level.secret()]);
        self.cancel_unanswered(key, level, "withdraw");
        lock(&self.positions).remove(&level);
        reply.and_then(|reply| reply.read(Reply::released)).map_err(|failure| self.store_error(failure))
    }

    fn restore_past(&self, past: &Record, within: Duration) -> Result<(), StoreError> {
        let reply = self.run_script(Cx::within(within), &past.key, "restore", &[&arguments::past(past)]);
        reply.map(drop).map_err(|failure| self.store_error(failure))
    }

    fn await_word(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<bool, StoreError> {
        self.await_change(key, watch, timeout).map_err(|failure| self.store_error(failure))
    }

    fn hurry(&self, on: bool) {
        let cancel = &self.router.pool.cancel;
        if on { cancel.begin() } else { cancel.end() }
    }
}

impl Reply {
    /// Returns the reply to a proposal: the answer to the acquire request, and how far back the voter's memory goes.
    ///
    /// Returns `None` if the voter currently votes with another list.
    fn vote(&self) -> Result<Option<(Self, NodeUptime)>, RequestError> {
        if let [status] = self.parts()
            && reply::text(status) == Some("other list")
        {
            return Ok(None);
        }
        let [status, answer, life, founder, origin, age, longest] = self.parts() else {
            return Err(reply::invalid_record());
        };
        if reply::text(status) != Some("vote") {
            return Err(reply::invalid_record());
        }
        let life = reply::text(life).ok_or_else(reply::invalid_record)?.to_owned();
        let origin = match (reply::text(founder), reply::text(origin)) {
            (Some(founder), _) if founder == life => Origin::Founder,
            (_, Some("new")) => Origin::New,
            (_, Some("restarted")) => Origin::Restarted,
            _ => return Err(reply::invalid_record()),
        };
        let span = |value| reply::number(value).map(Duration::from_micros).ok_or_else(reply::invalid_record);
        let tenure = NodeUptime { life, origin, age: span(age)?, longest: span(longest)? };
        Ok(Some((Self::read(answer.clone())?, tenure)))
    }
}
