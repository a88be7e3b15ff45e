//! A time by which all requests of a thread to its store have to end.
//!
//! Most reads have no timeout of their own, and one step of a wait may make several of them.

use std::cell::Cell;
use std::time::Duration;

use super::clock::BootInstant;

thread_local! {
    static END: Cell<Option<BootInstant>> = const { Cell::new(None) };
}

/// Runs `work`, and lets its requests end by `end`. With `None` they only have their own timeouts.
pub(crate) fn apply<T>(end: Option<BootInstant>, work: impl FnOnce() -> T) -> T {
    let outer = END.replace(end);
    let result = work();
    END.set(outer);
    result
}

/// Returns the end that applies to this thread, so that the threads which it starts can have the same.
pub(crate) fn end() -> Option<BootInstant> {
    END.get()
}

/// Returns the part of `timeout` that a request may use if it begins now.
pub(crate) fn shorten(timeout: Duration) -> Duration {
    END.get().map_or(timeout, |end| timeout.min(end.left()))
}
