//! The settings of the bucket. It is a stream with the settings of a key-value bucket (ADR-8) that keeps one value for
//! each key.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use super::address::{Address, Bucket, Storage};
use super::error::{ApiError, RequestError, ServerError};
use super::wire::connection::{ApiRequest, Connection, plain};
use crate::model::Timestamp;
use crate::os::clock::BootInstant;
use crate::store::api::error::shown;

/// How long a follower may be silent until dlock no longer counts it as connected to the leader.
///
/// A leader hears from its followers every second. Followers that hear nothing from it elect a new one after 4 s or
/// more (nats-server, `raft.go`: `hbInterval` and `minElectionTimeout`).
const MAX_PEER_SILENCE: Duration = Duration::from_secs(3);

/// The maximum size of a new bucket in an account that demands one, in bytes. It is reserved on the server.
const DEMANDED_SIZE: u64 = 64 << 20;

/// The number of copies of a new bucket in a cluster that has enough servers.
const USUAL_REPLICAS: u32 = 3;

/// The reply of JetStream to a request for a stream's properties.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct StreamInfo {
    pub(super) error: Option<ApiError>,
    pub(super) config: Config,
    pub(super) state: StreamState,
    pub(super) cluster: Option<Cluster>,
    /// The leader's time of the reply. Servers before 2.10 do not report it.
    ts: Option<String>,
    /// The number of subjects in all parts of a long reply.
    pub(super) total: usize,
}

/// The settings of a stream.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Config {
    pub(super) subjects: Vec<String>,
    pub(super) retention: String,
    pub(super) discard: String,
    pub(super) storage: String,
    pub(super) num_replicas: u32,
    pub(super) persist_mode: String,
    max_msgs: i64,
    pub(super) max_bytes: i64,
    max_age: i64,
    max_msgs_per_subject: i64,
    max_msg_size: i64,
    discard_new_per_subject: bool,
    sealed: bool,
    pub(super) deny_purge: bool,
    mirror: Option<Value>,
    sources: Option<Value>,
}

/// The state of a stream.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct StreamState {
    pub(super) last_seq: u64,
    /// The size of all records, in bytes.
    pub(super) bytes: u64,
    pub(super) subjects: std::collections::BTreeMap<String, u64>,
}

/// The servers of a stream.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Cluster {
    /// The name of the cluster, or `None` for a single server.
    pub(super) name: Option<String>,
    pub(super) leader: Option<String>,
    pub(super) replicas: Vec<Peer>,
}

/// A follower of the stream's leader.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Peer {
    pub(super) name: String,
    pub(super) current: bool,
    pub(super) offline: bool,
    pub(super) lag: u64,
    /// The time since the leader last heard from it, in nanoseconds.
    active: i64,
}

impl Peer {
    /// Returns whether the leader hears from it.
    fn is_connected(&self) -> bool {
        // The leader reports 0 if it has never heard from the follower, but also if its own clock was set back since.
        let is_unknown = self.active == 0 && !self.current;
        !is_unknown && Duration::from_nanos(u64::try_from(self.active).unwrap_or(0)) <= MAX_PEER_SILENCE
    }
}

impl StreamInfo {
    /// Returns the leader's time of this reply, if the leader reports it.
    pub(super) fn time(&self) -> Option<Timestamp> {
        self.ts.as_deref().and_then(parse_time)
    }

    /// Returns the name of the leader, whose clock the timestamps refer to.
    ///
    /// The name is empty for a single server, because its clock stays the same even if its name changes with a restart.
    pub(super) fn leader(&self) -> String {
        let cluster = self.cluster.clone().unwrap_or_default();
        cluster.name.and(cluster.leader).unwrap_or_default()
    }

