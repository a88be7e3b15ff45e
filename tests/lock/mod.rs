//! The lock itself: exclusion, waiting, crashes, re-entry, and control by an operator.

mod acquire;
mod also;
mod contention;
mod crash;
mod guard;
#[cfg(all(feature = "etcd", feature = "kubernetes", feature = "redis", feature = "s3"))]
mod late_release;
mod pauses;
mod pool;
mod reentry;
mod submitted;
mod turns;
mod unlock;
mod wait;
pub(crate) mod waiting;
