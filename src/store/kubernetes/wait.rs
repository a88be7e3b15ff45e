//! Waits for a key with a watch of its Lease.

use super::KubernetesBackend;
use super::api::Connection;
use super::error::RequestError;
use super::lease::Lease;
use super::watch::{Event, next_event};
use crate::clock::{self, BootInstant};
use crate::model::{LevelState, OFFERS, Record};
use crate::store::WaitFor;
use crate::store::engine::{
    Liveness, POLL, POLL_AT_HEAD, Read, Remote as _, Server as _, Sleep, Snapshot, Wait, Waits, Woken,
};
use crate::store::net::http::Lines;

/// What a client remembers during a wait.
#[derive(Default)]
pub(in crate::store) struct Waiting {
    events: Option<Lines>,
    /// The Lease in the last event, which takes the place of the next read. It only decides when to wake.
    announced: Option<Snapshot<Lease>>,
    /// Whether the server has ended a watch, perhaps because it has forgotten the version of the Lease.
    was_ended: bool,
}

impl Waits for KubernetesBackend {
    type Waiting = Waiting;

    fn read_waiting(&self, connection: &mut Connection, wait: &Wait<'_>, state: &mut Waiting) -> Read<Self> {
        state.announced.take().map_or_else(|| self.read(connection, wait.key, deadline(wait)), |last| Ok(Some(last)))
    }

    fn sleep(
        &self,
        connection: &mut Connection,
        sleep: &Sleep<'_, Lease>,
        state: &mut Waiting,
    ) -> Result<Woken, RequestError> {
        let Sleep { wait, snapshot, wake, .. } = *sleep;
        let pause = |span| {
            clock::sleep(wake.left().min(span));
            Ok(if wait.is_over() { Woken::Act } else { Woken::Read })
        };
        // Each event has the whole queue. If all waiters of a long one watched, the traffic would grow with its cube.
        if let WaitFor::Turn(me) = wait.watch
            && matches!(snapshot.current.standing(*me), LevelState::Waiting(place) if place >= OFFERS)
        {
            state.events = None;
            return pause(POLL);
        }
        let events = if let Some(events) = &mut state.events {
            events
        } else {
            let selection = self.api.selection(snapshot.version.name());
            let version = snapshot.version.version().filter(|_| !state.was_ended);
            state.events.insert(self.api.watch(connection, &selection, version, deadline(wait))?)
        };
        let announced = |lease: Lease| {
            let now = self.client.clock.for_rules(self.estimate_time());
            let mut announced = Snapshot::new(wait.key, lease.record(wait.key)?, Liveness::new(), now, lease);
            announced.current.grace = snapshot.current.grace;
            Ok::<_, RequestError>(announced)
        };
        match next_event(events, wake)? {
            Event::Changed(lease) => state.announced = Some(announced(lease)?),
            Event::Deleted(lease) => self.restore(connection, announced(lease)?, deadline(wait)),
            Event::Silence => return pause(wake.left()),
            Event::End => {
                (state.events, state.was_ended) = (None, true);
                return pause(POLL_AT_HEAD);
            }
        }
        Ok(Woken::Read)
    }
}

impl KubernetesBackend {
    /// Creates a Lease again that a user has deleted under its holders, and asks them to release the key.
    ///
    /// Otherwise the next client would get the key while their commands still run. A second deletion is final.
    fn restore(&self, connection: &mut Connection, deleted: Snapshot<Lease>, until: BootInstant) {
        let before = deleted.current.seen(&deleted.now);
        let mut after: Record = before.clone();
        for holder in after.holders.iter_mut().filter(|holder| holder.pause.is_none() && !holder.is_cooling()) {
            holder.revoked = true;
        }
        if after != before {
            let body = Lease::default().with_record(&self.api.address, &before, &after, deleted.now).to_string();
            // Another client may have been faster, or the namespace is being deleted. The next read shows what happened.
            let _ = self.api.send(connection, "create", &self.api.leases(""), body.as_bytes(), until);
        }
    }
}

/// Returns the end of a request. That of a holder must not delay its next heartbeat.
fn deadline(wait: &Wait<'_>) -> BootInstant {
    if wait.is_of_holder() { wait.at_most(wait.deadline()) } else { wait.deadline() }
}