    /// Returns whether the other servers may have elected a new leader, so that this reply is outdated.
    ///
    /// This is the case if most of the followers have been silent for too long. It does not matter for servers that do
    /// not report their time: dlock reads their clock with a write, which only the current leader can do.
    pub(super) fn may_be_outdated(&self) -> bool {
        let peers = self.cluster.as_ref().map_or(&[][..], |cluster| &cluster.replicas);
        let silent = peers.iter().filter(|peer| !peer.is_connected()).count();
        self.ts.is_some() && silent * 2 > peers.len()
    }

    /// Returns whether a write must compare the whole stream, and not only its subject.
    ///
    /// In a bucket with several replicas, servers before 2.9.21 may accept two competing writes to one subject
    /// (nats-server, issue 4320). All servers that do not report their time are treated like these.
    pub(super) fn is_old_cluster(&self) -> bool {
        self.ts.is_none() && self.config.num_replicas > 1
    }
}

/// Parses a server's timestamp.
pub(super) fn parse_time(text: &str) -> Option<Timestamp> {
    let time = humantime::parse_rfc3339(text).ok()?;
    Some(Timestamp::default().after(time.duration_since(std::time::UNIX_EPOCH).ok()?))
}

/// Returns the settings of a new bucket.
pub(super) fn settings(bucket: &Bucket) -> Value {
    json!({
        "name": bucket.stream(),
        "description": "locks of dlock",
        "subjects": [bucket.all()],
        "retention": "limits",
        // A full bucket must refuse a new lock, and not drop an old one.
        "discard": "new",
        "storage": bucket.storage.name(),
        "num_replicas": bucket.replicas.unwrap_or(1),
        "max_msgs_per_subject": 1,
        "max_consumers": -1, "max_msgs": -1, "max_bytes": -1, "max_age": 0, "max_msg_size": -1,
        "deny_delete": true,
        "allow_rollup_hdrs": true,
    })
}

/// Returns why an existing bucket is unsuitable for locks, or `None` if it is suitable.
fn fault(config: &Config, bucket: &Bucket) -> Option<String> {
    let storage = bucket.storage.name();
    let wanted = bucket.replicas.filter(|wanted| config.num_replicas < *wanted);
    if config.storage != storage && bucket.storage == Storage::File {
        return Some(
            "it is in memory, so a restart loses all locks; if you accept that, add '?storage=memory' to the URL"
                .into(),
        );
    }
    if let Some(wanted) = wanted {
        return Some(format!("it has {} replicas, and '?replicas={wanted}' demands more", config.num_replicas));
    }
    // If the bucket dropped a lock, two clients could hold it.
    let limits = [("max_msgs", config.max_msgs), ("max_bytes", config.max_bytes)];
    let limit = limits.into_iter().find(|(_, limit)| *limit > 0);
    if let Some((name, limit)) = limit.filter(|_| config.discard != "new") {
        return Some(format!(
            "it deletes the oldest lock when '{name}' ({limit}) is reached; its 'discard' must be 'new'"
        ));
    }
    if config.max_age > 0 {
        return Some("it deletes locks after a time limit: its 'max_age' (ttl) must be 0".into());
    }
    if config.discard_new_per_subject {
        return Some("it refuses to replace the value of a key: its 'discard_new_per_subject' must be false".into());
    }
    if !config.retention.is_empty() && config.retention != "limits" {
        return Some(format!("its retention is '{}', and must be 'limits'", config.retention));
    }
    if config.sealed || config.mirror.is_some() || config.sources.is_some() {
        return Some("it is sealed, is a mirror, or has sources".into());
    }
    if config.max_msg_size > 0 && config.max_msg_size < 64 << 10 {
        return Some(format!("its 'max_msg_size' is {} bytes, and a record may need 65536", config.max_msg_size));
    }
    if config.subjects != [bucket.all()] {
        return Some(format!("its subjects are not '{}'", bucket.all()));
    }
    if config.max_msgs_per_subject != 1 {
        return Some(format!("its history (max_msgs_per_subject) is {}, and must be 1", config.max_msgs_per_subject));
    }
    None
}

