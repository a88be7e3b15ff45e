//! The loops that the stores on servers share. The engine owns the loops, and a backend makes single calls.
//!
//! | trait | what a backend provides |
//! |---|---|
//! | [`Backend`] | its errors, its keys, its clock and its diagnosis |
//! | [`Server`] | a connection, a read of a record, and a write on the condition that the record is unchanged |
//! | [`Transactions`] | optional: row locks in place of that condition, and what to do after an error |
//! | [`Waits`] | optional: notifications in place of polling |
//! | [`Overflow`] | optional: a place for the waiters of a long queue outside of the record |
//!
//! A type with these traits is a [`Store`](super::Store). `simulation/memory.rs` is the shortest example. etcd keeps
//! liveness in leases of the server, so it only implements [`Backend`], around the same loops.

mod backend;
pub(super) mod backoff;
mod call;
mod client;
mod clock;
mod deletion;
pub(super) mod entries;
pub(super) mod notify;
mod operations;
pub(super) mod overflow;
mod plan;
mod polling;
pub(super) mod precedence;
mod rationing;
mod server;
#[cfg(test)]
mod simulation;
mod snapshot;
mod transact;
mod wait;
mod wait_plan;
mod watch;

pub use self::backend::Transact;
pub(super) use self::backend::{Backend, Failure};
pub(super) use self::backoff::{Backoff, Delay};
pub(super) use self::call::Call;
pub(super) use self::call::{POLL, POLL_AT_HEAD, Wait, Woken};
pub(super) use self::client::Client;
pub(super) use self::entries::{Entry, QueueLimits, Refill};
pub(super) use self::operations::{delete_record, read_records, use_engine};
pub(super) use self::overflow::{Overflow, Place};
pub(super) use self::plan::Write;
pub(super) use self::polling::Polling;
pub(super) use self::server::{Read, Server, Swapped};
pub(super) use self::snapshot::RecentWrites;
pub(super) use self::snapshot::{Liveness, Snapshot, parse_liveness};
pub(super) use self::transact::{Admission, Begun, Transacted, Transactions, change, repeat};
pub(super) use self::wait::{Headroom, make_way};
pub(super) use self::wait::{Sleep, Sleeper, Waits, sleep_until_due, wait};
pub(super) use self::wait_plan::{WaitPlan, Yields};
pub(super) use self::watch::{ListVersions, PollingObserver, changed_names};
