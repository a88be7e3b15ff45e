//! A store in a bucket of S3, or of a server with the same API and conditional writes.
//!
//! | object below the path | contents |
//! |---|---|
//! | `keys/KEY.json` | the record; see [`transact`] |
//! | `checks/…` | when the server was last found to obey conditions; see [`conditions`] |
//!
//! The time comes from the `Date` of the server's answers. Only `dlock prune` deletes objects.

mod address;
mod auth;
mod conditions;
mod doctor;
mod error;
mod ini;
mod profile;
mod request;
mod runtime;
mod server;
mod source;
mod transact;
mod xml;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

pub use self::address::Address as S3Address;
use self::auth::Credentials;
use self::conditions::WriteTrial;
use self::error::{Reported, RequestError};
use self::transact::{KEYS, Version};
use crate::codes::log_warn;
use crate::model::{Key, Timestamp};
use crate::store::diagnosis::Diagnosis;
use crate::store::engine::{Backend, Client, ListVersions, PollingObserver, Server as _, use_engine};
use crate::store::net::http::{Connection, DATE_GRAIN, Security};
use crate::store::net::tls::{self, Tls};
use crate::store::{Cx, Observer, Page, Scope, StoreError, StoreUrl};

/// The shortest lease. A renewal takes two requests, and the first grant of a day several more.
const MIN_TTL: Duration = Duration::from_secs(2);

/// The records in a bucket.
pub struct S3Backend {
    address: S3Address,
    client: Client<Connection, Version>,
    security: Arc<Security>,
    credentials: Arc<Credentials>,
    context: reqsign_core::Context,
    /// Whether the server wants `If-Match` without quotes.
    wants_bare_etags: AtomicBool,
    trial: Mutex<WriteTrial>,
    /// Whether the bucket is known to lack a good check of the conditions. A repeated try then needs fewer requests.
    is_unchecked: AtomicBool,
}

impl S3Backend {
    /// Creates the backend without a request. `timeout` limits the operations that have no timeout of their own.
    #[must_use]
    pub fn new(address: &S3Address, timeout: Duration) -> Self {
        let files = Tls { ca: address.server.ca.clone(), identity: None };
        let security = Arc::new(Security::new(move || tls::read(&files)));
        if let Some(why) = &address.unused_files {
            static WARNED: Once = Once::new();
            WARNED.call_once(|| log_warn!(Config, "{why}; dlock takes no settings from the files of the AWS CLI"));
        }
        Self {
            client: Client::new(address.identity(), address.to_string(), false, timeout).with_least_ttl(MIN_TTL),
            credentials: Credentials::new(Arc::clone(&security), &address.server.region, address.creds.clone()),
            address: address.clone(),
            security,
            context: runtime::for_signing(),
            wants_bare_etags: AtomicBool::new(false),
            trial: Mutex::default(),
            is_unchecked: AtomicBool::new(false),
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

impl Backend for S3Backend {
    type Reported = Reported;
    type Connection = Connection;
    type Version = Version;

    use_engine!();

    const READ_BATCH: usize = 1;

    /// Each request takes tens of milliseconds, and S3 takes thousands in a second.
    const PARALLEL_REQUESTS: usize = 32;

    fn client(&self) -> &Client<Connection, Version> {
        &self.client
    }

    fn error(&self, failure: RequestError) -> StoreError {
        self.client.note_retry_after(&failure);
        failure.into_store_error(&self.address)
    }

    fn use_credentials(&self, url: &StoreUrl) -> bool {
        let StoreUrl::S3(address) = url else { return false };
        self.credentials.use_file(address.creds.clone());
        true
    }

    fn list_page(&self, cx: Cx, _: Scope, from: Option<&str>) -> Result<Page, RequestError> {
        let mut etags = BTreeMap::new();
        let next = self.extend_list(cx, &mut etags, KEYS, from)?;
        Ok(Page::new(etags.keys().filter_map(|name| address::key_of(name)).collect(), next))
    }

    fn verify_deletion(&self, timeout: Duration) -> Result<(), StoreError> {
        conditions::verify_deletion(self, timeout)
    }

    fn ask_clock(&self, cx: Cx) -> Result<Timestamp, RequestError> {
        let (_, time) = self.with_connection(cx, |connection, until| self.ask_time(connection, until))?;
        Ok(self.client.clock.note_coarse(time))
    }

    fn diagnose(&self, _: Duration) -> Result<Diagnosis, RequestError> {
        self.examine_server()
    }

    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, RequestError> {
        // To read one record is cheaper than a list.
        if key.is_some() {
            return Ok(Box::new(PollingObserver::new(key)));
        }
        let own = Self::new(&self.address, self.until().left());
        Ok(Box::new(PollingObserver::comparing(Self { credentials: Arc::clone(&self.credentials), ..own })?))
    }

    fn clock_grain(&self) -> Duration {
        DATE_GRAIN
    }

    fn set_up_script(&self) -> Option<String> {
        Some(doctor::policy(&self.address))
    }
}

impl ListVersions for S3Backend {
    /// The `ETag` of an object.
    type Tag = String;

    fn list_versions(&self, _: &BTreeMap<Key, String>) -> Result<BTreeMap<Key, String>, RequestError> {
        Ok(self.list(KEYS)?.into_iter().filter_map(|(name, etag)| Some((address::key_of(&name)?, etag))).collect())
    }
}
