//! Learns the server's time. Only the `Date` of a success counts: AWS dates its errors up to two seconds earlier.

use std::sync::atomic::Ordering;

use super::S3Backend;
use super::error::{Reported, RequestError};
use super::request::{Condition, Object};
use crate::os::clock::BootInstant;
use crate::store::engine::CoarseTime;
use crate::store::net::http::{Connection, Response};

/// The object whose answers tell the time to a user who may not list a new store.
const CLOCK: &str = "checks/clock.json";

impl S3Backend {
    /// Returns the time of an answer. Unless that is a success, it is only good enough for ages and waits.
    pub(super) fn time_of(&self, response: &Response) -> Result<CoarseTime, RequestError> {
        let time =
            response.date().ok_or_else(|| RequestError::Config("its answers have no valid header 'Date'".into()))?;
        Ok(match self.client.clock.estimate() {
            Some((_, known)) if response.status != 200 => CoarseTime { shown: time.shown.max(known), ..time },
            _ => time,
        })
    }

    /// Sends a request that succeeds. Returns the object with the last check of the conditions, and the server's time.
    pub(super) fn ask_time(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<(Option<Object>, CoarseTime), RequestError> {
        if !self.is_unchecked.load(Ordering::Relaxed)
            && let found @ (Some(_), _) = self.get(connection, &self.check_object(), until)?
        {
            return Ok(found);
        }
        match self.request_list(connection, "checks", "max-keys=1&", until) {
            Ok(page) => return Ok((None, self.time_of(&page)?)),
            // Other servers than AWS grant locks without the right to list.
            Err(RequestError::Server(Reported::Status { status: 403, .. })) => {}
            Err(failure) => return Err(failure),
        }
        self.put(connection, CLOCK, b"{}", Condition::Missing, until)?;
        match self.get(connection, CLOCK, until)? {
            (Some(_), time) => Ok((None, time)),
            (None, _) => Err(RequestError::Protocol),
        }
    }
}
