//! Checks whether a bucket and its servers are safe for locks.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::error::ServerError;
use super::schema::{self, Peer, StreamInfo};
use super::wire::connection::{Connection, Received, ServerInfo, plain};
use super::{NatsBackend, RequestError};
use crate::codes::FindingId;
use crate::model::Timestamp;
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::api::error::PRUNE_ADVICE;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::engine::{Backend as _, Server as _};
use crate::store::net::socket::Endpoint;
use crate::store::net::stream::DeadlineSocket;

/// The oldest version that dlock supports, and the newest that it was tested with.
const VERSIONS: ((u32, u32), (u32, u32)) = ((2, 9), (2, 15));

/// The number of messages by which a copy may lag behind and still count as up to date.
const MAX_LAG: u64 = 1000;

/// The most bytes that are read from the monitoring port.
const MAX_MONITOR_REPLY: u64 = 1 << 20;

/// The usual distance from a server's port for clients (4222) to its port for monitoring (8222).
const MONITOR_PORT_OFFSET: u16 = 4000;

/// How long to wait for the reply of the monitoring port.
const MONITOR_TIMEOUT: Duration = Duration::from_millis(500);

/// The subject on which JetStream reports the requests that it gets (its "API audit"), and how long to wait for a
/// report.
const AUDIT_SUBJECT: &str = "$JS.EVENT.ADVISORY.API";
const AUDIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The properties of the servers and of the bucket that the checks use.
struct Facts {
    info: ServerInfo,
    bucket: String,
    /// The stream behind the bucket, or `None` if there is no bucket.
    stream: Option<StreamInfo>,
    /// What the server's monitoring port reports, if it answers.
    monitored: Monitored,
    /// The size of the account's streams and its limit in bytes, if the user may ask.
    account: Option<(u64, u64, &'static str)>,
    /// Whether others on the network could read the connection.
    is_exposed: bool,
}

/// What the monitoring port of a server reports.
#[derive(Default)]
struct Monitored {
    /// How often the server forces written data to the disk, in nanoseconds. Zero stands for always, and `None` for
    /// unknown.
    sync_interval: Option<u64>,
    /// The size of all files of JetStream and its limit, in bytes.
    storage: Option<(u64, u64)>,
}

/// The consequence of late syncs. Source: "Jepsen: NATS 2.12.1", and issue 7567 of nats-server.
const POWER_FAILURE: &str = "a power failure of one machine can lose the most recent locks, even with three replicas: \
                             other clients can then acquire these keys while the old holders still run";
const SYNC_ALWAYS: &str = "set 'sync_interval: always' in the jetstream settings of each server";

type Check = fn(&Facts) -> Option<Finding>;

const CHECKS: [Check; 12] = [
    is_old,
    is_new,
    compares_whole_streams,
    has_one_copy,
    is_in_memory,
    has_lost_copies,
    syncs_late,
    writes_late,
    may_sync_late,
    is_almost_full,
    has_no_bucket,
    is_not_encrypted,
];

impl NatsBackend {
    pub(super) fn examine_server(&self) -> Result<Diagnosis, RequestError> {
        let until = self.until();
        let mut connection = self.client.idle.take(None, 0).map_or_else(|| self.connect(Cx::until(until)), Ok)?;
        let server = connection.server.clone();
        let facts = self.collect(&mut connection, until).map_err(|failure| failure.at_server(&server))?;
        self.client.idle.keep(Cx::default(), connection);
        let mut diagnosis = Diagnosis::default();
        facts.report(&mut diagnosis);
        diagnosis.findings.extend(CHECKS.iter().filter_map(|check| check(&facts)));
        Ok(diagnosis)
    }

    fn collect(&self, connection: &mut Connection, until: BootInstant) -> Result<Facts, RequestError> {
        let bucket = &self.address.bucket;
        let stream = schema::read_info(connection, &self.address, until)?;
        Ok(Facts {
            info: connection.info.clone(),
            bucket: bucket.name.clone(),
            account: stream.as_ref().and_then(|stream| self.account_usage(&stream.config)),
            stream,
            monitored: monitored(&connection.server).unwrap_or_default(),
            is_exposed: connection.buffered.stream.can_be_read(),
        })
    }

