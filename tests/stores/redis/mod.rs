//! Tests that only concern Redis and Valkey. Tests for all stores are in the files of their topics.

pub(crate) mod access;
pub(crate) mod acl;
mod cluster;
mod cost;
mod doctor;
mod doctor_of_groups;
mod doctor_of_nodes;
mod eviction;
mod failover;
mod freeze;
mod grace;
mod groups;
mod job_notes;
mod network;
mod oracle;
mod partition;
mod pauses;
pub(crate) mod quorum;
mod quorum_loss;
mod refusals;
mod restart;
mod ring;
mod ring_lists;
mod ring_pool;
mod schedules;
mod script;
mod sentinel;
mod successes;

use std::time::SystemTime;

use crate::support::{Store, wait_for};

/// A wait limit. It makes a test fail instead of hang if a waiter is never notified.
const BOUNDED: [&str; 2] = ["-w", "40"];

/// Returns when the lease of `k` ends according to the server.
#[track_caller]
fn lease_end(store: &Store) -> SystemTime {
    let status = store.status("k");
    let end = status["holders"][0]["until"].as_str().and_then(|until| humantime::parse_rfc3339(until).ok());
    end.unwrap_or_else(|| panic!("the key has no holder: {status}"))
}

/// Waits until a heartbeat extends the lease of `k`.
#[track_caller]
fn await_beat(near: &Store) {
    let before = lease_end(near);
    wait_for("a beat", || lease_end(near) > before);
}
