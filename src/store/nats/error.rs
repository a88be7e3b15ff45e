//! Errors of NATS servers and of JetStream, and what they mean for a lock.

use serde::Deserialize;

use super::address::Address;
use crate::store::ErrorKind;
use crate::store::api::error::{PRUNE_ADVICE, shown};
use crate::store::net::error::{self, CLOSED, ClassifyError, unprepared};

/// An error in an exchange with a server.
pub(super) type RequestError = error::RequestError<ServerError>;

/// An error that a server, or JetStream behind it, reports.
#[derive(Debug)]
pub(in crate::store) enum ServerError {
    /// A protocol error (`-ERR`), with its text.
    Protocol(String),
    /// The server sent no INFO message before TLS, although the URL demands TLS.
    NoGreeting,
    /// JetStream does not answer. It has no leader at the moment, or the domain does not exist.
    Unavailable,
    /// JetStream is not enabled.
    NoJetStream,
    /// An error reply of JetStream.
    Refused(ApiError),
    /// The record is too large for a message. The `limit` is in bytes, too.
    TooLarge { bytes: usize, limit: usize },
    /// The bucket does not exist and the user may not create it, for this reason.
    Unprepared(String),
    /// The bucket does not exist, and the server does not report its time without one.
    NoTime,
}

/// JetStream is not enabled, for the account or at all.
const NO_JETSTREAM: [u32; 2] = [10039, 10076];

/// There are not enough resources or storage. Other clients may free some.
const JETSTREAM_FULL: [u32; 3] = [10002, 10023, 10047];

/// An error reply of JetStream (nats-server, `errors.json`).
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct ApiError {
    pub(super) code: u16,
    pub(super) err_code: u32,
    pub(super) description: String,
}

impl ApiError {
    /// Returns the message for an error that dlock cannot explain.
    fn quote(&self) -> String {
        format!("it says '{}' ({})", shown(&self.description), self.err_code)
    }

    /// Returns whether another client has written in the meantime.
    pub(super) fn is_lost_swap(&self) -> bool {
        [10071, 10164].contains(&self.err_code)
    }

    /// Returns whether the message does not exist.
    pub(super) fn is_missing_message(&self) -> bool {
        self.err_code == 10037
    }

    /// Returns whether the account demands a maximum size for each stream (`max_bytes_required`).
    pub(super) fn needs_size(&self) -> bool {
        self.err_code == 10113
    }

    /// Returns whether a new stream was refused for lack of servers, of room, or of a limit for its number of replicas.
    pub(super) fn may_allow_fewer_replicas(&self) -> bool {
        [10005, 10023, 10074, 10120].contains(&self.err_code) || JETSTREAM_FULL.contains(&self.err_code)
    }

    /// Returns whether the stream does not exist.
    pub(super) fn is_missing_stream(&self) -> bool {
        self.err_code == 10059
    }
}

impl From<ApiError> for RequestError {
    fn from(error: ApiError) -> Self {
        Self::Server(ServerError::Refused(error))
    }
}

impl RequestError {
    /// Returns whether JetStream is not enabled, for the account or at all.
    pub(super) fn lacks_jetstream(&self) -> bool {
        match self.cause() {
            Self::Server(ServerError::Refused(error)) => NO_JETSTREAM.contains(&error.err_code),
            Self::Server(ServerError::NoJetStream) => true,
            _ => false,
        }
    }

    /// Returns what `dlock prune` can do if JetStream is full, or `None` for another error.
    ///
    /// A server that does not report its time has to store a message for each read.
    pub(super) fn prune_advice(&self, reports_time: bool) -> Option<&'static str> {
        let Self::Server(ServerError::Refused(error)) = self.cause() else { return None };
        let of_old_server = "before version 2.10, a full server also refuses 'dlock status' and 'dlock prune'";
        JETSTREAM_FULL.contains(&error.err_code).then_some(if reports_time { PRUNE_ADVICE } else { of_old_server })
    }
}

impl ClassifyError for ServerError {
    type Address = Address;

    const SERVER: &str = "nats";
    const PROTOCOL: &str = "the protocol of NATS";
    const NO_TLS: (ErrorKind, &str) = (ErrorKind::Refused, "it does not speak TLS, and 'nats+tls:' demands it");

    fn without_password(self, address: &Address) -> Self {
        match self {
            Self::Protocol(text) => Self::Protocol(address.without_password(&text)),
            Self::Refused(error) => {
                Self::Refused(ApiError { description: address.without_password(&error.description), ..error })
            }
            Self::Unprepared(why) => Self::Unprepared(address.without_password(&why)),
            other => other,
        }
    }

    fn is_farewell(&self) -> bool {
        matches!(self, Self::Protocol(text) if is_farewell(text))
    }

    fn is_unknown(&self) -> bool {
        matches!(self, Self::Refused(error) if api_error(error).is_none())
    }

    fn is_definite(&self) -> bool {
        match self {
            // Any other protocol error closes the connection, perhaps after the server has done what it was asked for.
            Self::Protocol(text) => is_missing_permission(text),
            Self::Refused(_) | Self::Unavailable | Self::TooLarge { .. } => true,
            _ => false,
        }
    }

