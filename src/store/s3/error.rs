//! The errors of an S3 server, and what they mean for dlock.

use std::time::Duration;

use super::address::Address;
use super::xml;
use crate::os::clock::wall_clock;
use crate::store::ErrorKind;
use crate::store::net::error::{self, ClassifyError};
use crate::store::net::http::Response;
use crate::store::net::{start_as_text, tls};

pub(super) type RequestError = error::RequestError<Reported>;

/// How far the time in a signature may be from that of the server.
const MAX_SKEW: Duration = Duration::from_mins(15);

/// The codes of requests that are wrong, and stay so.
const PERMANENT: [&str; 8] = [
    "AuthorizationHeaderMalformed",
    "EntityTooLarge",
    "InvalidArgument",
    "InvalidBucketName",
    "InvalidRequest",
    "InvalidURI",
    "KeyTooLongError",
    "NoSuchBucket",
];

/// Why a request had no success, although the network works.
#[derive(Clone, Debug)]
pub(in crate::store) enum Reported {
    /// The server has answered with an error. Its message is left out, because it may repeat the request.
    Status {
        status: u16,
        code: String,
        action: &'static str,
        region: Option<String>,
        retry_after: Option<Duration>,
    },
    /// The server refuses the signature, and its clock is this far from that of this host.
    Skew(Duration),
    NoCredentials {
        why: String,
        may_pass: bool,
    },
}

impl Reported {
    /// Returns the error in the answer to a request for this `action` of IAM.
    pub(super) fn of(response: &Response, action: &'static str) -> Self {
        let skew = response.date().map(|time| Duration::from_micros(time.shown.micros()).abs_diff(wall_clock()));
        let word = |text: &str| text.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '-').take(40).collect();
        let body = start_as_text(&response.body);
        let code: String = xml::text(&body, "Code").as_deref().map_or_default(word);
        let is_skewed = |skew: &Duration| *skew > MAX_SKEW || code == "RequestTimeTooSkewed";
        if let (400 | 403, Some(skew)) = (response.status, skew.filter(is_skewed)) {
            return Self::Skew(skew);
        }
        let region = response
            .header("x-amz-bucket-region")
            .map(word)
            .or_else(|| xml::text(&body, "Region").as_deref().map(word));
        Self::Status { status: response.status, code, action, region, retry_after: response.retry_after() }
    }

    pub(super) fn has_code(&self, wanted: &str) -> bool {
        matches!(self, Self::Status { code, .. } if code == wanted)
    }

    /// Returns whether newer credentials may help.
    pub(super) fn is_about_credentials(&self) -> bool {
        [
            "ExpiredToken",
            "InvalidToken",
            "InvalidTokenId",
            "TokenRefreshRequired",
            "InvalidAccessKeyId",
            "SignatureDoesNotMatch",
        ]
        .iter()
        .any(|code| self.has_code(code))
    }
}

impl ClassifyError for Reported {
    type Address = Address;

    const SERVER: &str = "s3";
    const PROTOCOL: &str = "HTTP and the API of S3";

    fn of_tls(error: &rustls::Error) -> (ErrorKind, String) {
        tls::words(error, "AWS_CA_BUNDLE", "a proxy")
    }

    fn is_unknown(&self) -> bool {
        let Self::Status { status: status @ 400..500, code, region, .. } = self else { return false };
        let is_other_region = *status == 400 && region.is_some();
        let is_listed = [401, 403, 405, 409, 429].contains(status) || PERMANENT.contains(&code.as_str());
        !is_listed && !is_other_region && !self.is_about_credentials()
    }

    fn is_definite(&self) -> bool {
        !matches!(self, Self::Status { status: 408 | 500.., .. })
    }

    fn is_throttling(&self) -> bool {
        matches!(self, Self::Status { status: 429, .. }) || self.has_code("SlowDown")
    }

    fn retry_after(&self) -> Option<Duration> {
        if let Self::Status { retry_after, .. } = self { *retry_after } else { None }
    }

    fn meaning(self, address: &Address) -> (ErrorKind, String) {
        let is_throttling = self.is_throttling();
        let is_about_credentials = self.is_about_credentials();
        let (status, code, action, region) = match self {
            Self::Status { status, code, action, region, .. } => (status, code, action, region),
            Self::Skew(skew) => {
                let minutes = (skew.as_secs() + 30) / 60;
                let why = "a signature allows 15 minutes; set the clock of this host";
                return (
                    ErrorKind::Unfit,
                    format!("its clock and that of this host are {minutes} minutes apart, and {why}"),
                );
            }
            Self::NoCredentials { why, may_pass } => {
                let kind = if may_pass { ErrorKind::Unreachable } else { ErrorKind::Refused };
                return (kind, format!("found no credentials: {why}"));
            }
        };
        let (answer, bucket) = (format!("{status} {code}").trim_end().to_owned(), &address.bucket);
        match (status, region.filter(|region| *region != address.server.region && !region.is_empty())) {
            (301 | 307 | 400, Some(region)) => {
                (ErrorKind::Unfit, format!("the bucket '{bucket}' is in another region; add '?region={region}'"))
            }
            _ if is_about_credentials => (ErrorKind::Refused, format!("it refuses the credentials ({answer})")),
            _ if code == "NoSuchBucket" => (ErrorKind::Unfit, format!("it has no bucket '{bucket}'; create it first")),
            (401 | 403, _) => {
                let mut remedy = "'dlock setup --print' shows the policy that dlock needs".to_owned();
                if action == "s3:PutObject" && address.sse.is_none() {
                    remedy += ", and '?sse=' is for a bucket that demands encryption";
                }
                (ErrorKind::Refused, format!("it refuses {action} in the bucket '{bucket}' ({answer}); {remedy}"))
            }
            (501, _) => (ErrorKind::Unfit, format!("it does not support conditional writes ({answer})")),
            _ if is_throttling => (ErrorKind::Crowded, format!("it answers {action} with {answer}")),
            _ if matches!(status, 408 | 409 | 500..) || code == "RequestTimeout" => {
                (ErrorKind::Unreachable, format!("it answers {action} with {answer}"))
            }
            _ => (ErrorKind::Unfit, format!("it answers {action} with {answer}")),
        }
    }
}
