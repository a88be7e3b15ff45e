//! Reads the events of a watch, and observes the changes of keys with them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::KubernetesBackend;
use super::api::Api;
use super::error::RequestError;
use super::lease::Lease;
use crate::clock::{self, BootInstant};
use crate::model::{Key, Record};
use crate::store::engine::{POLL_AT_HEAD, Remote as _};
use crate::store::net::http::Lines;
use crate::store::{Changed, Observer, StoreError};

/// How long a watch of an observer may be silent until it is replaced. Its connection may be dead.
const MAX_SILENCE: Duration = Duration::from_secs(30);

/// How long the server may take to start a watch of an observer.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// What happens next in a watch.
pub(super) enum Event {
    Changed(Lease),
    /// The Lease was deleted in this state.
    Deleted(Lease),
    Silence,
    /// The server has ended the watch, as it does from time to time.
    End,
}

pub(super) fn next_event(events: &mut Lines, until: BootInstant) -> Result<Event, RequestError> {
    let line = match events.next(until) {
        Err(RequestError::Timeout) => return Ok(Event::Silence),
        line => line?.unwrap_or_default(),
    };
    let mut event: Value = serde_json::from_slice(&line).unwrap_or_default();
    let lease = Lease(event.get_mut("object").map(Value::take).unwrap_or_default());
    Ok(match event["type"].as_str() {
        Some("ADDED" | "MODIFIED") => Event::Changed(lease),
        Some("DELETED") => Event::Deleted(lease),
        _ => Event::End,
    })
}

/// An observer with a watch of one Lease or of all.
pub(super) struct Listener {
    api: Arc<Api>,
    key: Option<Key>,
    events: Lines,
    replace_at: BootInstant,
}

impl Listener {
    pub(super) fn new(backend: &KubernetesBackend, key: Option<&Key>) -> Result<Self, RequestError> {
        Self::start(Arc::clone(&backend.api), key.cloned(), backend.until())
    }

    fn start(api: Arc<Api>, key: Option<Key>, until: BootInstant) -> Result<Self, RequestError> {
        let selection = api.selection(key.as_ref().map(|key| api.address.lease_name(key)).as_deref());
        let mut connection = api.connect(until)?;
        let list =
            api.send(&mut connection, "list", &format!("{selection}&limit=1"), &[], until)?.of_kind("LeaseList")?;
        let events =
            api.watch(&mut connection, &selection, list.body["metadata"]["resourceVersion"].as_str(), until)?;
        Ok(Self { api, key, events, replace_at: BootInstant::now().after(MAX_SILENCE) })
    }

    fn next_change(&mut self, timeout: Option<Duration>) -> Result<Changed, RequestError> {
        let until = timeout.map_or(self.replace_at, |timeout| BootInstant::now().after(timeout).min(self.replace_at));
        match next_event(&mut self.events, until)? {
            Event::Changed(lease) | Event::Deleted(lease) => {
                self.replace_at = BootInstant::now().after(MAX_SILENCE);
                return Ok(Changed::Keys(lease.key(&self.api.address).into_iter().collect()));
            }
            Event::Silence if until < self.replace_at => return Ok(Changed::Keys(BTreeSet::new())),
            Event::Silence => {}
            Event::End => clock::sleep(POLL_AT_HEAD),
        }
        *self = Self::start(Arc::clone(&self.api), self.key.clone(), BootInstant::now().after(START_TIMEOUT))?;
        Ok(self.key.clone().map_or(Changed::Any, |key| Changed::Keys([key].into())))
    }
}

impl Observer for Listener {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        self.next_change(timeout).map_err(|failure| failure.into_store_error(&self.api.address))
    }
}
