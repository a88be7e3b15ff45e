//! Classifies the errors of the API server.

use std::time::Duration;

use super::address::Address;
use crate::store::ErrorKind;
use crate::store::api::error::PRUNE_ADVICE;
use crate::store::net::error::{self, ClassifyError};
use crate::store::net::tls;

pub(super) type RequestError = error::RequestError<ServerError>;

/// An error that is specific to Kubernetes.
#[derive(Debug)]
pub(in crate::store) enum ServerError {
    /// The server has answered a request with this `verb` of RBAC with an unexpected status. `message` has no token.
    Status { code: u16, verb: &'static str, message: String, retry_after: Option<Duration> },
    /// The plug-in of the kubeconfig still runs, so no request was sent.
    SlowPlugin,
    /// The Lease has no room for another holder or waiter.
    Full,
}

impl ClassifyError for ServerError {
    type Address = Address;

    const SERVER: &str = "kubernetes";
    const PROTOCOL: &str = "the API of Kubernetes";

    fn of_tls(error: &rustls::Error) -> (ErrorKind, String) {
        tls::words(error, "certificate-authority", "client-certificate")
    }

    fn is_unknown(&self) -> bool {
        let Self::Status { code: code @ 400..500, verb, .. } = self else { return false };
        // A request that is malformed, too large or not allowed stays so. A server that starts may not know Leases yet.
        let is_permanent = [400, 401, 403, 405, 407, 413, 415, 422].contains(code) || *code == 404 && *verb == "create";
        !is_permanent && ![409, 410, 429].contains(code)
    }

    fn is_definite(&self) -> bool {
        !matches!(self, Self::Status { code: 408 | 499.., .. })
    }

    fn is_throttling(&self) -> bool {
        matches!(self, Self::Status { code: 429, .. })
    }

    fn retry_after(&self) -> Option<Duration> {
        if let Self::Status { retry_after, .. } = self { *retry_after } else { None }
    }

    fn meaning(self, address: &Address) -> (ErrorKind, String) {
        let (code, verb, message) = match self {
            Self::Status { code, verb, message, .. } => (code, verb, message),
            Self::SlowPlugin => {
                return (
                    ErrorKind::Unreachable,
                    "the plug-in of the kubeconfig has not ended yet; it may need a longer --store-timeout".into(),
                );
            }
            Self::Full => return (ErrorKind::Crowded, "the Lease of the key has no room for another client".into()),
        };
        let namespace = &address.namespace;
        let cause = if message.is_empty() { format!("status {code}") } else { format!("status {code}: {message}") };
        match code {
            401 | 407 => (ErrorKind::Refused, format!("it does not accept the credentials ({cause})")),
            403 if verb == "delete" => {
                let right = format!("the verb 'delete' for leases in the namespace '{namespace}'");
                (ErrorKind::Refused, format!("{} ({message})", error::may_not_delete(&right)))
            }
            403 if message.contains("exceeded quota") => {
                (ErrorKind::Refused, format!("the namespace '{namespace}' is full ({message}); {PRUNE_ADVICE}"))
            }
            403 => {
                let refusal = format!("dlock may not {verb} leases in the namespace '{namespace}'");
                (
                    ErrorKind::Refused,
                    format!("{refusal} ({message}); 'dlock setup --print' shows the Role that it needs"),
                )
            }
            404 if verb == "create" => {
                (ErrorKind::Unfit, format!("it has no namespace '{namespace}'; create it, or name another one"))
            }
            429 => (ErrorKind::Crowded, format!("it cannot {verb} leases now ({cause})")),
            408 | 409 | 410 | 499.. => (ErrorKind::Unreachable, format!("it cannot {verb} leases now ({cause})")),
            _ => (ErrorKind::Unfit, format!("it refuses to {verb} leases ({cause})")),
        }
    }
}
