//! Tests that only concern etcd. Tests for all stores are in the files of their topics.

mod access;
mod clocks;
mod cost;
mod doctor;
mod history;
mod leases;
mod network;
mod oracle;
mod overflow;
mod proxies;
mod refusals;
mod restore;
pub(super) mod servers;
mod time;

use dlock::store::{EtcdAddress, EtcdBackend};

use crate::support::race::WITHIN;

/// A wait limit. It makes a test fail instead of hang if a waiter is never notified.
const BOUNDED: [&str; 2] = ["-w", "60"];

/// Opens an etcd store within the process of the test.
pub(super) fn ledger(url: &str) -> EtcdBackend {
    let address = EtcdAddress::parse(url, "/".as_ref()).expect("a URL");
    EtcdBackend::new(&address, WITHIN)
}
