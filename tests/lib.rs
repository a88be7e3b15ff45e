//! End-to-end tests of dlock, one file per topic. They run the real binary with real signals and servers.
//!
//! # Write a test
//!
//! - Name it after the promise that it checks. Add a new promise to `man/promises.md`.
//! - Check the lock rules with `Journal`, `Tree`, `Store::alone` and `Done::says`, which tell the harness what they see.
//!   Use `assert_rule!` for other checks of these rules, `Journal::assert_order` for the order of waiters, and
//!   `assert_within!` or `assert_shorter!` for a time limit.
//! - Declare its tiers and stores in its attribute, as `man/tests.md` shows.
//! - Use a long lease, unless the end of the lease is the subject of the test.
//! - Do not depend on the date, the time since boot or the length of the host name. `command` starts programs in UTC and
//!   the C locale. `WallClock` gives a program a wrong clock.

#![cfg_attr(
    not(all(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres", feature = "redis")),
    allow(dead_code, reason = "the tests of fewer stores need only a part of what they share")
)]

// Replaces `#[test]`.
#[macro_use(test)]
extern crate dlock_harness_attribute;
#[macro_use(assert_rule, assert_rule_eq, assert_shorter, assert_within)]
extern crate harness;

#[cfg(all(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres", feature = "redis"))]
mod certificates;
mod cli;
#[cfg(all(feature = "mysql", feature = "nats", feature = "postgres", feature = "redis"))]
mod crowded;
mod directory;
mod doctor;
#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "remote")]
mod host_names;
#[cfg(any(feature = "kubernetes", feature = "s3"))]
mod http_stores;
mod jobs;
#[cfg(feature = "kubernetes")]
mod kubernetes;
mod lock;
#[cfg(all(feature = "mysql", feature = "postgres"))]
mod long_queue;
#[cfg(all(feature = "kubernetes", feature = "mysql", feature = "postgres", feature = "s3"))]
mod makers;
mod model;
#[cfg(feature = "mysql")]
#[expect(clippy::doc_markdown, reason = "MySQL and MariaDB are names, and not code")]
mod mysql;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "remote")]
mod outage;
mod pipelines;
#[cfg(feature = "postgres")]
mod postgres;
mod process;
mod project;
#[cfg(feature = "redis")]
mod redis;
mod released;
#[cfg(feature = "remote")]
mod rotation;
#[cfg(feature = "s3")]
mod s3;
mod setup;
#[cfg(all(feature = "etcd", feature = "kubernetes", feature = "redis", feature = "s3"))]
mod slow;
mod store_id;
mod support;
#[cfg(all(feature = "redis", feature = "postgres", feature = "mysql", feature = "nats"))]
mod trial;
mod users;

fn main() -> std::process::ExitCode {
    support::runner::main()
}
