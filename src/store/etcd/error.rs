//! The errors of etcd, and what they mean for a lock.

use std::io;

use super::address::Address;
use super::wire::answer::Refusal;
use crate::store::ErrorKind;
use crate::store::api::error::{PRUNE_ADVICE, shown};
use crate::store::net::error::{self, ClassifyError};
use crate::store::net::tls;

/// The status codes of gRPC ("Status codes and their use in gRPC").
mod code {
    pub(super) const CANCELLED: i64 = 1;
    pub(super) const UNKNOWN: i64 = 2;
    pub(super) const INVALID: i64 = 3;
    pub(super) const TOO_LATE: i64 = 4;
    pub(super) const NOT_FOUND: i64 = 5;
    pub(super) const DENIED: i64 = 7;
    pub(super) const EXHAUSTED: i64 = 8;
    pub(super) const PRECONDITION: i64 = 9;
    pub(super) const ABORTED: i64 = 10;
    pub(super) const UNIMPLEMENTED: i64 = 12;
    pub(super) const INTERNAL: i64 = 13;
    pub(super) const UNAVAILABLE: i64 = 14;
    pub(super) const DATA_LOSS: i64 = 15;
    pub(super) const UNAUTHENTICATED: i64 = 16;
}

/// The statuses of HTTP with which a proxy refuses a client.
const DENIALS: [u16; 3] = [401, 403, 407];

/// An error in an exchange with a member.
pub(super) type RequestError = error::RequestError<ServerError>;

/// An error that a member reports.
#[derive(Debug)]
pub(in crate::store) enum ServerError {
    /// The member refused the request.
    Refused(Refusal),
    /// An HTTP status other than 200, with a body that is not etcd's.
    Http { status: u16, text: String },
    /// The member closed a connection without TLS before it answered.
    Closed,
    /// The member, or a proxy in front of it, does not speak gRPC. It may have answered with an HTTP status other than 200.
    NoGrpc(Option<u16>),
    /// The member, or a proxy in front of it, refused to begin with any request, again and again.
    NotAccepted,
    /// All members failed, for these reasons.
    AllFailed(Vec<String>),
}

impl Refusal {
    /// Returns the refusal of a member that may accept the request later.
    fn unavailable(message: String) -> Self {
        Self { code: code::UNAVAILABLE, message }
    }

    /// Returns whether the token is no longer valid, or the cluster has begun to ask for one.
    pub(super) fn is_invalid_token(&self) -> bool {
        self.code == code::UNAUTHENTICATED || self.is_outdated_login() || self.message.contains("user name is empty")
    }

    /// Returns whether users were changed since the client logged in.
    pub(super) fn is_outdated_login(&self) -> bool {
        ["revision of auth store is old", "revision in header is old"].iter().any(|part| self.message.contains(part))
    }

    /// Returns whether authentication is disabled.
    pub(super) fn is_auth_disabled(&self) -> bool {
        self.message.contains("authentication is not enabled")
    }

    /// Returns whether a lease does not exist, or no longer does.
    pub(super) fn is_missing_lease(&self) -> bool {
        self.code == code::NOT_FOUND && self.message.contains("lease")
    }

    /// Returns whether a lease exists already. Ids are random, so an earlier try of the same client has created it.
    pub(super) fn is_existing_lease(&self) -> bool {
        self.code == code::PRECONDITION && self.message.contains("lease already exists")
    }

    /// Returns whether the database has no room for new data.
    pub(super) fn is_full(&self) -> bool {
        self.message.contains("database space exceeded")
    }

    /// Returns whether the requested revision was compacted.
    pub(super) fn is_compacted(&self) -> bool {
        self.message.contains("has been compacted")
    }

    /// Returns whether it is certain that nothing was changed.
    fn is_definite(&self) -> bool {
        !self.is_member_failure() || self.message.contains("no leader") || self.is_from_learner()
    }

    /// Returns whether the member is a learner, which serves no clients. Its status code depends on the version.
    fn is_from_learner(&self) -> bool {
        self.message.contains("not supported for learner")
    }

    /// Returns whether another member might accept the request.
    fn is_member_failure(&self) -> bool {
        let codes = [
            code::CANCELLED,
            code::UNKNOWN,
            code::TOO_LATE,
            code::ABORTED,
            code::INTERNAL,
            code::UNAVAILABLE,
            code::DATA_LOSS,
        ];
        codes.contains(&self.code) || self.is_from_learner()
    }
}

/// Returns the error for a watch that a member has canceled, for example because it has lost its leader.
pub(super) fn watch_canceled(reason: &str) -> RequestError {
    Refusal::unavailable(format!("watch canceled: {reason}")).into()
}

