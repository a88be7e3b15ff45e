//! Checks for `dlock doctor` whether an etcd cluster is fit for locks.

use std::collections::BTreeSet;
use std::time::Duration;

use super::EtcdBackend;
use super::address::Address;
use super::error::RequestError;
use super::wire::answer::{Alarm, Header, Member, Refusal, Status};
use super::wire::api;
use super::wire::connection::Connection;
use crate::codes::FindingId;
use crate::os::clock::BootInstant;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::engine::Backend as _;

/// The oldest version that dlock supports, and the newest one that it was tested with.
const VERSIONS: ((u32, u32), (u32, u32)) = ((3, 4), (3, 5));

/// The release lines that have faults with leases, and the patch release that fixes them.
///
/// In earlier ones a leader that was frozen ends leases that another leader keeps alive (etcd, issue 15247). They may
/// also report that a lease was renewed that has ended.
const FIXED_IN: [((u32, u32), u32); 3] = [((3, 4), 38), ((3, 5), 23), ((3, 6), 5)];

/// How long each further member may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The largest revision of a cluster that needs no compaction.
const MAX_REVISION: i64 = 10_000;

/// What the members report about the cluster.
struct Facts {
    /// The number of hosts in the URL, and an error message for each that did not answer.
    hosts: usize,
    failures: Vec<String>,
    versions: BTreeSet<String>,
    clusters: BTreeSet<u64>,
    members: Vec<String>,
    leader: Option<String>,
    alarms: BTreeSet<String>,
    /// The size in bytes, if dlock may read it.
    database: Option<u64>,
    revision: i64,
    is_compacted: bool,
    /// Whether the URL has credentials, but authentication is disabled.
    is_auth_disabled: bool,
    /// Whether others on the network could read the traffic.
    is_exposed: bool,
}

type Check = fn(&Facts) -> Option<Finding>;

const CHECKS: [Check; 11] = [
    has_several_clusters,
    is_full,
    has_other_alarms,
    is_outdated,
    has_faults,
    is_untested,
    has_silent_members,
    has_few_members,
    has_one_host_in_url,
    is_never_compacted,
    is_not_encrypted,
];

impl EtcdBackend {
    pub(super) fn examine_cluster(&self) -> Result<Diagnosis, RequestError> {
        let facts = self.run(self.context(), |connection, until| self.collect_facts(connection, until))?;
        let mut diagnosis = Diagnosis::default();
        if !self.knows_time() {
            diagnosis.know(
                Diagnosis::UNKNOWN_CLOCK,
                "unknown, because this port does not report the time: '--once-per' and revoked leases go by the clock \
                 of each host",
            );
        }
        facts.report(&mut diagnosis);
        diagnosis.findings.extend(CHECKS.iter().filter_map(|check| check(&facts)));
        diagnosis.findings.extend(facts.is_auth_disabled.then(|| {
            Finding::warning(
                FindingId::NoUsers,
                "authentication is disabled, but the URL names a user",
                "any client that can reach the server can release or forge the locks of other clients",
                "create a user 'root' and the user of the URL (see 'dlock setup --print'), then run \
                 'etcdctl auth enable'",
            )
        }));
        Ok(diagnosis)
    }

