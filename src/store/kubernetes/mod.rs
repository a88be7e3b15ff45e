//! Backend for the Lease objects of Kubernetes.
//!
//! Each key has one Lease, which dlock replaces only if its `resourceVersion` is unchanged. The server lets no Lease expire.
//! Clients judge that by the `Date` of its answers, which has whole seconds.

mod address;
mod api;
mod auth;
mod clock;
mod doctor;
mod document;
mod error;
mod kubeconfig;
mod lease;
mod read;
mod transact;
mod wait;
mod watch;

use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use self::address::Address as KubernetesAddress;
use self::api::{Api, Connection};
use self::clock::DateCheck;
use self::error::{RequestError, ServerError};
use self::lease::Lease;
use self::watch::Delivery;
use super::engine::{Backend, Client, PollingObserver, Server as _, use_engine};
use super::net::http::DATE_GRAIN;
use super::{Cx, Observer, Page, Scope, SetupOutcome, StoreError};
use crate::model::{Key, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;

/// The shortest lease. A heartbeat needs time for two requests, each of which is a round of consensus in the cluster.
const MIN_TTL: Duration = Duration::from_secs(2);

/// A store in the Leases of a Kubernetes namespace.
pub struct KubernetesBackend {
    client: Client<Connection, Lease>,
    api: Arc<Api>,
    /// How long the last write took.
    latency: Mutex<Duration>,
    date_check: Mutex<DateCheck>,
    delivery: Mutex<Delivery>,
}

impl KubernetesBackend {
    /// Returns the store at `address`. It connects with the first operation.
    ///
    /// An operation without a time limit of its own may take up to `timeout`.
    #[must_use]
    pub fn new(address: &KubernetesAddress, timeout: Duration) -> Self {
        let client = Client::new(address.identity(), address.to_string(), false, timeout).with_least_ttl(MIN_TTL);
        Self {
            client,
            api: Arc::new(Api::new(address)),
            latency: Mutex::default(),
            date_check: Mutex::default(),
            delivery: Mutex::default(),
        }
    }

    /// Sets a fixed time for all later operations, or returns to the server's clock with `None`.
    ///
    /// Only tests of the lock rules need it.
    #[doc(hidden)]
    pub fn set_clock(&self, now: Option<Timestamp>) {
        self.client.clock.fix(now);
    }
}

impl Backend for KubernetesBackend {
    type Reported = ServerError;
    type Connection = Connection;
    type Version = Lease;

    use_engine!();

    const PARALLEL_REQUESTS: usize = 16;

    fn client(&self) -> &Client<Connection, Lease> {
        &self.client
    }

    fn error(&self, failure: RequestError) -> StoreError {
        self.client.note_retry_after(&failure);
        failure.into_store_error(&self.api.address)
    }

    fn list_page(&self, cx: Cx, _: Scope, from: Option<&str>) -> Result<Page, RequestError> {
        let page = self.with_connection(cx, |connection, _| self.list_records(cx, connection, from));
        page.map_err(RequestError::unchanged)
    }

    fn ask_clock(&self, cx: Cx) -> Result<Timestamp, RequestError> {
        let read = self.with_connection(cx, |connection, until| self.get(connection, &self.api.address.prefix, until));
        Ok(self.client.clock.note_coarse(read.map_err(RequestError::unchanged)?.1))
    }

    fn diagnose(&self, _: Duration) -> Result<Diagnosis, RequestError> {
        self.with_connection(self.context(), |connection, _| self.examine_server(connection))
    }

    fn clock_grain(&self) -> Duration {
        DATE_GRAIN
    }

    fn set_up(&self, until: BootInstant) -> Result<SetupOutcome, RequestError> {
        self.with_connection(Cx::until(until), |connection, _| self.check_rights(connection))
            .map(|()| SetupOutcome::NotNeeded)
    }

    fn set_up_script(&self) -> Option<String> {
        Some(doctor::role(&self.api.address.namespace))
    }

    fn close(&self) {
        self.api.login.stop_plugin();
    }

    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, RequestError> {
        Ok(match watch::Listener::new(self, key)? {
            Some(listener) => Box::new(listener),
            None => Box::new(PollingObserver::new(key)),
        })
    }

    fn log_in(&self) -> Result<(), RequestError> {
        self.api.login.await_plugin().map_err(RequestError::unchanged)
    }
}
