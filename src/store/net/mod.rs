//! Shared by all backends that use the network: URLs, sockets, TLS, timeouts, connection pools and errors.

pub(super) mod address;
pub(super) mod budget;
pub(super) mod cancel;
#[cfg(any(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres"))]
pub(super) mod coarse_time;
pub(super) mod credentials;
pub(super) mod drivers;
pub(super) mod error;
#[cfg(feature = "http")]
pub(super) mod http;
#[cfg(feature = "http")]
pub(super) mod inherited;
pub(super) mod login_files;
pub(super) mod masking;
pub(super) mod pem;
pub(super) mod pool;
#[cfg(feature = "http")]
mod proxy;
pub(super) mod socket;
pub(super) mod stream;
pub(super) mod tls;
pub(super) mod url;
pub(super) mod verifier;
pub(super) mod x509;

/// Converts bytes to text. Invalid UTF-8 is replaced.
///
/// For the record of a long queue, this is much faster than `String::from_utf8_lossy`.
pub(super) fn into_text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|bad| String::from_utf8_lossy(bad.as_bytes()).into_owned())
}

/// Converts the start of a body to text, to look for the reason of an error. Invalid UTF-8 triples in size.
pub(super) fn start_as_text(body: &[u8]) -> std::borrow::Cow<'_, str> {
    const MAX_BYTES: usize = 64 << 10;
    String::from_utf8_lossy(&body[..body.len().min(MAX_BYTES)])
}
