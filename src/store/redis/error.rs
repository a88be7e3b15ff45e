//! Errors of requests, and what they mean for a lock.

use super::address::{Address, Endpoint, Servers};
use super::ring::Membership;
use crate::store::ErrorKind;
use crate::store::api::error::{GRACE_MESSAGE, PRUNE_ADVICE, shown};
use crate::store::net::error::{self, ClassifyError};

/// Why a request failed.
pub(super) type RequestError = error::RequestError<ServerError>;

/// An error that a server or a group of servers reports.
#[derive(Debug)]
pub(super) enum ServerError {
    /// The server refused the command.
    Refused(redis::ServerError),
    /// The server closed a connection without TLS before its first reply, as a server that expects TLS does.
    ClosedAtOnce,
    /// The server closed the connection during the TLS handshake. That is all that it can do at `maxclients`.
    ClosedInHandshake,
    /// The server is not a master, but has this role.
    NotMaster(String),
    /// The number of replicas that have the lease, and the number that must have it.
    Unconfirmed(u64, u32),
    /// The server belongs to a ring with another node list. This is what it knows about that list.
    OtherNodeList(Membership),
    /// It is not known which server to ask, for this reason.
    NoServer(String),
    /// The server grants no key yet, so that holders can store their leases again.
    Grace,
}

impl From<redis::ServerError> for RequestError {
    fn from(error: redis::ServerError) -> Self {
        Self::Server(ServerError::Refused(error))
    }
}

impl RequestError {
    /// Returns whether nothing was sent.
    pub(super) fn is_unsent(&self) -> bool {
        match self {
            Self::AtServer { failure: error, .. } => error.is_unsent(),
            error => matches!(error, Self::Unchanged(_)),
        }
    }

    /// Returns whether the server was connected and refused the command.
    pub(super) fn is_refused_command(&self) -> bool {
        !self.is_unsent() && matches!(self.cause(), Self::Server(ServerError::Refused(_)))
    }
}

impl ClassifyError for ServerError {
    type Address = Address;

    const SERVER: &str = "redis";
    const PROTOCOL: &str = "the protocol of Redis";
    const NO_TLS: (ErrorKind, &str) = (
        ErrorKind::Unreachable,
        "it did not complete the TLS handshake; if it does not use TLS, write 'redis' instead of 'rediss' in the URL",
    );

    fn server_name(address: &Address, server: &Endpoint) -> String {
        address.name_of(server)
    }

    fn protocol(address: &Address) -> &'static str {
        match address.access.tls {
            None => "the protocol of Redis; if it uses TLS, write 'rediss' instead of 'redis' in the URL",
            Some(_) => Self::PROTOCOL,
        }
    }

    fn is_definite(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::NoServer(_) | Self::OtherNodeList(_) | Self::Grace)
    }

    fn is_crowded(&self) -> bool {
        match self {
            Self::Refused(error) => is_full(error.details().unwrap_or_default()),
            other => matches!(other, Self::ClosedInHandshake),
        }
    }

    fn is_unknown(&self) -> bool {
        let Self::Refused(error) = self else { return false };
        let details = error.details().unwrap_or_default();
        let (_, code, message) = script_error(details).unwrap_or((None, error.code(), details));
        let is_listed = PERMANENT.iter().any(|known| message.contains(known));
        code == "ERR" && !is_listed && !is_access_error(message) && !is_full(message) && !is_down(message)
    }

    fn meaning(self, address: &Address) -> (ErrorKind, String) {
        match self {
            Self::Refused(error) => {
                let (kind, mut message) = classify(&error, address);
                // Without a colon, the text before the '@' is a user.
                if kind == ErrorKind::Refused && address.access.user.is_some() && address.access.password.is_none() {
                    message += "; write a password without a user as 'redis://:PASSWORD@HOST'";
                }
                (kind, message)
            }
            Self::ClosedAtOnce => {
                let message = "it closed the connection before its first reply; if it uses TLS, write 'rediss' \
                               instead of 'redis' in the URL";
                (ErrorKind::Unreachable, message.into())
            }
            Self::ClosedInHandshake => {
                let message = "it closed the connection during the TLS handshake: it may be at 'maxclients', or be a \
                               proxy without a server; if it does not use TLS, write 'redis' instead of 'rediss' in \
                               the URL";
                (ErrorKind::Crowded, message.into())
            }
            Self::NotMaster(role) => (ErrorKind::Unreachable, format!("it is a {}, not a master", role_name(&role))),
            Self::Unconfirmed(has, wanted) => {
                let replicas = if wanted == 1 { "replica" } else { "replicas" };
                (ErrorKind::Unreachable, format!("only {has} of {wanted} {replicas} acknowledged its last write"))
            }
            Self::OtherNodeList(membership) => membership.kind_and_message(),
            Self::NoServer(message) => (ErrorKind::Unreachable, message),
            Self::Grace => (ErrorKind::Recovering, GRACE_MESSAGE.into()),
        }
    }
}

/// Parts of `ERR …` replies that do not pass by themselves, besides those about rights: a wrong database or kind of server, no
/// password, and data that the script cannot read.
const PERMANENT: [&str; 5] =
    ["DB index", "not allowed in cluster mode", "cluster support disabled", "unauthenticated", "user_script"];

