//! Repeats a request after a passing error.

use std::time::Duration;

use crate::codes::log_info;
use crate::os::clock::{self, BootInstant, jitter};
use crate::store::{ErrorKind, StoreError};

/// The timeout of a single request.
///
/// It is shorter than the usual total time, so that a lost reply leaves time for another try.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The most time that one request for a key gets, from its read to its write.
pub(crate) const LONGEST_TRY: Duration = REQUEST_TIMEOUT.saturating_mul(2);

/// The maximum delay before a request to a store that has failed. The minimum is half of it.
pub(crate) const MAX_BACKOFF: Duration = Duration::from_millis(400);

/// Returns a time between half of `max` and all of it. It is random, so that many clients do not retry at once.
pub(crate) fn backoff_time(max: Duration) -> Duration {
    max / 2 + jitter(max / 2)
}

/// Repeats `operation` until the store has failed for `timeout`. Returns the last error then.
///
/// `retry_after` returns how long the server wants no request. If that is too long, there is one more try at the end.
/// Lost races and a grace do not count, because the store answers then.
pub(crate) fn retry<T>(
    timeout: Duration,
    retry_after: impl Fn() -> Duration,
    mut operation: impl FnMut() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let mut until = None;
    loop {
        let started = BootInstant::now();
        let error = match operation() {
            Err(error) if error.is_temporary() => error,
            result => return result,
        };
        if error.kind == ErrorKind::Contended {
            until = None;
            clock::sleep(retry_after().min(timeout));
            continue;
        }
        if error.kind == ErrorKind::Recovering {
            until = None;
            clock::sleep(backoff_time(MAX_BACKOFF));
            continue;
        }
        // Of an operation with many requests, only the last one has failed.
        let failed_since = started.max(BootInstant::now().before(timeout.min(REQUEST_TIMEOUT)));
        let is_first = until.is_none();
        let left = until.get_or_insert(failed_since.after(timeout)).left();
        if left.is_zero() {
            return Err(error);
        }
        if is_first {
            log_info!(Retry, "{error}; trying again");
        }
        clock::sleep(backoff_time(MAX_BACKOFF.min(left)).max(retry_after().min(left)));
    }
}
