//! The errors of a request to a server, shared by several backends.
//!
//! Each backend implements [`ClassifyError`] for the errors that its servers report.

use std::fmt;
use std::io;
use std::time::Duration;

use super::budget::TooLarge;
use super::socket::Endpoint;
use super::{stream, tls};
use crate::os::sys;
use crate::store::{ErrorKind, Rejection, StoreError};

/// Why a request to a server failed. `S` is the type of the errors that the server itself reports.
#[derive(Debug)]
pub(in crate::store) enum RequestError<S> {
    /// The request failed before it could change anything.
    Unchanged(Box<Self>),
    /// The request to this server failed.
    AtServer { server: Endpoint, failure: Box<Self> },
    /// The request failed, and was not sent to this later server of the URL, which may be a second store.
    PassedOver { server: Endpoint, failure: Box<Self> },
    /// Connecting, sending or receiving failed.
    Io(io::Error),
    /// The complete answer did not come in time.
    Timeout,
    /// The server does not support TLS, but TLS is required.
    NoTls,
    /// The answer does not follow the protocol.
    Protocol,
    /// TLS failed: for example, the server's certificate is not trusted.
    Tls(rustls::Error),
    /// The settings are invalid.
    Config(String),
    /// The login failed: the server refused the credentials, or dlock refused the server's terms.
    Login(String),
    /// The user lacks this right, which only a deletion needs.
    MayNotDelete(String),
    /// The stored data or an answer is invalid.
    Invalid(String),
    /// Other clients changed the data first, again and again.
    Contended,
    /// The server has refused a write for now, because it has taken others.
    Rationed(Box<Self>),
    /// The server reported this error.
    Server(S),
}

/// An error that a kind of server reports, and what it means for dlock.
pub(in crate::store) trait ClassifyError: Sized {
    /// The address of a store on such servers.
    type Address: fmt::Display;

    /// What messages call such a server.
    const SERVER: &str;

    /// Returns the name of one server of the store, for messages.
    fn server_name(_: &Self::Address, server: &Endpoint) -> String {
        format!("{} at {server}", Self::SERVER)
    }

    /// The error for a server that does not support TLS.
    const NO_TLS: (ErrorKind, &str) = (ErrorKind::Refused, "it has no TLS");

    /// What messages call the protocol of such a server.
    const PROTOCOL: &str;

    /// Returns [`Self::PROTOCOL`], with a hint if the URL may be wrong.
    fn protocol(_: &Self::Address) -> &'static str {
        Self::PROTOCOL
    }

    /// Returns the kind and the message of a TLS error.
    fn of_tls(error: &rustls::Error) -> (ErrorKind, String) {
        tls::words(error, "?ca=FILE", "?cert=FILE&key=FILE")
    }

    /// Hides the texts of the server that repeat the password of the address.
    fn without_password(self, _: &Self::Address) -> Self {
        self
    }

    /// Returns whether the server announced that it closes the connection.
    fn is_farewell(&self) -> bool {
        false
    }

    /// Returns whether the tables of the store are missing.
    fn is_missing_store(&self) -> bool {
        false
    }

    /// Returns whether the error is neither in the list of permanent ones, nor known to pass.
    ///
    /// Such a request is repeated on a new connection, and its write may have happened. [`Self::meaning`] calls it unfit.
    fn is_unknown(&self) -> bool {
        false
    }

    /// Returns whether the error proves that the server changed nothing.
    fn is_definite(&self) -> bool;

    /// Returns whether the server has no room for another connection.
    fn is_crowded(&self) -> bool {
        false
    }

    /// Returns whether another session has locked a table of the store.
    fn is_blocked(&self) -> bool {
        false
    }

    /// Returns whether the server asks for fewer requests.
    fn is_throttling(&self) -> bool {
        false
    }

    /// Returns for how long the server wants no request.
    fn retry_after(&self) -> Option<Duration> {
        None
    }

    /// Returns whether another server may succeed.
    fn may_be_the_server(&self) -> bool {
        false
    }

    /// Returns the kind of the error and a message.
    fn meaning(self, address: &Self::Address) -> (ErrorKind, String);
}

