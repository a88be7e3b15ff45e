//! `dlock forget`: removes the successes, the schedule, the build number and the history of a free key.

use std::io::{self, IsTerminal};
use std::ops::Range;

use super::view::job_state::CATCH_UP;
use super::view::messages;
use crate::cli::args;
use crate::codes::{MessageCode, log_error, log_warn};
use crate::config;
use crate::config::settings::Settings;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::JobState;
use crate::model::{Forgotten, Holder, Key, Record, Timestamp};
use crate::output::{self, Level};
use crate::store::OpenMode;

/// The exit status if the store has nothing to forget.
const UNKNOWN: ExitStatus = ExitStatus::Code(1);

/// Removes the past of a key, unless the key is held.
pub(super) fn forget(forget: &args::Forget, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let key = config::key(&forget.key)?;
    if !forget.yes && !io::stdin().is_terminal() {
        return Err(ExitError::usage("no terminal to confirm on; use '--yes' to forget without confirmation"));
    }
    let store = super::open(settings, OpenMode::Look)?;
    let mut is_confirmed = forget.yes;
    let mut has_warned = false;
    // The key may change while the user answers, or be granted before the request arrives.
    loop {
        let record =
            super::retry(settings, &*store, || store.inspect(&key))?.unwrap_or_else(|| Record::new(key.clone()));
        let leases: Vec<Holder> = record.holders.iter().filter(|holder| holder.pause.is_none()).cloned().collect();
        if !leases.is_empty() {
            let taken = messages::taken(&key, &leases, 0, store.now());
            log_error!(Busy, "{taken}; only a free key can be forgotten: use 'dlock wait' or 'dlock unlock' first");
            return Ok(Code::Busy.into());
        }
        if !record.has_past() {
            let place = messages::place(settings, &*store);
            log_warn!(NothingToShow, "'{key}' has no success, schedule or history{place}");
            return Ok(UNKNOWN);
        }
        if !has_warned {
            let job = JobState::of(&record, store.now());
            if let Some(missed) = job.missed_window() {
                warn_of_missed_window(&key, missed);
            } else if job.is_overdue() && io::stderr().is_terminal() {
                log_warn!(Advice, "'{key}' is overdue; to run it again and keep its history, {CATCH_UP}");
            }
            has_warned = true;
        }
        if !is_confirmed {
            let question = format!("forget the last success, the schedule and the history of '{key}'?");
            is_confirmed =
                output::confirm(&question).map_err(|error| ExitError::os("cannot ask for confirmation", &error))?;
            if is_confirmed {
                continue;
            }
            return Ok(Code::Busy.into());
        }
        let state = Forgotten { fence: record.fence, at: store.now() };
        if super::retry(settings, &*store, || store.forget(&key, state))? {
            messages::report(MessageCode::Forgotten, &format!("'{key}' is forgotten"));
            return Ok(ExitStatus::OK);
        }
        log_error!(Busy, "'{key}' was acquired just now; only a free key can be forgotten: try again");
        return Ok(Code::Busy.into());
    }
}

/// Tells the user, even with `-q`, that the job does not run again for a time that it has missed.
fn warn_of_missed_window(key: &Key, missed: Range<Timestamp>) {
    let due = messages::local_time(missed.start);
    let next = messages::local_time(missed.end);
    let message = format!(
        "'{key}' has had no success since it was due at {due}, and its window has closed: 'dlock forget' ends the alarm, \
         but the job does not run before {next}; to make up for it, {CATCH_UP}"
    );
    output::print_always(Level::Warn, MessageCode::WindowClosed, &message);
}
