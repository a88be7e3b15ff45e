//! Finds out what has become of the run or the script whose variables this process has.
//!
//! `sbatch` passes the variables of a run on to a job that starts later.

use super::prepare::Preparation;
use super::stop::Stop;
use crate::config::EnclosingLeases;
use crate::exit::Code;
use crate::model::{CommandExit, Event, EventKind, Key, LeaseId, Record};
use crate::store::{Cx, Query, Store, StoreError};

/// The state of the lease of an enclosing run or of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The lease still holds the key, or the store has not answered in time.
    Held,
    /// The command has ended by itself, and the lease was released.
    Finished,
    /// The lease was lost or unlocked, the command was stopped, or the record does not tell.
    Lost,
}

impl Fate {
    /// Reads the state of `lease` from the record of `key`.
    pub(crate) fn read(store: &dyn Store, cx: Cx, key: &Key, lease: LeaseId) -> Result<Self, StoreError> {
        Ok(store.read_one(cx, Query::Record(key))?.map_or(Self::Lost, |record| Self::of(&record, lease)))
    }

    /// Finds the state of `lease` before a wait.
    pub(crate) fn look(
        enclosing: &EnclosingLeases,
        key: &Key,
        lease: LeaseId,
        preparation: &mut Preparation,
    ) -> Result<Self, Stop> {
        // Most nested runs are on the host of the outer run, and need no request.
        if enclosing.has_live_holder(lease) {
            return Ok(Self::Held);
        }
        let key = key.clone();
        let fate = preparation.read(move |store, cx| Self::read(store, cx, &key, lease))?;
        Ok(fate.unwrap_or(Self::Held))
    }

    /// Returns the state of a `lease` of `dlock acquire`. A lease that the record does not know counts as finished.
    pub(crate) fn of_script(record: &Record, lease: LeaseId) -> Self {
        if let Some(holder) = record.hold(lease).filter(|holder| !holder.is_cooling()) {
            return match (holder.revoked, holder.has_first_level(), holder.was_released()) {
                (false, true, _) => Self::Held,
                (false, false, true) => Self::Finished,
                _ => Self::Lost,
            };
        }
        // A release by the script has no exit code. That of a run inside means that the lease had expired before.
        let is_loss = |event: &Event| match &event.ending {
            Some(ending) => ending.exit.is_some() || ending.signal.is_some(),
            None => event.kind == EventKind::Expired,
        };
        let short = lease.short();
        let has_expired = record.events.iter().any(|event| event.lease == short && is_loss(event));
        if has_expired || record.unlocked_by(lease).is_some() { Self::Lost } else { Self::Finished }
    }

    /// Returns the state of the `lease` of an enclosing run.
    pub(crate) fn of(record: &Record, lease: LeaseId) -> Self {
        if record.hold(lease).is_some_and(|holder| !holder.is_cooling() && !holder.revoked) {
            Self::Held
        } else if record.exit_at_release(lease).is_some_and(is_own_exit) {
            Self::Finished
        } else {
            Self::Lost
        }
    }
}

/// Returns whether a command has exited without a signal or a stop.
///
/// After a stop, the record has the exit code of dlock. A command that exits with such a code itself looks the same.
fn is_own_exit(ending: &CommandExit) -> bool {
    let stop_codes = [Code::Os, Code::Lost, Code::MaxRun].map(|code| i32::from(code.number()));
    !ending.stopped && ending.exit.is_some_and(|code| !stop_codes.contains(&code))
}
