//! What is special about a store in S3. The tests of all promises run there, too.

mod answers;
mod credentials;
mod many_keys;
mod servers;

use std::sync::{Arc, Mutex};

use crate::support::Store;
use crate::support::relay::lock;
use crate::support::s3::front::{Front, Request};
use crate::support::s3::{Server, shared_server};

/// A store behind a front, and the first lines of the requests that the front has got.
struct Fronted {
    store: Store,
    server: &'static Server,
    requests: Arc<Mutex<Vec<String>>>,
    front: Front,
}

impl Fronted {
    /// Starts a front before the shared server. `answer` gets each request and the host of that server.
    fn new(answer: impl Fn(&Request, &str) -> Vec<u8> + Send + Sync + 'static) -> Option<Self> {
        let (server, requests) = (shared_server()?, Arc::<Mutex<Vec<String>>>::default());
        let log = Arc::clone(&requests);
        let front = Front::start(move |request| {
            lock(&log).push(request.head.lines().next().unwrap_or_default().into());
            answer(request, &server.host)
        });
        Some(Self { store: Store::on_s3_through(server, &front.endpoint()), server, requests, front })
    }

    /// Returns the requests since the last call.
    fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.requests))
    }
}
