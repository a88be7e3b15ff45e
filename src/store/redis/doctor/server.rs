//! Checks a single server: its replies to `INFO` and `CONFIG GET`, who may connect, and who else uses its database.

use std::collections::HashMap;

use redis::{Cmd, Value, cmd};

use crate::codes::FindingId;
use crate::os::clock::BootInstant;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::net::tls::TlsConfig;
use crate::store::redis::address::Endpoint;
use crate::store::redis::connection::Connection;
use crate::store::redis::error::{RequestError, server_message};
use crate::store::redis::pool::RequestOptions;
use crate::store::redis::{RedisStore, reply};

/// The oldest version of Redis that dlock is tested with, and the newest major version of each kind of server.
const OLDEST: (u32, u32) = (6, 2);
const NEWEST: [(&str, u32); 2] = [("Redis", 8), ("Valkey", 9)];

/// The consequence if a master does not wait for its replicas.
const TWO_MASTERS: &str = "a master that is cut off from its replicas continues to grant locks, while a replica that \
                           becomes the master grants the same locks";

/// The settings to read.
const SETTINGS: [&str; 5] =
    ["appendfsync", "no-appendfsync-on-rewrite", "save", "cluster-node-timeout", "cluster-require-full-coverage"];

/// How many keys a server looks at for one `SCAN`. That takes it about a millisecond.
const KEYS_PER_SCAN: usize = 1000;

/// The most calls of `SCAN`, whatever the size of the database.
const MAX_SCANS: usize = 5;

/// The parts that a store has once, or once for each slot of a cluster.
const STORE_PARTS: [&str; 5] = ["index", "in_use", "node", "ring", "server"];

/// The parts that a store has for each key, besides the lists `wake:…`.
const KEY_PARTS: [&str; 5] = ["record", "queue", "waiters", "life", "events"];

/// What a server reports about itself.
pub(super) struct ServerInfo {
    info: HashMap<String, String>,
    /// `None` if the server refuses to tell.
    settings: Option<HashMap<String, String>>,
    /// Whether a lease counts only after replicas have acknowledged it.
    waits_for_replicas: bool,
    /// Whether the server is a voter of a quorum.
    is_voter: bool,
    /// Whether the server is one of several independent servers in the URL.
    is_listed: bool,
}

type Check = fn(&ServerInfo) -> Option<Finding>;

/// The checks for every server.
const CHECKS: [Check; 10] = [
    is_old,
    is_new,
    is_loading,
    evicts,
    is_full,
    lacks_persistence,
    syncs_late,
    cannot_write,
    waits_for_no_replica,
    exempts_scripts_from_replicas,
];

/// The checks for a server that should be neither a replica nor a node of a cluster.
const SINGLE_SERVER_CHECKS: [Check; 2] = [is_a_replica, is_in_a_cluster];

impl RedisStore {
    /// Checks a server that the URL names.
    pub(super) fn check_single_server(&self, server: &Endpoint) -> Result<Diagnosis, RequestError> {
        let (mut found, info) = self.check_server(server, 0)?;
        found.findings.extend(info.iter().flat_map(|info| SINGLE_SERVER_CHECKS.iter().filter_map(|check| check(info))));
        Ok(found)
    }

    /// Checks a server that has this slot. Also returns what it reports about itself, unless it refuses to.
    pub(super) fn check_server(
        &self,
        server: &Endpoint,
        slot: u16,
    ) -> Result<(Diagnosis, Option<ServerInfo>), RequestError> {
        let mut found = Diagnosis::default();
        let info = self.ask_about(server, &[cmd("INFO")])?;
        let settings: Vec<Cmd> = SETTINGS.map(|name| cmd("CONFIG").arg("GET").arg(name).take()).into();
        let settings = self.ask_about(server, &settings)?;
        let kept = if self.router.cluster().is_some() {
            "when it writes locks to its disk, and when it considers other nodes dead"
        } else {
            "when it writes locks to its disk"
        };
        let asked = [
            ("info", info.as_ref().err(), "its version, role, memory, disk and replicas"),
            ("config get", settings.as_ref().err(), kept),
        ];
        let unknown =
            asked.into_iter().filter_map(|(command, message, missing)| Some(self.unknown(command, message?, missing)));
        found.findings.extend(unknown);
        let info = info
            .ok()
            .map(|replies| replies.first().and_then(reply::text).map(parse_lines).ok_or(RequestError::Protocol));
        let settings = settings.ok().map(|replies| replies.iter().filter_map(setting).collect());
        let server_info = info.transpose()?.map(|info| ServerInfo {
            info,
            settings,
            waits_for_replicas: self.address.replicas > 0,
            is_voter: self.voter_stamp.is_some(),
            is_listed: self.address.label.is_some(),
        });
        if let Some(server_info) = &server_info {
            found.run = Some(server_info.text("run_id").to_owned()).filter(|run| !run.is_empty());
            server_info.facts(&mut found);
            found.findings.extend(CHECKS.iter().filter_map(|check| check(server_info)));
        }
        found.findings.extend(self.check_open_access(server, slot)?);
        found.findings.extend(self.check_foreign_keys(server));
        Ok((found, server_info))
    }

