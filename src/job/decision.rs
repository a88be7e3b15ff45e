//! The result of a check: the verdict, the writes and the warnings. The caller carries them out.

use std::time::Duration;

use super::change::Coverage;
use super::{Memory, Success};
use crate::model::{Event, HostTime, Mark, Occurrence, OwnerInfo, Schedule, Starts, Timestamp};

/// The result of a [`Check`](super::Check).
pub(crate) struct Decision<'a> {
    pub(crate) verdict: Verdict<'a>,
    /// The scheduled time that the run is for.
    pub(crate) occurrence: Option<Occurrence>,
    pub(super) coverage: Coverage,
    pub(crate) replacement: Replacement,
    pub(crate) writes: Writes,
    pub(crate) warnings: Vec<Warning<'a>>,
    /// What the next check of this run needs.
    pub(crate) memory: Memory,
}

/// Whether a run goes on.
pub(crate) enum Verdict<'a> {
    /// The run goes on to its next step.
    Due,
    /// The holder records this attempt, and then starts the command.
    Start(Box<Start>),
    Skipped(Cause<'a>),
    /// The scheduled time is far ahead of the store's clock. A success for it would cancel future runs.
    WrongClock,
}

/// Why a run is skipped.
#[derive(Clone, Copy)]
pub(crate) enum Cause<'a> {
    /// The job has succeeded for the scheduled time, and is due again at `next`.
    Done {
        success: Success<'a>,
        next: Timestamp,
    },
    /// The job has succeeded within its period, of which this much is `left`.
    DoneWithin {
        success: &'a Event,
        ago: Duration,
        left: Duration,
    },
    /// This user has given up the scheduled time.
    Dismissed {
        by: &'a OwnerInfo,
    },
    /// The job has had all its attempts.
    Exhausted {
        count: u32,
        failure: Option<&'a Event>,
    },
    /// The job has had an attempt for a later time. Only the attempts for the latest time are known.
    LaterAttempt,
    /// The job has one attempt, and the store may have lost data since the scheduled time.
    MayBeLost {
        /// Whether an earlier run has said so.
        is_reported: bool,
    },
    Late(Late),
    /// The job has failed on this host, and another host gets the next attempt.
    Turn,
    /// This attempt has only just failed. It keeps this host out for the time that is `left`.
    JustFailed {
        failure: &'a Event,
        left: Duration,
    },
}

/// What a run may do if it has `--replace`.
#[derive(Clone, Copy)]
pub(crate) enum Replacement {
    /// It stops all holders.
    All,
    /// It stops only the holders for a time before this one.
    Before(Timestamp),
    /// It neither stops a holder nor supersedes a waiter, because it may not start in their place.
    Nothing,
}

/// A window that has closed.
#[derive(Clone, Copy)]
pub(crate) struct Late {
    pub(crate) window: Duration,
    /// Whether the record tells why a run did not get the key in time. A note of this refusal could replace that reason.
    pub(crate) is_explained: bool,
}

/// An attempt that the holder is about to record.
pub(crate) struct Start {
    /// The starts with this one. Its fence is still missing.
    pub(crate) starts: Starts,
    /// The oldest time without a success, if this is the first run to pass over it.
    pub(crate) passes_over: Option<Timestamp>,
    /// The last moment at which the command may start, and the cause after that.
    pub(crate) deadline: Option<(HostTime, Late)>,
}

/// What a run writes to the record, in this order.
#[derive(Default)]
pub(crate) struct Writes {
    pub(crate) schedule: Option<Schedule>,
    /// The mark that keeps later runs from warning about the command of this one.
    pub(crate) excuse: Option<Mark>,
    /// The mark of the first scheduled time since the last start whose window a run has missed.
    pub(crate) late: Option<Mark>,
    /// The mark of an attempt whose holder has died. A directory dates that death only by the next write.
    pub(crate) death: Option<Mark>,
    /// The mark by which the host asks for its turn.
    pub(crate) ask: Option<Mark>,
    /// The mark by which the host gives another host its turn. If this run raises it, [`Cause::Turn`] replaces the verdict.
    ///
    /// Without the mark, the host would pass again and again, although the other host may be gone.
    pub(crate) pass: Option<Mark>,
}

/// A problem that a run reports.
pub(crate) struct Warning<'a> {
    pub(crate) problem: Problem<'a>,
    /// If there is a mark, only the run that raises it reports the problem.
    pub(crate) once: Option<Mark>,
}

/// What may keep a job from running as the user expects.
#[derive(Clone, Copy)]
pub(crate) enum Problem<'a> {
    /// The last run has stored another schedule. `next_run` is unknown if the clock of this host is wrong.
    OtherSchedule { stored: &'a Schedule, next_run: Option<Timestamp> },
    /// The stored success comes from a wrong clock.
    IgnoredSuccess,
    /// The clocks of the host and of the store differ.
    ClockOff,
    /// Another command has had the success that skips this one.
    OtherCommand(Success<'a>),
    /// Runs come too late for this window, time after time.
    WindowNotMet(Duration),
    /// The shell has emptied the file with the output of the success.
    EmptiedFile,
}
