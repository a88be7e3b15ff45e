//! How long a loop at which a job has failed waits before a start, so that another host gets the job. That host may be gone.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Check, Clocks, Finding};
use crate::model::{Fence, HostTime, RefusedRun, Timestamp};

/// The usual wait.
const LONGEST: Duration = Duration::from_secs(5);

/// The waits if another host has failed since. That host waits, too, and must come last.
///
/// They differ by more than the random delay of a start.
const AFTER_PASSED_TURN: Duration = Duration::from_secs(3);
const SHORTEST: Duration = Duration::from_secs(2);

/// The wait before one start.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct HeadStart {
    /// The scheduled time of that start, and the attempt that it follows.
    time: Timestamp,
    attempt: Option<Fence>,
    /// The end of the wait. The store's clock decides, so that a step of the host's clock does not change the order of the hosts.
    end: Timestamp,
    pub(super) until: HostTime,
}

impl HeadStart {
    /// Begins the wait for the start that a `finding` allows.
    pub(super) fn begin(check: Check, finding: Finding, passes_turn: bool) -> Self {
        let wait = match (has_other_failed(check), passes_turn) {
            (false, _) => LONGEST,
            (true, true) => AFTER_PASSED_TURN,
            (true, false) => SHORTEST,
        };
        let Clocks { host, store, .. } = check.clocks;
        Self {
            time: finding.occurrence.time,
            attempt: finding.attempt,
            end: store.after(wait),
            until: host.after(wait),
        }
    }

    /// Returns whether no attempt has followed this wait, and no other host asks for the job. `time` is the latest one.
    ///
    /// Another job may have taken a key meanwhile, or the window was too short. After a further wait, that would happen again.
    pub(super) fn was_in_vain(self, check: Check, time: Timestamp) -> bool {
        // The clock was set back.
        if time < self.time {
            return false;
        }
        if let Some(starts) = check.job().starts()
            && starts.time >= self.time
            && Some(starts.fence) != self.attempt
        {
            return false;
        }
        // A host that has failed, too, has lost the last time by its own wait. This host then has to go first.
        let since = if has_other_failed(check) { time } else { self.time };
        let is_of_other_host = |run: &RefusedRun| run.info.is_scheduled && run.info.host != check.line.info.host;
        !check.record.refused_runs().iter().any(|run| run.at >= since && is_of_other_host(run))
    }

    /// Returns the wait as it stands now, or `None` if the start of this `finding` needs a new wait.
    pub(super) fn continued(self, finding: Finding, clocks: Clocks) -> Option<Self> {
        if self.time != finding.occurrence.time || self.attempt != finding.attempt {
            return None;
        }
        let left = self.end.since(clocks.store).saturating_sub(clocks.grain);
        // A longer rest means that the store's clock was set back.
        if !left.is_zero() && left <= LONGEST {
            return Some(Self { until: clocks.host.after(left), ..self });
        }
        // If the job was kept out, all hosts ask anew in the next minute.
        (clocks.host < self.until.next_minute()).then(|| Self { until: self.until.min(clocks.host), ..self })
    }
}

/// Returns whether the last attempt has failed on another host.
fn has_other_failed(check: Check) -> bool {
    check.job().last_failure().is_some_and(|end| end.info.host != check.line.info.host)
}
