//! Saves the content of a store on a server as JSON, and restores it.

use std::any::Any;

use serde_json::Value;
#[cfg(any(feature = "etcd", feature = "kubernetes", feature = "nats", feature = "redis", feature = "s3"))]
use serde_json::json;

use crate::support::Store;
#[cfg(any(feature = "etcd", feature = "nats", feature = "redis"))]
use crate::support::has;

/// The open files or connections that show a store that the clients in a dump are alive.
pub(super) type Clients = Box<dyn Any>;

/// The functions that save and restore one kind of store.
pub(super) struct Dump {
    /// The name of the dump's file, without its extension.
    pub(super) kind: &'static str,
    /// Starts an empty store, if its server is installed.
    pub(super) start: fn() -> Option<Store>,
    /// Returns the whole content of a store.
    pub(super) save: fn(&Store) -> Value,
    /// Writes this content to an empty store.
    pub(super) restore: fn(&Store, &Value) -> Clients,
    /// Returns the JSON texts of all records, or nothing for stores with another record format.
    pub(super) records: fn(&Store, &Value) -> Vec<String>,
    /// The number of waiters in the long queue, and the length of their notes.
    pub(super) queue: (usize, usize),
    /// Returns whether some waiters in this content are kept apart from the record. `None` if the store keeps none there.
    pub(super) has_overflow: Option<fn(&Value) -> bool>,
}

/// Returns a field that is a text.
pub(super) fn text<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_else(|| panic!("there is no {name} in {value}"))
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

/// A Redis server. The dump contains each key with its type and its content.
#[cfg(feature = "redis")]
pub(super) const REDIS: Dump = Dump {
    kind: "redis",
    start: || {
        use crate::support::redis::{REDIS, Server};
        has(REDIS).then(|| Store::on(Server::start(REDIS, &[])))
    },
    save: |store| {
        let server = store.server();
        let content = |key: String| {
            let kind: String = server.try_ask(&["TYPE", &key]).expect("it is there");
            let ask: &[&str] = match &*kind {
                "hash" => &["HGETALL", &key],
                "zset" => &["ZRANGE", &key, "0", "-1", "WITHSCORES"],
                _ => &["LRANGE", &key, "0", "-1"],
            };
            let words: Vec<String> = server.try_ask(ask).expect("it has content");
            json!({ "key": key, "kind": kind, "words": words })
        };
        server.keys().into_iter().map(content).collect()
    },
    restore: |store, kept| {
        for content in items(kept) {
            let mut words: Vec<&str> = items(&content["words"]).iter().filter_map(Value::as_str).collect();
            let command = match text(content, "kind") {
                "hash" => "HSET",
                "zset" => "ZADD",
                _ => "RPUSH",
            };
            if command == "ZADD" {
                words.as_chunks_mut::<2>().0.iter_mut().for_each(|pair| pair.swap(0, 1));
            }
            store.server().ask(&[&[command, text(content, "key")], &words[..]].concat());
        }
        Box::new(())
    },
    // The lock script stores a record as the fields of a hash.
    records: |_, _| Vec::new(),
    queue: (3, 1),
    has_overflow: Some(|kept| items(kept).iter().any(|content| content["key"] == "dlock:{queue}:queue")),
};

/// A PostgreSQL database. The dump contains the statements that create its tables.
#[cfg(feature = "postgres")]
pub(super) const POSTGRES: Dump = Dump {
    kind: "postgres",
    start: || {
        use crate::support::postgres::{Server, has_postgres};
        has_postgres().then(|| Store::on_own_postgres(Server::start(&[])))
    },
    save: |store| {
        let server = store.postgres();
        let dumped = server.dump();
        // Leave out comments and the commands of `psql`, which depend on the version of `pg_dump`.
        let is_wanted = |line: &&str| !line.is_empty() && !line.starts_with("--") && !line.starts_with('\\');
        dumped.lines().filter(is_wanted).collect()
    },
    restore: |store, kept| {
        let lines: Vec<&str> = items(kept).iter().filter_map(Value::as_str).collect();
        store.postgres().ask(&lines.join("\n"));
        Box::new(())
    },
    records: |store, _| store.sql("SELECT record FROM TABLE").lines().map(str::to_owned).collect(),
    queue: (67, 1),
    has_overflow: Some(|kept| items(kept).iter().filter_map(Value::as_str).any(|line| line.contains("'\u{1}queue'"))),
};

