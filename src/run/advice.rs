//! Tells a user who starts a job by hand why it does not run or does not count, and what to do.

use std::io::{self, IsTerminal};

use super::report::RunReport;
use crate::codes::{MessageCode, log_warn};
use crate::config::settings::Settings;
use crate::model::{Key, SkipReason};
use crate::output::{self, Level};
use crate::view::job_state::CATCH_UP;

/// The options that ask for an explanation.
#[derive(Clone, Copy)]
pub(crate) struct Manner {
    pub(crate) is_cron: bool,
    pub(crate) is_catch_up: bool,
}

/// Says why the run was skipped if `-q` has hidden that from a user who needs it.
///
/// A terminal also learns what to do, if the run has reached its store.
pub(crate) fn explain_skip(manner: Manner, report: &RunReport, has_store: bool) {
    let Some((reason, message)) = report.skip() else { return };
    let advises = (manner.is_cron || manner.is_catch_up || report.is_overdue) && io::stderr().is_terminal();
    if (advises || manner.is_catch_up) && !log::log_enabled!(Level::Warn) {
        let code = if reason == Some(&SkipReason::Done) { MessageCode::Done } else { MessageCode::Busy };
        output::print_line(Level::Warn, code.text(), reason.map(SkipReason::reported_name), message);
    }
    // In the zone of a shell, the line of an overdue job may be for an earlier time.
    let may_catch_up = report.is_overdue && !manner.is_catch_up;
    if advises
        && has_store
        && let Some(remedy) = reason.and_then(|reason| remedy(reason, may_catch_up))
    {
        output::print_always(Level::Warn, MessageCode::Advice, remedy);
    }
}

/// Returns what to do, or `None` if the message about the skipped run says that.
const fn remedy(reason: &SkipReason, may_catch_up: bool) -> Option<&'static str> {
    Some(match reason {
        SkipReason::Done if !may_catch_up => {
            "to repeat the command, leave out the options that 'dlock run --help' lists under 'Schedule'"
        }
        SkipReason::Done | SkipReason::Dismissed | SkipReason::Late | SkipReason::Turn => {
            "to run the job now, add '--catch-up' to this line"
        }
        SkipReason::Held | SkipReason::Cooling | SkipReason::Waiters | SkipReason::Timeout => {
            "to wait for the key, use '-w DUR'; 'dlock status' shows its holders"
        }
        SkipReason::Paused => "to run the job now, use 'dlock resume', or add '--ignore-pause' to this line",
        SkipReason::Attempts
        | SkipReason::Clock
        | SkipReason::Superseded
        | SkipReason::Removed
        | SkipReason::Other(_) => return None,
    })
}

pub(super) fn warn_of_plain_run(key: &Key) {
    log_warn!(
        Advice,
        "'{key}' is overdue, and this run does not count for its schedule; to make up for it, {CATCH_UP}"
    );
}

/// Warns, even with `-q`, of a run with `--catch-up` for a job that no crontab has stored. The shell may have another store.
pub(super) fn warn_of_unknown_job(key: &Key, settings: &Settings) {
    let message = format!(
        "{} does not know the job '{key}' from a crontab; if that names another store, this run neither counts there nor \
         keeps other runs out, so use that store",
        settings.store.value.identity()
    );
    output::print_always(Level::Warn, MessageCode::UnknownJob, &message);
}
