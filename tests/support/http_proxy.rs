//! A proxy before a store in S3 or Kubernetes, which counts the requests and can disturb them.

use std::any::Any;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;

use super::Store;
use super::relay::lock;

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Watch,
    /// It writes the record of a key.
    Write,
    /// It writes another object.
    #[cfg_attr(not(feature = "s3"), expect(dead_code, reason = "only S3 has other objects"))]
    Check,
}

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Forward,
    Delay(Duration),
    /// The proxy answers with this status, and the server does not get the request.
    Refuse(u16),
    /// The proxy answers with 429, and asks for no request in so many seconds.
    RetryAfter(u64),
    /// The server gets the request, but the proxy answers with this status.
    Replace(u16),
    /// The server gets the request, but the proxy closes the connection.
    LoseReply,
    /// The server gets the request, but the proxy never answers.
    KeepReply,
    /// The server gets the request twice, and the client the second answer.
    SendTwice,
}

/// Adds the header `Retry-After` to an answer.
pub(super) fn with_retry_after(answer: &[u8], seconds: u64) -> Vec<u8> {
    String::from_utf8_lossy(answer).replacen("\r\n", &format!("\r\nretry-after: {seconds}\r\n"), 1).into_bytes()
}

/// A function that decides about each request.
pub(super) type Judge = Box<dyn Fn(Kind) -> Fate + Send + Sync>;

/// A running proxy. It stops on drop.
pub(crate) struct Proxy {
    /// The URL of the store through the proxy.
    pub(crate) url: String,
    requests: Arc<Mutex<Vec<Kind>>>,
    _server: Box<dyn Any>,
}

impl Proxy {
    pub(crate) fn before(store: &Store, judge: impl FnMut(Kind) -> Fate + Send + 'static) -> Self {
        let (requests, judge) = (Arc::<Mutex<Vec<Kind>>>::default(), Mutex::new(judge));
        let log = Arc::clone(&requests);
        let judge: Judge = Box::new(move |kind| {
            lock(&log).push(kind);
            lock(&judge)(kind)
        });
        let (url, server) = store.http_place().proxy(store, judge);
        Self { url, requests, _server: server }
    }

    /// Returns the requests so far.
    pub(crate) fn requests(&self) -> Vec<Kind> {
        lock(&self.requests).clone()
    }
}

/// The location of a store in S3 or Kubernetes. The names of keys must need no encoding.
pub(super) trait HttpPlace {
    /// Starts a proxy. Returns the URL of the store through it, and a value that stops it on drop.
    fn proxy(&self, store: &Store, judge: Judge) -> (String, Box<dyn Any>);

    fn record(&self, key: &str) -> Value;

    fn delete(&self, key: &str);
}

impl Store {
    /// Returns the record of a key as the server has it.
    pub(crate) fn http_record(&self, key: &str) -> Value {
        self.http_place().record(key)
    }

    pub(crate) fn delete_http_record(&self, key: &str) {
        self.http_place().delete(key);
    }

    fn http_place(&self) -> &dyn HttpPlace {
        #[cfg(feature = "kubernetes")]
        if let Some(place) = &self.kubernetes {
            return place;
        }
        #[cfg(feature = "s3")]
        if let Some(place) = &self.s3 {
            return place;
        }
        panic!("the store does not speak HTTP")
    }
}
