//! Tests that only concern NATS. Tests for all stores are in the files of their topics.

mod access;
mod doctor;
mod network;
mod oracle;
mod overflow;
mod partition;
mod races;
mod refusals;
mod servers;
mod time;

use std::time::SystemTime;

use dlock::store::{NatsAddress, NatsBackend};

use crate::support::Store;
use crate::support::race::WITHIN;

/// A wait limit. It makes a test fail instead of hang if a waiter is never notified.
const BOUNDED: [&str; 2] = ["-w", "60"];

/// Opens a NATS store within the process of the test.
pub(crate) fn ledger(url: &str) -> NatsBackend {
    let address = NatsAddress::parse(url, "/".as_ref()).expect("a URL");
    NatsBackend::new(&address, true, WITHIN)
}

/// Returns when the lease of `k` ends according to the server, or the Unix epoch if the server does not answer.
fn lease_end(store: &Store) -> SystemTime {
    let done = store.run(&["status", "--json", "k"]);
    let status: serde_json::Value = serde_json::from_str(&done.stdout).unwrap_or_default();
    let end = status["keys"][0]["holders"][0]["until"].as_str().map(humantime::parse_rfc3339);
    end.and_then(Result::ok).unwrap_or(SystemTime::UNIX_EPOCH)
}