/// Returns the request for the properties of the bucket's stream.
pub(super) fn info_request(address: &Address) -> ApiRequest {
    plain(address.bucket.stream_api("INFO"), "")
}

/// Requests the properties of the bucket's stream. Returns them as [`parse_info`] does.
pub(super) fn read_info(
    connection: &mut Connection,
    address: &Address,
    until: BootInstant,
) -> Result<Option<StreamInfo>, RequestError> {
    parse_info(&connection.request(&[info_request(address)], until)?[0], address)
}

/// Parses the properties of the bucket's stream, and checks its settings.
///
/// Returns `None` if there is no bucket.
pub(super) fn parse_info(info: &[u8], address: &Address) -> Result<Option<StreamInfo>, RequestError> {
    let info: StreamInfo = serde_json::from_slice(info).map_err(|_| RequestError::Protocol)?;
    match info.error {
        Some(error) if error.is_missing_stream() => Ok(None),
        Some(error) => Err(error.into()),
        None => match fault(&info.config, &address.bucket) {
            Some(fault) => Err(RequestError::Invalid(format!("bucket '{}': {fault}", address.bucket.name))),
            None => Ok(Some(info)),
        },
    }
}

/// Creates the bucket if it does not exist.
pub(super) fn create(connection: &mut Connection, address: &Address, until: BootInstant) -> Result<(), RequestError> {
    let (bucket, mut settings) = (&address.bucket, settings(&address.bucket));
    let may_choose = bucket.replicas.is_none() && (connection.info.cluster.is_some() || bucket.domain.is_some());
    if may_choose {
        settings["num_replicas"] = USUAL_REPLICAS.into();
    }
    let error = loop {
        match create_with(connection, bucket, &settings, until)? {
            Some(error) if error.needs_size() && settings["max_bytes"] != DEMANDED_SIZE => {
                settings["max_bytes"] = DEMANDED_SIZE.into();
            }
            Some(error) if may_choose && error.may_allow_fewer_replicas() && settings["num_replicas"] != 1 => {
                settings["num_replicas"] = 1.into();
            }
            error => break error,
        }
    };
    let Some(error) = error else { return Ok(()) };
    // If another client creates the bucket at the same time, the server may take that one for an obstacle.
    // If the reply shows no usable bucket, the first error is the one to report.
    let info = connection.request(&[info_request(address)], until)?;
    if matches!(parse_info(&info[0], address), Ok(Some(_))) {
        Ok(())
    } else {
        Err(RequestError::from(error).unchanged())
    }
}

/// Creates the bucket with these settings. Returns the error of JetStream, if any.
fn create_with(
    connection: &mut Connection,
    bucket: &Bucket,
    settings: &Value,
    until: BootInstant,
) -> Result<Option<ApiError>, RequestError> {
    let request = plain(bucket.stream_api("CREATE"), settings.to_string());
    let reply = connection.request(&[request], until);
    let info = match reply {
        // The server reports a missing permission as a protocol error.
        Err(RequestError::Server(ServerError::Protocol(text))) => {
            return Err(RequestError::Server(ServerError::Unprepared(shown(&text))).unchanged());
        }
        reply => reply?,
    };
    let info: StreamInfo =
        info.first().and_then(|info| serde_json::from_slice(info).ok()).ok_or(RequestError::Protocol)?;
    // Another client has created the bucket with other settings (10058). The next read reports what is wrong with them.
    Ok(info.error.filter(|error| error.err_code != 10058))
}

