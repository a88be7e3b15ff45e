//! What the runs of a scheduled job tell each other: how often its command has started, and what has happened once.
//!
//! Both are kept apart from the [`Schedule`](super::Schedule), which any run replaces as a whole.

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::record::Record;
use super::{Clock, Dismissed, Fence, LevelId, LevelState, Mark, Neighbours, Periods, Timestamp};

/// The starts of a job's command. Only the holder of the key changes them, before its command starts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Starts {
    /// The scheduled time of the last start.
    pub(crate) time: Timestamp,
    /// That time in its schedule; see [`Self::neighbours`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) between: Option<Neighbours>,
    /// The number of starts for that time.
    pub(crate) count: u32,
    /// The fence of the last start.
    pub(crate) fence: Fence,
    /// The `--max-run` of the last start, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) max_run_ms: Option<u64>,
    /// A checksum of the names of the programs in the last command, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) programs: Option<u16>,
    /// The number of scheduled times between the last success and [`Self::time`].
    pub(crate) passed_over: u64,
    /// The number of all scheduled times that runs have passed over.
    pub(crate) missed: u64,
    /// The same for each of the last hours and days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) missed_times: Option<MissedTimes>,
    /// Whether the job has been beyond its limits since its last success. A further start does not end that alarm.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_overdue: bool,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

/// The numbers of the scheduled times that runs have passed over. Version 0.4.0 keeps them, and adds none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct MissedTimes {
    /// The times from this one on are not counted yet.
    pub(crate) until: Timestamp,
    pub(crate) periods: Periods,
}

/// A change of what a record knows about its job.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobNote {
    /// Replaces the starts, if this level holds the key and was not asked to release it.
    Start { level: LevelId, starts: Starts },
    /// Raises a mark, also of a key that was never held. Of several runs with the same mark, only one has an effect.
    Mark(Mark),
    /// Replaces the dismissals, unless the stored ones reach further.
    Dismiss(Dismissed),
}

impl Record {
    /// Applies a note, and returns whether it had an effect.
    #[doc(hidden)]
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
        };
        if has_effect {
            // A repeated start is written again, too: it only counts after a write that the store has confirmed.
            self.count_change();
        }
        self.offer(clock.now());
        has_effect
    }
}
