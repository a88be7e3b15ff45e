//! dlock holds a named lease while a command runs.
//!
//! `dlock run KEY -- CMD` passes through the modules in this order: `cli` parses the arguments, `config` resolves them
//! with the environment and the config file, `store` opens the store, `holder` acquires the lease and renews it,
//! `child` runs the command, and `exit` maps the result to an exit code.
//!
//! The crate has no interface for other programs. A module is public only because `main.rs` or a test needs it.
//!
//! | module | what it does | what it may import |
//! |---|---|---|
//! | `os` | foundations: the operating system, with all `unsafe` code but the entry point | foundations |
//! | `events` | foundations: events, the loop that waits for them, and the deadline of several leases | foundations |
//! | `codes`, `secret`, `url_scheme`, `damaged_input` | foundations: codes of messages and findings, secrets, the schemes of stores, damaged input for tests | foundations |
//! | `model` | the rules of a lock, without any I/O | nothing |
//! | `job` | the rules of a job with `--schedule` or `--once-per`, without any I/O | `model` |
//! | `crontab` | parses the file of `dlock cron`, without any I/O | `job` |
//! | `store` | stores leases: in files, NFS, Redis, SQL databases, NATS, etcd, S3 and Kubernetes | `model`, foundations |
//! | `holder` | waits for a lease, renews it and releases it | `store`, `model`, foundations |
//! | `child` | runs the command and stops it with all its descendants | foundations |
//! | `exit` | defines the exit codes, and the errors that end dlock | foundations |
//! | `output` | prints messages, tables and live lines | `exit` |
//! | `cli` | defines and parses the arguments | `exit` |
//! | `config` | resolves arguments, variables and config files into settings | all above but `crontab` |
//! | `keeper` | holds a lease for the process of `dlock acquire --while` | all above but `job`, `crontab`, `output` and `cli` |
//! | `connect` | opens the configured store, and checks its id | `config`, `exit`, `holder`, `store`, `model` |
//! | `view` | selects keys, and shows them as tables, JSON, HTML and metrics | all above but `crontab`, `child`, `cli` and `keeper` |
//! | `run` | the steps of a run, and what other verbs share with it to acquire a lease | all above but `crontab` |
//! | `scheduler` | the loop of `dlock cron`, its child processes, and the checks of a crontab | all above but `keeper` |
//! | `command` | implements the subcommands, one file or folder for each | all above but `crontab` |

#![cfg_attr(
    not(all(
        feature = "etcd",
        feature = "mysql",
        feature = "nats",
        feature = "nfs",
        feature = "postgres",
        feature = "redis"
    )),
    allow(dead_code, unused_imports, reason = "a build with fewer stores needs only a part of what they share")
)]

#[cfg(not(target_os = "linux"))]
compile_error!("dlock needs Linux: open file description locks, subreapers and BOOTTIME timers");

// Replaces `#[test]`.
#[cfg(test)]
#[macro_use]
extern crate harness;

mod child;
#[doc(hidden)]
pub mod cli;
mod codes;
#[doc(hidden)]
pub mod command;
mod config;
mod connect;
mod crontab;
#[cfg(test)]
mod damaged_input;
#[doc(hidden)]
pub mod events;
#[doc(hidden)]
pub mod exit;
#[doc(hidden)]
pub mod holder;
mod job;
mod keeper;
#[doc(hidden)]
pub mod model;
#[doc(hidden)]
pub mod os;
mod output;
mod run;
mod scheduler;
mod secret;
#[doc(hidden)]
pub mod store;
mod url_scheme;
mod view;