/// Returns a shell script that creates the bucket with the `nats` command-line client, for an administrator to run.
pub(super) fn script(address: &Address) -> String {
    let bucket = &address.bucket;
    let pretty = serde_json::to_string_pretty(&settings(bucket)).unwrap_or_default();
    let stream = bucket.stream();
    let publish = [
        bucket.publish_subject(&bucket.all()),
        bucket.stream_api("INFO"),
        bucket.stream_api("MSG.GET"),
        format!("dlock.{}.>", bucket.name),
    ];
    let subscribe = ["_INBOX.>".to_owned(), format!("dlock.{}.>", bucket.name)];
    let list = |subjects: &[String]| {
        let quoted: Vec<String> = subjects.iter().map(|subject| format!("\"{subject}\"")).collect();
        quoted.join(", ")
    };
    format!(
        "cat > {stream}.json <<'END'\n{pretty}\nEND\nnats stream add {stream} --config {stream}.json\n\
         # All permissions that a user of dlock needs, for the configuration of the server:\n\
         #   permissions: {{\n#     publish: [{}]\n#     subscribe: [{}]\n#   }}\n",
        list(&publish),
        list(&subscribe)
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{Config, StreamInfo, fault, parse_time, settings};
    use crate::store::nats::address::Address;

    fn address(query: &str) -> Address {
        Address::parse(&format!("nats://h{query}"), std::path::Path::new("/")).expect("a URL")
    }

    fn fault_of(query: &str, change: Value) -> Option<String> {
        let bucket = address(query).settings.bucket;
        let mut config = settings(&bucket);
        let Value::Object(change) = change else { panic!("settings") };
        change.into_iter().for_each(|(name, value)| config[name] = value);
        let config: Config = serde_json::from_value(config).expect("settings");
        fault(&config, &bucket)
    }

    #[test]
    fn a_bucket_that_forgets_locks_is_refused() {
        assert_eq!(fault_of("", json!({})), None);
        assert_eq!(fault_of("", json!({ "num_replicas": 3, "max_bytes": 1 << 30 })), None);
        assert_eq!(fault_of("?storage=memory", json!({})), None);
        for (query, change, word) in [
            ("", json!({ "storage": "memory" }), "memory"),
            ("?replicas=3", json!({ "num_replicas": 1 }), "replicas"),
            ("", json!({ "max_bytes": 1 << 30, "discard": "old" }), "discard"),
            ("", json!({ "max_age": 1 }), "max_age"),
            ("", json!({ "retention": "workqueue" }), "retention"),
            ("", json!({ "max_msgs_per_subject": 5 }), "history"),
            ("", json!({ "subjects": ["$KV.dlock.a"] }), "subjects"),
            ("", json!({ "max_msg_size": 1024 }), "1024"),
            ("", json!({ "sealed": true }), "sealed"),
        ] {
            assert!(fault_of(query, change.clone()).is_some_and(|fault| fault.contains(word)), "{change}");
        }
    }

    #[test]
    fn a_leader_without_most_of_its_followers_may_be_outdated() {
        let second = 1_000_000_000_i64;
        let is_outdated = |ts: Option<&str>, peers: &[(bool, i64)]| {
            let peers: Vec<Value> =
                peers.iter().map(|(current, active)| json!({ "current": current, "active": active })).collect();
            let info = json!({ "ts": ts, "cluster": { "replicas": peers } });
            serde_json::from_value::<StreamInfo>(info).expect("it is one").may_be_outdated()
        };
        let now = Some("2026-11-27T18:00:00Z");
        assert!(!is_outdated(now, &[]));
        assert!(!is_outdated(now, &[(true, 1), (true, 9 * second)]));
        assert!(is_outdated(now, &[(true, 4 * second), (false, 9 * second)]));
        assert!(!is_outdated(now, &[(true, 0), (false, 9 * second)]), "a clock that was set back");
        assert!(!is_outdated(now, &[(true, -second), (false, 9 * second)]));
        assert!(is_outdated(now, &[(false, 0), (false, 9 * second)]), "never heard of");
        assert!(!is_outdated(None, &[(false, 0), (false, 9 * second)]));
        assert!(!is_outdated(now, &[(true, 1), (true, 1), (false, 9 * second), (false, 9 * second)]));
    }

    #[test]
    fn timestamps_are_parsed_to_the_microsecond() {
        let time = parse_time("2026-11-27T18:00:00.123456789Z").expect("an instant");
        assert_eq!(time.micros() % 1_000_000, 123_456);
    }
}