impl<S> From<io::Error> for RequestError<S> {
    fn from(error: io::Error) -> Self {
        if stream::is_silence(&error) {
            return Self::Timeout;
        }
        match tls::inside(&error) {
            Some(error) => Self::Tls(error.clone()),
            None => Self::Io(error),
        }
    }
}

impl<S: ClassifyError> RequestError<S> {
    /// Returns whether the connection was closed while it was idle, or by a restart of the server.
    pub(in crate::store) fn is_stale(&self) -> bool {
        match self.cause() {
            Self::Io(error) => stream::is_end(error),
            Self::Server(reported) => reported.is_farewell(),
            _ => false,
        }
    }

    /// Returns whether the tables of the store are missing.
    pub(in crate::store) fn is_missing_store(&self) -> bool {
        matches!(self.cause(), Self::Server(reported) if reported.is_missing_store())
    }

    /// Returns whether dlock does not know the error of the server; see [`ClassifyError::is_unknown`].
    pub(in crate::store) fn is_unknown(&self) -> bool {
        matches!(self.cause(), Self::Server(reported) if reported.is_unknown())
    }

    /// Returns whether the server has no room for another connection.
    pub(in crate::store) fn is_crowded(&self) -> bool {
        matches!(self.cause(), Self::Server(reported) if reported.is_crowded())
    }

    /// Returns whether the server asks for fewer requests.
    pub(in crate::store) fn is_throttling(&self) -> bool {
        matches!(self.cause(), Self::Server(reported) if reported.is_throttling())
    }

    /// Returns for how long the server wants no request.
    pub(in crate::store) fn retry_after(&self) -> Option<Duration> {
        if let Self::Server(reported) = self.cause() { reported.retry_after() } else { None }
    }

    /// Returns the result of a read, or `None` if the tables of the store are missing.
    pub(in crate::store) fn unless_missing<T>(read: Result<T, Self>) -> Result<Option<T>, Self> {
        match read {
            Err(failure) if failure.is_missing_store() => Ok(None),
            read => read.map(Some),
        }
    }

    /// Returns whether the server did not answer in time.
    pub(in crate::store) fn is_timeout(&self) -> bool {
        matches!(self.cause(), Self::Timeout)
    }

    /// Returns whether the server refused the connection, or dlock refused to use it.
    pub(in crate::store) fn is_refusal(&self) -> bool {
        matches!(self.cause(), Self::Server(_) | Self::Login(_) | Self::Tls(_) | Self::NoTls | Self::Config(_))
    }

    /// Returns whether another server may succeed.
    pub(in crate::store) fn may_be_the_server(&self) -> bool {
        match self.cause() {
            Self::Io(_) | Self::Timeout | Self::Protocol | Self::Tls(_) | Self::NoTls => true,
            Self::Server(reported) => reported.may_be_the_server(),
            _ => false,
        }
    }

    /// Returns the server that the request was sent to, if known.
    pub(in crate::store) fn server(&self) -> Option<&Endpoint> {
        match self {
            Self::AtServer { server, .. } => Some(server),
            Self::Unchanged(failure) | Self::PassedOver { failure, .. } => failure.server(),
            _ => None,
        }
    }

    /// Returns the error without the information about the server and about changes.
    pub(in crate::store) fn cause(&self) -> &Self {
        match self {
            Self::AtServer { failure, .. } | Self::PassedOver { failure, .. } | Self::Unchanged(failure) => {
                failure.cause()
            }
            failure => failure,
        }
    }

    /// Adds the server to the error, unless it names one.
    pub(in crate::store) fn at_server(self, server: &Endpoint) -> Self {
        match self {
            Self::AtServer { .. } => self,
            error => Self::AtServer { server: server.clone(), failure: error.into() },
        }
    }

    /// Adds the information that dlock has not used this later server, if there is one.
    pub(in crate::store) fn passing_over(self, server: Option<Endpoint>) -> Self {
        match server {
            Some(server) => Self::PassedOver { server, failure: self.into() },
            None => self,
        }
    }