    fn collect_facts(&self, connection: &mut Connection, until: BootInstant) -> Result<Facts, RequestError> {
        let (cluster, status) = self.ask_status(connection, until)?;
        let members = if_allowed(connection.request(&api::members(), until))?.members;
        let alarms = if_allowed(connection.request(&api::alarms(), until))?.alarms;
        let oldest = connection.request(&api::range_at(&self.address.keys_prefix(), 1), until);
        let is_compacted = oldest.is_err_and(|failure| failure.refusal().is_some_and(Refusal::is_compacted));
        let name =
            |member: &Member| if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() };
        let leader = members.iter().find(|member| member.id == status.leader).map(name);
        let mut facts = Facts {
            hosts: self.address.hosts.len(),
            failures: Vec::new(),
            versions: status.version.into_iter().collect(),
            clusters: BTreeSet::from([cluster.cluster_id]),
            members: members.iter().map(name).collect(),
            leader,
            alarms: alarms.iter().filter_map(Alarm::name).map(str::to_owned).collect(),
            database: u64::try_from(status.db_size).ok().filter(|size| *size > 0),
            revision: cluster.revision,
            is_compacted,
            is_auth_disabled: self.credentials.get().access.is_unneeded(),
            is_exposed: connection.is_exposed(),
        };
        for host in self.address.hosts.iter().filter(|host| **host != connection.server) {
            let until = BootInstant::now().after(STATUS_TIMEOUT).min(until);
            match self.run_at(host, until, |other| self.ask_status(other, until)) {
                Ok((_, (cluster, status))) => {
                    facts.versions.extend(status.version);
                    facts.clusters.insert(cluster.cluster_id);
                }
                Err(failure) => facts.failures.push(self.error(failure.at_server(host)).message),
            }
        }
        Ok(facts)
    }

    /// Asks a member for its cluster, and for its status.
    fn ask_status(&self, connection: &mut Connection, until: BootInstant) -> Result<(Header, Status), RequestError> {
        let keys = connection.request(&api::names_in(&self.address.keys_prefix(), "", 1), until)?;
        Ok((keys.header, if_allowed(connection.request(&api::status(), until))?))
    }
}

/// Returns the answer to a request. It is empty if the user may not ask that: with authentication, only some users may read
/// the state of the cluster.
fn if_allowed<A: Default>(answer: Result<A, RequestError>) -> Result<A, RequestError> {
    answer.or_else(|failure| if failure.refusal().is_some() { Ok(A::default()) } else { Err(failure) })
}

/// Parses a version into its release line and its patch number.
fn parse_version(version: &str) -> ((u32, u32), u32) {
    let mut parts = version.split(['.', '-', '+']).map(|part| part.parse().unwrap_or(0));
    let mut next = || parts.next().unwrap_or(0);
    ((next(), next()), next())
}

impl Facts {
    fn report(&self, diagnosis: &mut Diagnosis) {
        let all = |names: &mut dyn Iterator<Item = &String>| names.cloned().collect::<Vec<_>>().join(", ");
        if self.versions.is_empty() {
            diagnosis.know("version", "unknown, because this user may not read it");
        } else {
            diagnosis.know("version", format!("etcd {}", all(&mut self.versions.iter())));
        }
        if !self.members.is_empty() {
            diagnosis.know("members", all(&mut self.members.iter()));
        }
        if let Some(leader) = &self.leader {
            diagnosis.know("leader", leader);
        }
        let alarms = if self.alarms.is_empty() { "none".into() } else { all(&mut self.alarms.iter()) };
        diagnosis.know("alarms", alarms);
        if let Some(size) = self.database {
            diagnosis.know("database", format!("{} MiB", size.div_ceil(1 << 20)));
        }
    }

    /// Returns the first version for whose release line and patch number `is_so` returns true.
    fn version_that(&self, is_so: impl Fn((u32, u32), u32) -> bool) -> Option<&String> {
        self.versions.iter().find(|version| {
            let (line, patch) = parse_version(version);
            is_so(line, patch)
        })
    }
}

fn has_several_clusters(facts: &Facts) -> Option<Finding> {
    (facts.clusters.len() > 1).then(|| {
        Finding::warning(
            FindingId::SeveralClusters,
            format!("the hosts of the URL are members of {} different clusters", facts.clusters.len()),
            "each cluster can grant the same key to a different client",
            "name only members of one cluster in the URL",
        )
    })
}

fn is_full(facts: &Facts) -> Option<Finding> {
    facts.alarms.contains("NOSPACE").then(|| {
        Finding::warning(
            FindingId::DatabaseFull,
            "the database is full (alarm NOSPACE)",
            "no client can acquire or release a key; holders keep their keys",
            "compact and defragment the database, then run 'etcdctl alarm disarm'; start the members with \
             '--auto-compaction-retention=1h'",
        )
    })
}

fn has_other_alarms(facts: &Facts) -> Option<Finding> {
    let alarm = facts.alarms.iter().find(|alarm| *alarm != "NOSPACE")?;
    Some(Finding::warning(
        FindingId::Alarm,
        format!("alarm {alarm} is raised"),
        "the data of the members may differ, and then two clients may hold the same key",
        "read the logs of the members, and the documentation of etcd for this alarm",
    ))
}

