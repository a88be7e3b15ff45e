//! Logs what a look has found besides its work: a changed schedule, another job of the same name, and the times that get no run.

use super::jobs::Job;
use super::tell::tell;
use crate::codes::{MessageCode, log_error, log_info};
use crate::job::{Look, Notice};
use crate::model::Schedule;
use crate::output::{self, Level};

/// Logs that the schedule of a job has replaced the `stored` one, unless both have the same times.
pub(super) fn log_change(job: &Job, stored: &Schedule, look: Option<&Look>) {
    let calendar = &job.timetable().calendar;
    if calendar.equals(stored) {
        return;
    }
    // Each notice tells the next run, too.
    let next_run = look.filter(|look| look.notices.is_empty()).map(|look| next_run(job, look));
    let message = format!(
        "'{}' has the schedule '{}' in {} now, in place of '{}' in {} from {}{}",
        job.key,
        calendar.expression(),
        calendar.zone(),
        stored.expression,
        stored.zone,
        stored.host,
        next_run.unwrap_or_default()
    );
    tell(MessageCode::OtherSchedule, &message);
}

/// Logs that a `host` has run another command under the name of a job. No alarm tells of that, so `-q` does not hide it.
pub(super) fn log_namesake(job: &Job, host: &str) {
    let message = format!(
        "'{}' has run on {host} with another program or directory, and each time gets only one of the two commands; \
         unless an edit has yet to reach all hosts, give each job a name of its own, or each crontab its own 'prefix' in \
         the URL of the store",
        job.key
    );
    output::print_always(Level::Warn, MessageCode::OtherCommand, &message);
}

fn next_run(job: &Job, look: &Look) -> String {
    let calendar = &job.timetable().calendar;
    look.next_run.map_or_default(|time| format!("; its next run is at {}", calendar.format(time)))
}

/// Logs a look whose writes are made.
pub(super) fn log(job: &Job, look: &Look) {
    let key = &job.key;
    let calendar = &job.timetable().calendar;
    let next_run = next_run(job, look);
    if look.gives_head_start {
        log_info!(HeadStart, "'{key}' has failed on this host, so the other hosts go first");
    }
    // No alarm tells of such a time, so `-q` does not hide it.
    let leave_out = |time, why: &str| {
        let message = format!("'{key}' leaves out {}, {why}{next_run}", calendar.format(time));
        output::print_always(Level::Warn, MessageCode::LeftOut, &message);
    };
    for notice in &look.notices {
        match *notice {
            Notice::Lost(time) => log_error!(
                RecordLost,
                "the store has lost the record of '{key}', which had an attempt for {}; this host starts no further one \
                 for that time, so check whether the job has done its work",
                calendar.format(time)
            ),
            Notice::Missed(time) => log_error!(
                WindowClosed,
                "'{key}' has not started for {}, and its window has closed or its next time has come; 'dlock history' \
                 shows what has kept it out",
                calendar.format(time)
            ),
            Notice::BeforeEdit(time) => leave_out(time, "which had passed when its line was loaded"),
            Notice::Removed(time) => leave_out(time, "which was due, but is no time of its new schedule"),
            Notice::WithoutLine { first, last } => {
                leave_out(
                    first,
                    &format!(
                        "and all times up to {}, which had passed when its line was loaded",
                        calendar.format(last)
                    ),
                );
            }
            Notice::Moved(run) => {
                leave_out(run.to, &format!("because its run for {} counts for that time", calendar.format(run.from)));
            }
        }
    }
}