    /// Sends commands that the server may refuse. In that case, the inner result has the text of its error.
    fn ask_about(&self, server: &Endpoint, commands: &[Cmd]) -> Result<Result<Vec<Value>, String>, RequestError> {
        let until = BootInstant::now().after(self.timeout);
        let (replies, _) = self.router.ask_many_at(server, commands, RequestOptions::until(until))?;
        let refusal = replies.iter().find_map(|reply| match reply {
            Value::ServerError(error) => Some(self.address.without_password(&server_message(error))),
            _ => None,
        });
        Ok(refusal.map_or(Ok(replies), Err))
    }

    /// Returns a finding if a sample of the database has a key of another program. It names none of them.
    fn check_foreign_keys(&self, server: &Endpoint) -> Option<Finding> {
        // A proxy may close the connection at a command that it lacks. Locks need no `SCAN`.
        let found = self.has_foreign_keys(server).inspect_err(|failure| log::debug!("{failure:?}"));
        found.unwrap_or(false).then(shared_database)
    }

    fn has_foreign_keys(&self, server: &Endpoint) -> Result<bool, RequestError> {
        let mut cursor = "0".to_owned();
        for _ in 0..MAX_SCANS {
            let scan = cmd("SCAN").arg(&cursor).arg("COUNT").arg(KEYS_PER_SCAN).take();
            // A user with only the rights that dlock needs may not scan.
            let Ok(replies) = self.ask_about(server, &[scan])? else { return Ok(false) };
            let [Value::Array(page)] = &replies[..] else { return Err(RequestError::Protocol) };
            let [next, Value::Array(names)] = &page[..] else { return Err(RequestError::Protocol) };
            if !names.iter().all(|name| reply::text(name).is_some_and(|name| is_of_dlock(name, &self.address.prefix))) {
                return Ok(true);
            }
            reply::text(next).ok_or(RequestError::Protocol)?.clone_into(&mut cursor);
            if cursor == "0" {
                break;
            }
        }
        Ok(false)
    }

    /// Returns a finding if anyone on the network can read the leases.
    fn check_open_access(&self, server: &Endpoint, slot: u16) -> Result<Option<Finding>, RequestError> {
        let until = BootInstant::now().after(self.timeout);
        let pool = &self.router.pool;
        let mut ours = pool.take_idle(server, 0).map_or_else(|| pool.open(server, until), Ok)?;
        if !ours.stream.is_from_outside() {
            return Ok(None);
        }
        let opened = Connection::open(
            server,
            &pool.credentials.get().access.without_credentials(),
            &TlsConfig::default(),
            &pool.cancel,
            until.left(),
        );
        let count = cmd("ZCARD").arg(self.index_name(slot)).take();
        let seen = opened.and_then(|mut connection| connection.ask(&[count], until.left()));
        let is_open = seen.is_ok_and(|replies| matches!(replies[..], [Value::Int(_)]));
        Ok(is_open.then(|| {
            Finding::warning(
                FindingId::NoPassword,
                "clients can connect without a password",
                "any client that can reach the server can release or forge the locks of other clients",
                "set 'requirepass' or create a user (see man/stores/redis.md), and put a URL with the password into a \
                 file for --store-file; use rediss:// to encrypt the password",
            )
        }))
    }
}

/// Parses lines of the form `NAME:VALUE`.
pub(super) fn parse_lines(text: &str) -> HashMap<String, String> {
    let pair = |line: &str| line.split_once(':').map(|(name, value)| (name.to_owned(), value.to_owned()));
    text.lines().filter_map(pair).collect()
}

