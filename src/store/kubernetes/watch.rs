//! Reads the events of a watch, and observes the changes of keys with them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::KubernetesBackend;
use super::api::{Api, Connection};
use super::error::RequestError;
use super::lease::Lease;
use crate::model::{Key, Record};
use crate::os::clock::{self, BootInstant};
use crate::store::engine::{Backend as _, POLL_AT_HEAD, Server as _};
use crate::store::net::http::Lines;
use crate::store::{Changed, Cx, Observer, StoreError, lock};

/// How long a watch of an observer may be silent until it is replaced. Its connection may be dead.
const MAX_SILENCE: Duration = Duration::from_secs(30);

/// How long the server may take to start a watch of an observer.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the first event of a watch may take, besides a multiple of the time of a write.
const FIRST_EVENT: Duration = Duration::from_secs(1);

/// How long a client polls before it tries a watch again: at first, and at most. The server may only have been busy.
const POLLING: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));

/// Whether the events of a watch reach this process. A proxy may hold them back until its buffer is full.
#[derive(Clone, Copy, Default)]
pub(super) enum Delivery {
    #[default]
    Unknown,
    Prompt,
    /// The last watch was silent, so the process polls for a `span`.
    HeldBack {
        since: BootInstant,
        span: Duration,
    },
}

impl KubernetesBackend {
    /// Returns whether watches work. Unless that is known, it starts one for this Lease, which the server sends at once.
    pub(super) fn can_watch(
        &self,
        connection: &mut Connection,
        name: &str,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let span = match *lock(&self.delivery) {
            Delivery::Prompt => return Ok(true),
            Delivery::Unknown => POLLING.0,
            Delivery::HeldBack { since, span } if since.after(span).left().is_zero() => (span * 4).min(POLLING.1),
            Delivery::HeldBack { .. } => return Ok(false),
        };
        let end = until.min(BootInstant::now().after(self.watch_timeout()));
        let events = self.api.watch(connection, &self.api.selection(Some(name)), None, end);
        let is_prompt = match events.and_then(|mut events| events.next(end)) {
            Ok(_) => true,
            Err(failure) if failure.is_timeout() => false,
            Err(failure) => return Err(failure),
        };
        *lock(&self.delivery) =
            if is_prompt { Delivery::Prompt } else { Delivery::HeldBack { since: BootInstant::now(), span } };
        Ok(is_prompt)
    }

    /// Returns how long the start of a watch may take.
    pub(super) fn watch_timeout(&self) -> Duration {
        FIRST_EVENT + *lock(&self.latency) * 4
    }
}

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
    let lease = Lease(event.get_mut("object").map_or_default(Value::take));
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
    /// Starts to watch. Returns `None` if the events would not arrive.
    pub(super) fn new(backend: &KubernetesBackend, key: Option<&Key>) -> Result<Option<Self>, RequestError> {
        let (api, until) = (&backend.api, backend.until());
        let can_watch = backend.with_connection(Cx::until(until), |connection, until| {
            let sent = BootInstant::now();
            let list = api.send(connection, "list", &format!("{}&limit=1", api.selection(None)), &[], until)?;
            *lock(&backend.latency) = BootInstant::now().since(sent);
            let list = list.of_kind("LeaseList")?;
            let name = list.body["items"][0]["metadata"]["name"].as_str();
            name.map_or(Ok(true), |name| backend.can_watch(connection, name, until))
        })?;
        if !can_watch {
            return Ok(None);
        }
        match Self::start(Arc::clone(api), key.cloned(), backend.until()) {
            // Without a Lease, only the silent start shows it.
            Err(failure) if failure.is_timeout() => Ok(None),
            started => started.map(Some),
        }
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
