//! How often waiters and holders read a record. S3 notifies no client.

use std::time::Duration;

use super::S3Backend;
use super::error::RequestError;
use super::transact::Version;
use crate::clock::{self, BootInstant};
use crate::store::engine::{Read, Sleep, Snapshot, Wait, Waits, Woken};
use crate::store::net::http::Connection;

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
        let poll = sleep.poll_interval(state.took[0].min(state.took[1]));
        clock::sleep(sleep.wake.left().min(poll));
        // The caller's next request reads the record anyway.
        Ok(if sleep.wait.is_over() { Woken::Act } else { Woken::Read })
    }
}
