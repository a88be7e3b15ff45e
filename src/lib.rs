//! dlock holds a named lease while a command runs.
//!
//! `dlock run KEY -- CMD` passes through the modules in this order: [`cli`] parses the arguments, [`config`] resolves them
//! with the environment and the config file, [`store`] opens the store, [`holder`] acquires the lease and renews it,
//! [`child`] runs the command, and [`exit`] maps the result to an exit code.
//!
//! | module | what it does | what it may import |
//! |---|---|---|
//! | [`clock`], `damaged_input`, [`event`], [`event_loop`], [`joint_deadline`], [`message_code`], [`process`], [`secret`], [`signal`], `stable_ids`, [`stdio`], [`sys`], `timer`, `url_scheme`, [`user_file`] | foundations: time since boot, damaged input for tests, events and the loop that waits for them, the deadline of several leases, codes of messages, processes, signals, standard streams, all `unsafe` code but the entry point, timers, the schemes of stores, files that users name | foundations |
//! | [`model`] | the rules of a lock, without any I/O | nothing |
//! | [`store`] | stores leases: in files, Redis, SQL databases, NATS and etcd | `model`, foundations |
//! | [`holder`] | acquires, renews and releases a lease | `store`, `model`, foundations |
//! | [`child`] | runs the command and stops it with all its descendants | foundations |
//! | [`exit`] | defines the exit codes | foundations |
//! | [`output`] | prints messages, tables and live lines | foundations |
//! | [`cli`] | defines and parses the arguments | `exit` |
//! | [`config`] | resolves arguments, variables and config files into settings | all but `command` |
//! | [`command`] | implements the subcommands, one file for each | all |

#[cfg(not(target_os = "linux"))]
compile_error!("dlock needs Linux: open file description locks, subreapers and BOOTTIME timers");

// Replaces `#[test]`.
#[cfg(test)]
#[macro_use]
extern crate harness;

pub mod child;
pub mod cli;
pub mod clock;
pub mod command;
pub mod config;
#[cfg(test)]
mod damaged_input;
pub mod event;
pub mod event_loop;
pub mod exit;
pub mod holder;
pub mod joint_deadline;
pub mod message_code;
pub mod model;
pub mod output;
pub mod process;
pub mod secret;
pub mod signal;
mod stable_ids;
pub mod stdio;
pub mod store;
pub mod sys;
mod timer;
mod url_scheme;
pub mod user_file;
