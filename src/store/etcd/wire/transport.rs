//! What gRPC and the JSON gateway have in common.

use super::answer::{Refusal, WatchMessage};
use super::api::{Call, Watch};
use crate::os::clock::BootInstant;
use crate::store::etcd::error::RequestError;
use crate::store::net::stream::Stream;

/// The largest body of an answer in bytes: the records of many keys, or one batch of changes.
pub(in crate::store) const MAX_BODY: usize = 128 << 20;

/// The largest head of an answer, in bytes.
pub(super) const MAX_HEAD: usize = 64 << 10;

/// What to ask for to get an answer with a date. It needs no login.
pub(in crate::store) const DATE_PATH: &str = "/version";

/// A protocol to exchange requests with a member.
pub(in crate::store) trait Transport {
    /// Waits until the server has named its limits, if the protocol has any.
    fn await_settings(&mut self, _until: BootInstant) -> Result<(), RequestError> {
        Ok(())
    }

    /// Sends the first requests in one go, and returns their answers.
    ///
    /// An answer is `None` if the request has had no effect and is to be sent again. So are the requests after the last answer.
    fn exchange(
        &mut self,
        requests: &[&Call],
        token: Option<&str>,
        until: BootInstant,
    ) -> Result<Vec<Option<Reply>>, RequestError>;

    /// Starts watches. The connection cannot be used for anything else after that.
    ///
    /// Returns `false` if the server has not begun with the request.
    fn watch(&mut self, creations: &[Watch], token: Option<&str>, until: BootInstant) -> Result<bool, RequestError>;

    /// Returns the next message of the watches, or `None` if there is none before `until`.
    fn next_message(&mut self, until: BootInstant) -> Result<Option<WatchMessage>, RequestError>;

    /// Returns whether the connection is open, and no unexpected data has arrived.
    fn is_usable(&mut self) -> bool;

    /// Returns whether the server has said that it takes no more requests on this connection.
    fn is_closing(&self) -> bool;

    /// Sends a request whose answer has a date, if the server also serves plain HTTP on this connection.
    fn request_date(&mut self, until: BootInstant) -> Result<(), RequestError>;

    /// Takes the date of the last answer.
    fn take_date(&mut self) -> Option<String>;

    fn stream(&mut self) -> &mut Stream;
}

/// The answer to a request, or the server's refusal.
pub(in crate::store) type Reply = Result<Answer, Refusal>;

/// An answer that is not decoded yet.
pub(in crate::store) enum Answer {
    Protobuf(Vec<u8>),
    Json(Vec<u8>),
}