fn setting(reply: &Value) -> Option<(String, String)> {
    let Value::Array(pair) = reply else { return None };
    Some((reply::text(pair.first()?)?.to_owned(), reply::text(pair.get(1)?)?.to_owned()))
}

impl ServerInfo {
    /// Returns the consequence of losing data: `why`, except for a voter of a quorum. That notices the loss and abstains.
    fn loss_consequence<'a>(&self, why: &'a str) -> &'a str {
        const ABSTAINS: &str = "after a restart, its vote does not count until all leases that it may have lost have \
                                ended; until then, the quorum tolerates one fewer failure";
        if self.is_voter { ABSTAINS } else { why }
    }

    fn text(&self, name: &str) -> &str {
        self.info.get(name).map_or("", |value| value)
    }

    fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    fn is(&self, name: &str) -> bool {
        self.text(name) == "1"
    }

    /// Returns a setting, if the server tells it.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings.as_ref()?.get(name).map(String::as_str)
    }

    /// Returns the known replicas. Each has a line of its own: `slave0:ip=…,port=…,state=…`.
    pub(super) fn replicas(&self) -> Vec<Endpoint> {
        let named = |line: &String| {
            let field = |name: &str| line.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
            Some(Endpoint::Tcp { host: field("ip")?.to_lowercase(), port: field("port")?.parse().ok()? })
        };
        (0..).map_while(|number| self.info.get(&format!("slave{number}"))).filter_map(named).collect()
    }

    /// Returns the kind of server and its version.
    fn program(&self) -> (&'static str, &str) {
        match self.text("valkey_version") {
            "" => ("Redis", self.text("redis_version")),
            version => ("Valkey", version),
        }
    }

    /// Returns the major and minor version, if they can be parsed.
    fn version(&self) -> Option<(u32, u32)> {
        let mut parts = self.program().1.split('.').map(str::parse);
        Some((parts.next()?.ok()?, parts.next()?.ok()?))
    }

    fn facts(&self, found: &mut Diagnosis) {
        let (program, version) = self.program();
        found.know("version", format!("{program} {version}"));
        found.know("role", if self.text("role") == "slave" { "replica" } else { self.text("role") });
        found.know("replicas", self.number("connected_slaves").to_string());
        let limit = self.number("maxmemory");
        let limit = if limit == 0 { "no limit".into() } else { format!("{} KiB", limit >> 10) };
        found.know("memory", format!("{} KiB of {limit}, {}", self.number("used_memory") >> 10, self.policy()));
        let sync = self.setting("appendfsync").map_or_else(String::new, |sync| format!(", appendfsync {sync}"));
        found.know(
            "persistence",
            match (self.is("aof_enabled"), self.setting("save")) {
                (true, _) => format!("append-only file{sync}"),
                (false, Some("")) => "none".into(),
                (false, Some(_)) => "snapshots".into(),
                (false, None) => "no append-only file".into(),
            },
        );
    }

    /// Returns whether `min-replicas-to-write` is set. Only then does the server tell how many replicas count.
    fn wants_replicas(&self) -> bool {
        self.info.contains_key("min_slaves_good_slaves")
    }

    fn policy(&self) -> &str {
        self.text("maxmemory_policy")
    }
}

fn is_old(info: &ServerInfo) -> Option<Finding> {
    let (program, version) = info.program();
    let is_old = program == "Redis" && info.version()? < OLDEST;
    is_old.then(|| Finding::old_version(program, version, format_args!("{}.{}", OLDEST.0, OLDEST.1)))
}

fn is_new(info: &ServerInfo) -> Option<Finding> {
    let (program, version) = info.program();
    let (_, newest) = NEWEST.into_iter().find(|(name, _)| *name == program)?;
    (info.version()?.0 > newest).then(|| Finding::untested_version(program, version, newest))
}

fn is_loading(info: &ServerInfo) -> Option<Finding> {
    info.is("loading").then(|| {
        Finding::warning(
            FindingId::Loading,
            "the server is still loading its data",
            "dlock cannot acquire or renew locks until the server has loaded its data",
            "wait; if loading takes longer than a lease, use a separate server for locks",
        )
    })
}

