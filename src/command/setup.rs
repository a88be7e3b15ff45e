//! `dlock setup`: prepares a store for locks, or prints the commands for an administrator to run.

use std::cell::RefCell;

use nix::sys::signal::Signal;

use super::view::messages;
use crate::cli;
use crate::clock::BootInstant;
use crate::config::{self, Settings};
use crate::event::Event;
use crate::event_loop::Woken;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::message_code::{log_info, log_warn};
use crate::store::{OpenMode, SetupOutcome};
use crate::sys;

/// Prepares the store.
///
/// Some stores must be closed for this until the holders of some keys have released them. Requests that find the store
/// closed are retried for `--store-timeout`. So the default wait for the holders is half of that. A timeout or a signal
/// ends the wait and reopens the store unchanged.
pub(super) fn setup(setup: &cli::Setup, settings: &Settings) -> Result<ExitStatus, ExitError> {
    if setup.print {
        return print(settings);
    }
    let wait = setup.wait.as_ref().map(|text| config::parse_duration("--wait", text)).transpose()?;
    let wait = wait.unwrap_or(settings.store_timeout.value / 2);
    let (events, signals) = super::listen_to_signals()?;
    let events = RefCell::new(events);
    let store = super::open(settings, OpenMode::Lock)?;
    let deadline = BootInstant::now().after(wait);
    let may_continue = || {
        while let Woken::Event(event) = events.borrow_mut().wait(&[], Some(BootInstant::now())) {
            if event == Event::Signal(Signal::SIGTSTP) {
                sys::stop();
            }
        }
        signals.signal().is_none() && !deadline.left().is_zero()
    };
    let outcome = super::retry(settings, &*store, || match signals.signal() {
        Some(_) => Ok(None),
        None => store.set_up(&may_continue).map(Some),
    })?;
    let interrupted_or = |code: Code| signals.signal().map_or(code.into(), |signal| ExitStatus::Signal(signal as i32));
    match outcome {
        None => return Ok(interrupted_or(Code::Busy)),
        Some(SetupOutcome::NotNeeded) => log_info!(Ready, "{} needs no setup", store.describe()),
        Some(SetupOutcome::Ready) => log_info!(Ready, "{} is ready", store.describe()),
        Some(SetupOutcome::Held(keys)) => {
            log_warn!(KeysHeld, "{} was not changed: {} held", store.describe(), messages::held(&keys));
            return Ok(interrupted_or(Code::Busy));
        }
    }
    Ok(ExitStatus::OK)
}

/// Prints the commands that an administrator can run instead.
fn print(settings: &Settings) -> Result<ExitStatus, ExitError> {
    let store = super::open(settings, OpenMode::Look)?;
    match store.set_up_script() {
        Some(script) => super::print(&script)?,
        None => log_warn!(
            NothingToShow,
            "there are no commands to run by hand for {}: 'dlock setup' does everything",
            store.describe()
        ),
    }
    Ok(ExitStatus::OK)
}