fn is_outdated(facts: &Facts) -> Option<Finding> {
    let ((major, minor), _) = VERSIONS;
    let version = facts.version_that(|line, _| line < (major, minor))?;
    Some(Finding::old_version("etcd", version, format_args!("{major}.{minor}")))
}

fn has_faults(facts: &Facts) -> Option<Finding> {
    let fix = |version| FIXED_IN.iter().find(|(line, _)| *line == version).map(|(_, fix)| *fix);
    let is_faulty = |line, patch| fix(line).is_some_and(|fix| patch < fix);
    facts.version_that(is_faulty).map(|version| {
        let (line, _) = parse_version(version);
        let fix = format!("{}.{}.{}", line.0, line.1, fix(line).unwrap_or_default());
        Finding::warning(
            FindingId::FaultyVersion,
            format!("etcd {version} has faults with leases, which are fixed in {fix}"),
            "a leader that was frozen may end valid leases: dlock then stops the command (76), or a waiter loses its \
             place; no other client gets the key before that",
            format!("upgrade to etcd {fix} or later"),
        )
    })
}

fn is_untested(facts: &Facts) -> Option<Finding> {
    let (_, (major, minor)) = VERSIONS;
    let version = facts.version_that(|line, _| line > (major, minor))?;
    Some(Finding::untested_version("etcd", version, format_args!("{major}.{minor}")))
}

fn has_silent_members(facts: &Facts) -> Option<Finding> {
    (!facts.failures.is_empty()).then(|| {
        Finding::warning(
            FindingId::SilentNode,
            format!(
                "{} of {} hosts in the URL do not answer: {}",
                facts.failures.len(),
                facts.hosts,
                facts.failures.join("; ")
            ),
            "if most members are down, dlock cannot acquire or renew locks",
            "start those members, or remove them from the cluster and from the URL",
        )
    })
}

fn has_few_members(facts: &Facts) -> Option<Finding> {
    let count = facts.members.len();
    let problem = match count {
        1 => "the cluster has one member".to_owned(),
        2 => "the cluster has two members".to_owned(),
        _ => return None,
    };
    Some(Finding::note(
        FindingId::FewMembers,
        problem,
        "while a member is down, dlock cannot acquire or renew locks",
        "run three or five members",
    ))
}

fn has_one_host_in_url(facts: &Facts) -> Option<Finding> {
    let count = facts.members.len();
    (facts.hosts == 1 && count > 1).then(|| {
        Finding::note(
            FindingId::OneHostInUrl,
            format!("the URL names one host, but the cluster has {count} members"),
            "if that host is a member, dlock cannot acquire or renew locks while it is down",
            "name all members in the URL ('etcd://HOST,HOST,HOST'), unless the host is a load balancer for all of them",
        )
    })
}

fn is_never_compacted(facts: &Facts) -> Option<Finding> {
    (!facts.is_compacted && facts.revision > MAX_REVISION).then(|| {
        Finding::warning(
            FindingId::NeverCompacted,
            format!("the database was never compacted and keeps all {} changes", facts.revision),
            "when the database is full, no client can acquire or release a key",
            "start each member with '--auto-compaction-retention=1h'",
        )
    })
}

fn is_not_encrypted(facts: &Facts) -> Option<Finding> {
    facts.is_exposed.then(|| Finding::not_encrypted("use 'etcds://' in the URL"))
}

/// Returns the commands that create a role for users who take locks.
pub(super) fn script(address: &Address) -> String {
    let prefix = &address.prefix;
    format!(
        "# Creates the role that users of dlock need. Then run 'etcdctl user grant-role USER dlock'.\n\
         etcdctl role add dlock\netcdctl role grant-permission dlock readwrite --prefix=true {prefix}/\n"
    )
}

#[cfg(test)]
mod tests {
    use super::parse_version;

    #[test]
    fn a_version_has_three_numbers() {
        assert_eq!(parse_version("3.5.1"), ((3, 5), 1));
        assert_eq!(parse_version("3.6.0-rc.1"), ((3, 6), 0));
    }
}
