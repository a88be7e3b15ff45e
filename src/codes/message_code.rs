//! The codes of all messages on stderr. `--log-format json` prints them, so that alerts need not match words.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use log::kv::{ToValue, Value};

use super::stable_ids::stable_ids;

stable_ids! {
    /// The code of a kind of message. man/reference/messages.md explains them all.
    MessageCode
    // Why dlock failed, one for each exit code.
    Usage "usage"
    Unreachable "unreachable"
    Bug "bug"
    SystemError "system-error"
    CannotCreate "cannot-create"
    Busy "busy"
    Lost "lost"
    Refused "refused"
    Config "config"
    MaxRun "max-run"
    CannotExecute "cannot-execute"
    NotFound "not-found"
    // A run.
    Waiting "waiting"
    Background "background"
    Done "done"
    Superseded "superseded"
    Removed "removed"
    Acquired "acquired"
    Released "released"
    NotReleased "not-released"
    Revoked "revoked"
    Killed "killed"
    GuardianKilled "guardian-killed"
    KillAfter "kill-after"
    NotStopped "not-stopped"
    RenewalFailed "renewal-failed"
    Retry "retry"
    TtlRaised "ttl-raised"
    ReentryRefused "reentry-refused"
    FenceChanged "fence-changed"
    StaleFence "stale-fence"
    ClockOff "clock-off"
    ReportNotWritten "report-not-written"
    // Other subcommands.
    NothingToShow "nothing-to-show"
    Question "question"
    Holder "holder"
    WasFree "was-free"
    OtherLease "other-lease"
    Unlocked "unlocked"
    Paused "paused"
    Resumed "resumed"
    NotPaused "not-paused"
    ScriptGoesOn "script-goes-on"
    StillHeld "still-held"
    Ready "ready"
    KeysHeld "keys-held"
    UnknownFinding "unknown-finding"
    NotAcceptable "not-acceptable"
    // The configuration.
    UnknownVariable "unknown-variable"
    AmbiguousDuration "ambiguous-duration"
    NoteCut "note-cut"
    OddDirectory "odd-directory"
    SharedFileSystem "shared-file-system"
    OddKey "odd-key"
    OddUrl "odd-url"
    OddCommand "odd-command"
    OddZone "odd-zone"
    UnreadableConfig "unreadable-config"
    ReadableSecret "readable-secret"
    UselessSetting "useless-setting"
    PassfileIgnored "passfile-ignored"
    // The store.
    NotEncrypted "not-encrypted"
    CertificateNotChecked "certificate-not-checked"
    DamagedRecord "damaged-record"
    UnreadableRecord "unreadable-record"
    ForeignEntry "foreign-entry"
    NotNotified "not-notified"
    NodeClosed "node-closed"
    // Schedules.
    OtherSchedule "other-schedule"
    Forgotten "forgotten"
    JustFailed "just-failed"
    WindowClosed "window-closed"
    UnknownJob "unknown-job"
    HistoryCut "history-cut"
    Advice "advice"
    // The loop of a crontab.
    Loaded "loaded"
    OddLine "odd-line"
    JobStarted "job-started"
    JobOutput "job-output"
    JobRunsOn "job-runs-on"
    JobSucceeded "job-succeeded"
    JobFailed "job-failed"
    JobRemoved "job-removed"
    AlarmSent "alarm-sent"
    AlarmFailed "alarm-failed"
    RecordLost "record-lost"
    StoreBack "store-back"
    Stopping "stopping"
    LeftOut "left-out"
    HeadStart "head-start"
    Dismissed "dismissed"
    StartsAgain "starts-again"
    OtherCommand "other-command"
    NotReported "not-reported"
    StartGivenUp "start-given-up"
    OtherZone "other-zone"
}

impl ToValue for MessageCode {
    fn to_value(&self) -> Value<'_> {
        Value::from(self.text())
    }
}

/// Prints a warning with a code, even with `-q`. This is for the modules of the library that must not use `output`.
pub(crate) fn warn_even_if_quiet(code: MessageCode, message: &str) {
    // The macros of `log` would filter it by its level.
    let fields = [("code", code)];
    let mut record = log::Record::builder();
    record.level(log::Level::Warn).target(module_path!()).key_values(&fields);
    log::logger().log(&record.args(format_args!("{message}")).build());
}

/// Prints an error with a code: `log_error!(Killed, "…")`.
macro_rules! log_error {
    ($code:ident, $($text:tt)+) => {
        log::error!(code = $crate::codes::MessageCode::$code; $($text)+)
    };
}

/// Prints a warning with a code.
macro_rules! log_warn {
    ($code:ident, $($text:tt)+) => {
        log::warn!(code = $crate::codes::MessageCode::$code; $($text)+)
    };
}

/// Prints a warning the first time that this call is reached. It is for problems that each new connection has.
macro_rules! log_warn_once {
    ($code:ident, $($text:tt)+) => {{
        static WARNED: std::sync::Once = std::sync::Once::new();
        WARNED.call_once(|| $crate::codes::log_warn!($code, $($text)+));
    }};
}

/// Prints a warning unless this process has printed it before. It is for problems that each list of keys has.
macro_rules! log_warn_if_new {
    ($code:ident, $($text:tt)+) => {
        $crate::codes::MessageCode::$code.warn_if_new(format!($($text)+))
    };
}

impl MessageCode {
    pub(crate) fn warn_if_new(self, text: String) {
        static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
        let mut printed = PRINTED.lock().unwrap_or_else(PoisonError::into_inner);
        if !printed.contains(&text) {
            log::warn!(code = self; "{text}");
            printed.insert(text);
        }
    }
}

/// Prints information with a code, if the user asked for it with `-v`.
macro_rules! log_info {
    ($code:ident, $($text:tt)+) => {
        log::info!(code = $crate::codes::MessageCode::$code; $($text)+)
    };
}

pub(crate) use {log_error, log_info, log_warn, log_warn_if_new, log_warn_once};
