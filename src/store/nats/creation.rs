//! Keeps reads away from a bucket that the server is still creating.
//!
//! A single server of version 2.9.10 crashes on a request for a message of such a bucket. Clients that start at once on a new
//! store would cause that. So on single servers before 2.10, each connection checks that the bucket is complete before it reads.
//! The check goes along with the login, so a bucket in use costs no further round trip.
//!
//! If a user deletes the bucket, the next read on each open connection comes without a check.

use super::error::RequestError;
use super::wire::connection::{ApiRequest, Connection, ServerInfo};
use super::{NatsBackend, schema};
use crate::os::clock::BootInstant;

impl NatsBackend {
    /// Returns the request for the state of the bucket, or `None` if reads on this server need no check.
    pub(super) fn creation_check(&self, server: &ServerInfo) -> Option<ApiRequest> {
        server.is_old_and_single().then(|| schema::info_request(&self.address))
    }

    /// Receives the reply to the [`Self::creation_check`] of a login. If it is an error, the next read asks again and reports it.
    pub(super) fn finish_login(&self, connection: &mut Connection, until: BootInstant) -> Result<(), RequestError> {
        if let Some(reply) = connection.first_reply(until)? {
            let info = schema::parse_info(&reply, &self.address);
            connection.bucket_is_complete = matches!(info, Ok(Some(info)) if info.state.last_seq > 0);
        }
        Ok(())
    }

    /// Returns whether the bucket may be read. If not, it is missing or still being created.
    ///
    /// To find out, this may write a message. The server answers writes only after it has set up the bucket.
    pub(super) fn may_read_bucket(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        if connection.bucket_is_complete {
            return Ok(true);
        }
        let Some(check) = self.creation_check(&connection.info) else { return Ok(true) };
        let exists = |info: &[u8]| matches!(schema::parse_info(info, &self.address), Ok(Some(_)));
        let replies = connection.request_with(&[check], &[self.tick_request()], exists, until)?;
        let Some(info) = schema::parse_info(&replies[0], &self.address)? else { return Ok(false) };
        connection.bucket_is_complete = info.state.last_seq > 0 || !replies[1].is_empty();
        Ok(connection.bucket_is_complete)
    }
}
