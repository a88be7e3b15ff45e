//! Checks that a server obeys the conditions of writes. Some ignore them without an error.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::S3Backend;
use super::error::RequestError;
use super::request::{Condition, Object, hash};
use crate::model::Timestamp;
use crate::os::clock::BootInstant;
use crate::store::lock;
use crate::store::net::http::Connection;

/// How long a good result counts.
const VALID: Duration = Duration::from_hours(24);

/// How long one trial may take.
const TRIAL_LIMIT: Duration = Duration::from_mins(5);

/// The number of objects on which clients check, so that a crowd in a new place does not compete for one.
const TRIAL_OBJECTS: u32 = 16;

/// An `ETag` that no object has.
pub(super) const WRONG_ETAG: &str = "\"0123456789abcdef0123456789abcdef\"";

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
