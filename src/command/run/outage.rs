//! Lets a run with `--cron` end quietly if the store is down while its job could not start anyway.

use super::job::host_time;
use super::{Plan, RunReport};
use crate::codes::MessageCode;
use crate::command::lease::reason::Reason;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::Line;
use crate::model::{Key, Timestamp};

/// What tells, without the store, whether a run is within the window of `--start-within`.
pub(super) struct Window {
    key: Key,
    line: Line,
    began: Timestamp,
    /// The exit code of a skipped run.
    code: u8,
}

impl Window {
    /// Returns `None` if the run is no job.
    pub(super) fn of(plan: &Plan) -> Option<Self> {
        let request = &plan.options.request;
        let line = plan.job.as_ref()?.line.clone();
        Some(Self { key: request.key.clone(), line, began: host_time(), code: request.conflict })
    }

    /// Turns an unreachable store into a skipped run, if the window has been closed during the whole run.
    pub(super) fn excuse(self, error: ExitError, report: &mut RunReport) -> Result<ExitStatus, ExitError> {
        if error.code != Code::Unreachable || !self.line.is_outside_window(self.began..host_time()) {
            return Err(error);
        }
        let message = format!(
            "'{}' is outside the window of '--start-within', so the run is skipped, and this is no error: {:#}",
            self.key, error.error
        );
        Reason::Late.log(MessageCode::Busy, &message);
        report.set_skipped(Reason::Late, message);
        Ok(ExitStatus::Code(self.code))
    }
}
