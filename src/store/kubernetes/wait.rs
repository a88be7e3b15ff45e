//! Waits for a key with a watch of its Lease.

use std::time::Duration;

use super::KubernetesBackend;
use super::api::{Connection, encoded};
use super::error::RequestError;
use super::lease::{HEAD, Lease, waiter_label};
use super::watch::{Event, next_event};
use crate::model::{LevelState, Record};
use crate::os::clock::{self, BootInstant};
use crate::store::engine::{Backend as _, Liveness, POLL_AT_HEAD, Read, Sleep, Snapshot, Wait, Waits, Woken};
use crate::store::net::http::Lines;
use crate::store::{WaitFor, lock};

/// How long a client relies on a silent watch. Its connection may be dead, and so may all waiters at the head.
const MAX_SILENCE: Duration = Duration::from_secs(17);

/// What a client remembers during a wait.
#[derive(Default)]
pub(in crate::store) struct Waiting {
    events: Option<Lines>,
    /// The Lease in the last event, which takes the place of the next read. Its time is only an estimate.
    announced: Option<Snapshot<Lease>>,
    /// The Lease in the last read, until a watch takes over and would report its deletion.
    polled: Option<Snapshot<Lease>>,
    /// Whether the server has ended a watch, perhaps because it has forgotten the version of the Lease.
    was_ended: bool,
    is_at_head: bool,
}

impl Waits for KubernetesBackend {
    type Waiting = Waiting;

    fn read_waiting(&self, connection: &mut Connection, wait: &Wait<'_>, state: &mut Waiting) -> Read<Self> {
        let snapshot = match state.announced.take() {
            Some(announced) => Some(announced),
            None => self.look(connection, wait.key, deadline(wait))?,
        };
        if let Some(deleted) = std::mem::replace(&mut state.polled, snapshot.clone())
            && snapshot.as_ref().is_some_and(|snapshot| !snapshot.is_stored)
        {
            self.restore(connection, &deleted, deadline(wait));
        }
        if let (WaitFor::Turn(me), Some(snapshot)) = (wait.watch, &snapshot) {
            state.is_at_head = matches!(snapshot.current.standing(*me), LevelState::Waiting(..HEAD));
        }
        Ok(snapshot)
    }

    fn must_watch(&self, _: &Record, state: &mut Waiting) -> bool {
        state.is_at_head
    }

    fn sleep(
        &self,
        connection: &mut Connection,
        sleep: &Sleep<'_, Lease>,
        state: &mut Waiting,
    ) -> Result<Woken, RequestError> {
        let Sleep { wait, snapshot, .. } = *sleep;
        let wake = sleep.wake.min(BootInstant::now().after(MAX_SILENCE));
        let pause = |span| {
            clock::sleep(wake.left().min(span));
            Ok(if wait.is_over() { Woken::Act } else { Woken::Read })
        };
        let events = if let Some(events) = &mut state.events {
            events
        } else {
            if let Some(name) = snapshot.version.name()
                && !self.can_watch(connection, name, deadline(wait))?
            {
                return pause(sleep.poll_interval(*lock(&self.latency)));
            }
            let mut selection = self.api.selection(snapshot.version.name());
            if let WaitFor::Turn(me) = wait.watch {
                selection = format!("{selection}&labelSelector={}", encoded(&waiter_label(*me)));
            }
            let version = snapshot.version.version().filter(|_| !state.was_ended);
            state.events.insert(self.api.watch(connection, &selection, version, deadline(wait))?)
        };
        let announced = |lease: Lease| {
            let now = self.client.clock.for_rules(self.now());
            let mut announced = Snapshot::new(wait.key, lease.record(wait.key)?, Liveness::new(), now, lease);
            announced.current.grace = snapshot.current.grace;
            Ok::<_, RequestError>(announced)
        };
        let event = next_event(events, wake)?;
        if !matches!(event, Event::End) {
            state.polled = None;
        }
        match event {
            Event::Changed(lease) => state.announced = Some(announced(lease)?),
            Event::Deleted(lease) => self.restore(connection, &announced(lease)?, deadline(wait)),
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
    /// Creates a Lease again that a user has deleted under its holders.
    ///
    /// A Lease that loses the label of a waiter looks deleted to that waiter. The server then refuses to create it.
    fn restore(&self, connection: &mut Connection, deleted: &Snapshot<Lease>, until: BootInstant) {
        deleted.restore(self.client.clock.for_rules(self.now()), until, |record| {
            let body = Lease::default().with_record(&self.api.address, record, record, deleted.now).to_string();
            // Another client may have been faster, or the namespace is being deleted. The next read shows what happened.
            let answer = self.api.send(connection, "create", &self.api.leases(""), body.as_bytes(), until);
            answer.is_ok_and(|answer| !matches!(answer.code, 408 | 429 | 500..))
        });
    }
}

/// Returns the end of a request. That of a holder must not delay its next heartbeat.
fn deadline(wait: &Wait<'_>) -> BootInstant {
    if wait.is_of_holder() { wait.at_most(wait.deadline()) } else { wait.deadline() }
}
