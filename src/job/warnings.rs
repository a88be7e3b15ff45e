//! Finds the problems that a run reports: hosts that disagree, and crontab lines that do harm when their run is skipped.

use super::programs::is_placeholder;
use super::{Calendar, Check, Clocks, Late, Problem, Success, Warning, Writes};
use crate::model::{Event, MAX_AHEAD, Mark, MarkName, Occurrence, Timestamp};

/// Returns a warning that one run prints for each `rank`, or `None` if a run has printed it.
fn once<'a>(check: Check, problem: Problem<'a>, name: MarkName, rank: u64) -> Option<Warning<'a>> {
    Some(Warning { problem, once: Some(check.new_mark(name, rank)?) })
}

const fn always(problem: Problem) -> Warning {
    Warning { problem, once: None }
}

/// Returns a warning if the stored schedule has other times. There is one for each `latest` time.
pub(super) fn other_schedule<'a>(
    check: Check<'a>,
    calendar: &Calendar,
    latest: Option<Occurrence>,
    next_run: Option<Timestamp>,
) -> Option<Warning<'a>> {
    let stored = check.job().schedule().filter(|stored| !calendar.equals(stored))?;
    let problem = Problem::OtherSchedule { stored, next_run };
    let Some(latest) = latest else { return Some(always(problem)) };
    let name = MarkName::OtherSchedule { expression: calendar.expression(), zone: calendar.zone() };
    once(check, problem, name, latest.time.micros())
}

/// Returns a warning if the stored success comes from a wrong clock.
pub(super) fn ignored_success(check: Check) -> Option<Warning> {
    check.job().ignored_success().map(|_| always(Problem::IgnoredSuccess))
}

/// Returns a warning if the clock of the host or that of the store is wrong.
pub(super) fn clock_off(check: Check) -> Option<Warning> {
    let difference = check.clocks.host.reading().distance(check.clocks.store);
    (difference > MAX_AHEAD).then_some(always(Problem::ClockOff))
}

/// Returns a warning if another command than that of this run has had the `success`.
pub(super) fn other_command<'a>(check: Check<'a>, success: Success<'a>) -> Option<Warning<'a>> {
    let own_program = check.line.info.program.as_deref();
    let program = success.end.info.program.as_deref();
    let starts = check.record.starts.as_ref().filter(|starts| starts.fence == success.end.fence);
    let is_other = match (starts.and_then(|starts| starts.programs), check.line.programs) {
        (Some(other), Some(own)) => other != own,
        // Version 0.3.0 has run the job. It does not note what a shell runs.
        _ if starts.is_none() && [program, own_program].contains(&Some("sh")) => false,
        _ => program != own_program,
    };
    if !is_other || check.line.is_catch_up || is_placeholder(&success.end.info) {
        return None;
    }
    once(check, Problem::OtherCommand(success), MarkName::OtherCommand, success.end.fence.0)
}

/// Returns the mark with which a holder prevents [`other_command`] for its own success. Version 0.4.0 heeds it, too.
pub(super) fn excuse_other_command(check: Check) -> Option<Mark> {
    check.new_mark(MarkName::OtherCommand, check.record.fence.0)
}

/// Returns a warning if runs have come too late for two scheduled times, and none has started since the first one.
///
/// A single time proves nothing: the line may be new, or the hosts may have been down.
pub(super) fn window_not_met<'a>(
    check: Check<'a>,
    late: Late,
    own: Occurrence,
    writes: &mut Writes,
) -> Option<Warning<'a>> {
    let job = check.job();
    let last_start = job.starts().map(|starts| starts.time).max(job.success().map(|success| success.occurrence.time));
    if late.is_explained || last_start >= Some(own.time) {
        return None;
    }
    let was_late_since = |time: Timestamp| check.new_mark(MarkName::Late, time.micros()).is_none();
    let after_start = last_start.unwrap_or_default().just_after();
    if !was_late_since(after_start) {
        writes.late = check.new_mark(MarkName::Late, own.time.micros());
        return None;
    }
    if was_late_since(own.time) {
        return None;
    }
    let problem = Problem::WindowNotMet(late.window);
    if check.line.is_watched {
        Some(always(problem))
    } else {
        once(check, problem, MarkName::WindowNotMet, after_start.micros())
    }
}

/// Returns a warning if the shell has emptied the file with the output of the `success`.
pub(super) fn emptied_file<'a>(check: Check<'a>, success: &Event) -> Option<Warning<'a>> {
    let file = check.line.emptied_file?;
    let Clocks { host, store, grain } = check.clocks;
    // A newer file, such as the temporary one of a wrapper, has never had that output.
    if host.since(file.created) + grain * 2 < store.since(success.at) {
        return None;
    }
    if file.has_stderr {
        // The next run erases the warning.
        return Some(always(Problem::EmptiedFile));
    }
    // The output is on the host of the success, so another host must not use up its warning.
    let name = if success.info.host == check.line.info.host { MarkName::EmptiedOutput } else { MarkName::EmptiedFile };
    once(check, Problem::EmptiedFile, name, success.fence.0)
}
