//! Which run is the job of a key, and when it has last succeeded.
//!
//! The job is the outermost run of an exclusive lease. Its result counts from its own end, whenever nested runs end.

use super::history::{CommandExit, Event, EventKind};
use super::record::Record;
use super::{LeaseId, LevelId, Mode, SkipReason, Timestamp};

impl Record {
    /// Returns whether a run that the record still knows has depended on an earlier success, as with `--once-per`.
    pub(crate) fn has_used_once_per(&self) -> bool {
        let kept = [self.attempt.as_deref(), self.success.as_deref()].into_iter().flatten();
        let mut endings = self.events.iter().chain(kept).filter_map(|event| event.ending.as_ref());
        // The success that a run is skipped for may be that of a run without the option.
        endings.any(|ending| ending.once_per) || self.refused.iter().any(|run| run.skip_reason() == SkipReason::Done)
    }

    /// Returns how the command of a released lease has ended.
    ///
    /// Returns `None` if the lease has expired or was unlocked, or if the record no longer has its release.
    pub(crate) fn exit_at_release(&self, lease: LeaseId) -> Option<&CommandExit> {
        if self.unlocked_by(lease).is_some() {
            return None;
        }
        let short = lease.short();
        let is_end =
            |event: &&Event| event.lease == short && matches!(event.kind, EventKind::Released | EventKind::Expired);
        let kept = [self.attempt.as_deref(), self.success.as_deref()].into_iter().flatten();
        self.events.iter().chain(kept).find(is_end)?.ending.as_ref()
    }

    /// Replaces the success that is kept besides the events.
    pub(crate) fn keep_success(&mut self, success: Option<Event>) {
        self.success = success.map(Box::new);
    }

    /// Notes how a level of the holder at `index` has ended. Returns the event for the end of its lease.
    pub(super) fn note_ending(
        &mut self,
        now: Timestamp,
        index: usize,
        level: LevelId,
        ending: Option<CommandExit>,
    ) -> Event {
        let holder = &mut self.holders[index];
        let is_outermost = level == holder.lease;
        let (has_succeeded, is_known) = (ending.as_ref().is_some_and(CommandExit::is_success), holder.ending.is_some());
        let ending = holder.ending.clone().or(ending);
        if is_outermost && !holder.levels.is_empty() {
            holder.ending.clone_from(&ending);
        }
        let mut event = holder.event(EventKind::Released, now, now.since(holder.granted_at), ending);
        let is_job = holder.mode == Mode::Exclusive && (is_outermost || is_known);
        event.secondary = !is_job && event.ending.as_ref().is_some_and(CommandExit::is_success);
        if has_succeeded && is_outermost && is_job {
            self.success = Some(Box::new(event.clone()));
            if event.occurrence().is_some() {
                self.scheduled_success = Some(Box::new(event.clone()));
            }
        } else if event.secondary && holder.levels.is_empty() {
            self.secondary_success = Some(now);
        }
        event
    }

    /// Returns whether a release repeats one that has recorded a success for `--once-per`.
    pub(super) fn has_recorded(&self, level: LevelId, ending: Option<&CommandExit>) -> bool {
        ending.is_some_and(CommandExit::must_be_recorded)
            && self.success.as_ref().is_some_and(|success| success.lease == level.short())
    }
}
