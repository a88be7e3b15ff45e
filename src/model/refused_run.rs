//! What a record keeps of a run that did not get its key.

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::owner::OwnerInfo;
use super::{SkipReason, Timestamp};

/// A run that did not get a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RefusedRun {
    /// When it was refused.
    pub at: Timestamp,
    /// Why: `held`, `cooling`, `paused`, `waiters`, `done`, `attempts`, `dismissed`, `late`, `turn`, `clock`,
    /// `superseded` or `removed`.
    pub reason: String,
    /// The process and the user that asked for the key.
    pub info: OwnerInfo,
    /// The holder, the user who paused the key, or the run that has done the work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<OwnerInfo>,
    /// The number of refusals up to this one since the key was granted for the `grants`th time.
    pub(super) count: u64,
    /// The number of grants before this refusal.
    pub(super) grants: u64,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

impl RefusedRun {
    /// Describes a run for [`Record::note_refusal`](super::Record::note_refusal), which adds the time.
    #[must_use]
    pub fn new(reason: &str, info: &OwnerInfo, by: Option<&OwnerInfo>) -> Self {
        // The process matters only as long as it runs.
        let without_process = |info: &OwnerInfo| OwnerInfo { process: None, ..info.clone() };
        Self {
            at: Timestamp::default(),
            reason: reason.into(),
            info: without_process(info),
            by: by.map(without_process),
            count: 0,
            grants: 0,
            unknown: Unknown::new(),
        }
    }

    /// Returns why the run was skipped.
    pub(crate) fn skip_reason(&self) -> SkipReason {
        SkipReason::parse(&self.reason)
    }

    /// Returns whether the run did not get a key of `--also`, and this is the note at its own key.
    pub(crate) fn is_at_further_key(&self) -> bool {
        self.info.busy_key.is_some()
    }

    /// Returns whether the refusal kept the run from work that was due. The others are the routine of a schedule.
    pub(crate) fn is_setback(&self) -> bool {
        !matches!(
            self.skip_reason(),
            SkipReason::Done | SkipReason::Turn | SkipReason::Attempts | SkipReason::Dismissed | SkipReason::Late
        )
    }
}
