//! Releases a level.

use std::sync::Arc;
use std::time::Duration;

use super::limits::RequestLimits;
use super::request::{Reply, Request};
use super::{REQUEST_TIMEOUT, retry_on};
use crate::clock::BootInstant;
use crate::model::{CommandExit, Key, LevelId, Released};
use crate::os::forced_exit;
use crate::store::{Store, StoreError};

/// Releases a level of a lease, which may have been acquired by another process.
///
/// # Errors
/// [`StoreError`] if that fails for `timeout`.
pub fn release(
    store: &dyn Store,
    key: &Key,
    level: LevelId,
    ending: Option<&CommandExit>,
    timeout: Duration,
) -> Result<Released, StoreError> {
    let mut earlier: Option<StoreError> = None;
    let answer = retry_on(store, timeout, || {
        store.release(key, level, ending.cloned(), timeout.min(REQUEST_TIMEOUT)).inspect_err(|error| {
            let maybe_done = error.maybe_done || earlier.as_ref().is_some_and(|earlier| earlier.maybe_done);
            earlier = Some(StoreError { maybe_done, ..error.clone() });
        })
    })?;
    conclude(answer, earlier, ending)
}

/// Releases a level by the rule for the requests of a holder.
pub(crate) fn release_until(
    store: &Arc<dyn Store>,
    key: &Key,
    level: LevelId,
    ending: Option<&CommandExit>,
    limits: RequestLimits,
) -> Result<Released, StoreError> {
    // After a signal, dlock has to write its report before it is forced to exit.
    let deadline = &|| BootInstant::now().after(forced_exit::time_left());
    let (key, exit) = (key.clone(), ending.cloned());
    let attempt = move |store: &dyn Store, within| store.release(&key, level, exit.clone(), within);
    let request = Request { store, limits, deadline, renews: None };
    let Reply { answer, earlier, is_late, .. } = request.send(attempt.clone())?;
    // A former master may have answered. A success can be repeated, so send it to the present one.
    if is_late && ending.is_some_and(CommandExit::must_be_recorded) {
        let repetition = Request { limits: limits.of_repetition(), ..request };
        if let Ok(again) = repetition.send(attempt) {
            return conclude(again.answer, Some(request.silence()), ending);
        }
    }
    conclude(answer, earlier, ending)
}

/// Returns what the `answer` of the store means after `earlier` attempts have had none.
fn conclude(
    answer: Released,
    earlier: Option<StoreError>,
    ending: Option<&CommandExit>,
) -> Result<Released, StoreError> {
    let must_be_recorded = ending.is_some_and(CommandExit::must_be_recorded);
    match (answer, earlier) {
        // An earlier attempt has released the level. The store itself would know that of a success.
        (Released::NotYours, Some(earlier)) if earlier.maybe_done && !must_be_recorded => Ok(Released::Freed),
        // The lease existed when the store became unreachable, and has ended since.
        (Released::NotYours, Some(outage)) if ending.is_some() => Err(outage),
        (answer, _) => Ok(answer),
    }
}