/// A `MySQL` database. The dump contains the statements that create its tables.
#[cfg(feature = "mysql")]
pub(super) const MYSQL: Dump = Dump {
    kind: "mysql",
    start: || {
        use crate::support::mysql::{Server, has_mysql};
        // Waiters leave half of the connections to others.
        has_mysql().then(|| Store::on_own_mysql(Server::start(&["max-connections=300"])))
    },
    save: |store| {
        let ask = |sql: &str| {
            let done = crate::support::finish(store.mysql_client().args(["--raw", UTF_8, "-e", sql]));
            assert!(done.status.success(), "{done:#?}");
            done.stdout
        };
        let mut statements = Vec::new();
        for (table, columns) in [("dlock", "version, QUOTE(record)"), ("dlock_life", "QUOTE(lease), until")] {
            let creation = ask(&format!("SHOW CREATE TABLE {table}"));
            statements.push(creation.split_whitespace().skip(1).collect::<Vec<_>>().join(" "));
            let rows = ask(&format!("SELECT CONCAT_WS(', ', QUOTE(name), {columns}) FROM {table}"));
            statements.extend(rows.lines().map(|row| format!("INSERT INTO {table} VALUES ({row})")));
        }
        statements.into()
    },
    restore: |store, kept| {
        let statements: Vec<&str> = items(kept).iter().filter_map(Value::as_str).collect();
        crate::support::finish(store.mysql_client().args([UTF_8, "-e", &statements.join(";\n")])).is(0, "", "");
        Box::new(())
    },
    records: |store, _| {
        let done =
            crate::support::finish(store.mysql_client().args(["--raw", UTF_8, "-e", "SELECT record FROM dlock"]));
        done.stdout.lines().map(str::to_owned).collect()
    },
    queue: (67, 1),
    has_overflow: Some(|kept| items(kept).iter().filter_map(Value::as_str).any(|line| line.contains("'\u{1}queue'"))),
};

/// The option that keeps the client of `MySQL` from choosing a character set by the locale.
#[cfg(feature = "mysql")]
const UTF_8: &str = "--default-character-set=utf8mb4";

/// A NATS bucket. The dump contains its settings and its messages.
#[cfg(feature = "nats")]
pub(super) const NATS: Dump = Dump {
    kind: "nats",
    start: || {
        use crate::support::nats::{Server, usual_nats};
        has(usual_nats()).then(|| Store::on_own_nats(Server::start(usual_nats(), "")))
    },
    save: |store| {
        use base64::prelude::{BASE64_STANDARD, Engine as _};
        let bucket = store.bucket();
        let mut client = bucket.client();
        let info = client.api(&format!("STREAM.INFO.{}", bucket.stream()), &json!({}));
        let last = info["state"]["last_seq"].as_u64().expect("a number");
        let mut message = |sequence: u64| {
            let found = client.api(&format!("STREAM.MSG.GET.{}", bucket.stream()), &json!({ "seq": sequence }));
            let plain = |name: &str| {
                let bytes = BASE64_STANDARD.decode(found["message"][name].as_str().unwrap_or_default());
                String::from_utf8(bytes.expect("base64")).expect("text")
            };
            let subject = found["message"]["subject"].as_str()?;
            Some(json!({ "subject": subject, "headers": plain("hdrs"), "payload": plain("data") }))
        };
        json!({ "config": info["config"], "messages": (1..=last).filter_map(&mut message).collect::<Vec<_>>() })
    },
    restore: |store, kept| {
        let mut client = store.bucket().client();
        let made = client.api(&format!("STREAM.CREATE.{}", store.bucket().stream()), &kept["config"]);
        assert!(made["error"].is_null(), "{made}");
        for message in items(&kept["messages"]) {
            // Leave out the headers with expected sequence numbers, which are different now.
            let lines = text(message, "headers").lines().filter(|line| line.starts_with("Dlock-"));
            let headers = lines.collect::<Vec<_>>().join("\r\n");
            let kept = client.publish(text(message, "subject"), &headers, text(message, "payload").as_bytes());
            assert!(kept["seq"].is_u64(), "{kept}");
        }
        Box::new(listen_as_waiters(store, kept))
    },
    records: |_, kept| {
        let records = items(&kept["messages"]).iter().filter(|message| text(message, "subject").contains(".key."));
        records.map(|message| text(message, "payload").to_owned()).collect()
    },
    queue: (19, 1),
    has_overflow: Some(|kept| {
        items(&kept["messages"]).iter().any(|message| text(message, "subject").contains(".more."))
    }),
};

/// Returns a connection for each waiter in an overflow queue. It listens on the subjects where the waiter has listened.
#[cfg(feature = "nats")]
fn listen_as_waiters(store: &Store, kept: &Value) -> Vec<impl Any + use<>> {
    use sha2::{Digest as _, Sha256};
    let entries = items(&kept["messages"]).iter().filter(|message| text(message, "subject").contains(".more."));
    let waiters = entries.filter_map(|entry| serde_json::from_str(text(entry, "payload").split_once(' ')?.1).ok());
    let listen = |waiter: Value| {
        let digest = Sha256::digest(text(&waiter, "lease"));
        let name = u128::from_be_bytes(digest[..16].try_into().expect("16 bytes"));
        let mut client = store.bucket().client();
        client.subscribe(&format!("dlock.dlock.to.{name:032x}.*"));
        client
    };
    waiters.map(listen).collect()
}

