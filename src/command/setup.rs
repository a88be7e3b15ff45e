//! `dlock setup`: prepares a store for locks, or prints the commands for an administrator to run.

use std::cell::RefCell;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::cli::args;
use crate::codes::{log_info, log_warn};
use crate::config;
use crate::config::settings::{Settings, brief_ttl};
use crate::connect::{self, StoredId};
use crate::events::event::Event;
use crate::events::event_loop::Woken;
use crate::exit::{self, Code, ExitError, ExitStatus};
use crate::holder::{self, MAX_BACKOFF, REQUEST_TIMEOUT};
use crate::model::{Decision, Key, Pause, WaitMode};
use crate::os::clock::BootInstant;
use crate::os::sys;
use crate::output;
use crate::run::lease::acquire;
use crate::store::{Cx, Edit, ErrorKind, OpenMode, SetupOutcome, Store, StoreError};
use crate::view::messages;

/// How long the pause lasts: 60 years, which fit the 31 bits that Kubernetes has for seconds.
const LIFE: Duration = Duration::from_hours(60 * 365 * 24);

/// The number of hex digits in a new id.
const DIGITS: usize = 12;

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
    let store = connect::open_store(settings, OpenMode::Lock)?;
    store.connections().log_in()?;
    let (events, signals) = exit::listen_to_signals()?;
    let events = RefCell::new(events);
    // A store with another id stays as it is. An error of this read will occur again.
    if let Some(wanted) = &settings.store_id
        && let Ok(found) = connect::StoredId::read(&*store, Cx::default(), None)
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
    let outcome = connect::retry(settings, &*store, || match signals.signal() {
        Some(_) => Ok(None),
        None => store.admin().set_up(&may_continue).map(Some),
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
    match assign_id(settings, &*store, &|| signals.signal().is_none()) {
        Ok(Some(id)) => output::print(&format!("{id}\n"))?,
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
    let store = connect::open_store(settings, OpenMode::Look)?;
    match store.admin().set_up_script() {
        Some(script) => output::print(&script)?,
        None => log_warn!(
            NothingToShow,
            "there are no commands to run by hand for {}: 'dlock setup' does everything",
            store.describe()
        ),
    }
    Ok(ExitStatus::OK)
}

/// Gives the store an id if it has none: the one that the user demands, or a random one. Returns the id of the store.
///
/// Waits for another client that does the same, and returns `None` if `keep_waiting` ends that.
fn assign_id(
    settings: &Settings,
    store: &dyn Store,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<Option<String>, ExitError> {
    let (key, lease) = (Key::store_id(store.identity()), acquire::new_id()?);
    let claim =
        acquire::plain_request(lease, acquire::effective_ttl(brief_ttl(&settings.ttl(None)?), store), WaitMode::None);
    while keep_waiting() {
        let found = connect::retry(settings, store, || StoredId::read(store, Cx::default(), None))?;
        found.check_agreement(store)?;
        if let Some(wanted) = &settings.store_id {
            found.check_no_other(store, wanted)?;
        }
        if let Some(pause) = found.copies.iter().flatten().next() {
            // A node may be new.
            if found.copies.iter().any(Option::is_none) {
                connect::retry(settings, store, || store.edit(Cx::default(), &key, &Edit::pause(pause.clone())))?;
            }
            return Ok(Some(found.id().unwrap_or_default().to_owned()));
        }
        // Only one client gets the key, and only while the store has no id.
        match connect::retry(settings, store, || store.acquire(Cx::within(REQUEST_TIMEOUT), &key, &claim))? {
            Decision::Granted { .. } => {}
            Decision::Busy { holders, .. }
                if holders.iter().any(|it| it.pause.as_deref().is_some_and(|it| it != key.as_str())) =>
            {
                let message = format!(
                    "{} cannot get an id while all keys are paused; run 'dlock resume {key}' first",
                    store.describe()
                );
                return Err(StoreError::new(ErrorKind::Unfit, message).into());
            }
            _ => {
                holder::backoff(MAX_BACKOFF);
                continue;
            }
        }
        let id = match &settings.store_id {
            Some(wanted) => wanted.value.clone(),
            None => acquire::new_id()?.secret()[..DIGITS].to_owned(),
        };
        let info = config::info(None, Some(id.clone()));
        let pause =
            Pause { lease: acquire::new_id()?, since: store.now(), pattern: key.as_str().into(), left: LIFE, info };
        connect::retry(settings, store, || {
            store.edit(Cx::default(), &key, &Edit::Pause { pause: pause.clone(), instead_of: Some(lease) })
        })?;
        return Ok(Some(id));
    }
    Ok(None)
}
