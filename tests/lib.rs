//! End-to-end tests of dlock, one folder per subject. They run the real binary with real signals and servers.
//!
//! # Write a test
//!
//! - Name it after the promise that it checks. Add a new promise to `man/contributing/promises.md`.
//! - Check the lock rules with `Journal`, `Tree`, `Store::alone` and `Done::says`, which tell the harness what they see.
//!   Use `assert_rule!` for other checks of these rules, `Journal::assert_order` for the order of waiters, and
//!   `assert_within!` or `assert_shorter!` for a time limit.
//! - Declare its tiers and stores in its attribute, as `man/contributing/tests.md` shows.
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

mod cli;
mod jobs;
mod lock;
mod model;
mod old_keys;
mod pipelines;
mod process;
mod project;
mod released;
mod stores;
mod support;

fn main() -> std::process::ExitCode {
    // Some tests run dlock as other users, who must be able to read the files of the test.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    support::runner::main()
}
