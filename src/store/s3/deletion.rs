//! Keeps a key taken after its object was deleted, until the leases in that object must have ended.
//!
//! Each key has a second object, its trace, which names the longest lease that the key ever had. A trace without a record
//! shows a deletion. The next change then begins with a record in which a stand-in holds the key for that long.

use std::io;
use std::time::Duration;

use serde_json::{Value, json};

use super::S3Backend;
use super::error::RequestError;
use super::request::Condition;
use super::transact::Version;
use super::url::object_of;
use crate::clock::BootInstant;
use crate::model::{AcquireRequest, Key, LeaseId, Mode, OwnerInfo, Record, WaitMode};
use crate::store::engine::{Snapshot, Write};
use crate::store::net::http::Connection;

/// Returns the length in seconds of the lease that a write grants or renews, or `None` if it does neither.
pub(super) fn lease_length(write: &Write<'_, Version>) -> Option<u64> {
    let end = |record: &Record| {
        record.holders.iter().flat_map(|holder| &holder.levels).find(|level| Some(level.id) == write.call.me)?.until
    };
    let end = end(&write.after).filter(|after| Some(*after) != end(&write.before.current))?;
    Some(end.micros().saturating_sub(write.before.now.micros()).div_ceil(1_000_000))
}

impl S3Backend {
    /// Makes the trace of a key cover leases of `length` seconds. Returns the length that it covers.
    pub(super) fn trace(
        &self,
        connection: &mut Connection,
        key: &Key,
        length: u64,
        until: BootInstant,
    ) -> Result<u64, RequestError> {
        let body = json!({ "longest_lease_s": length }).to_string();
        let mut etag = None;
        while !self.put(connection, &name(key), body.as_bytes(), Condition::of(etag.as_deref()), until)? {
            let (traced, current) = self.read_trace(connection, key, until)?;
            if traced >= length {
                return Ok(traced);
            }
            self.note_refused_etag(etag.as_deref(), current.as_deref());
            etag = current;
        }
        Ok(length)
    }

    /// Returns the length in the trace of a key, or zero, and its `ETag`.
    fn read_trace(
        &self,
        connection: &mut Connection,
        key: &Key,
        until: BootInstant,
    ) -> Result<(u64, Option<String>), RequestError> {
        let (Some(trace), _) = self.get(connection, &name(key), until)? else { return Ok((0, None)) };
        let contents: Value = serde_json::from_slice(&trace.body).unwrap_or_default();
        Ok((contents["longest_lease_s"].as_u64().unwrap_or_default(), Some(trace.etag)))
    }

    /// Adds the stand-in to the empty record of a key that has a trace.
    ///
    /// If another client has just created both objects, the write of this record fails.
    pub(super) fn cover_deleted_leases(
        &self,
        connection: &mut Connection,
        missing: &mut Snapshot<Version>,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        let (traced, _) = self.read_trace(connection, &missing.current.key, until)?;
        if traced == 0 {
            return Ok(());
        }
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| io::Error::other(error.to_string()))?;
        let note = Some("stands in for the leases of a deleted record".into());
        let stand_in = AcquireRequest {
            lease: LeaseId::new(id),
            level: LeaseId::new(id),
            mode: Mode::Exclusive,
            ttl: Some(Duration::from_secs(traced)),
            patience: WaitMode::None,
            if_fence: None,
            proposal: None,
            min_hold: Duration::ZERO,
            max_reentry: 0,
            attended: false,
            info: OwnerInfo { host: "unknown".into(), user: "unknown".into(), note, ..OwnerInfo::default() },
        };
        missing.current.acquire(&missing.now, &stand_in);
        (missing.is_converted, missing.version.traced) = (true, traced);
        Ok(())
    }
}

fn name(key: &Key) -> String {
    format!("traces/{}", object_of(key))
}