    fn may_be_the_server(&self) -> bool {
        match self {
            Self::Protocol(_) | Self::NoGreeting | Self::Unavailable => true,
            // A server that is cut off from all others knows no leader.
            Self::Refused(error) => error.code == 503,
            _ => false,
        }
    }

    fn is_crowded(&self) -> bool {
        matches!(self, Self::Protocol(text) if protocol_error(text).0 == ErrorKind::Crowded)
    }

    fn meaning(self, address: &Address) -> (ErrorKind, String) {
        match self {
            Self::Protocol(text) => protocol_error(&text),
            Self::Refused(error) => api_error(&error).unwrap_or_else(|| (ErrorKind::Unfit, error.quote())),
            Self::NoGreeting => (
                ErrorKind::Unreachable,
                "it sends nothing before TLS begins; if it uses 'handshake_first', add '?tls_first=true' to the URL"
                    .into(),
            ),
            Self::Unavailable => (ErrorKind::Unreachable, unavailable(address.bucket.domain.as_deref())),
            Self::NoJetStream => (
                ErrorKind::Unfit,
                "it has no JetStream for this account; start it with '-js', or enable JetStream for the account".into(),
            ),
            Self::TooLarge { bytes, limit } => (
                ErrorKind::Unfit,
                format!(
                    "too many clients wait for the key: its record has {bytes} bytes, and the limit is {limit}; \
                     increase 'max_payload' of the server"
                ),
            ),
            Self::Unprepared(why) => unprepared(&format!("bucket '{}'", address.bucket.name), &why),
            Self::NoTime => (
                ErrorKind::Unprepared,
                format!("it has no bucket '{}' yet, and does not report its time without one", address.bucket.name),
            ),
        }
    }
}

/// Returns whether a server closes a good connection with this text. The login of a user ends when its JWT does.
fn is_farewell(text: &str) -> bool {
    ["stale connection", "user authentication expired", "account authentication expired"]
        .iter()
        .any(|known| text.eq_ignore_ascii_case(known))
}

/// Returns whether the server refused a message or a subscription, and keeps the connection.
pub(super) fn is_missing_permission(text: &str) -> bool {
    text.to_lowercase().contains("permissions violation")
}

/// Returns the message for a JetStream that does not answer.
fn unavailable(domain: Option<&str>) -> String {
    match domain {
        Some(domain) => {
            format!("JetStream domain '{domain}' does not answer: it is offline at the moment, or has another name")
        }
        None => "its JetStream has no leader at the moment".into(),
    }
}

/// Classifies a protocol error, which the server sends before it closes the connection or instead of a reply.
fn protocol_error(text: &str) -> (ErrorKind, String) {
    if is_farewell(text) {
        return (ErrorKind::Unreachable, CLOSED.into());
    }
    let (lowercase, lacks_permission) = (text.to_lowercase(), is_missing_permission(text));
    let text = shown(text);
    if lacks_permission {
        return (
            ErrorKind::Refused,
            format!("it says '{text}'; 'dlock setup --print' ends with the permissions that a user needs"),
        );
    }
    // The limit of the server, or that of the account.
    if lowercase.contains("maximum") && lowercase.contains("connections exceeded") {
        return (ErrorKind::Crowded, format!("it says '{text}'"));
    }
    let refused = ["authorization", "authentication", "user", "account", "tls required", "certificate"];
    if refused.iter().any(|word| lowercase.contains(word)) {
        return (ErrorKind::Refused, format!("it says '{text}'"));
    }
    (ErrorKind::Unreachable, format!("it says '{text}'"))
}

/// Classifies an error reply of JetStream. Returns `None` if it is unknown.
fn api_error(error: &ApiError) -> Option<(ErrorKind, String)> {
    let text = shown(&error.description);
    Some(match error.err_code {
        code if NO_JETSTREAM.contains(&code) => {
            (ErrorKind::Unfit, format!("it has no JetStream for this account: it says '{text}'"))
        }
        code if JETSTREAM_FULL.contains(&code) => (
            ErrorKind::Unreachable,
            format!(
                "it says '{text}': its JetStream is full; raise its 'max_file_store' or the 'max_file' of the account, or delete streams"
            ),
        ),
        // There are too few servers for the replicas, or there is no cluster.
        10005 | 10074 => {
            (ErrorKind::Unfit, format!("it says '{text}'; '?replicas=' asks for more servers than it has"))
        }
        10077 if error.description.contains("maximum") => (
            ErrorKind::Unreachable,
            format!("it says '{text}': the bucket is full; raise its 'max_bytes'; {PRUNE_ADVICE}"),
        ),
        // The stream is offline.
        10118 => (ErrorKind::Unreachable, format!("it says '{text}'")),
        _ if error.code == 503 => (ErrorKind::Unreachable, format!("it says '{text}'")),
        _ if error.code == 429 => (ErrorKind::Crowded, format!("it says '{text}'")),
        // A bad request, a missing right, or a missing stream.
        _ if [400, 403, 404].contains(&error.code) => (ErrorKind::Unfit, error.quote()),
        _ => return None,
    })
}
