//! The tests that need the tools of each kind of server.

mod conditions;
mod lists;
mod race;
mod refusals;
mod stalls;

use serde_json::{Value, json};

use crate::support::address::PORT;
use crate::support::etcd::client::{all_under, ask, encoded};
use crate::support::relay::{Connections, Pair, Relay, Verdict, pump};
use crate::support::{Store, nats};

/// The key whose record [`add_old_keys`] copies.
const MODEL: &str = "refs/heads/a-branch-with-a-long-name/000000";

/// Returns the name of a copy of [`MODEL`].
fn old_key(number: usize) -> String {
    MODEL.replace("000000", &format!("{number:06}"))
}

/// Adds the keys with these numbers. Their records are that of [`MODEL`], 100 days earlier.
fn add_old_keys(store: &Store, numbers: std::ops::RangeInclusive<usize>) {
    let (first, last) = (numbers.start(), numbers.end());
    let stem = MODEL.trim_end_matches('0');
    if store.url().starts_with("postgres") {
        let record = aged(&store.sql(&format!("SELECT record FROM TABLE WHERE key = '{MODEL}'")));
        store.sql(&format!(
            "INSERT INTO TABLE SELECT key, replace('{record}', '{MODEL}', key)::json \
             FROM (SELECT '{stem}' || lpad(n::text, 6, '0') AS key FROM generate_series({first}, {last}) AS n) AS keys"
        ));
    } else if store.url().starts_with("mysql") {
        let record = aged(&store.mysql_sql(&format!("SELECT record FROM $T WHERE name = '{MODEL}'")));
        let digits = (0..10).map(|digit| format!("SELECT {digit} AS d")).collect::<Vec<_>>().join(" UNION ");
        let digits = ["a", "b", "c", "d", "e"].map(|name| format!("({digits}) AS {name}")).join(", ");
        store.mysql_sql(&format!(
            "INSERT INTO $T SELECT CONCAT('{stem}', n), 1, REPLACE('{record}', '{MODEL}', CONCAT('{stem}', n)) FROM \
             (SELECT CONCAT(0, a.d, b.d, c.d, d.d, e.d) AS n FROM {digits}) AS numbers WHERE n + 0 BETWEEN {first} AND {last}"
        ));
    } else {
        let (place, keys) = (store.etcd(), numbers.map(old_key).collect::<Vec<_>>());
        let name = |key: &str| place.record(&key.replace('/', "%2F"));
        let record = aged(
            &all_under(place.host(), &format!("{}/key/", place.prefix()))
                .iter()
                .find(|it| it.path == name(MODEL))
                .expect("a record")
                .value,
        );
        let put = |key: &String| json!({ "request_put": { "key": encoded(&name(key)), "value": encoded(&record.replace(MODEL, key)) } });
        for keys in keys.chunks(128) {
            ask(place.host(), "kv/txn", &json!({ "success": keys.iter().map(put).collect::<Vec<_>>() }));
        }
    }
}

/// Returns a record whose times and fences are 100 days earlier.
fn aged(record: &str) -> String {
    const SPAN: u64 = 100 * 86_400 * 1_000_000;
    let shift = |part: &str| {
        let digits = part.trim_end_matches(|c: char| !c.is_ascii_digit());
        let time = digits.parse::<u64>().ok().filter(|_| digits.len() == 16);
        time.map_or_else(|| part.to_owned(), |time| format!("{}{}", time - SPAN, &part[digits.len()..]))
    };
    record.split_inclusive([':', ',', '}']).map(shift).collect()
}

/// Returns a client of the bucket of a store, and the start of its subjects.
fn bucket_of(store: &Store) -> (nats::Client, String) {
    (store.bucket().client(), format!("$KV.{}", store.bucket().stream().trim_start_matches("KV_")))
}

/// Returns the properties of the stream of a store.
fn stream_info(store: &Store) -> Value {
    store.bucket().client().api(&format!("STREAM.INFO.{}", store.bucket().stream()), &json!({ "subjects_filter": ">" }))
}

/// What a relay does with the requests and with the replies of one connection.
type Judges = [Box<dyn FnMut(&mut [u8]) -> Verdict + Send>; 2];

/// Returns the same store behind a relay, which asks `judges` for each connection.
fn relayed(store: &Store, judges: impl Fn() -> Judges + Send + Sync + 'static) -> (Store, Relay) {
    behind_relay(store, move |Pair { client, server }| {
        let [requests, replies] = judges();
        pump((&client, &server), requests);
        pump((&server, &client), replies);
    })
}

/// Returns the same store behind a relay, which passes each connection to `forward`.
fn behind_relay(store: &Store, forward: impl Fn(Pair) + Send + Sync + 'static) -> (Store, Relay) {
    let host =
        store.url().split(['/', '@', '?']).find_map(|part| part.strip_suffix(&format!(":{PORT}"))).expect("a host");
    let relay = Relay::before(host, PORT, Connections::default(), forward);
    (Store::new().at_url(&store.url().replace(&format!("{host}:"), &format!("{}:", relay.host()))), relay)
}
