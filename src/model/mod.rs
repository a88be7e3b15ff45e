//! The rules of a lock: who may hold a key, who waits, and what happens when a lease ends.
//!
//! This module does no I/O. The caller passes the time as a [`Clock`], so every store that keeps a [`Record`] uses the
//! same rules. The tests compare stores that implement the rules themselves, such as Redis, with this module.

mod death;
mod decision;
mod dismissal;
mod event_log;
mod fields;
mod forget;
mod history;
mod host_report;
mod host_time;
mod id;
mod job_note;
mod key;
mod known_owners;
mod lazy;
mod legacy;
mod lock;
mod long_queue;
mod mark;
mod mode;
mod obstacle;
mod outcome;
mod owner;
mod participants;
mod pause;
mod periods;
mod queue;
mod record;
mod refusal;
mod refused_run;
mod replace;
mod request;
mod schedule;
mod skip_reason;
mod success;
mod tally;
mod terms;
#[cfg(test)]
mod tests;
mod timestamp;
mod turns;
mod unlock;

pub(crate) use self::death::next_span;
pub use self::decision::Decision;
pub(crate) use self::dismissal::{Dismissal, Dismissed};
pub(crate) use self::event_log::EventBatch;
pub use self::event_log::EventLog;
pub use self::forget::Forgotten;
pub use self::history::{CommandExit, Event, EventKind};
pub(crate) use self::host_report::HostReport;
pub(crate) use self::host_time::HostTime;
pub(crate) use self::id::hex;
pub use self::id::{Fence, InvalidLeaseId, LeaseId, LevelId};
pub use self::job_note::JobNote;
pub(crate) use self::job_note::{MissedTimes, Starts};
pub use self::key::{Key, KeyError};
pub use self::lazy::Lazy;
pub use self::lock::MAX_CLOCK_SKEW;
pub use self::long_queue::Rest;
pub(crate) use self::long_queue::WAITER_START;
pub(crate) use self::mark::{Mark, MarkName};
pub use self::mode::Mode;
pub(crate) use self::obstacle::{BuildState, Obstacle};
pub(crate) use self::outcome::RunResult;
pub(crate) use self::owner::KeeperProcesses;
pub use self::owner::OwnerInfo;
pub use self::participants::{Holder, Level, Waiter};
pub use self::pause::{Pause, matches};
pub(crate) use self::periods::{Period, Periods, Unit};
pub use self::queue::{OFFER, OFFERS, WAITER_TTL};
pub use self::record::{Counters, LAYOUT, MAX_EVENTS, MAX_INTERVENTIONS, Record, RecordError, Ticket};
pub use self::refused_run::RefusedRun;
pub use self::request::{
    AcquireRequest, AcquireResult, Clock, FenceCheck, Grant, LevelState, Proposal, Refusal, Released, Renewed, Role,
    Unlocked, WaitMode,
};
pub use self::schedule::Schedule;
pub(crate) use self::schedule::{EarlierSchedule, FirstTime, Limits, MAX_AHEAD, Neighbours, Occurrence};
pub(crate) use self::skip_reason::SkipReason;
pub(crate) use self::tally::{Counts, Failure, Tally};
pub(crate) use self::terms::Terms;
pub use self::timestamp::Timestamp;
