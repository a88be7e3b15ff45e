//! The errors that the helper reports.

use serde::{Deserialize, Serialize};

use super::NfsAddress;
use crate::store::net::error::{self, ClassifyError};
use crate::store::net::socket::Endpoint;
use crate::store::{ErrorKind, StoreError};

pub(super) type RequestError = error::RequestError<Reported>;

/// A [`StoreError`] on its way from the helper.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::store) struct Reported {
    #[serde(with = "Kind")]
    kind: ErrorKind,
    maybe_done: bool,
    message: String,
}

/// The form of an [`ErrorKind`] in a reply.
#[derive(Serialize, Deserialize)]
#[serde(remote = "ErrorKind")]
enum Kind {
    Unreachable,
    Contended,
    Crowded,
    Recovering,
    Stuck,
    Refused,
    Unprepared,
    Unfit,
    Untrusted,
    Os,
}

impl From<StoreError> for Reported {
    fn from(error: StoreError) -> Self {
        Self { kind: error.kind, maybe_done: error.maybe_done, message: error.message }
    }
}

impl ClassifyError for Reported {
    type Address = NfsAddress;

    const SERVER: &str = "nfs";
    const PROTOCOL: &str = "the protocol of dlock's helper process";

    fn server_name(address: &NfsAddress, _: &Endpoint) -> String {
        address.to_string()
    }

    fn is_definite(&self) -> bool {
        !self.maybe_done
    }

    fn meaning(self, _: &NfsAddress) -> (ErrorKind, String) {
        (self.kind, self.message)
    }
}

/// Converts a failure. The messages of the helper name their directory already.
pub(super) fn for_user(failure: RequestError, address: &NfsAddress) -> StoreError {
    let RequestError::Server(reported) = failure.cause() else { return failure.into_store_error(address) };
    let message = reported.message.clone();
    StoreError { message, ..failure.into_store_error(address) }
}
