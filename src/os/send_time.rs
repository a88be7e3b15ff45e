//! The time at which a thread has sent a request to its store.
//!
//! A request may first wait for a connection, for seconds on a busy SQL server. The ttl of a renewal begins only after that.

use std::cell::Cell;

use super::clock::BootInstant;

thread_local! {
    static FIRST: Cell<Option<BootInstant>> = const { Cell::new(None) };
}

/// Runs a `request`. Returns its result, and a time before which the store has not read its clock for it.
///
/// That is the time of the first [`note`], or the start of the request if it made none.
pub(crate) fn of<T>(request: impl FnOnce() -> T) -> (T, BootInstant) {
    let (began, outer) = (BootInstant::now(), FIRST.take());
    let result = request();
    (result, FIRST.replace(outer).unwrap_or(began))
}

/// Notes that this thread has a connection, and is about to read the clock from which its change counts.
#[cfg(any(feature = "mysql", feature = "postgres", all(test, feature = "remote")))]
pub(crate) fn note() {
    FIRST.set(FIRST.get().or_else(|| Some(BootInstant::now())));
}
