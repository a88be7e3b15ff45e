//! More time for one compare-and-swap among the short hedges of a request.
//!
//! A slow server executes a write also if its client has given up. The first write wins and defeats all later ones, so the
//! client has to wait for the answer to that one.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::clock::BootInstant;
use super::mutex::lock;

thread_local! {
    static SHARED: RefCell<Option<Overtime>> = const { RefCell::new(None) };
}

/// The time that one write after the other may take.
#[derive(Clone)]
pub(crate) struct Overtime {
    duration: Duration,
    taken_until: Arc<Mutex<Option<BootInstant>>>,
}

impl Overtime {
    pub(crate) fn new(duration: Duration) -> Self {
        Self { duration, taken_until: Arc::default() }
    }
}

/// Runs `work`, whose writes may take this `overtime`.
pub(crate) fn apply<T>(overtime: Option<Overtime>, work: impl FnOnce() -> T) -> T {
    let outer = SHARED.replace(overtime);
    let result = work();
    SHARED.set(outer);
    result
}

/// Returns how long this thread waits for a write that it sends now. That is `until`, unless it gets the overtime.
#[cfg_attr(not(feature = "remote"), expect(dead_code, reason = "only servers get hedges"))]
pub(crate) fn extend(until: BootInstant) -> BootInstant {
    let Some(Overtime { duration, taken_until }) = SHARED.with_borrow(Clone::clone) else { return until };
    let mut taken_until = lock(&taken_until);
    let now = BootInstant::now();
    if taken_until.is_some_and(|end| now < end) {
        return until;
    }
    until.max(*taken_until.insert(now.after(duration)))
}
