//! What a record keeps of `dlock dismiss`. It is apart from the schedule, which any run replaces as a whole.

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::{Fence, Forgotten, MAX_AHEAD, MAX_INTERVENTIONS, OwnerInfo, Record, Timestamp};

/// The times of a job that users have given up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Dismissed {
    /// The scheduled times up to this moment need no success.
    pub(crate) until: Timestamp,
    /// The last dismissals, oldest first.
    pub(crate) history: Vec<Dismissal>,
    /// A copy of the record's field; see [`Record::dismissals`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) forgotten: Option<Forgotten>,
    #[serde(flatten)]
    unknown: Unknown,
}

/// One use of `dlock dismiss`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Dismissal {
    pub(crate) at: Timestamp,
    /// The fence of the key. It tells which runs have begun later, also by a coarse clock.
    pub(crate) fence: Fence,
    /// The user, with the note.
    pub(crate) by: OwnerInfo,
    #[serde(flatten)]
    unknown: Unknown,
}

impl Record {
    /// Returns the dismissals with a further one, which gives up the times `until` a moment.
    pub(crate) fn further_dismissal(&self, until: Timestamp, now: Timestamp, by: &OwnerInfo) -> Dismissed {
        let known = self.dismissals().cloned();
        let (mut history, unknown) = known.map_or_default(|known| (known.history, known.unknown));
        history.push(Dismissal {
            at: now,
            fence: self.fence,
            by: OwnerInfo { process: None, ..by.clone() },
            unknown: Unknown::new(),
        });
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