fn is_a_replica(info: &ServerInfo) -> Option<Finding> {
    (info.text("role") == "slave").then(|| {
        let master = format!("{}:{}", info.text("master_host"), info.text("master_port"));
        Finding::warning(
            FindingId::Replica,
            format!("the server is a replica of {master}"),
            "a replica grants no locks, and may not know all locks that its master has granted",
            "name the master in the URL",
        )
    })
}

fn is_in_a_cluster(info: &ServerInfo) -> Option<Finding> {
    info.is("cluster_enabled").then(|| {
        Finding::warning(
            FindingId::ClusterNode,
            "the server is a node of a cluster",
            "it refuses all keys that other nodes serve: dlock exits with 78 for these keys",
            if info.is_listed {
                "name a server that is not part of a cluster"
            } else {
                "write 'redis+cluster://' in the URL"
            },
        )
    })
}

fn evicts(info: &ServerInfo) -> Option<Finding> {
    let policy = info.policy();
    (!["", "noeviction"].contains(&policy)).then(|| {
        let limit = info.number("maxmemory");
        let when = match (info.number("evicted_keys"), limit) {
            (0, 0) => "once maxmemory is set".into(),
            (0, limit) => format!("when it uses more than {} KiB", limit >> 10),
            (evicted, _) => format!("keys evicted so far: {evicted}"),
        };
        if policy.starts_with("volatile-") {
            return Finding::note(
                FindingId::EvictsFreeKeys,
                format!("maxmemory-policy is '{policy}': Redis may evict the records of free keys ({when})"),
                "an eviction deletes the history of a key, but no lock, and no success that a job still needs; when nothing \
                 is left to evict, dlock cannot acquire locks (exit code 69)",
                "run 'CONFIG SET maxmemory-policy noeviction', or use a separate server for locks",
            );
        }
        Finding::warning(
            FindingId::EvictsKeys,
            format!("maxmemory-policy is '{policy}': Redis may evict locks while they are held ({when})"),
            "other clients can acquire an evicted lock while its holder still runs",
            "run 'CONFIG SET maxmemory-policy noeviction', and set it in the configuration file, too; use another \
             server for a cache",
        )
    })
}

fn is_full(info: &ServerInfo) -> Option<Finding> {
    let (used, limit) = (info.number("used_memory"), info.number("maxmemory"));
    let is_full = limit > 0 && used >= limit / 10 * 9 && info.policy() == "noeviction";
    is_full.then(|| {
        Finding::warning(
            FindingId::AlmostFull,
            format!("memory is almost full: {} KiB of {} KiB (maxmemory) in use", used >> 10, limit >> 10),
            "when the memory is full, dlock cannot acquire locks (exit code 69); holders keep their locks",
            "increase maxmemory with 'CONFIG SET maxmemory' and in the configuration file, or move other data to \
             another server",
        )
    })
}

fn lacks_persistence(info: &ServerInfo) -> Option<Finding> {
    const REMEDY: &str = "run 'CONFIG SET appendonly yes' and 'CONFIG SET appendfsync always', and only then set them \
                          in the configuration file: a start with a new append-only file loses all data";
    if info.is("aof_enabled") {
        return None;
    }
    let what = match info.setting("save") {
        Some("") => "'appendonly' is off: Redis does not persist locks",
        _ => "'appendonly' is off: Redis persists locks only in snapshots, if at all",
    };
    let why = "after a restart, running holders store their locks again, but the recent successes of jobs, pauses, and the \
               leases of 'dlock acquire' without '--while' are lost";
    Some(Finding::warning(FindingId::NotPersistent, what, info.loss_consequence(why), REMEDY))
}

fn syncs_late(info: &ServerInfo) -> Option<Finding> {
    const LOSS: &str = "a crash of the machine can lose the most recent locks: other clients can then acquire these \
                        keys while the old holders still run";
    const REMEDY: &str = "set 'appendfsync always', if the safety of locks matters more than the time for each write";
    let why = info.loss_consequence(LOSS);
    let sync = info.setting("appendfsync").filter(|_| info.is("aof_enabled"))?;
    match sync {
        "no" => Some(Finding::warning(
            FindingId::NoSync,
            "appendfsync is 'no': locks reach the disk after about half a minute",
            why,
            REMEDY,
        )),
        _ if info.setting("no-appendfsync-on-rewrite") == Some("yes") => Some(Finding::warning(
            FindingId::NoSync,
            "no-appendfsync-on-rewrite is 'yes': during a snapshot or a rewrite, locks reach the disk after about half a minute",
            why,
            "set 'no-appendfsync-on-rewrite no'",
        )),
        "everysec" => Some(Finding::note(
            FindingId::SyncEverySecond,
            "appendfsync is 'everysec': locks reach the disk after one or two seconds",
            why,
            REMEDY,
        )),
        _ => None,
    }
}

