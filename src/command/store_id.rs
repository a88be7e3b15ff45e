//! The id of a store, by which a client knows that it locks in the same store as the others.
//!
//! The id is the note of a pause of [`Key::store_id`]. So each store keeps it as it keeps pauses, and older versions do, too.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::lease::acquire;
use super::{open_store, retry};
use crate::codes::FindingId;
use crate::config::settings::Settings;
use crate::config::{self, Setting};
use crate::events::event_loop::EventLoop;
use crate::exit::ExitError;
use crate::holder::wait::{self, Answer, WaitLimit};
use crate::holder::{self, MAX_BACKOFF, REQUEST_TIMEOUT};
use crate::model::{AcquireResult, Key, Pause, Record, WaitMode};
use crate::store::diagnosis::Finding;
use crate::store::{ErrorKind, OpenMode, Store, StoreError};

/// How long the pause lasts: 60 years, which fit the 31 bits that Kubernetes has for seconds.
const LIFE: Duration = Duration::from_hours(60 * 365 * 24);

/// The number of hex digits in a new id.
const DIGITS: usize = 12;

/// What a store says about its id. Each node of a ring or a cluster has a copy.
pub(super) struct Found(Vec<Option<Pause>>);

impl Found {
    /// Reads the id, on a ring or a cluster from the node that has the key `beside`, or else from all nodes.
    pub(super) fn read(store: &dyn Store, beside: Option<&Key>) -> Result<Self, StoreError> {
        let key = Key::store_id(store.identity());
        let pause_in = |record: Record| {
            let mut pauses = record.pauses().filter_map(|holder| holder.as_pause(store.now()));
            // An older version may have paused all keys.
            pauses.find(|pause| pause.pattern == key.as_str())
        };
        Ok(Self(store.inspect_copies(&key, beside)?.into_iter().map(|record| record.and_then(pause_in)).collect()))
    }

    fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flatten().filter_map(|pause| pause.info.note.as_deref())
    }

    pub(super) fn id(&self) -> Option<&str> {
        self.ids().next()
    }

    /// Returns a finding if only some nodes have the id.
    pub(super) fn gap(&self) -> Option<Finding> {
        let lacking = self.0.iter().filter(|copy| copy.is_none()).count();
        let id = self.id().filter(|_| lacking > 0)?;
        let what = format!("the id '{id}' is missing on {lacking} of its {} nodes", self.0.len());
        let why = "such a node is new or has lost its data, and clients with DLOCK_STORE_ID refuse its keys";
        Some(Finding::warning(FindingId::Unfit, what, why, "run 'dlock setup'"))
    }

    /// Fails if the nodes have different ids.
    pub(super) fn check_agreement(&self, store: &dyn Store) -> Result<(), StoreError> {
        let Some((one, other)) = self.id().zip(self.ids().find(|id| Some(*id) != self.id())) else { return Ok(()) };
        let message = format!(
            "{}: its nodes have the ids '{one}' and '{other}'; remove both with 'dlock resume {}', and then run 'dlock setup' \
             with the right one in DLOCK_STORE_ID",
            store.describe(),
            Key::store_id(store.identity())
        );
        Err(StoreError::new(ErrorKind::Unfit, message))
    }

    /// Fails if the store has another id than `wanted`.
    pub(super) fn check_no_other(&self, store: &dyn Store, wanted: &Setting<String>) -> Result<(), StoreError> {
        let Some(other) = self.ids().find(|id| *id != wanted.value) else { return Ok(()) };
        // Only the identity tells two stores on one server apart.
        let store = store.identity();
        let Setting { value, from } = wanted;
        let message = format!(
            "{store} has the id '{other}', not '{value}' ({from}), so it is another store; correct the store or the id"
        );
        Err(StoreError::new(ErrorKind::Unfit, message))
    }

    /// Fails unless the store has the id `wanted`.
    pub(super) fn check(&self, store: &dyn Store, wanted: &Setting<String>) -> Result<(), StoreError> {
        self.check_no_other(store, wanted)?;
        if self.0.iter().all(Option::is_some) {
            return Ok(());
        }
        let store = store.identity();
        let Setting { value, from } = wanted;
        let lacks = if self.id().is_some() { "has a node that lacks" } else { "lacks" };
        let message = format!(
            "{store} {lacks} the id '{value}' ({from}), so it is another store, or has lost its data; correct the \
             store's URL. Only if the data was lost, run 'dlock setup' to give it this id; finished jobs then run \
             again, unless their '--start-within' is over"
        );
        Err(StoreError::new(ErrorKind::Unfit, message))
    }
}

