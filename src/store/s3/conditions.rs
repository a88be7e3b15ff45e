//! Checks that a server obeys the conditions of writes and deletions. Some ignore them without an error.
//!
//! Only a read decides what a step of a deletion has done, so each step can be repeated after a lost reply.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::S3Backend;
use super::error::{Reported, RequestError};
use super::request::{Condition, Object, hash};
use crate::model::Timestamp;
use crate::os::clock::BootInstant;
use crate::store::engine::{Backend as _, Server as _};
use crate::store::net::http::Connection;
use crate::store::retry::retry;
use crate::store::{Connections as _, ErrorKind, StoreError, lock};

/// How long a good result counts.
const VALID: Duration = Duration::from_hours(24);

/// How long one trial may take.
const TRIAL_LIMIT: Duration = Duration::from_mins(5);

/// The number of objects on which clients check, so that a crowd in a new place does not compete for one.
const TRIAL_OBJECTS: u32 = 16;

/// An `ETag` that no object has.
const WRONG_ETAG: &str = "\"0123456789abcdef0123456789abcdef\"";

/// A good result.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Checked {
    /// The URL of the bucket. A copy of the bucket on another server needs a check of its own.
    bucket: String,
    at: Timestamp,
}

impl Checked {
    pub(super) fn of(object: &Object) -> Option<Self> {
        serde_json::from_slice(&object.body).ok()
    }
}

/// The progress of a trial. A server that takes one write a second needs longer for it than one request for a key may take.
#[derive(Default)]
pub(super) struct WriteTrial {
    object: Option<String>,
    /// The number of writes that the server has answered correctly.
    steps: usize,
    /// When these answers no longer count.
    expires_at: Option<BootInstant>,
}

impl S3Backend {
    /// Returns the name of the object that has the result for this endpoint.
    pub(super) fn check_object(&self) -> String {
        format!("checks/{}.json", &hash(self.address.server.base.as_bytes())[..16])
    }

    /// Returns a good result of the last day: the `known` one, that in the bucket, or a new one.
    pub(super) fn check_conditions(
        &self,
        connection: &mut Connection,
        known: Option<Checked>,
        until: BootInstant,
    ) -> Result<Checked, RequestError> {
        let now = self.client.clock.now();
        let is_valid =
            |it: &Checked| it.bucket == self.address.server.base && now.since(it.at).max(it.at.since(now)) < VALID;
        if let Some(known) = known.filter(is_valid) {
            return Ok(known);
        }
        let name = self.check_object();
        if !self.is_unchecked.load(Ordering::Relaxed) {
            let (object, _) = self.get(connection, &name, until)?;
            if let Some(stored) = object.as_ref().and_then(Checked::of).filter(is_valid) {
                return Ok(stored);
            }
            self.is_unchecked.store(true, Ordering::Relaxed);
        }
        self.verify_conditions(connection, &mut lock(&self.trial), until)?;
        // Other clients may have done the same meanwhile, and some servers take only one write a second.
        let (object, _) = self.get(connection, &name, until)?;
        let checked = match object.as_ref().and_then(Checked::of).filter(is_valid) {
            Some(stored) => stored,
            None => self.save_check(connection, object.map(|object| object.etag).as_deref(), now, until)?,
        };
        self.is_unchecked.store(false, Ordering::Relaxed);
        Ok(checked)
    }

    /// Replaces the result with this `etag` by a good one, unless another client is faster.
    fn save_check(
        &self,
        connection: &mut Connection,
        etag: Option<&str>,
        now: Timestamp,
        until: BootInstant,
    ) -> Result<Checked, RequestError> {
        let (name, checked) = (self.check_object(), Checked { bucket: self.address.server.base.clone(), at: now });
        let body = serde_json::to_vec(&checked).map_err(|_| RequestError::Protocol)?;
        let is_written = self.put(connection, &name, &body, Condition::of(etag), until)?.is_some();
        if !is_written && etag.is_some() && self.get(connection, &name, until)?.0.map(|it| it.etag).as_deref() == etag {
            self.note_refused_etag(etag, etag);
            self.put(connection, &name, &body, Condition::of(etag), until)?;
        }
        Ok(checked)
    }

    /// Creates an object if it is missing, and sends two writes that the server has to refuse.
    pub(super) fn verify_conditions(
        &self,
        connection: &mut Connection,
        trial: &mut WriteTrial,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        if trial.expires_at.is_none_or(|end| end.left().is_zero()) {
            *trial = WriteTrial { expires_at: Some(BootInstant::now().after(TRIAL_LIMIT)), ..WriteTrial::default() };
        }
        let random = || format!("checks/probe-{}.json", getrandom::u32().unwrap_or_default() % TRIAL_OBJECTS);
        let name = trial.object.get_or_insert_with(random);
        if trial.steps == 0 {
            trial.steps = if self.put(connection, name, b"{}", Condition::Missing, until)?.is_some() { 1 } else { 2 };
        }
        let conditions = [("If-None-Match", Condition::Missing), ("If-Match", Condition::Unchanged(WRONG_ETAG))];
        for (header, condition) in conditions.into_iter().skip(trial.steps - 1) {
            if self.put(connection, name, b"{}", condition, until)?.is_some() {
                return Err(RequestError::Config(format!(
                    "the server ignores conditional writes ({header}), so two clients could hold the same key; use \
                     another server or store"
                )));
            }
            trial.steps += 1;
        }
        Ok(())
    }

    /// Changes the spelling of `If-Match` if the server has refused the `ETag` that is `current`. Ceph wants no quotes.
    pub(super) fn note_refused_etag(&self, refused: Option<&str>, current: Option<&str>) {
        self.wants_bare_etags.fetch_xor(refused.is_some() && refused == current, Ordering::Relaxed);
    }
}

/// An object on which the server is tried.
struct DeletionTrial<'a> {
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
pub(super) fn verify_deletion(backend: &S3Backend, timeout: Duration) -> Result<(), StoreError> {
    let nonce = getrandom::u64().map_err(|error| StoreError::new(ErrorKind::Os, error))?;
    let [missing, trial] = [!nonce, nonce].map(|nonce| DeletionTrial {
        backend,
        name: format!("checks/deletion-{nonce:016x}.json"),
        timeout,
    });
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

impl DeletionTrial<'_> {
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
