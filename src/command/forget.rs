//! `dlock forget`: removes the successes, the schedule, the build number and the history of a free key.

use std::io::{self, IsTerminal};

use super::view::messages;
use crate::cli::args;
use crate::codes::{MessageCode, log_error, log_warn};
use crate::config::{self, Settings};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::model::{Forgotten, Holder, Record};
use crate::output;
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
