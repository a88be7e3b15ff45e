//! Repeats requests to a store, and says in an error when dlock has given up.

use std::time::Duration;

use crate::os::clock;
use crate::store::retry::MAX_BACKOFF;
use crate::store::{self, Store, StoreError};

/// Repeats `operation` while the store is unreachable, for at most `timeout`. Obeys `store` if it asks for a delay.
///
/// Lost races against other clients do not count, because the store answers then.
pub(crate) fn retry_on<T>(
    store: &dyn Store,
    timeout: Duration,
    operation: impl FnMut() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    store::retry::retry(timeout, || store.connections().retry_after(), operation)
        .map_err(|error| gave_up_on(error, timeout))
}

/// Notes in a temporary `error` that dlock gave up after `timeout`.
pub(crate) fn gave_up_on(error: StoreError, timeout: Duration) -> StoreError {
    if error.is_temporary() { timed_out(&error, timeout) } else { error }
}

/// Returns `error` with a note that dlock gave up after `timeout`.
pub(crate) fn timed_out(error: &StoreError, timeout: Duration) -> StoreError {
    let message = format!("{error}; gave up after {}", humantime::format_duration(timeout));
    StoreError { message, ..error.clone() }
}

/// Sleeps between half of `max` and all of it. The time is random, so that many clients do not retry at once.
pub(crate) fn backoff(max: Duration) {
    clock::sleep(store::retry::backoff_time(max));
}

/// Returns the maximum delay after a store has refused this many requests in a row. It doubles each time.
///
/// Each try costs the server work, and servers block hosts and users that try too often.
pub(super) fn backoff_after_refusals(refusals: u32) -> Duration {
    MAX_BACKOFF.saturating_mul(2_u32.saturating_pow(refusals.saturating_sub(1)))
}
