//! How often waiters and holders read a record. S3 notifies no client.

use std::time::Duration;

use super::S3Backend;
use super::error::RequestError;
use super::transact::Version;
use crate::clock::{self, BootInstant};
use crate::model::LevelState;
use crate::store::WaitFor;
use crate::store::engine::{POLL_AT_HEAD, Read, Sleep, Snapshot, Wait, Waits, Woken};
use crate::store::net::http::Connection;

/// The longest time between two reads of a waiter on a slow server.
const LONGEST_RELIEF: Duration = Duration::from_secs(8);

/// The same on a fast server. An offer lasts longer.
const SLOWEST_POLL: Duration = Duration::from_millis(800);

/// The time between two reads of a holder, which looks for an unlock.
const HOLDER_POLL: Duration = Duration::from_secs(1);

/// What a client remembers during one wait.
#[derive(Default)]
pub(in crate::store) struct Polling {
    last: Option<Snapshot<Version>>,
    /// How long the last two reads took.
    took: [Duration; 2],
}

impl Waits for S3Backend {
    type Waiting = Polling;

    fn read_waiting(&self, connection: &mut Connection, wait: &Wait<'_>, state: &mut Polling) -> Read<Self> {
        let sent = BootInstant::now();
        let read = self.read_again(connection, wait.key, state.last.as_ref(), wait.deadline())?;
        state.took = [state.took[1], BootInstant::now().since(sent)];
        if read.as_ref().is_some_and(|read| !read.is_stored)
            && let Some(deleted) = &state.last
        {
            let (mut version, until) = (deleted.version.clone(), wait.deadline());
            version.etag = None;
            version.writes.add()?;
            // Another client may have been faster. The caller's next request shows what happened.
            deleted.restore(until, |record| self.put_record(connection, record, &version, until).is_ok());
        }
        state.last = read;
        Ok(state.last.clone())
    }

    fn sleep(
        &self,
        _: &mut Connection,
        sleep: &Sleep<'_, Version>,
        state: &mut Polling,
    ) -> Result<Woken, RequestError> {
        let poll = match sleep.wait.watch {
            WaitFor::Hold(_) => HOLDER_POLL,
            WaitFor::Ends(_) => POLL_AT_HEAD,
            WaitFor::Turn(me) => match sleep.snapshot.current.standing(*me) {
                LevelState::Waiting(ahead) => {
                    let ahead = u32::try_from(ahead).unwrap_or(u32::MAX);
                    // Each waiter ahead needs four requests. So a crowd can read a slow server less often, and leave it to writes.
                    let relief = state.took[0].min(state.took[1]).saturating_mul(ahead).saturating_mul(3);
                    POLL_AT_HEAD
                        .saturating_mul(ahead.saturating_add(1))
                        .min(SLOWEST_POLL)
                        .max(relief.min(LONGEST_RELIEF))
                }
                LevelState::Holding { .. } | LevelState::Gone => Duration::ZERO,
            },
        };
        clock::sleep(sleep.wake.left().min(poll));
        // The caller's next request reads the record anyway.
        Ok(if sleep.wait.is_over() { Woken::Act } else { Woken::Read })
    }
}