    /// Returns how much of its limit the account uses for streams like the bucket, and the name of that limit.
    ///
    /// Returns `None` if there is no limit, or if the user may not ask.
    fn account_usage(&self, bucket: &schema::Config) -> Option<(u64, u64, &'static str)> {
        let until = BootInstant::now().after(AUDIT_TIMEOUT).min(self.until());
        let api = self.address.bucket.stream_api("INFO");
        let subject = format!("{}.INFO", api.rsplit_once(".STREAM.INFO.")?.0);
        let replies = self.connect(Cx::until(until)).ok()?.request(&[plain(subject, "")], until).ok()?;
        let account: Value = serde_json::from_slice(replies.first()?).ok()?;
        // An account may have limits for each number of replicas.
        let tier = account["tiers"].get(format!("R{}", bucket.num_replicas)).unwrap_or(&account);
        let (kind, name) = match &*bucket.storage {
            "memory" => ("memory", "max_mem of the account"),
            _ => ("storage", "max_file of the account"),
        };
        Some((tier[kind].as_u64()?, tier["limits"][format!("max_{kind}")].as_u64()?, name))
    }

    /// Returns the server's time if there is no bucket. Servers from version 2.10 on report it.
    pub(super) fn time_without_bucket(&self, connection: &mut Connection) -> Result<Timestamp, RequestError> {
        #[derive(Deserialize)]
        struct ApiReply {
            server: Server,
        }
        #[derive(Deserialize)]
        struct Server {
            time: String,
        }
        let replies = match connection.request(&[plain("$SYS.REQ.USER.INFO".into(), "")], self.until()) {
            Err(RequestError::Server(ServerError::Unavailable | ServerError::Protocol(_))) => {
                return self.time_from_audit();
            }
            replies => replies?,
        };
        let reply: Option<ApiReply> = replies.first().and_then(|reply| serde_json::from_slice(reply).ok());
        reply.and_then(|reply| schema::parse_time(&reply.server.time)).ok_or(RequestError::Server(ServerError::NoTime))
    }