fn cannot_write(info: &ServerInfo) -> Option<Finding> {
    let failed = [
        ("aof_last_write_status", "the server cannot write its append-only file"),
        ("rdb_last_bgsave_status", "the last snapshot of the server failed"),
    ];
    let (name, what) = failed.into_iter().find(|(name, _)| !["", "ok"].contains(&info.text(name)))?;
    Some(Finding::warning(
        FindingId::CannotWriteDisk,
        format!("{what} ({name}: {})", info.text(name)),
        "the server refuses all changes until it can write again: dlock cannot acquire or renew locks",
        "free disk space, and check the permissions of the server's directory; the server's log says what is wrong",
    ))
}

fn waits_for_no_replica(info: &ServerInfo) -> Option<Finding> {
    let replicas = info.number("connected_slaves");
    (replicas > 0 && !info.waits_for_replicas && !info.wants_replicas()).then(|| {
        let many = if replicas == 1 { "a replica".into() } else { format!("{replicas} replicas") };
        Finding::warning(
            FindingId::UnconfirmedReplicas,
            format!("min-replicas-to-write is 0, but the server has {many}"),
            TWO_MASTERS,
            "set 'min-replicas-to-write 1' and 'min-replicas-max-lag 10', and compare DLOCK_FENCE where the command \
             writes",
        )
    })
}

/// Finds the versions that check `min-replicas-to-write` for commands, but not for those in a script: 6.2.0 to 6.2.6
/// (redis#9993).
fn exempts_scripts_from_replicas(info: &ServerInfo) -> Option<Finding> {
    let (program, version) = info.program();
    let patch: u32 = version.strip_prefix("6.2.")?.parse().ok()?;
    (program == "Redis" && patch < 7 && info.wants_replicas() && !info.waits_for_replicas).then(|| {
        Finding::warning(
            FindingId::UnboundScripts,
            format!("Redis {version} does not apply min-replicas-to-write to scripts, and so not to dlock"),
            TWO_MASTERS,
            "upgrade to Redis 6.2.7 or later, or add '?wait_replicas=1' to the URL",
        )
    })
}

/// Returns whether a name has this store's `prefix`, or the form that any store of dlock gives its names.
fn is_of_dlock(name: &str, prefix: &str) -> bool {
    let is_own = name.strip_prefix(prefix).is_some_and(|rest| rest.starts_with(':'));
    let is_of_key = |(_, part): (&str, &str)| KEY_PARTS.contains(&part) || part.starts_with("wake:");
    let without_slot = name.split_once(":{").map_or(name, |(start, _)| start);
    let is_of_store = without_slot.rsplit_once(':').is_some_and(|(_, part)| STORE_PARTS.contains(&part));
    is_own || is_of_store || name.split_once("}:").is_some_and(is_of_key)
}

fn shared_database() -> Finding {
    Finding::note(
        FindingId::ForeignKeys,
        "the database has keys of another program, and the store has no id",
        "if that program empties the database, as many do at a deployment, dlock takes it for a new store: held keys are \
         free, and finished jobs run again",
        "give dlock a database or a server of its own; or run 'dlock setup' and put its id into DLOCK_STORE_ID, so that \
         runs fail after such a loss",
    )
}

#[cfg(test)]
mod tests {
    use super::is_of_dlock;

    #[test]
    fn the_names_of_other_stores_are_not_foreign() {
        for name in ["p:new", "a:b:{k:1}:record", "a:{k}:wake:end:1", "a:index", "a:in_use:{3x}", "a:node", "a:ring"] {
            assert!(is_of_dlock(name, "p"), "{name}");
        }
        for name in ["page", "index", "cache:1", "bull:{mail}:wait", "user:{7}", ":1:views"] {
            assert!(!is_of_dlock(name, "p"), "{name}");
        }
    }
}
