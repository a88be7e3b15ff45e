//! The rules of a lock: who may hold a key, who waits, and what happens when a lease ends.
//!
//! This module does no I/O. The caller passes the time as a [`Clock`], so every store that keeps a [`Record`] uses the
//! same rules. The tests compare stores that implement the rules themselves, such as Redis, with this module.
//!
//! `record.rs` defines the [`Record`]. Its operations are in `lock.rs`, `reentry.rs`, `queue.rs`, `terms.rs`, `pause.rs`,
//! `job.rs` and `past.rs`. The types of its fields do not import it.

mod clock;
mod event_log;
mod fields;
mod history;
mod id;
mod job;
mod job_note;
mod key;
mod legacy;
mod lock;
mod long_queue;
mod merge;
mod mode;
mod owner;
mod participants;
mod past;
mod pause;
mod queue;
mod record;
mod reentry;
mod refused_run;
mod request;
mod schedule;
mod side_lease;
mod tally;
mod terms;
#[cfg(test)]
mod tests;

pub(crate) use self::clock::HostTime;
pub use self::clock::{Clock, Role, Ticket, Timestamp};
pub(crate) use self::event_log::EventBatch;
pub use self::event_log::EventLog;
pub use self::fields::Lazy;
pub(crate) use self::history::RunResult;
pub use self::history::{CommandExit, Event, EventKind, Forgotten, MAX_EVENTS, MAX_INTERVENTIONS};
pub(crate) use self::id::hex;
pub use self::id::{Fence, InvalidLeaseId, LeaseId, LevelId};
pub use self::job_note::JobNote;
pub(crate) use self::job_note::{Dismissal, Dismissed, Mark, MarkName, MissedTimes, Starts};
pub use self::key::{Key, KeyError};
pub use self::lock::MAX_CLOCK_SKEW;
pub(crate) use self::lock::next_span;
pub use self::long_queue::Rest;
pub(crate) use self::long_queue::WAITER_START;
pub use self::mode::Mode;
pub use self::owner::OwnerInfo;
pub(crate) use self::owner::{HostReport, KeeperProcesses, RunsOn, Terms};
pub use self::participants::{Holder, Level, Waiter};
pub use self::pause::{Pause, matches};
pub use self::queue::{OFFER, OFFERS, WAITER_TTL};
pub use self::record::{Counters, LAYOUT, Record, RecordError};
pub use self::refused_run::RefusedRun;
pub(crate) use self::refused_run::SkipReason;
pub use self::request::{
    AcquireRequest, BuildState, Decision, FenceCheck, Grant, LevelState, Obstacle, Proposal, Refusal, Released,
    Renewed, Unlocked, WaitMode,
};
pub use self::schedule::Schedule;
pub(crate) use self::schedule::{
    CrontabTerms, EarlierSchedule, FirstTime, HostDirectory, Limits, MAX_AHEAD, Neighbours, Occurrence,
};
pub(crate) use self::tally::{Counts, Failure, Period, Periods, Tally, Unit};
