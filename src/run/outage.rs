//! Lets a run with `--cron` end quietly if the store is down while its job could not start anyway.

use super::lease::stop::{Skip, Stop};
use super::plan::Plan;
use crate::codes::MessageCode;
use crate::config::RequestOptions;
use crate::exit::{Code, ExitError};
use crate::holder::host_time;
use crate::job::Line;
use crate::model::{HostTime, SkipReason};

/// What tells, without the store, whether a run is within the window of `--start-within`.
pub(crate) struct Window {
    request: RequestOptions,
    line: Line,
    began: HostTime,
}

impl Window {
    /// Returns `None` if the run is no job.
    pub(crate) fn of(plan: &Plan) -> Option<Self> {
        let line = plan.job.as_ref()?.line.clone();
        Some(Self { request: plan.options.request.clone(), line, began: host_time() })
    }

    /// Turns an unreachable store into a skipped run, if the window has been closed during the whole run.
    pub(crate) fn excuse(self, error: ExitError) -> Stop {
        if error.code != Code::Unreachable || !self.line.is_outside_window(self.began..host_time()) {
            return error.into();
        }
        let message = format!(
            "'{}' is outside the window of '--start-within', so the run is skipped, and this is no error: {:#}",
            self.request.key, error.error
        );
        // The store cannot take a trace.
        let skip = Skip::new(&self.request, SkipReason::Late, None, MessageCode::Busy, message).without_trace();
        skip.log();
        skip.into()
    }
}