    /// Returns the error of a change that other clients have forestalled at least once.
    ///
    /// The server has answered before, so a timeout only means that the time was too short for another try.
    pub(in crate::store) fn after_lost_writes(self) -> Self {
        match self {
            Self::AtServer { server, failure } => {
                Self::AtServer { server, failure: failure.after_lost_writes().into() }
            }
            Self::Unchanged(failure) => Self::Unchanged(failure.after_lost_writes().into()),
            Self::Timeout => Self::Contended,
            error => error,
        }
    }

    /// Adds the information that nothing was changed.
    pub(in crate::store) fn unchanged(self) -> Self {
        if matches!(self, Self::Unchanged(_)) { self } else { Self::Unchanged(self.into()) }
    }

    /// Converts the error to that of the store at `address`.
    pub(in crate::store) fn into_store_error(self, address: &S::Address) -> StoreError {
        self.describe(&address.to_string(), address)
    }

    fn describe(self, name: &str, address: &S::Address) -> StoreError {
        let is_unknown = self.is_unknown();
        let is_blocked = matches!(&self, Self::Server(reported) if reported.is_blocked());
        let definite = matches!(&self, Self::Server(reported) if reported.is_definite() && !is_unknown);
        let (kind, message) = match self {
            Self::Unchanged(failure) => return failure.describe(name, address).before_anything(),
            Self::Rationed(failure) => {
                return StoreError { kind: ErrorKind::Contended, ..failure.describe(name, address) };
            }
            Self::AtServer { server, failure } => return failure.describe(&S::server_name(address, &server), address),
            Self::PassedOver { server, failure } => {
                let error = failure.describe(name, address);
                let message =
                    format!("{error}; {server} takes writes, but was passed over, because it may be a second store");
                return StoreError { message, ..error };
            }
            // Only the server's own texts can repeat a password. In dlock's texts, a short password could match
            // ordinary words.
            Self::Server(reported) => reported.without_password(address).meaning(address),
            Self::Io(error) if stream::is_end(&error) => (ErrorKind::Unreachable, CLOSED.into()),
            Self::Io(error) => (ErrorKind::Unreachable, sys::words(&error)),
            Self::Timeout => (ErrorKind::Unreachable, "it did not answer in time".into()),
            Self::NoTls => (S::NO_TLS.0, S::NO_TLS.1.into()),
            Self::Protocol => (ErrorKind::Unreachable, format!("its answer does not follow {}", S::protocol(address))),
            Self::Tls(error) => S::of_tls(&error),
            Self::Login(message) => (ErrorKind::Refused, message),
            Self::MayNotDelete(right) => (ErrorKind::Refused, may_not_delete(&right)),
            Self::Config(message) | Self::Invalid(message) => (ErrorKind::Unfit, message),
            Self::Contended => {
                (ErrorKind::Contended, "every write failed, because other clients changed the data first".into())
            }
        };
        let mut error = StoreError::new(kind, format_args!("{name}: {message}"));
        if is_blocked {
            error.rejection = Some(Rejection::LockedTable);
        } else if is_unknown && kind == ErrorKind::Unfit {
            error.rejection = Some(Rejection::Unknown);
        }
        if definite { error.before_anything() } else { error }
    }
}

impl<S> From<TooLarge> for RequestError<S> {
    fn from(error: TooLarge) -> Self {
        Self::Io(io::Error::other(format!("its answer {error}")))
    }
}

/// The message for a connection that the server closed.
pub(in crate::store) const CLOSED: &str = "it closed the connection";

/// Returns the message for a user who lacks this right, which only a deletion needs.
pub(in crate::store) fn may_not_delete(right: &str) -> String {
    format!("this user may not delete keys; 'dlock prune' also needs {right}")
}

/// Returns the error for a missing `object` that this user may not create. `reason` is the server's message.
pub(in crate::store) fn unprepared(object: &str, reason: &str) -> (ErrorKind, String) {
    let remedy = "let an administrator run 'dlock setup', or the output of 'dlock setup --print'";
    (ErrorKind::Unprepared, format!("it has no {object}, and dlock may not create it ({reason}); {remedy}"))
}
