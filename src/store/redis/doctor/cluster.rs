//! Checks whether all slots of a cluster are served, and whether a dead master is replaced in time.

use std::collections::HashMap;
use std::time::Duration;

use redis::{Value, cmd};

use super::nodes::each_once;
use super::server::{ServerInfo, parse_lines};
use super::{MIN_VOTERS, count, distinct, is_replaced_too_late, span};
use crate::codes::FindingId;
use crate::os::clock::BootInstant;
use crate::store::ErrorKind;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::redis::address::Endpoint;
use crate::store::redis::cluster::{self, ClusterMap, Range};
use crate::store::redis::error::{RequestError, server_message};
use crate::store::redis::fan_out::fan_out;
use crate::store::redis::names::SLOTS;
use crate::store::redis::pool::RequestOptions;
use crate::store::redis::{RedisStore, reply};

/// A master, one of its slots, and those of its replicas that are not known to be down.
struct Master {
    endpoint: Endpoint,
    slot: u16,
    replicas: Vec<Endpoint>,
}

impl RedisStore {
    /// Checks each master, and the state of the cluster as one of its nodes reports it.
    pub(super) fn check_cluster(&self, map: &ClusterMap, silence: Duration) -> Result<Diagnosis, RequestError> {
        let commands = [cluster::slots(), cmd("CLUSTER").arg("INFO").take()];
        let (replies, node) = map.ask_any(BootInstant::now().after(self.timeout), |node, until| {
            self.router.ask_many_at(node, &commands, RequestOptions::until(until))
        })?;
        let [slots, info] = &replies[..] else { return Err(RequestError::Protocol.at_server(&node)) };
        let mut found = Diagnosis::default();
        let mut masters = Vec::new();
        if let Some(message) = self.refusal(slots) {
            found.findings.push(self.unknown("cluster slots", &message, "the masters and their replicas"));
        } else {
            masters = masters_of(map.read_slots(slots, &node).map_err(|failure| failure.at_server(&node))?);
            let replicas = masters.iter().map(|master| master.replicas.len()).sum();
            found.know("nodes", format!("{}, {}", count(masters.len(), "master"), count(replicas, "replica")));
            found.findings.extend(has_few_masters(masters.len()));
            found.findings.extend(lack_replicas(&masters));
        }
        if let Some(message) = self.refusal(info) {
            found.findings.push(self.unknown("cluster info", &message, "whether the cluster serves all keys"));
        } else {
            let info = parse_lines(reply::text(info).ok_or_else(|| RequestError::Protocol.at_server(&node))?);
            let served = info.get("cluster_slots_ok").map_or("0", |served| served);
            found.know("slots", format!("{served} of {SLOTS} served"));
            found.findings.extend(is_down(&info, served, &node));
        }
        self.check_masters(&masters, silence, &mut found)?;
        Ok(found)
    }

    fn check_masters(&self, masters: &[Master], silence: Duration, found: &mut Diagnosis) -> Result<(), RequestError> {
        let mut facts = Vec::new();
        let mut findings = Vec::new();
        let mut timeouts = Vec::new();
        let mut pairs = Vec::new();
        let seen = fan_out(masters, |master| self.check_server(&master.endpoint, master.slot))?;
        for (master, seen) in masters.iter().zip(seen) {
            let (diagnosis, info) = match seen {
                Ok(seen) => seen,
                Err(failure) => {
                    found
                        .findings
                        .push(does_not_answer(&self.store_error(failure.at_server(&master.endpoint)).message));
                    continue;
                }
            };
            facts.extend(diagnosis.facts);
            let timeout = info.as_ref().and_then(node_timeout);
            timeouts.extend(timeout.map(span));
            // The time counts from a ping, which a node sends after half of it at the latest.
            let late = timeout.and_then(|it| is_replaced_too_late("cluster-node-timeout", it, it * 3 / 2, silence));
            let more = [info.as_ref().and_then(requires_full_coverage), late].into_iter().flatten();
            findings
                .push((self.address.name_of(&master.endpoint), diagnosis.findings.into_iter().chain(more).collect()));
            pairs.extend(master.replicas.iter().map(|replica| (master.endpoint.clone(), replica.clone())));
        }
        if !timeouts.is_empty() {
            found.know("node_timeout", distinct(timeouts));
        }
        for name in ["version", "persistence"] {
            let values = facts.iter().filter(|(known, _)| *known == name).map(|(_, value)| value.clone());
            let value = distinct(values);
            if !value.is_empty() {
                found.know(name, value);
            }
        }
        found.findings.extend(each_once(findings));
        found.findings.extend(self.compare_clocks(&pairs)?);
        Ok(())
    }

