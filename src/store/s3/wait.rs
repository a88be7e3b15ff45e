//! Lets waiters and holders poll a record. S3 notifies no client.

use super::S3Backend;
use super::error::RequestError;
use super::transact::Version;
use crate::os::clock::BootInstant;
use crate::store::engine::{Polling, Read, Sleep, Wait, Waits, Woken};
use crate::store::net::http::Connection;

impl Waits for S3Backend {
    type Waiting = Polling<Version>;

    fn read_waiting(&self, connection: &mut Connection, wait: &Wait<'_>, state: &mut Polling<Version>) -> Read<Self> {
        let sent = BootInstant::now();
        let read = self.read_again(connection, wait.key, state.last.as_ref(), wait.deadline())?;
        if let Some(read) = &read
            && let Some(deleted) = state.note(read, sent)
        {
            let (mut version, until) = (deleted.version.clone(), wait.deadline());
            version.etag = None;
            version.writes.add()?;
            // Another client may have been faster. The caller's next request shows what happened.
            deleted.restore(read.now, until, |record| self.put_record(connection, record, &version, until).is_ok());
        }
        Ok(read)
    }

    fn sleep(
        &self,
        _: &mut Connection,
        sleep: &Sleep<'_, Version>,
        state: &mut Polling<Version>,
    ) -> Result<Woken, RequestError> {
        Ok(state.sleep(sleep))
    }
}
