//! Runs the operations of the lock script.

use std::time::Duration;

use redis::{Cmd, cmd};

use super::RedisStore;
use super::cluster::RoutedCommand;
use super::error::RequestError;
use super::life::Life;
use super::pool::RequestOptions;
use super::reply::{Reply, ScriptReply, lacks_script};
use crate::model::{Key, LevelId};
use crate::store::{Cx, lock};

/// The script with the operations of `src/model/lock.rs`.
const LOCK_SCRIPT: &str = include_str!("lock.lua");

/// The SHA-1 of [`LOCK_SCRIPT`], by which servers know the script.
///
/// Computing it would take a tenth of the time of a run. A test checks this value instead.
const LOCK_SCRIPT_SHA1: &str = "5158358648f0a2ef5c42d60d35fdb1c38da1d3c2";

impl RedisStore {
    /// Returns the request that runs an operation of the lock script, with `EVALSHA` or `EVAL`.
    ///
    /// In a cluster, the operations `renew` and `look` have an alternative that uses only the record.
    pub(super) fn script_request(&self, eval: &str, key: &Key, op: &str, args: &[&str]) -> RoutedCommand {
        let clock = lock(&self.test_clock).map_or_else(String::new, |now| now.micros().to_string());
        let slot = self.slot(key);
        let mut parts: Vec<String> =
            ["record", "queue", "waiters", "life", "events", "wake:"].map(|part| self.part_name(key, part)).into();
        parts.extend([self.index_name(slot), self.in_use_name(slot)]);
        if self.voter_stamp.is_some() {
            parts.push(self.voter_name());
        }
        parts.extend(self.ring_stamp.as_ref().map(|_| self.ring_name()));
        let stamped = self.ring_stamp.as_ref().map_or_else(|| op.to_owned(), |stamp| format!("{op} {stamp}"));
        // Lists read thousands of records, and need not ask for the life of the server each time.
        let life = if op == "look" { Default::default() } else { self.life_arguments(self.router.known_home_of(slot)) };
        let command = |parts: &[String]| {
            let mut command = script_command(eval);
            command.arg(parts.len()).arg(parts).arg(&stamped).arg(&clock).arg(key.as_str()).arg(args).arg(&life);
            command
        };
        let record_only = ["renew", "look"].contains(&op) && self.router.cluster().is_some();
        RoutedCommand { slot, command: command(&parts), record_only: record_only.then(|| command(&parts[..1])) }
    }

    /// Returns the request that asks for the life of the server with this `home` slot.
    pub(super) fn server_request(&self, eval: &str, home: u16) -> RoutedCommand {
        let mut command = script_command(eval);
        command.arg(1).arg(self.server_name(home)).arg(&["server", "", ""]).arg(&self.life_arguments(home));
        RoutedCommand::new(home, command)
    }

    /// Returns the options of a write that counts only once the replicas of the URL have it.
    pub(super) fn durable<'a>(&self, cx: Cx<'a>) -> RequestOptions<'a> {
        RequestOptions { replicas: self.address.replicas, ..self.options(cx) }
    }

    /// Runs an operation on a key.
    pub(super) fn run_script(&self, cx: Cx, key: &Key, op: &str, args: &[&str]) -> Result<ScriptReply, RequestError> {
        self.run_script_with(self.options(cx), key, op, args)
    }

    /// Runs an operation on a key with these options.
    pub(super) fn run_script_with(
        &self,
        options: RequestOptions,
        key: &Key,
        op: &str,
        args: &[&str],
    ) -> Result<ScriptReply, RequestError> {
        let home = self.router.home_of(self.slot(key), options.until)?;
        let reply = self.send_script(options, |eval| self.script_request(eval, key, op, args))?;
        if let Some(life) = &reply.life {
            self.note_life(home, life);
        }
        Ok(reply)
    }

    /// Sends the `request` for `EVALSHA`, and that for `EVAL` if the server lacks the script.
    pub(super) fn send_script(
        &self,
        options: RequestOptions,
        request: impl Fn(&str) -> RoutedCommand,
    ) -> Result<ScriptReply, RequestError> {
        let (mut reply, mut server) = self.router.ask(&request("EVALSHA"), options)?;
        if lacks_script(&reply) {
            (reply, server) = self.router.ask(&request("EVAL"), RequestOptions { may_repeat: false, ..options })?;
        }
        let (reply, life) = Life::split(reply);
        let reply = Reply::read(reply).map_err(|failure| failure.at_server(&server))?;
        Ok(ScriptReply { reply, server, life })
    }

    /// Cancels the requests of this level that got no answer.
    ///
    /// The server may still read them later. So the cancellation follows on the same connection.
    pub(super) fn cancel_unanswered(&self, key: &Key, level: LevelId, op: &str) {
        for connection in self.router.pool.take_unanswered(level) {
            let release = self.script_request("EVALSHA", key, op, &[&level.secret(), ""]);
            connection.send_and_close(&release.command);
        }
    }
}

fn script_command(eval: &str) -> Cmd {
    cmd(eval).arg(if eval == "EVAL" { LOCK_SCRIPT } else { LOCK_SCRIPT_SHA1 }).take()
}

/// Returns a duration in microseconds as text, since Lua would round the number.
pub(super) fn micros(span: Duration) -> String {
    span.as_micros().to_string()
}

#[cfg(test)]
mod tests {
    use super::{LOCK_SCRIPT, LOCK_SCRIPT_SHA1};

    #[test]
    fn the_constant_is_the_sha1_of_the_lock_script() {
        assert_eq!(redis::Script::new(LOCK_SCRIPT).get_hash(), LOCK_SCRIPT_SHA1);
    }
}
