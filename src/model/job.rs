//! Changes what a record knows about its job: the schedule, the starts, the marks and the dismissals.

use super::fields::Unknown;
use super::{
    Clock, Dismissal, Dismissed, Event, JobNote, LevelState, MAX_AHEAD, MAX_INTERVENTIONS, Mark, MarkName, OwnerInfo,
    Record, Schedule, Timestamp,
};

/// The maximum number of marks in a record. Most are for warnings, and for the turns of failed hosts.
const MAX_MARKS: usize = 16;

impl Record {
    /// Applies a note, and returns whether it had an effect.
    pub fn note_job(&mut self, clock: &dyn Clock, note: &JobNote) -> bool {
        self.prune(clock, None);
        let has_effect = match note {
            JobNote::Start { level, starts } => {
                let holds = self.standing(*level) == LevelState::Holding { revoked: false };
                if holds {
                    self.starts = Some(Box::new(starts.clone()));
                }
                holds
            }
            JobNote::Mark(mark) => self.raise(mark),
            JobNote::Dismiss(dismissed) => self.dismiss(clock.now(), dismissed),
            JobNote::Success { release, ago } => {
                self.note_late_success(Event { at: clock.now().before(*ago), ..(**release).clone() })
            }
        };
        if has_effect {
            // A repeated start is written again, too: it only counts after a write that the store has confirmed.
            self.count_change();
        }
        self.offer(clock.now());
        has_effect
    }

    /// Stores the schedule of the key's job. Stores keep such a record until [`Record::forget`].
    pub fn set_schedule(&mut self, schedule: &Schedule) {
        if self.schedule.as_deref() != Some(schedule) {
            self.schedule = Some(Box::new(schedule.clone()));
            self.count_change();
        }
    }

    /// Raises a mark, and returns whether it was lower.
    pub(crate) fn raise(&mut self, mark: &Mark) -> bool {
        if self.has_reached(mark) {
            return false;
        }
        self.marks.retain(|other| other.name != mark.name);
        self.marks.push(mark.clone());
        self.marks.drain(..self.marks.len().saturating_sub(MAX_MARKS));
        true
    }

    /// Returns whether the mark of this name has at least this rank.
    pub(crate) fn has_reached(&self, mark: &Mark) -> bool {
        self.marks.iter().any(|other| other.name == mark.name && other.rank >= mark.rank)
    }

    /// Returns the rank of a mark, or `None` if the record lacks the mark.
    pub(crate) fn rank_of(&self, name: MarkName) -> Option<u64> {
        let name = name.to_string();
        self.marks.iter().find(|mark| mark.name == name).map(|mark| mark.rank)
    }

    /// Returns the dismissals with a further one, which gives up the times `until` a moment.
    pub(crate) fn further_dismissal(&self, until: Timestamp, now: Timestamp, by: &OwnerInfo) -> Dismissed {
        let known = self.dismissals().cloned();
        let (mut history, unknown) = known.map_or_default(|known| (known.history, known.unknown));
        history.push(Dismissal { at: now, fence: self.fence, by: by.without_process(), unknown: Unknown::new() });
        history.drain(..history.len().saturating_sub(MAX_INTERVENTIONS));
        Dismissed { until, history, forgotten: self.forgotten, unknown }
    }

    /// Stores dismissals. Returns `false` if the stored ones reach further, unless a wrong clock has dated those.
    pub(super) fn dismiss(&mut self, now: Timestamp, new: &Dismissed) -> bool {
        if let Some(stored) = &self.dismissed
            && stored.until > new.until
            && stored.until.since(now) <= MAX_AHEAD
        {
            return false;
        }
        self.dismissed = Some(Box::new(new.clone()));
        true
    }
}
