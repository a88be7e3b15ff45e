//! A Redis server as a voter of a quorum, and how far back its memory goes.

use std::time::Duration;

use redis::cmd;

use crate::model::{AcquireRequest, Decision, Key, LevelId, Record, Released};
use crate::os::clock::BootInstant;
use crate::store::net::cancel::CancelToken;
use crate::store::redis::error::RequestError;
use crate::store::redis::reply::{self, Reply};
use crate::store::redis::{Address, RedisStore, record};
use crate::store::{Cx, StoreError, lock};

/// The answer to [`RedisStore::vote`].
#[derive(Clone, Debug)]
pub struct Vote {
    /// The node's answer. A grant is that of this node alone.
    pub answer: Decision,
    /// How far back the node's memory goes.
    pub tenure: NodeUptime,
}

/// How far back the memory of a node goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeUptime {
    /// An id that is new each time the node is started.
    pub life: String,
    /// The data that the node had when it was started.
    pub origin: Origin,
    /// For how long the node has been running, as far as it knows.
    pub age: Duration,
    /// The longest time to live of the leases that the node knows of and that may still be valid.
    pub longest: Duration,
}

/// The data that a node had when it was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// None: the node is new, or has lost all data.
    New,
    /// The data of an earlier run. The latest changes may be missing.
    Restarted,
    /// All of it: the node was running when the quorum was founded.
    Founder,
}

/// A node that has been running for this long counts as one that has forgotten no lease.
const SETTLED_AGE: Duration = Duration::from_secs(3600);

impl NodeUptime {
    /// Returns whether the node remembers all leases that may still be valid, judging by its own data.
    pub(crate) fn is_beyond_doubt(&self) -> bool {
        self.origin == Origin::Founder || self.age >= SETTLED_AGE
    }

    /// Returns whether the node remembers all leases that may still be valid, if none of them lives longer than
    /// `longest`.
    pub(crate) fn is_trusted(&self, longest: Duration) -> bool {
        self.origin == Origin::Founder || self.age >= longest
    }
}

impl RedisStore {
    /// Returns the store at `address` as a voter of a quorum whose server list has this `stamp`.
    #[must_use]
    pub fn voter(address: &Address, stamp: &str, timeout: Duration) -> Self {
        let mut store = Self { voter_stamp: Some(stamp.to_owned()), ..Self::new(address, timeout) };
        store.router.pool.cancel = CancelToken::new();
        store
    }

    /// Asks the node to agree to a proposal. [`AcquireRequest::proposal`] must be set.
    ///
    /// Returns `None` if the node may not vote. This is so while a lease may be valid that the node granted as a
    /// member of a different node list.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the node agreed.
    pub fn vote(&self, key: &Key, request: &AcquireRequest, within: Duration) -> Result<Option<Vote>, StoreError> {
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

    /// Marks the node as a founder of the quorum, which means that it has forgotten no lease.
    ///
    /// The mark is valid for one `life` (see [`NodeUptime::life`]), so it ends when the node restarts.
    pub(super) fn found(&self, life: &str, within: Duration) -> Result<(), StoreError> {
        let command = cmd("HSET").arg(self.voter_name()).arg("founder").arg(life).take();
        let marked = self.ask_single_server(&[command], BootInstant::now().after(within));
        marked.map(drop).map_err(|failure| self.store_error(failure))
    }

    /// Withdraws a request that most other nodes did not agree to, or leaves the queue.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the request was withdrawn.
    pub fn withdraw(&self, key: &Key, level: LevelId, within: Duration) -> Result<Released, StoreError> {
        let reply = self.run_script(Cx::within(within), key, "withdraw", &[&level.secret()]);
        self.cancel_unanswered(key, level, "withdraw");
        lock(&self.positions).remove(&level);
        reply.and_then(|reply| reply.read(Reply::released)).map_err(|failure| self.store_error(failure))
    }

    /// Takes over the successes, the schedule, the attempts and the build number of `past`, as far as they are newer.
    pub(super) fn restore_past(&self, past: &Record, within: Duration) -> Result<(), StoreError> {
        let reply = self.run_script(Cx::within(within), &past.key, "restore", &[&record::encode_past(past)]);
        reply.map(drop).map_err(|failure| self.store_error(failure))
    }

    /// Turns off waiting for answers, or turns it on again.
    ///
    /// While `on` is true, requests are sent only if that takes no time, and pending requests fail as if they had
    /// timed out.
    pub(super) fn hurry(&self, on: bool) {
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
