//! The requests that precede the wait for a key, for `dlock run`, `dlock acquire` and `dlock wait`.
//!
//! They count as the first part of that wait: its time limit holds for them, and a signal ends them.

use std::sync::Arc;

use super::enclosing::Fate;
use super::stop::Stop;
use crate::config::EnclosingLeases;
use crate::config::settings::Settings;
use crate::connect::{self, StoredId};
use crate::events::event_loop::EventLoop;
use crate::holder::wait::{self, Answer, WaitLimit};
use crate::model::{Key, LeaseId};
use crate::store::{Cx, OpenMode, Store, StoreError};

/// An open store, and the wait that is about to begin there.
pub(crate) struct Preparation<'a> {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) limit: &'a mut WaitLimit,
    pub(crate) events: &'a mut EventLoop,
}

/// Opens the store for a wait with this `limit`, logs in, and checks the id of the store.
///
/// `key` is the key that the caller wants, if it is only one.
pub(crate) fn prepare<'a>(
    settings: &Settings,
    mode: OpenMode,
    key: Option<&Key>,
    limit: &'a mut WaitLimit,
    events: &'a mut EventLoop,
) -> Result<Preparation<'a>, Stop> {
    let first_mode = connect::mode_to_check(settings, mode);
    let store = connect::open_store(settings, first_mode)?;
    if settings.store.value.has_plugin() {
        // The time of the plug-in says nothing about the store, so the limit does not learn it.
        let login = wait::read(&store, &mut { *limit }, events, |store, _| store.connections().log_in())?;
        if let Answer::Signal(signal) = login {
            store.connections().close();
            return Err(Stop::Signal(signal));
        }
    }
    let mut preparation = Preparation { store, limit, events };
    if let Some(wanted) = &settings.store_id {
        let beside = key.cloned();
        match preparation.read(move |store, cx| StoredId::read(store, cx, beside.as_ref()))? {
            Some(found) => found.check(&*preparation.store, wanted)?,
            None => connect::check_id(settings, &*preparation.store, Cx::default(), key)?,
        }
    }
    if first_mode != mode {
        preparation.store = connect::open_store(settings, mode)?;
    }
    Ok(preparation)
}

impl Preparation<'_> {
    /// Sends the requests of `read`, and retries them like those of the wait. Returns `None` if the time is over.
    pub(crate) fn read<T: Send + 'static>(
        &mut self,
        read: impl Fn(&dyn Store, Cx) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Option<T>, Stop> {
        match wait::read(&self.store, self.limit, self.events, read)? {
            Answer::Found(found) => Ok(Some(found)),
            Answer::Signal(signal) => Err(Stop::Signal(signal)),
            _ => Ok(None),
        }
    }

    /// Returns the state of the `lease` of an enclosing run.
    pub(crate) fn fate(&mut self, enclosing: &EnclosingLeases, key: &Key, lease: LeaseId) -> Result<Fate, Stop> {
        // Most nested runs are on the host of the outer run, and need no request.
        if enclosing.has_live_holder(lease) {
            return Ok(Fate::Held);
        }
        let key = key.clone();
        let fate = self.read(move |store, cx| Fate::read(store, cx, &key, lease))?;
        Ok(fate.unwrap_or(Fate::Held))
    }
}
