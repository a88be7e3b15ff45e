//! The codes of the messages of version 0.4.0. `--log-format json` prints them, so that alerts need not match words.

use log::kv::{ToValue, Value};

use crate::codes::{self, released_ids};
use crate::exit::Code;

released_ids! {
    /// The code of a kind of message. man/reference/messages.md explains them all, and those of later versions.
    MessageCode of codes::MessageCode:
    Usage Unreachable Bug SystemError CannotCreate Busy Lost Refused Config MaxRun CannotExecute NotFound Waiting Done
    Superseded Removed Acquired Released NotReleased Revoked Killed GuardianKilled NotStopped RenewalFailed Retry
    TtlRaised ReentryRefused FenceChanged StaleFence ClockOff ReportNotWritten NothingToShow Question Holder WasFree
    OtherLease Unlocked Paused Resumed NotPaused ScriptGoesOn StillHeld Ready KeysHeld UnknownFinding NotAcceptable
    UnknownVariable AmbiguousDuration NoteCut OddDirectory OddKey UnreadableConfig HiddenStore ReadableSecret
    UselessSetting PassfileIgnored NotEncrypted CertificateNotChecked DamagedRecord UnreadableRecord ForeignEntry
    NotNotified NodeClosed OtherSchedule Forgotten
}

impl ToValue for MessageCode {
    fn to_value(&self) -> Value<'_> {
        Value::from(self.text())
    }
}

impl From<Code> for MessageCode {
    fn from(code: Code) -> Self {
        // Each exit code has a released message code.
        Self::of(code.into()).unwrap_or(Self::Bug)
    }
}
