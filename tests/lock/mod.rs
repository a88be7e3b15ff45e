//! The lock itself: exclusion, waiting, crashes, re-entry, and control by an operator.

mod acquire;
mod also;
mod contention;
mod crash;
mod guard;
mod pauses;
mod pool;
mod reentry;
mod submitted;
mod turns;
mod unlock;
mod wait;
pub(crate) mod waiting;
