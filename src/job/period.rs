//! The rule of `--once-per DUR`: a run is skipped for that time after a success.

use std::time::Duration;

use super::change::Coverage;
use super::{Cause, Check, Decision, Replacement, Verdict, Writes, warnings};

/// Decides whether a run of the key has succeeded within `period`.
pub(super) fn decide(check: Check, period: Duration) -> Decision {
    let mut decision = Decision {
        verdict: Verdict::Due,
        occurrence: None,
        coverage: Coverage::default(),
        replacement: Replacement::All,
        writes: Writes::default(),
        warnings: Vec::new(),
        memory: check.memory,
    };
    let Some(success) = check.record.last_success() else { return decision };
    let now = check.clocks.store;
    let ago = now.since(success.at);
    // Clocks of whole seconds may disagree by one.
    let is_over = ago >= period + check.clocks.grain * 2;
    let is_of_wrong_clock = success.at.since(now) >= period;
    if !is_over && !is_of_wrong_clock {
        decision.verdict = Verdict::Skipped(Cause::DoneWithin { success, ago, left: period.saturating_sub(ago) });
        // Any command counts as this kind of job, so the command gets no warning.
        decision.warnings.extend(warnings::emptied_file(check, success));
    }
    decision
}