impl From<ServerError> for RequestError {
    fn from(error: ServerError) -> Self {
        Self::Server(error)
    }
}

impl From<Refusal> for RequestError {
    fn from(refusal: Refusal) -> Self {
        Self::Server(ServerError::Refused(refusal))
    }
}

impl RequestError {
    /// Converts an error of the TLS handshake: a server without TLS closes the connection.
    pub(super) fn in_handshake(self) -> Self {
        if self.is_stale() { Self::NoTls } else { self }
    }

    /// Converts an error of the first exchange on a connection without TLS: a server with TLS closes the connection.
    pub(super) fn in_first_exchange(self) -> Self {
        if self.is_stale() { Self::Server(ServerError::Closed) } else { self }
    }

    /// Returns whether the server closed the connection after its last answer.
    pub(super) fn is_end(&self) -> bool {
        matches!(self.cause(), Self::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof)
    }

    /// Returns whether the gateway may succeed where gRPC has failed.
    pub(super) fn is_about_grpc(&self) -> bool {
        matches!(self.cause(), Self::Server(ServerError::NoGrpc(_) | ServerError::Closed))
    }

    /// Returns the HTTP status of an answer that is not etcd's.
    pub(super) fn http_status(&self) -> Option<u16> {
        match self.cause() {
            Self::Server(ServerError::Http { status, .. } | ServerError::NoGrpc(Some(status))) => Some(*status),
            _ => None,
        }
    }

    /// Returns this error of gRPC or that of the `gateway`, whichever names the cause.
    ///
    /// A port that only serves HTTP/2 refuses the requests for the gateway, whatever is wrong with gRPC.
    pub(super) fn or_of_gateway(self, gateway: Self) -> Self {
        let has_answered = gateway.http_status().is_some() || gateway.refusal().is_some();
        match self.http_status() {
            Some(status) if DENIALS.contains(&status) && gateway.refusal().is_none() => self,
            Some(_) if !has_answered && !gateway.is_timeout() => self,
            _ => gateway,
        }
    }

    /// Returns whether the member closed a connection without an answer.
    pub(super) fn is_close(&self) -> bool {
        matches!(self.cause(), Self::Server(ServerError::Closed))
    }

    /// Returns the refusal, if this is one.
    pub(super) fn refusal(&self) -> Option<&Refusal> {
        match self.cause() {
            Self::Server(ServerError::Refused(refusal)) => Some(refusal),
            _ => None,
        }
    }
}

impl ClassifyError for ServerError {
    type Address = Address;

    const SERVER: &str = "etcd";
    const PROTOCOL: &str = "the protocol of etcd (version 3.4 or later)";
    const NO_TLS: (ErrorKind, &str) = (
        ErrorKind::Unreachable,
        "it closed the connection during the TLS handshake; if it does not use TLS, write 'etcd:' in the URL",
    );

    fn of_tls(error: &rustls::Error) -> (ErrorKind, String) {
        match error {
            rustls::Error::InvalidMessage(_) => (
                ErrorKind::Refused,
                "it does not use TLS, which 'etcds:' requires; enable TLS on the server, or write 'etcd:' in the URL"
                    .into(),
            ),
            error => tls::words(error, "?ca=FILE", "?cert=FILE&key=FILE"),
        }
    }

    fn without_password(self, address: &Address) -> Self {
        match self {
            Self::Refused(refusal) => {
                Self::Refused(Refusal { message: address.without_password(&refusal.message), ..refusal })
            }
            Self::Http { status, text } => Self::Http { status, text: address.without_password(&text) },
            Self::AllFailed(_) | Self::Closed | Self::NoGrpc(_) | Self::NotAccepted => self,
        }
    }

    fn is_unknown(&self) -> bool {
        // Only a request that is invalid or not implemented is permanent. A precondition, such as "not leader", may pass.
        matches!(self, Self::Refused(refusal) if refusal.code == code::PRECONDITION && !refusal.message.contains("auth") && !refusal.is_from_learner())
    }