/// A prefix in etcd. The dump contains the keys, each with the remaining time of its lease.
#[cfg(feature = "etcd")]
pub(super) const ETCD: Dump = Dump {
    kind: "etcd",
    start: || {
        use crate::support::etcd::{Server, usual_etcd};
        has(usual_etcd()).then(|| Store::on_own_etcd(Server::start(usual_etcd(), &[])))
    },
    save: |store| {
        use crate::support::etcd::client::{all_under, ask};
        let host = store.etcd().host();
        let entry = |entry: crate::support::etcd::client::Entry| {
            let left =
                (entry.lease != 0).then(|| ask(host, "lease/timetolive", &json!({ "ID": entry.lease }))["TTL"].clone());
            json!({ "key": entry.path, "value": entry.value, "ttl": left })
        };
        all_under(host, store.etcd().prefix()).into_iter().map(entry).collect()
    },
    restore: |store, kept| {
        use crate::support::etcd::client::{ask, encoded};
        let host = store.etcd().host();
        // The name of an event ends with a revision, and the record must be newer. A snapshot of etcd keeps its revisions.
        let revision = |entry| text(entry, "key").strip_prefix("dlock/event/")?.rsplit_once('.')?.1.parse::<u64>().ok();
        for _ in 0..items(kept).iter().filter_map(revision).max().unwrap_or(0) {
            ask(host, "kv/put", &json!({ "key": encoded("filler") }));
        }
        for entry in items(kept) {
            let ttl = entry["ttl"].as_str().map(|ttl| ttl.parse().expect("seconds"));
            let ttl = ttl.map(|ttl: u64| ttl.max(super::time::RESPITE.as_secs()));
            let lease = ttl.map(|ttl| ask(host, "lease/grant", &json!({ "TTL": ttl }))["ID"].clone());
            let (key, value) = (encoded(text(entry, "key")), encoded(text(entry, "value")));
            ask(host, "kv/put", &json!({ "key": key, "value": value, "lease": lease.unwrap_or(json!(0)) }));
        }
        Box::new(())
    },
    records: |_, kept| {
        let records = items(kept).iter().filter(|entry| text(entry, "key").ends_with("/record"));
        records.map(|entry| text(entry, "value").to_owned()).collect()
    },
    queue: (11, 1),
    has_overflow: Some(|kept| items(kept).iter().any(|entry| text(entry, "key").contains("/overflow/"))),
};

/// A path in a bucket. The dump contains the name and the text of each object.
#[cfg(feature = "s3")]
pub(super) const S3: Dump = Dump {
    kind: "s3",
    start: || crate::support::s3::shared_server().map(Store::on_s3),
    save: |store| {
        let names = |folder| store.s3().objects(folder).into_iter().map(move |name| format!("{folder}/{name}"));
        let object = |name: String| json!({ "text": store.s3().ask(&[], &name), "name": name });
        names("checks").chain(names("keys")).map(object).collect()
    },
    restore: |store, kept| {
        for object in items(kept) {
            store.s3().ask(&["-X", "PUT", "--data-binary", text(object, "text")], text(object, "name"));
        }
        Box::new(())
    },
    records: |_, kept| {
        let objects = items(kept).iter().filter(|object| text(object, "name").starts_with("keys/"));
        let record = |object| serde_json::from_str::<Value>(text(object, "text")).expect("JSON")["record"].to_string();
        objects.map(record).collect()
    },
    queue: (6, 1),
    has_overflow: None,
};

/// A namespace of Kubernetes. The dump contains its Leases, without the fields that the server sets.
#[cfg(feature = "kubernetes")]
pub(super) const KUBERNETES: Dump = Dump {
    kind: "kubernetes",
    start: || {
        use crate::support::kubernetes::{is_installed, shared_server};
        is_installed().then(|| Store::on_kubernetes(shared_server()))
    },
    save: |store| {
        let written = |lease: Value| {
            let metadata = ["name", "labels", "annotations"].map(|name| (name, lease["metadata"][name].clone()));
            json!({ "metadata": Value::from_iter(metadata), "spec": lease["spec"] })
        };
        store.kubernetes().leases().into_iter().map(written).collect()
    },
    restore: |store, kept| {
        let place = store.kubernetes();
        for lease in items(kept) {
            place.api.must("POST", &place.path(), lease);
        }
        Box::new(())
    },
    records: |_, kept| {
        items(kept).iter().map(|lease| text(&lease["metadata"]["annotations"], "dlock/record").to_owned()).collect()
    },
    queue: (6, 1),
    has_overflow: None,
};