    /// Returns the text of an error that says that the user may not run the command.
    fn refusal(&self, reply: &Value) -> Option<String> {
        let Value::ServerError(error) = reply else { return None };
        let is_refused = self.store_error(RequestError::from(error.clone())).kind == ErrorKind::Refused;
        is_refused.then(|| self.address.without_password(&server_message(error)))
    }
}

/// Returns each master once.
fn masters_of(ranges: Vec<Range>) -> Vec<Master> {
    let mut masters: Vec<Master> = Vec::new();
    for Range { from, owner, replicas, .. } in ranges {
        if masters.iter().all(|master| master.endpoint != owner) {
            masters.push(Master { endpoint: owner, slot: from, replicas });
        }
    }
    masters.sort_unstable_by_key(|master| master.slot);
    masters
}

fn node_timeout(info: &ServerInfo) -> Option<Duration> {
    info.setting("cluster-node-timeout")?.parse().ok().map(Duration::from_millis)
}

fn does_not_answer(message: &str) -> Finding {
    Finding::warning(
        FindingId::SilentNode,
        message,
        "dlock cannot acquire or renew the keys of this master until it answers again or a replica takes over",
        "check that the master runs and that this machine can connect to it; 'CLUSTER NODES' on another node shows its \
         state",
    )
}

fn has_few_masters(masters: usize) -> Option<Finding> {
    (masters < MIN_VOTERS).then(|| {
        Finding::warning(
            FindingId::FewMasters,
            format!("the cluster has {}", count(masters, "master")),
            "a failover needs a majority of the masters: if one of fewer than three dies, no replica takes over, and \
             its keys stay unavailable",
            "run three or more masters, each on a separate machine",
        )
    })
}

fn lack_replicas(masters: &[Master]) -> Option<Finding> {
    let alone: Vec<String> =
        masters.iter().filter(|master| master.replicas.is_empty()).map(|master| master.endpoint.to_string()).collect();
    let many = match alone.len() {
        0 => return None,
        1 => "the master at",
        _ => "each of the masters at",
    };
    Some(Finding::warning(
        FindingId::NoReplica,
        format!("{many} {} has no replica that is up", alone.join(", ")),
        "if a master without a replica dies, its leases are lost, and its keys stay unavailable",
        "add a replica of each master, on another machine than the master",
    ))
}

fn is_down(info: &HashMap<String, String>, served: &str, node: &Endpoint) -> Option<Finding> {
    const WHY: &str = "dlock cannot acquire or renew keys that no node serves";
    let missing = served.parse().ok().and_then(|served| SLOTS.checked_sub(served)).filter(|missing| *missing > 0);
    if let Some(missing) = missing {
        return Some(Finding::warning(
            FindingId::UnservedSlots,
            format!("{missing} of {SLOTS} slots are not served by any node"),
            WHY,
            "run 'redis-cli --cluster check HOST:PORT' to list them, and 'redis-cli --cluster fix HOST:PORT' to assign \
             them to a running master",
        ));
    }
    let state = info.get("cluster_state").filter(|state| *state != "ok")?;
    Some(Finding::warning(
        FindingId::ClusterDown,
        format!("the node at {node} reports the cluster state '{state}'"),
        WHY,
        "run 'CLUSTER NODES' on it to list the nodes that it cannot reach; it serves keys again when it reaches most \
         masters",
    ))
}

fn requires_full_coverage(info: &ServerInfo) -> Option<Finding> {
    (info.setting("cluster-require-full-coverage")? == "yes").then(|| {
        Finding::note(
            FindingId::FullCoverage,
            "cluster-require-full-coverage is 'yes'",
            "if one slot has no server, all keys are unavailable, not only those in that slot",
            "run 'CONFIG SET cluster-require-full-coverage no' on all nodes, and change their configuration files, too",
        )
    })
}
