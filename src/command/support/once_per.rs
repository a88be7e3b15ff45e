//! `--once-per`: leaves out a run if another one has succeeded recently.

use super::report::{Outcome, RunReport};
use super::{acquire, messages};
use crate::config::RunPlan;
use crate::exit::ExitStatus;
use crate::message_code::log_warn;
use crate::store::{Store, StoreError};

/// Returns the exit status if a run of the key has succeeded so recently that this one is left out.
pub(in crate::command) fn status_if_done(
    plan: &RunPlan,
    store: &dyn Store,
    report: &mut RunReport,
) -> Result<Option<ExitStatus>, StoreError> {
    let Some(period) = plan.once_per else { return Ok(None) };
    let key = &plan.terms.key;
    let record = store.inspect_head(key)?;
    let Some(success) = record.as_ref().and_then(|record| record.last_success()) else { return Ok(None) };
    let now = store.now();
    let ago = now.since(success.at);
    // Clocks of whole seconds may disagree by one. Another clock was wrong if the success lies far in the future.
    if ago >= period + store.clock_grain() * 2 || success.at.since(now) >= period {
        return Ok(None);
    }
    let (ago, left) = (messages::span(ago), messages::span(period.saturating_sub(ago)));
    let message = format!("'{key}' has succeeded {ago} ago, for {}; the next run is due in {left}", success.info);
    log_warn!(Done, "{message}");
    acquire::note_refusal(&plan.terms, store, "done", Some(&success.info));
    report.set_outcome(Outcome::Busy, message);
    Ok(Some(ExitStatus::Code(plan.terms.conflict)))
}