/// Returns the usual name of a role.
fn role_name(role: &str) -> &str {
    if role == "slave" { "replica" } else { role }
}

/// Returns the kind and the message of an error that the server sent.
fn classify(error: &redis::ServerError, address: &Address) -> (ErrorKind, String) {
    let is_one = matches!(address.servers, Servers::One(_));
    let message_of = |code, message| address.without_password(&message_of(code, message));
    let details = error.details().unwrap_or_default();
    let (command, code, message) = script_error(details).unwrap_or((None, error.code(), details));
    let kind = match code {
        "MOVED" | "ASK" | "CROSSSLOT" if is_one => {
            // A proxy in front of a cluster never redirects.
            let proxy = if code == "CROSSSLOT" {
                "; a proxy that hides the cluster (Redis Enterprise, Azure) must offer the cluster API, or a database \
                 without clustering"
            } else {
                ""
            };
            return (
                ErrorKind::Unfit,
                format!("it is a node of a cluster; the URL of a cluster begins with 'redis+cluster://'{proxy}"),
            );
        }
        "ERR" if is_one && is_sentinel(message) => {
            return (
                ErrorKind::Refused,
                format!("it says '{}'; if it is a sentinel, use 'redis+sentinel://'", message_of(code, message)),
            );
        }
        "ERR" if !is_one && message.contains("cluster support disabled") => {
            return (ErrorKind::Unfit, "it is not a node of a cluster; use 'redis://' for a single server".into());
        }
        "WRONGTYPE" => {
            return (
                ErrorKind::Unfit,
                "a key that dlock uses has the wrong type, so another program wrote it; set another '?prefix='".into(),
            );
        }
        "NOAUTH" | "WRONGPASS" | "NOPERM" | "DENIED" => ErrorKind::Refused,
        // The server rejects long requests of unauthenticated clients with this error.
        "ERR" if message.contains("unauthenticated") => {
            return (ErrorKind::Refused, format!("it wants a password; it says '{}'", message_of("NOAUTH", message)));
        }
        "ERR" if is_access_error(message) => ErrorKind::Refused,
        "ERR" if is_full(message) => ErrorKind::Crowded,
        "ERR" if is_down(message) => ErrorKind::Unreachable,
        "ERR" => ErrorKind::Unfit,
        // The remaining errors are temporary: LOADING, BUSY, READONLY, MASTERDOWN, OOM, MISCONF, NOREPLICAS,
        // CLUSTERDOWN …
        _ => ErrorKind::Unreachable,
    };
    let quoted = message_of(code, message);
    match command.filter(|_| kind == ErrorKind::Refused) {
        Some(command) => {
            let command = command.to_lowercase();
            (kind, format!("it refuses '{command}': '{quoted}'; the user needs '+{command}'"))
        }
        None if code == "OOM" => (kind, format!("it says '{quoted}'; {PRUNE_ADVICE}")),
        None => (kind, format!("it says '{quoted}'")),
    }
}

/// Returns the command that failed inside a script, the error code and the text, as the script reported them.
fn script_error(details: &str) -> Option<(Option<&str>, &str, &str)> {
    let (_, rest) = details.split_once("[[")?;
    let (refused, _) = rest.rsplit_once("]]")?;
    let (command, error) = refused.split_once(' ')?;
    // Redis 6.2 starts with the position in the script, and some of its errors have no code.
    let place = error.strip_prefix("@user_script: ").and_then(|rest| rest.split_once(": "));
    let error = place.map_or(error, |(_, error)| error).trim_start_matches('-');
    let coded = error.split_once(' ').filter(|(code, _)| code.bytes().all(|byte| byte.is_ascii_uppercase()));
    let (code, message) = coded.unwrap_or(("ERR", error));
    Some((Some(command), code, message))
}

/// Returns whether an `ERR …` reply says that the server has no room for this connection.
pub(super) fn is_full(message: &str) -> bool {
    message.contains("max number of clients")
}

/// Returns whether an `ERR …` reply says that the user may not run the command.
fn is_access_error(message: &str) -> bool {
    const KNOWN: [&str; 8] = [
        "unknown command",
        "unknown redis command",
        "invalid password",
        "without any password",
        "no permissions",
        "acl failure",
        "can't run this command",
        "can't access",
    ];
    let message = message.to_lowercase();
    KNOWN.iter().any(|known| message.contains(known))
}

/// Returns whether an `ERR …` reply comes from a server without scripts, such as a sentinel.
fn is_sentinel(message: &str) -> bool {
    let message = message.to_lowercase();
    message.starts_with("unknown command") && message.contains("evalsha")
}

/// Returns the text of an error that the server sent.
pub(super) fn server_message(error: &redis::ServerError) -> String {
    message_of(error.code(), error.details().unwrap_or_default())
}

fn message_of(code: &str, message: &str) -> String {
    // The server may repeat the arguments of the command, which may be secret.
    let message = message.split(", with args beginning with").next().unwrap_or_default();
    shown(&format!("{code} {message}"))
}

/// Returns whether an error says that the node is cut off from the cluster and serves only reads
/// (`cluster-allow-reads-when-down`).
///
/// The lock script meets this error while it is running, and without an error code.
pub(super) fn is_down(message: &str) -> bool {
    message.contains("while the cluster is down")
}
