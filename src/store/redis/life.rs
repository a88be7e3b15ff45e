//! Carries leases from one life of a server into the next.
//!
//! A life begins with a start or a promotion, and may lack the last writes of the life before. The lock script then grants no
//! key for a while, as an NFS server does after a reboot. Meanwhile, each holder stores its lease again. It does so only if its
//! server has changed, so a lease that a user or an eviction has deleted stays lost.

use std::collections::HashMap;
use std::time::Duration;

use redis::Value;

use super::RedisStore;
use super::error::RequestError;
use super::pool::RequestOptions;
use super::reply::{ScriptReply, text};
use super::script::micros;
use crate::codes::log_info;
use crate::model::{Key, LevelId, Timestamp};
use crate::os::clock::{BootInstant, Deadline};
use crate::store::{Cx, Recovery, lock};

/// What the lock script adds to an answer, if the server tells its life.
#[derive(Clone)]
pub(super) struct Life {
    id: String,
    /// The lease of the caller and its JSON, after a grant or a renewal. Otherwise both are empty.
    lease: String,
    hold: String,
}

/// What this process has learned from the answers of its servers.
#[derive(Default)]
pub(super) struct Lives {
    /// The last life of each server, by its home slot.
    known: HashMap<u16, String>,
    /// The last grant or renewal of each level.
    levels: HashMap<LevelId, (Life, Deadline)>,
    /// The attempts of a job, as the holder of each level has last noted them. Without them, the job could start once too often.
    starts: HashMap<LevelId, String>,
}

impl Life {
    /// Splits a reply into the answer and the life.
    pub(super) fn split(reply: Value) -> (Value, Option<Self>) {
        match reply {
            Value::Array(mut parts) if Self::answer_in(&parts).is_some() => {
                let part = |index| parts.get(index).and_then(text).unwrap_or_default().to_owned();
                let life = Self { id: part(2), lease: part(3), hold: part(4) };
                (parts.swap_remove(1), Some(life))
            }
            reply => (reply, None),
        }
    }

    /// Returns the answer among the `parts` of a reply, if that has a life.
    pub(super) fn answer_in(parts: &[Value]) -> Option<&Value> {
        parts.get(1).filter(|_| text(&parts[0]) == Some("life"))
    }
}

impl RedisStore {
    /// Returns the last two arguments of the script, for a server with this `home` slot.
    pub(super) fn life_arguments(&self, home: u16) -> [String; 2] {
        // A voter has a rule of its own, and the clock of a test does not fit the uptime.
        if self.voter_stamp.is_some() || lock(&self.test_clock).is_some() {
            return Default::default();
        }
        [self.server_name(home), lock(&self.lives).known.get(&home).cloned().unwrap_or_default()]
    }

    pub(super) fn note_life(&self, home: u16, life: &Life) {
        lock(&self.lives).known.insert(home, life.id.clone());
    }

    /// Remembers a level if the `reply` to a request that was `sent` then has granted or renewed it.
    pub(super) fn note_level(&self, level: LevelId, reply: &ScriptReply, sent: BootInstant, ttl: Duration) {
        let Some(life) = reply.life.as_ref().filter(|life| !life.hold.is_empty()) else { return };
        let levels = &mut lock(&self.lives).levels;
        // A re-entry may change the terms of the whole lease.
        for (other, _) in levels.values_mut().filter(|(other, _)| other.lease == life.lease && other.id == life.id) {
            other.hold.clone_from(&life.hold);
        }
        levels.insert(level, (life.clone(), Deadline::of_lease(sent, ttl)));
    }

    pub(super) fn note_starts(&self, level: LevelId, starts: String) {
        lock(&self.lives).starts.insert(level, starts);
    }

    pub(super) fn forget_level(&self, level: LevelId) {
        let mut lives = lock(&self.lives);
        lives.levels.remove(&level);
        lives.starts.remove(&level);
    }

    /// Runs an operation on a level. If a new life of the server lacks that level, this reclaims it, and runs the operation again.
    pub(super) fn run_on_level(
        &self,
        options: RequestOptions,
        key: &Key,
        level: LevelId,
        op: &str,
        args: &[&str],
    ) -> Result<ScriptReply, RequestError> {
        let reply = self.run_script_with(options, key, op, args)?;
        let Some(life) = reply.life.as_ref().filter(|_| reply.reply.status().is_ok_and(|it| it == "not yours")) else {
            return Ok(reply);
        };
        let Some((former, deadline)) = lock(&self.lives).levels.get(&level).cloned() else { return Ok(reply) };
        let left = deadline.moment().left();
        if former.id == life.id || left.is_zero() {
            return Ok(reply);
        }
        let starts = lock(&self.lives).starts.get(&level).cloned().unwrap_or_default();
        let claim = [&*level.secret(), &micros(left), &former.lease, &former.hold, &starts];
        if self.run_script_with(options, key, "reclaim", &claim)?.is("not yours")? {
            return Ok(reply);
        }
        log_info!(Retry, "{} has lost the lease of '{key}'; dlock has stored it again", self.info.name);
        self.run_script_with(options, key, op, args)
    }

    /// Asks the server of a key, or all servers, what their present life has lost.
    pub(super) fn read_recovery(&self, cx: Cx, key: Option<&Key>) -> Result<Recovery, RequestError> {
        let options = self.options(cx);
        let homes = match key {
            Some(key) => vec![self.router.home_of(self.slot(key), options.until)?],
            None => self.router.homes(options.until)?,
        };
        homes.into_iter().try_fold(Recovery::default(), |all, home| {
            let reply = self.send_script(options, |eval| self.server_request(eval, home))?;
            let (grace, lost_before) = reply.read(|reply| Ok((reply.number(1)?, reply.number(2)?)))?;
            Ok(all.and(Recovery { is_in_grace: grace == 1, lost_before: Timestamp::from_micros(lost_before) }))
        })
    }
}
