//! Checks whether the servers of a store can be trusted with locks.
//!
//! The checks use what each server reports about itself, what sentinels and cluster nodes report about the others, and
//! the clocks. They change nothing.

mod clocks;
mod cluster;
pub(super) mod nodes;
mod sentinel;
mod server;

use std::time::Duration;

use super::RedisStore;
use super::address::Servers;
use super::cluster::no_nodes;
use super::error::RequestError;
use crate::codes::FindingId;
use crate::store::diagnosis::{Diagnosis, Finding};

/// The time after a master counts as dead: about two seconds to elect a new one, and two for a holder to find it.
const FAILOVER_TIME: Duration = Duration::from_secs(4);

/// The minimum number of masters or sentinels that still has a majority after one of them fails.
const MIN_VOTERS: usize = 3;

impl RedisStore {
    /// Checks all servers of the store. A holder stops its command after `silence` without an answer.
    pub(super) fn examine(&self, silence: Duration) -> Result<Diagnosis, RequestError> {
        match (&self.address.servers, self.router.cluster()) {
            (Servers::Sentinel(sentinels), _) => self.check_sentinel_store(sentinels, silence),
            (_, Some(map)) => self.check_cluster(map, silence),
            (Servers::One(server), None) => self.check_single_server(server),
            (Servers::Cluster(_), None) => Err(no_nodes()),
        }
    }

    /// Returns a finding about information that the server refuses to give, with the ACL rule that would allow it.
    fn unknown(&self, command: &str, message: &str, missing: &str) -> Finding {
        let user = self.address.access.user.as_deref().unwrap_or("default");
        let more = if self.router.cluster().is_some() { " +cluster|info +cluster|slots" } else { "" };
        let why = if command == "info" && self.voter_stamp.is_none() {
            "dlock cannot notice a restart or a failover that loses locks: other clients can then acquire these keys while \
             the old holders still run"
        } else {
            "a setting that dlock cannot check may cause lost locks"
        };
        Finding::warning(
            FindingId::NotTold,
            format!("the server refuses '{command}' ('{message}'), so dlock cannot check {missing}"),
            why,
            format!(
                "run 'ACL SETUSER {user} +info +config|get{more}', or name a user with these rights in the URL; for a \
                 hosted server, see the provider's console"
            ),
        )
    }
}

/// Joins the different values that several servers report.
fn distinct(values: impl IntoIterator<Item = String>) -> String {
    let mut seen: Vec<String> = Vec::new();
    for value in values {
        if !seen.contains(&value) {
            seen.push(value);
        }
    }
    seen.join(" or ")
}

/// Returns a finding if commands are stopped before a dead master is replaced.
///
/// The `setting` has this `value`, and the master counts as dead after `detection` at the latest.
fn is_replaced_too_late(setting: &str, value: Duration, detection: Duration, silence: Duration) -> Option<Finding> {
    let needed = detection + FAILOVER_TIME;
    // A holder loses a heartbeat of 8 s, the default --kill-after of 5 s, and 1 % of its ttl.
    let ttl = ((needed.as_secs() + 14) * 101).div_ceil(100).next_multiple_of(5);
    (needed > silence).then(|| {
        Finding::warning(
            FindingId::LateFailover,
            format!(
                "{setting} is {}, so a failover takes up to {}, but a holder may stop its command after {}",
                span(value),
                span(needed),
                span(Duration::from_secs(silence.as_secs()))
            ),
            "if a master dies shortly before a heartbeat, dlock stops the command before a replica takes over",
            format!("use a shorter {setting}, or '--ttl {ttl}s' with the default --kill-after"),
        )
    })
}

/// Formats a duration.
fn span(span: Duration) -> String {
    let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    humantime::format_duration(Duration::from_millis(millis)).to_string()
}

/// Formats a number with its noun.
fn count(number: usize, one: &str) -> String {
    format!("{number} {one}{}", if number == 1 { "" } else { "s" })
}
