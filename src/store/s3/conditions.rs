//! Checks that a server obeys the conditions of writes. Some ignore them without an error.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::S3Backend;
use super::error::RequestError;
use super::request::{Condition, hash};
use crate::clock::BootInstant;
use crate::model::Timestamp;
use crate::store::lock;
use crate::store::net::http::Connection;

/// How long a good result counts.
const VALID: Duration = Duration::from_secs(86_400);

/// How long one check may take.
const PROBE_LIMIT: Duration = Duration::from_secs(5 * 60);

/// The number of objects on which clients check, so that a crowd in a new place does not compete for one.
const PROBES: u32 = 16;

/// An `ETag` that no object has.
const WRONG_ETAG: &str = "\"0123456789abcdef0123456789abcdef\"";

/// A good result.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Checked {
    /// The URL of the bucket. A copy of the bucket on another server needs a check of its own.
    bucket: String,
    at: Timestamp,
}

/// The progress of a check. A server that takes one write a second needs longer for it than one request for a key may take.
#[derive(Default)]
pub(super) struct Probe {
    object: Option<String>,
    /// The number of writes that the server has answered correctly.
    steps: usize,
    /// When these answers no longer count.
    expires_at: Option<BootInstant>,
}

impl S3Backend {
    /// Returns the name of the object that has the result for this endpoint.
    pub(super) fn check_object(&self) -> String {
        format!("checks/{}.json", &hash(self.address.base.as_bytes())[..16])
    }

    /// Returns a good result of the last day: the `known` one, that in the bucket, or a new one.
    pub(super) fn check_conditions(
        &self,
        connection: &mut Connection,
        known: Option<Checked>,
        until: BootInstant,
    ) -> Result<Checked, RequestError> {
        let now = self.client.clock.now();
        let is_valid = |it: &Checked| it.bucket == self.address.base && now.since(it.at).max(it.at.since(now)) < VALID;
        if let Some(known) = known.filter(is_valid) {
            return Ok(known);
        }
        let name = self.check_object();
        let stored = |connection: &mut _| {
            let (object, _) = self.get(connection, &name, until)?;
            Ok::<_, RequestError>(object.and_then(|it| serde_json::from_slice(&it.body).ok()).filter(is_valid))
        };
        if let Some(stored) = stored(connection)? {
            return Ok(stored);
        }
        let mut probe = lock(&self.probe);
        self.probe(connection, &mut probe, until)?;
        if let Some(stored) = stored(connection)? {
            return Ok(stored);
        }
        let checked = Checked { bucket: self.address.base.clone(), at: now };
        let body = serde_json::to_vec(&checked).map_err(|_| RequestError::Protocol)?;
        self.put(connection, &name, &body, Condition::None, until)?;
        Ok(checked)
    }

    /// Creates an object if it is missing, and sends two writes that the server has to refuse.
    pub(super) fn probe(
        &self,
        connection: &mut Connection,
        probe: &mut Probe,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        if probe.expires_at.is_none_or(|end| end.left().is_zero()) {
            *probe = Probe { expires_at: Some(BootInstant::now().after(PROBE_LIMIT)), ..Probe::default() };
        }
        let random = || format!("checks/probe-{}.json", getrandom::u32().unwrap_or_default() % PROBES);
        let name = probe.object.get_or_insert_with(random);
        if probe.steps == 0 {
            probe.steps = if self.put(connection, name, b"{}", Condition::Missing, until)?.is_some() { 1 } else { 2 };
        }
        let conditions = [("If-None-Match", Condition::Missing), ("If-Match", Condition::Unchanged(WRONG_ETAG))];
        for (header, condition) in conditions.into_iter().skip(probe.steps - 1) {
            if self.put(connection, name, b"{}", condition, until)?.is_some() {
                return Err(RequestError::Config(format!(
                    "the server ignores conditional writes ({header}), so two clients could hold the same key; use \
                     another server or store"
                )));
            }
            probe.steps += 1;
        }
        Ok(())
    }

    /// Changes the spelling of `If-Match` if the server has refused the `ETag` that is `current`. Ceph wants no quotes.
    pub(super) fn note_refused_etag(&self, refused: Option<&str>, current: Option<&str>) {
        self.wants_bare_etags.fetch_xor(refused.is_some() && refused == current, Ordering::Relaxed);
    }
}