/// Fails unless the store has the id that the user demands. Sends no request if there is none.
pub(super) fn check(settings: &Settings, store: &dyn Store, beside: Option<&Key>) -> Result<(), StoreError> {
    let Some(wanted) = &settings.store_id else { return Ok(()) };
    retry(settings, store, || Found::read(store, beside))?.check(store, wanted)
}

/// Returns the mode in which a store is opened until its id is checked, so that nothing is created before that.
///
/// Only a directory is created when it is opened.
pub(super) fn mode_to_check(settings: &Settings, mode: OpenMode) -> OpenMode {
    if settings.store_id.is_some() && settings.store.value.directory().is_some() { OpenMode::Look } else { mode }
}

/// Opens the store for a wait with this `limit`. Logs in and checks its id as a part of that wait. A signal may end it.
///
/// `key` is the key that the caller wants, if it is only one.
pub(super) fn open_to_wait(
    settings: &Settings,
    mode: OpenMode,
    key: Option<&Key>,
    limit: &mut WaitLimit,
    events: &mut EventLoop,
) -> Result<ControlFlow<Signal, Arc<dyn Store>>, ExitError> {
    let first_mode = mode_to_check(settings, mode);
    let store = open_store(settings, first_mode)?;
    if settings.store.value.has_plugin() {
        // The time of the plug-in says nothing about the store, so the limit does not learn it.
        if let Answer::Signal(signal) =
            wait::read(&store, &mut { *limit }, events, |store| store.connections().log_in())?
        {
            store.close();
            return Ok(ControlFlow::Break(signal));
        }
    }
    if let Some(wanted) = &settings.store_id {
        let beside = key.cloned();
        match wait::read(&store, limit, events, move |store| Found::read(store, beside.as_ref()))? {
            Answer::Found(found) => found.check(&*store, wanted)?,
            Answer::Signal(signal) => return Ok(ControlFlow::Break(signal)),
            _ => check(settings, &*store, key)?,
        }
    }
    Ok(ControlFlow::Continue(if first_mode == mode { store } else { open_store(settings, mode)? }))
}

/// Gives the store an id if it has none: the one that the user demands, or a random one. Returns the id of the store.
///
/// Waits for another client that does the same, and returns `None` if `keep_waiting` ends that.
pub(super) fn assign(
    settings: &Settings,
    store: &dyn Store,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<Option<String>, ExitError> {
    let (key, lease) = (Key::store_id(store.identity()), acquire::new_id()?);
    let claim = acquire::plain_request(lease, acquire::effective_ttl(settings.ttl(None)?.value, store), WaitMode::None);
    while keep_waiting() {
        let found = retry(settings, store, || Found::read(store, None))?;
        found.check_agreement(store)?;
        if let Some(wanted) = &settings.store_id {
            found.check_no_other(store, wanted)?;
        }
        if let Some(pause) = found.0.iter().flatten().next() {
            // A node may be new.
            if found.0.iter().any(Option::is_none) {
                retry(settings, store, || store.pause(&key, pause, None))?;
            }
            return Ok(Some(found.id().unwrap_or_default().to_owned()));
        }
        // Only one client gets the key, and only while the store has no id.
        match retry(settings, store, || store.acquire(&key, &claim, REQUEST_TIMEOUT))? {
            AcquireResult::Granted(_) => {}
            AcquireResult::Busy(holders, _)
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
        retry(settings, store, || store.pause(&key, &pause, Some(lease)))?;
        return Ok(Some(id));
    }
    Ok(None)
}
