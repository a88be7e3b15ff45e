//! Releases a level, and decides from all answers whether that has succeeded.

use std::sync::Arc;

use super::limits::RequestLimits;
use super::request::{RepeatedRequest, Reply};
use crate::model::{CommandExit, Key, LevelId, Released};
use crate::os::clock::BootInstant;
use crate::os::forced_exit;
use crate::store::{Cx, ErrorKind, Store, StoreError};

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
    let (own_key, exit) = (key.clone(), ending.cloned());
    let try_once = move |store: &dyn Store, cx: Cx| store.release(cx, &own_key, level, exit.as_ref());
    let request = RepeatedRequest { store, limits, deadline, renews: None };
    let Reply { answer, earlier, is_late, .. } = request.send(try_once.clone())?;
    let mut answers = Answers { last: answer, earlier };
    // A former master may have answered. A success can be repeated, so send it to the present one.
    if is_late && ending.is_some_and(CommandExit::must_be_recorded) {
        let repetition = RepeatedRequest { limits: limits.of_repetition(), ..request };
        if let Ok(again) = repetition.send(try_once) {
            answers.add_repetition(again.answer, &**store);
        }
    }
    answers.conclude(ending)
}

/// What the tries of a release have found out.
struct Answers {
    last: Released,
    /// Why the earlier tries do not count. It tells whether one of them may have released the level.
    earlier: Option<StoreError>,
}

impl Answers {
    /// Adds the answer to a release that was repeated after a late answer.
    fn add_repetition(&mut self, again: Released, store: &dyn Store) {
        // The lease has other levels, so its end is yet to be recorded.
        if self.last == Released::Left {
            return;
        }
        let why = format!("{}: it did not answer in time, and no longer has this lease", store.describe());
        *self = Self { last: again, earlier: Some(StoreError::new(ErrorKind::Unreachable, why)) };
    }

    /// Returns the result of the release. A store recognises a repeated success, so only its answer shows that one is recorded.
    fn conclude(self, ending: Option<&CommandExit>) -> Result<Released, StoreError> {
        let (Released::NotYours, Some(outage)) = (self.last, self.earlier) else { return Ok(self.last) };
        // An earlier try may have released the level.
        if outage.maybe_done && !ending.is_some_and(CommandExit::must_be_recorded) {
            return Ok(Released::Freed);
        }
        // The lease existed when the store became unreachable, and has ended since.
        if ending.is_some() { Err(outage) } else { Ok(Released::NotYours) }
    }
}
