//! Deletes the messages of a key. Only a purge frees their space, and it needs none itself.
//!
//! A purge spares all messages from a given sequence number on. A subject has only its last message, so that makes a purge
//! conditional on the version that was read.

use serde::Deserialize;
use serde_json::json;

use super::error::{ApiError, RequestError, ServerError, is_missing_permission};
use super::schema::StreamInfo;
use super::value::Snapshot;
use super::wire::connection::{Connection, plain};
use super::{NatsBackend, schema};
use crate::os::clock::BootInstant;

/// The reply to a purge.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PurgeReply {
    error: Option<ApiError>,
    purged: u64,
}

impl NatsBackend {
    /// Fails if the bucket allows no purge, or if one could cost it other keys.
    ///
    /// A server of a cluster repeats its last purges after a crash. Before 2.9.18 it does so without their filters
    /// (nats-server, issue 4196).
    pub(super) fn check_purge(&self, info: &StreamInfo) -> Result<(), RequestError> {
        let name = &self.address.bucket.name;
        if info.config.deny_purge {
            Err(RequestError::Config(format!("bucket '{name}' has 'deny_purge', so no key can be deleted")))
        } else if info.is_old_cluster() {
            Err(RequestError::Config(format!(
                "a cluster of servers before 2.10 can lose all of bucket '{name}' in a crash after a deletion; upgrade all \
                 servers first"
            )))
        } else {
            Ok(())
        }
    }

    /// See [`Server::remove`](crate::store::engine::Server::remove).
    pub(super) fn purge_key(
        &self,
        connection: &mut Connection,
        Snapshot { current: record, version, .. }: &Snapshot,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let (bucket, key) = (&self.address.bucket, &record.key);
        // If the record is still unchanged after this, the entries up to here are those of an old queue.
        let had_long_queue = record.has_overflow || record.overflow_start > 0;
        let info = if had_long_queue { schema::read_info(connection, &self.address, until)? } else { None };
        self.purge(connection, &bucket.liveness(key), version.liveness, until)?;
        let is_purged = self.purge(connection, &bucket.record(key), version.sequence, until)?;
        if let Some(info) = info.filter(|_| is_purged) {
            self.purge(connection, &bucket.overflow(key, "*"), info.state.last_seq, until)?;
        }
        Ok(is_purged)
    }

    /// Deletes the messages of a subject up to the sequence number `last`. Returns whether there were any.
    fn purge(
        &self,
        connection: &mut Connection,
        subject: &str,
        last: u64,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        // The server takes a limit of 1 for none.
        if last == 0 {
            return Ok(false);
        }
        let api = self.address.bucket.stream_api("PURGE");
        let request = plain(api.clone(), json!({ "filter": subject, "seq": last + 1 }).to_string());
        let reply = match connection.request(&[request], until) {
            Err(RequestError::Server(ServerError::Protocol(text))) if is_missing_permission(&text) => {
                return Err(RequestError::MayNotDelete(format!("the permission to publish to '{api}'")));
            }
            replies => replies?.swap_remove(0),
        };
        match serde_json::from_slice(&reply).map_err(|_| RequestError::Protocol)? {
            PurgeReply { error: Some(error), .. } => Err(error.into()),
            PurgeReply { purged, .. } => Ok(purged > 0),
        }
    }
}
