//! Writes on the condition that a message has not changed.

use serde::Deserialize;

use super::error::{ApiError, RequestError, ServerError};
use super::wire::connection::{ApiRequest, Connection};
use crate::os::clock::BootInstant;

/// The reply to a write.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct WriteReply {
    error: Option<ApiError>,
    pub(super) seq: u64,
}

/// Sends a conditional write, and returns the sequence number of the new message.
///
/// Returns `None` if another client has written in the meantime.
pub(super) fn swap(
    connection: &mut Connection,
    request: ApiRequest,
    until: BootInstant,
) -> Result<Option<u64>, RequestError> {
    parse_swap_reply(&connection.request(&[request], until)?[0])
}

/// Parses the reply to a conditional write; see [`swap`].
pub(super) fn parse_swap_reply(reply: &[u8]) -> Result<Option<u64>, RequestError> {
    match parse_write_reply(reply) {
        Err(RequestError::Server(ServerError::Refused(error))) if error.is_lost_swap() => Ok(None),
        written => written.map(|reply| Some(reply.seq)),
    }
}

/// Parses the reply to a write.
pub(super) fn parse_write_reply(reply: &[u8]) -> Result<WriteReply, RequestError> {
    let mut written: WriteReply = serde_json::from_slice(reply).map_err(|_| RequestError::Protocol)?;
    match written.error.take() {
        Some(error) => Err(error.into()),
        None => Ok(written),
    }
}