    /// Returns the time of the server that leads JetStream. It is part of the audit report about a request that this
    /// function sends.
    fn time_from_audit(&self) -> Result<Timestamp, RequestError> {
        #[derive(Deserialize)]
        struct Audit {
            timestamp: String,
            #[serde(default)]
            request: String,
        }
        let until = BootInstant::now().after(AUDIT_TIMEOUT).min(self.until());
        // The process ID tells this request from those of other clients.
        let request = format!("{{\"offset\":{}}}", std::process::id());
        let subject = self.address.bucket.stream_api("INFO");
        let time = self.listen(AUDIT_SUBJECT, until).and_then(|mut connection| {
            connection.write(format!("PUB {subject} {}\r\n{request}\r\n", request.len()).as_bytes(), until)?;
            loop {
                match connection.receive(until)? {
                    Received::Message { payload, .. } => {
                        let audit = serde_json::from_slice(&payload).ok();
                        if let Some(audit) = audit.filter(|audit: &Audit| audit.request == request) {
                            self.client.idle.keep(Cx::default(), connection);
                            return schema::parse_time(&audit.timestamp)
                                .ok_or(RequestError::Server(ServerError::NoTime));
                        }
                    }
                    Received::Error(text) => return Err(RequestError::Server(ServerError::Protocol(text))),
                    Received::ServerInfo(_) | Received::Pong => {}
                }
            }
        });
        time.map_err(|failure| match failure.cause() {
            // The server refuses the subscription of a user without the permission for it.
            RequestError::Server(ServerError::Protocol(_)) | RequestError::Timeout => {
                RequestError::Server(ServerError::NoTime)
            }
            _ => failure,
        })
    }
}

/// Asks the server's monitoring port. Returns `None` if the port does not answer.
fn monitored(server: &Endpoint) -> Option<Monitored> {
    let Endpoint::Tcp { host, port } = server else { return None };
    let until = BootInstant::now().after(MONITOR_TIMEOUT);
    let monitor = Endpoint::Tcp { host: host.clone(), port: port.checked_add(MONITOR_PORT_OFFSET)? };
    let mut socket = DeadlineSocket::over(monitor.connect(until).ok()?, until);
    socket.write_all(format!("GET /varz HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes()).ok()?;
    let mut reply = String::new();
    socket.take(MAX_MONITOR_REPLY).read_to_string(&mut reply).ok()?;
    let (_, body) = reply.split_once("\r\n\r\n")?;
    let status: Value = serde_json::from_str(body).ok()?;
    let (config, used) = (&status["jetstream"]["config"], &status["jetstream"]["stats"]["storage"]);
    let sync_interval = if config["sync_always"] == true { Some(0) } else { config["sync_interval"].as_u64() };
    Some(Monitored { sync_interval, storage: used.as_u64().zip(config["max_storage"].as_u64()) })
}

impl Facts {
    fn replicas(&self) -> Option<u32> {
        self.stream.as_ref().map(|stream| stream.config.num_replicas)
    }

    /// Returns the followers of the stream's leader.
    fn followers(&self) -> &[Peer] {
        self.stream.as_ref().and_then(|stream| stream.cluster.as_ref()).map_or(&[], |cluster| &cluster.replicas)
    }

    fn report(&self, diagnosis: &mut Diagnosis) {
        diagnosis.know("version", format!("nats-server {}", self.info.version));
        diagnosis.know("cluster", self.info.cluster.clone().unwrap_or_else(|| "none".into()));
        let Some(stream) = &self.stream else {
            diagnosis.know("bucket", format!("{}, not there yet", self.bucket));
            return;
        };
        diagnosis.know("bucket", self.bucket.clone());
        diagnosis.know("storage", stream.config.storage.clone());
        diagnosis.know("replicas", stream.config.num_replicas.to_string());
        let up_to_date = self.followers().iter().filter(|peer| is_up_to_date(peer)).count() + 1;
        diagnosis.know("copies", format!("{up_to_date} of {} are up to date", stream.config.num_replicas));
        if !stream.leader().is_empty() {
            diagnosis.know("leader", stream.leader());
        }
        let interval = self.monitored.sync_interval.map(Duration::from_nanos);
        diagnosis.know(
            "sync_interval",
            match interval {
                None => "not told".into(),
                Some(Duration::ZERO) => "always".into(),
                Some(interval) => humantime::format_duration(interval).to_string(),
            },
        );
    }
}

fn is_up_to_date(peer: &Peer) -> bool {
    peer.current && !peer.offline && peer.lag <= MAX_LAG
}

fn is_old(facts: &Facts) -> Option<Finding> {
    let ((major, minor), _) = VERSIONS;
    let version = &facts.info.version;
    (facts.info.release_line() < (major, minor))
        .then(|| Finding::old_version("nats-server", version, format_args!("{major}.{minor}")))
}

fn is_new(facts: &Facts) -> Option<Finding> {
    let (_, (major, minor)) = VERSIONS;
    let version = &facts.info.version;
    (facts.info.release_line() > (major, minor))
        .then(|| Finding::untested_version("nats-server", version, format_args!("{major}.{minor}")))
}

fn compares_whole_streams(facts: &Facts) -> Option<Finding> {
    facts.stream.as_ref().is_some_and(StreamInfo::is_old_cluster).then(|| {
        Finding::note(
            FindingId::SlowCompare,
            "the bucket has several replicas on servers before 2.10",
            "such servers may accept two competing writes; dlock compares the whole bucket, which is safe, but slow if \
             many keys change at the same time",
            "upgrade nats-server on all machines to 2.10 or later",
        )
    })
}

fn has_one_copy(facts: &Facts) -> Option<Finding> {
    (facts.replicas() == Some(1) && facts.info.cluster.is_some()).then(|| {
        Finding::warning(
            FindingId::OneCopy,
            format!("bucket '{}' has only one copy in a cluster of several servers", facts.bucket),
            "while the server with this copy is down, dlock cannot acquire or renew locks; if its disk fails, all \
             locks are lost",
            format!("run 'nats stream edit KV_{} --replicas 3', and add '?replicas=3' to the URL", facts.bucket),
        )
    })
}

fn is_in_memory(facts: &Facts) -> Option<Finding> {
    facts.stream.as_ref().is_some_and(|stream| stream.config.storage == "memory").then(|| {
        Finding::warning(
            FindingId::InMemory,
            "the bucket is in memory",
            "a restart loses all locks: other clients can then acquire the keys while the old holders still run",
            "use a bucket in files: set another '?prefix=', and remove '?storage=memory'",
        )
    })
}

fn has_lost_copies(facts: &Facts) -> Option<Finding> {
    let lagging: Vec<&str> =
        facts.followers().iter().filter(|peer| !is_up_to_date(peer)).map(|peer| &*peer.name).collect();
    (!lagging.is_empty()).then(|| {
        Finding::warning(
            FindingId::LostCopies,
            format!(
                "{} of {} copies of the bucket are offline or behind: {}",
                lagging.len(),
                facts.followers().len() + 1,
                lagging.join(", ")
            ),
            "if most copies are offline, dlock cannot acquire or renew locks",
            "start those servers, or remove them from the cluster",
        )
    })
}

/// Returns whether the bucket is kept in files, as a new one would be. A bucket in memory is a finding of its own.
fn writes_files(facts: &Facts) -> bool {
    facts.stream.as_ref().is_none_or(|stream| stream.config.storage != "memory")
}

fn syncs_late(facts: &Facts) -> Option<Finding> {
    let interval = facts.monitored.sync_interval.filter(|interval| *interval > 0).map(Duration::from_nanos)?;
    let problem =
        format!("the server syncs its writes to the disk only every {}", humantime::format_duration(interval));
    // With several copies, a further server has to be away at that time.
    let finding = if facts.replicas() == Some(1) { Finding::warning } else { Finding::note };
    (facts.stream.is_some() && writes_files(facts))
        .then(|| finding(FindingId::LateSync, problem, POWER_FAILURE, SYNC_ALWAYS))
}

fn writes_late(facts: &Facts) -> Option<Finding> {
    facts.stream.as_ref().is_some_and(|stream| stream.config.persist_mode == "async").then(|| {
        Finding::warning(
            FindingId::LateSync,
            "the 'persist_mode' of the bucket is 'async': the server confirms a write before it is in a file",
            "a crash of the server can lose the most recent locks: other clients can then acquire these keys while the old \
             holders still run",
            "use a bucket without that setting: set another '?prefix=', and run 'dlock setup'",
        )
    })
}

/// Checks the limits of the bucket, of the account and of the server. The first one that is nearly reached is reported.
fn is_almost_full(facts: &Facts) -> Option<Finding> {
    let stream = facts.stream.as_ref()?;
    let of_bucket = u64::try_from(stream.config.max_bytes).ok().map(|limit| (stream.state.bytes, limit, "max_bytes"));
    let of_server = facts.monitored.storage.filter(|_| writes_files(facts));
    let of_server = of_server.map(|(used, limit)| (used, limit, "max_file_store"));
    let is_near = |(used, limit, _): &(u64, u64, _)| *limit > 0 && *used >= limit / 10 * 8;
    let (used, limit, name) = [of_bucket, facts.account, of_server].into_iter().flatten().find(is_near)?;
    Some(Finding::warning(
        FindingId::AlmostFull,
        format!("{} KiB of {} KiB ({name}) are in use", used >> 10, limit >> 10),
        "when JetStream is full, it refuses renewals, too: dlock cannot acquire locks, and stops all running commands",
        format!("raise '{name}', or delete other streams; {PRUNE_ADVICE}"),
    ))
}

fn may_sync_late(facts: &Facts) -> Option<Finding> {
    (facts.monitored.sync_interval.is_none() && writes_files(facts)).then(|| {
        Finding::note(
            FindingId::UnknownSync,
            "the 'sync_interval' of the server is unknown; by default, it syncs its writes to the disk every 2 minutes",
            POWER_FAILURE,
            SYNC_ALWAYS,
        )
    })
}

fn has_no_bucket(facts: &Facts) -> Option<Finding> {
    facts.stream.is_none().then(|| {
        Finding::note(
            FindingId::NoBucket,
            format!("there is no bucket '{}' yet", facts.bucket),
            "the first lock creates it, if the user may create buckets",
            "run 'dlock setup' to create it now",
        )
    })
}

fn is_not_encrypted(facts: &Facts) -> Option<Finding> {
    facts.is_exposed.then(|| Finding::not_encrypted("use 'nats+tls://'"))
}
