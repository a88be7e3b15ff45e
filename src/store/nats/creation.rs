//! Keeps reads away from a bucket that the server is still creating.
//!
//! A single server of version 2.9.10 crashes on a request for a message of such a bucket. Clients that start at once on a new
//! store would cause that. So on single servers before 2.10, dlock only reads a bucket that has a message or has accepted one.
//! The first check goes along with the login, so a bucket in use costs no further round trip.

use std::sync::atomic::Ordering;

use super::error::RequestError;
use super::wire::connection::{Connection, Request, ServerInfo, plain};
use super::{NatsBackend, schema};
use crate::clock::BootInstant;

impl NatsBackend {
    /// Returns the request for the state of the bucket, or `None` if reads on this server need no check.
    pub(super) fn bucket_check(&self, server: &ServerInfo) -> Option<Request> {
        let is_needed = server.is_old_and_single() && !self.bucket_is_complete.load(Ordering::Relaxed);
        is_needed.then(|| plain(self.address.bucket.stream_api("INFO"), ""))
    }

    /// Notes the reply to [`Self::bucket_check`]. The next read reports an error in it.
    pub(super) fn note_bucket(&self, info: &[u8]) {
        if matches!(schema::parse_info(info, &self.address), Ok(Some(info)) if info.state.last_seq > 0) {
            self.bucket_is_complete.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether messages of the bucket may be read. If not, the bucket is missing or still being created.
    pub(super) fn may_read(&self, connection: &mut Connection, until: BootInstant) -> Result<bool, RequestError> {
        let Some(check) = self.bucket_check(&connection.info) else { return Ok(true) };
        let exists = |info: &[u8]| matches!(schema::parse_info(info, &self.address), Ok(Some(_)));
        let replies = connection.request_with(&[check], &[self.probe()], exists, until)?;
        let Some(info) = schema::parse_info(&replies[0], &self.address)? else { return Ok(false) };
        let is_complete = info.state.last_seq > 0 || !replies[1].is_empty();
        self.bucket_is_complete.fetch_or(is_complete, Ordering::Relaxed);
        Ok(is_complete)
    }
}
