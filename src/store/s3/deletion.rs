//! Checks that a server deletes safely. Some ignore the condition of a deletion, or that of a write to a deleted object.
//!
//! Only a read decides what a step has done, so each step can be repeated after a lost reply.

use std::time::Duration;

use super::S3Backend;
use super::conditions::WRONG_ETAG;
use super::error::{Reported, RequestError};
use super::request::Condition;
use crate::store::StoreError;
use crate::store::engine::{Backend as _, Server as _};
use crate::store::retry::retry;
use crate::store::{Connections as _, ErrorKind};

/// An object on which the server is tried.
struct Trial<'a> {
    backend: &'a S3Backend,
    name: String,
    /// For how long each step is repeated.
    timeout: Duration,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Put(Condition<'a>),
    Delete(&'a str),
}

/// Fails if a deletion could remove a key that is held, or if a client could write back a deleted record.
pub(super) fn verify(backend: &S3Backend, timeout: Duration) -> Result<(), StoreError> {
    let nonce = getrandom::u64().map_err(|error| StoreError::new(ErrorKind::Os, error))?;
    let [missing, trial] =
        [!nonce, nonce].map(|nonce| Trial { backend, name: format!("checks/deletion-{nonce:016x}.json"), timeout });
    // A user who may not delete finds that out before there is an object to leave behind. With versioning, some servers
    // take very long to answer for a missing object.
    missing
        .try_once(Step::Delete(WRONG_ETAG))
        .or_else(|error| if error.is_temporary() { Ok(None) } else { Err(error) })?;
    let fault = match trial.find_fault() {
        Err(error) if error.is_temporary() => return Err(error),
        fault => fault,
    };
    let left = trial.take(Step::Delete(WRONG_ETAG));
    let removed = left.and_then(|etag| etag.map_or(Ok(true), |etag| trial.remove(&etag)));
    match fault? {
        Some(fault) => {
            let why = format!("the server {fault}; dlock deletes no key there, because two clients could then hold it");
            Err(backend.error(RequestError::Config(why)))
        }
        None => removed.map(drop),
    }
}

impl Trial<'_> {
    fn find_fault(&self) -> Result<Option<&'static str>, StoreError> {
        let Some(etag) = self.take(Step::Put(Condition::Missing))? else { return Ok(Some("loses new objects")) };
        Ok(if self.take(Step::Delete(WRONG_ETAG))?.is_none() {
            Some("ignores the condition of a deletion (If-Match)")
        } else if !self.remove(&etag)? {
            Some("does not support conditional deletions (If-Match)")
        } else if self.take(Step::Put(Condition::Unchanged(&etag)))?.is_some() {
            Some("ignores the condition of a write to a deleted object (If-Match)")
        } else if self.take(Step::Put(Condition::Missing))?.is_none() {
            Some("does not create a deleted object again (If-None-Match)")
        } else {
            None
        })
    }

    /// Deletes the object with this `etag`, which it tries in both spellings. Returns whether it is gone.
    fn remove(&self, etag: &str) -> Result<bool, StoreError> {
        let left = self.take(Step::Delete(etag))?;
        self.backend.note_refused_etag(Some(etag), left.as_deref());
        Ok(left.is_none() || self.take(Step::Delete(etag))?.is_none())
    }

    /// Sends a request. Returns the `ETag` of the object after it, or `None` if it is missing.
    fn take(&self, step: Step) -> Result<Option<String>, StoreError> {
        // Some servers take only one write a second for an object.
        retry(self.timeout, || self.backend.retry_after(), || self.try_once(step))
    }

    fn try_once(&self, step: Step) -> Result<Option<String>, StoreError> {
        let Self { backend, name, .. } = self;
        let etag = backend.with_connection(backend.context(), |connection, until| {
            let sent = match step {
                Step::Put(condition) => backend.put(connection, name, b"{}", condition, until).map(drop),
                Step::Delete(etag) => backend.delete(connection, name, etag, until).map(drop),
            };
            match sent {
                Ok(()) | Err(RequestError::Server(Reported::Status { status: 501, .. })) => {}
                Err(failure) => return Err(failure),
            }
            Ok(backend.get(connection, name, until)?.0.map(|object| object.etag))
        });
        etag.map_err(|failure| backend.error(failure))
    }
}
