//! The end of a request that is skipped: its message, its exit code, and its trace in the store.

use std::time::Duration;

use crate::codes::{MessageCode, log_info};
use crate::config::RequestOptions;
use crate::exit::ExitStatus;
use crate::model::{Holder, Key, OwnerInfo, RefusedRun, SkipReason};
use crate::store::{Cx, Edit, Store};

/// How long a skipped run may take to leave a trace.
const TRACE_TIMEOUT: Duration = Duration::from_millis(500);

/// A request that ends without its key, although nothing has failed.
#[must_use]
pub(crate) struct Skip {
    /// The reason in the report and the log. Each trace has its own.
    pub(crate) reason: SkipReason,
    pub(crate) message: String,
    pub(crate) exit_code: u8,
    /// Whether the message is an error, which `-q` does not hide.
    pub(super) is_mistake: bool,
    code: MessageCode,
    traces: Vec<Trace>,
}

/// The note of a skipped run in the record of a key. It tells users why a job did not run.
pub(crate) struct Trace {
    key: Key,
    run: RefusedRun,
}

impl Skip {
    /// Returns a skip that leaves a trace at the key of `options`. `by` is the run or the user that has caused it.
    pub(crate) fn new(
        options: &RequestOptions,
        reason: SkipReason,
        by: Option<&OwnerInfo>,
        code: MessageCode,
        message: String,
    ) -> Self {
        let traces = vec![Trace::new(options, &reason, by)];
        Self { reason, message, exit_code: options.conflict, is_mistake: false, code, traces }
    }

    /// Returns the skip of a request whose key these holders still have.
    pub(crate) fn busy(options: &RequestOptions, holders: &[Holder], message: String) -> Self {
        let (reason, holder) = SkipReason::of_busy_key(holders);
        Self::new(options, reason, holder.map(|holder| &holder.info), MessageCode::Busy, message)
    }

    /// Repeats a trace at a further key at the `main` key of the run, where users and the alarm look for it.
    pub(crate) fn trace_at(&mut self, main: &RequestOptions) {
        let Some(further) = self.traces.first().filter(|trace| trace.key != main.key) else { return };
        let mut options = main.clone();
        options.requester.busy_key = Some(further.key.clone());
        let trace = Trace::new(&options, &self.reason, further.run.by.as_ref());
        self.traces.insert(0, trace);
    }

    pub(crate) fn without_trace(self) -> Self {
        Self { traces: Vec::new(), ..self }
    }

    /// Tells the user and the store. Returns the exit status.
    pub(crate) fn announce(&self, store: &dyn Store, cx: Cx) -> ExitStatus {
        self.log();
        self.traces.iter().for_each(|trace| trace.write(store, cx));
        ExitStatus::Code(self.exit_code)
    }

    /// Prints the message. A warning has the reason in the JSON log.
    pub(crate) fn log(&self) {
        if self.is_mistake {
            log::error!(code = self.code; "{}", self.message);
        } else {
            log::warn!(code = self.code, reason = self.reason.reported_name(); "{}", self.message);
        }
    }
}

impl Trace {
    pub(crate) fn new(options: &RequestOptions, reason: &SkipReason, by: Option<&OwnerInfo>) -> Self {
        let run = RefusedRun::new(reason.name(), &options.requester, by);
        Self { key: options.key.clone(), run }
    }

    /// Stores the trace if there is time. The run ends either way, so an error only matters for `-v`.
    pub(crate) fn write(&self, store: &dyn Store, cx: Cx) {
        if cx.deadline.is_some_and(|end| end.left().is_zero()) {
            return;
        }
        if let Err(error) = store.edit(cx.with_timeout(TRACE_TIMEOUT), &self.key, &Edit::NoteRefusal(self.run.clone()))
        {
            log_info!(NotNotified, "cannot record the skipped run of '{}': {error}", self.key);
        }
    }
}
