//! `dlock setup`: prepares a store for locks, or prints the commands for an administrator to run.

use std::cell::RefCell;

use nix::sys::signal::Signal;

use super::store_id;
use super::view::messages;
use crate::cli::args;
use crate::codes::{log_info, log_warn};
use crate::config;
use crate::config::settings::Settings;
use crate::events::event::Event;
use crate::events::event_loop::Woken;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::os::clock::BootInstant;
use crate::os::sys;
use crate::store::{OpenMode, SetupOutcome};

/// Prepares the store, and prints its id.
///
/// Some stores must be closed for this until the holders of some keys have released them. Requests that find the store
/// closed are retried for `--store-timeout`. So the default wait for the holders is half of that. A timeout or a signal
/// ends the wait and reopens the store unchanged.
pub(super) fn setup(setup: &args::Setup, mut settings: Settings) -> Result<ExitStatus, ExitError> {
    if setup.local && !settings.store.value.allow_local() {
        log_warn!(
            Config,
            "'--local' has no effect on {}; it is for a store with the URL 'nfs:DIR'",
            settings.store.value
        );
    }
    let settings = &settings;
    if setup.print {
        return print(settings);
    }
    let wait = setup.wait.as_ref().map(|text| config::parse_duration("--wait", text)).transpose()?;
    let wait = wait.unwrap_or(settings.store_timeout.value / 2);
    let store = super::open_store(settings, OpenMode::Lock)?;
    store.connections().log_in()?;
    let (events, signals) = super::listen_to_signals()?;
    let events = RefCell::new(events);
    // A store with another id stays as it is. An error of this read will occur again.
    if let Some(wanted) = &settings.store_id
        && let Ok(found) = store_id::Found::read(&*store, None)
    {
        found.check_no_other(&*store, wanted)?;
    }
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
    match store_id::assign(settings, &*store, &|| signals.signal().is_none()) {
        Ok(Some(id)) => super::print(&format!("{id}\n"))?,
        Ok(None) => return Ok(interrupted_or(Code::Busy)),
        // A user may have the right to prepare the store, but not to lock in it.
        Err(error) if error.code == Code::Refused && settings.store_id.is_none() => {
            log_warn!(Refused, "cannot give the store an id: {:#}", error.error);
        }
        Err(error) => return Err(error),
    }
    Ok(ExitStatus::OK)
}

/// Prints the commands that an administrator can run instead.
fn print(settings: &Settings) -> Result<ExitStatus, ExitError> {
    let store = super::open_store(settings, OpenMode::Look)?;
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
