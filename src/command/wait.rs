//! `dlock wait`: returns when a key is free. It only reads, so it takes no place in the queue and leaves no trace.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use super::lease::enclosing_run;
use super::lease::report::Reason;
use super::view::follow::{Update, follow};
use super::view::key_filter::KeyFilter;
use super::view::messages;
use crate::cli;
use crate::clock::BootInstant;
use crate::config::{self, Settings};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::message_code::{MessageCode, log_error};
use crate::model::Record;
use crate::store::OpenMode;

/// Waits until a key has no holder, no pause and no waiter. Returns code 75 if the time is over before that.
pub(super) fn wait(wait: &cli::Wait, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let key = config::key(&wait.key)?;
    let limit = wait.wait.as_ref().map(|text| config::parse_duration("--wait", text)).transpose()?;
    let deadline = limit.map(|limit| BootInstant::now().after(limit));
    let store = super::open(settings, OpenMode::Look)?;
    let filter = KeyFilter::Awaited(key.clone());
    let mut updates = None;
    loop {
        let records = super::retry(settings, || filter.read(&*store)?.complete())?;
        let Some(record) = records.iter().find(|record| !record.is_free()) else { return Ok(ExitStatus::OK) };
        if enclosing_run::outlasts_this_process(&record.holders) {
            log_error!(ReentryRefused, "'{key}' is held by the enclosing dlock run, which waits for this command");
            return Ok(Code::Busy.into());
        }
        let taken = messages::taken(&key, &record.holders, record.queue.len(), store.now());
        if deadline.is_some_and(|deadline| deadline.left().is_zero()) {
            let limit = messages::span(limit.unwrap_or_default());
            let message = format!("{taken}{}; gave up after {limit}", messages::place(settings, &*store));
            Reason::of(&record.holders).log(MessageCode::Busy, &message);
            return Ok(Code::Busy.into());
        }
        let updates = match &mut updates {
            Some(updates) => updates,
            none => {
                messages::report(MessageCode::Waiting, &format!("{taken}; waiting"));
                let (sender, receiver) = mpsc::sync_channel(1);
                let following = follow(settings, filter.clone(), move |update| sender.send(update).is_ok());
                following.map_err(|error| ExitError::os("cannot start a thread", &error))?;
                none.insert(receiver)
            }
        };
        if await_update(updates, deadline)? {
            return Ok(ExitStatus::OK);
        }
    }
}

/// Waits for an update in which the key is free. Returns `false` if the caller has to read the record itself.
fn await_update(updates: &Receiver<Update>, deadline: Option<BootInstant>) -> Result<bool, ExitError> {
    // A pause of a key that no run has used is only in the list of pauses. Its end is no change of the key.
    let mut is_in_list = None;
    loop {
        let left = deadline.map_or(Duration::MAX, BootInstant::left);
        if left.is_zero() {
            return Ok(false);
        }
        match updates.recv_timeout(left) {
            Ok(Update::Records { records, .. }) if records.iter().all(Record::is_free) => return Ok(true),
            Ok(Update::Records { records, .. }) => {
                is_in_list = Some(records.iter().any(|record| record.may_miss_pauses() && record.pauses().count() > 0));
            }
            Ok(Update::Unchanged) if is_in_list != Some(false) => return Ok(false),
            Ok(Update::Unchanged | Update::Unreachable(_)) | Err(RecvTimeoutError::Timeout) => {}
            Ok(Update::Failed(error)) => return Err(error.into()),
            Err(RecvTimeoutError::Disconnected) => return Err(ExitError::new(Code::Bug, "a bug in dlock")),
        }
    }
}