    fn is_definite(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.is_definite())
    }

    fn may_be_the_server(&self) -> bool {
        match self {
            Self::Refused(refusal) => refusal.is_member_failure(),
            Self::Http { text, .. } => !is_about_common_name(text),
            Self::Closed | Self::NoGrpc(_) | Self::NotAccepted | Self::AllFailed(_) => true,
        }
    }

    fn meaning(self, address: &Address) -> (ErrorKind, String) {
        match self {
            Self::Refused(refusal) => describe(&refusal, address),
            Self::Http { text, .. } if text.contains("HTTP request to an HTTPS server") => {
                (ErrorKind::Refused, "it requires TLS: write 'etcds:' instead of 'etcd:' in the URL".into())
            }
            Self::Closed => (
                ErrorKind::Unreachable,
                "it closed the connection; if it requires TLS, write 'etcds:' in the URL".into(),
            ),
            Self::NoGrpc(None) => (ErrorKind::Unreachable, "it does not speak gRPC".into()),
            Self::NoGrpc(Some(status)) => describe_status(status, ""),
            Self::NotAccepted => (ErrorKind::Unreachable, "it accepts no requests (REFUSED_STREAM or GOAWAY)".into()),
            Self::Http { text, .. } if is_about_common_name(&text) => (
                ErrorKind::Refused,
                "its gateway refuses client certificates with a CommonName: use a certificate without a CommonName, \
                 or no certificate"
                    .into(),
            ),
            Self::AllFailed(why) => {
                (ErrorKind::Unreachable, format!("the request failed on all members: {}", why.join("; ")))
            }
            Self::Http { status, text } => describe_status(status, &text),
        }
    }
}

/// Returns the kind of error and the message for an HTTP status with a `body` that is not etcd's.
fn describe_status(status: u16, body: &str) -> (ErrorKind, String) {
    // A page in HTML only repeats the status.
    let body = shown(Some(body.trim()).filter(|body| !body.starts_with('<')).unwrap_or_default());
    let body = if body.is_empty() { String::new() } else { format!(": '{body}'") };
    let answer = format!("it answers with HTTP status {status}{body}");
    match status {
        404 => (
            ErrorKind::Unfit,
            "it has no gRPC and no gateway of etcd 3.4 or later (HTTP 404); name its port for clients".into(),
        ),
        _ if DENIALS.contains(&status) => {
            (ErrorKind::Refused, format!("{answer}; allow this client in the proxy in front of etcd"))
        }
        502..=504 => {
            (ErrorKind::Unreachable, format!("{answer}; the proxy in front of etcd may be unable to reach any member"))
        }
        _ => (ErrorKind::Unreachable, answer),
    }
}

/// Returns whether the gateway rejects the client certificate because it has a `CommonName`, which clusters with users
/// do not allow.
fn is_about_common_name(text: &str) -> bool {
    text.contains("CommonName of client")
}

/// Returns the kind of error and the message for a refusal.
fn describe(refusal: &Refusal, address: &Address) -> (ErrorKind, String) {
    let message = shown(refusal.message.trim_start());
    let contains = |part: &str| refusal.message.contains(part);
    match refusal.code {
        _ if refusal.is_from_learner() => (ErrorKind::Unreachable, "it is a learner, which serves no clients".into()),
        code::DENIED => {
            let prefix = &address.prefix;
            (
                ErrorKind::Refused,
                format!(
                    "it says '{message}'; the user needs permission to read and write keys that begin with \
                     '{prefix}/': see 'dlock setup --print'"
                ),
            )
        }
        code::UNAUTHENTICATED => (ErrorKind::Refused, format!("it says '{message}'")),
        code::INVALID if contains("user name is empty") => {
            let advice = "write 'USER:PASSWORD@' before the host in the URL";
            let words = if address.tls.identity.is_some() {
                format!(
                    "it requires a login, and accepts a certificate as a login only with '--client-cert-auth': {advice}"
                )
            } else {
                format!("it requires a login: {advice}")
            };
            (ErrorKind::Refused, words)
        }
        code::INVALID | code::PRECONDITION if contains("auth") => (ErrorKind::Refused, format!("it says '{message}'")),
        code::INVALID | code::EXHAUSTED if contains("too large") || contains("larger than max") => (
            ErrorKind::Unfit,
            format!("it says '{message}', because too many clients wait for the key; raise its '--max-request-bytes'"),
        ),
        code::EXHAUSTED if refusal.is_full() => (
            ErrorKind::Unreachable,
            format!(
                "its database is full ('{message}'): compact and defragment it, and disarm the alarm; {PRUNE_ADVICE}"
            ),
        ),
        code::EXHAUSTED if contains("too many requests") => (ErrorKind::Crowded, format!("it says '{message}'")),
        code::UNIMPLEMENTED => (ErrorKind::Unfit, format!("it is too old: it says '{message}'")),
        code::INVALID | code::PRECONDITION => (ErrorKind::Unfit, format!("it says '{message}'")),
        _ => (ErrorKind::Unreachable, format!("it says '{message}'")),
    }
}
