//! A store in a bucket of S3, or of a server with the same API and conditional writes.
//!
//! | object below the path | contents |
//! |---|---|
//! | `keys/KEY.json` | the record; see [`transact`] |
//! | `checks/…` | when the server was last found to obey conditions; see [`conditions`] |
//!
//! The time comes from the `Date` of the server's answers. dlock never deletes an object.

mod auth;
mod conditions;
mod doctor;
mod error;
mod request;
mod runtime;
mod transact;
mod url;
mod wait;
mod watch;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;

use self::auth::Credentials;
use self::conditions::Probe;
use self::error::{Reported, RequestError};
use self::transact::{KEYS, Version};
pub use self::url::Address as S3Address;
use crate::model::{Key, Timestamp};
use crate::store::engine::{Client, Remote, Server as _};
use crate::store::net::http::{Connection, DATE_GRAIN, Security};
use crate::store::net::tls::{self, Tls};
use crate::store::{Diagnosis, Observer, Scope, StoreError, StoreUrl};

/// The records in a bucket.
pub struct S3Backend {
    address: S3Address,
    client: Client<Connection, Version>,
    security: Arc<Security>,
    credentials: Arc<Credentials>,
    context: reqsign_core::Context,
    /// Whether the server wants `If-Match` without quotes.
    wants_bare_etags: AtomicBool,
    probe: Mutex<Probe>,
}

impl S3Backend {
    /// Creates the backend without a request. `timeout` limits the operations that have no timeout of their own.
    #[must_use]
    pub fn new(address: &S3Address, timeout: Duration) -> Self {
        let files = Tls { ca: address.ca.clone(), identity: None };
        let security = Arc::new(Security::new(move || tls::read(&files)));
        let context = runtime::with_services(address, Arc::clone(&security));
        Self {
            client: Client::new(address.identity(), address.to_string(), false, timeout),
            credentials: Credentials::new(context.clone(), address.creds.clone()),
            address: address.clone(),
            security,
            context,
            wants_bare_etags: AtomicBool::new(false),
            probe: Mutex::default(),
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

impl Remote for S3Backend {
    type Reported = Reported;
    type Connection = Connection;
    type Version = Version;

    /// A renewal takes two requests, and the first grant of a day several more.
    const LEAST_TTL: Duration = Duration::from_secs(2);

    const READ_BATCH: usize = 1;

    fn client(&self) -> &Client<Connection, Version> {
        &self.client
    }

    fn error(&self, failure: RequestError) -> StoreError {
        self.client.note_retry_after(&failure);
        failure.into_store_error(&self.address)
    }

    fn replace_credentials(&self, url: &StoreUrl) -> bool {
        let StoreUrl::S3(address) = url else { return false };
        self.credentials.use_file(address.creds.clone());
        true
    }

    fn list_keys(&self, _: Scope) -> Result<Vec<Key>, RequestError> {
        let mut keys: Vec<Key> = self.list(KEYS)?.keys().filter_map(|name| url::key_of(name)).collect();
        keys.sort_unstable();
        Ok(keys)
    }

    fn read_clock(&self) -> Result<Timestamp, RequestError> {
        let until = self.until();
        let (_, time) = self.with_connection(until, |connection| self.get(connection, &self.check_object(), until))?;
        Ok(self.client.clock.note_coarse(time))
    }

    fn diagnose(&self, _: Duration) -> Result<Diagnosis, RequestError> {
        self.examine_server()
    }

    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, RequestError> {
        let own = Self::new(&self.address, self.until().left());
        Ok(Box::new(watch::Watch::new(Self { credentials: Arc::clone(&self.credentials), ..own }, key.cloned())?))
    }

    fn resolution(&self) -> Duration {
        DATE_GRAIN
    }

    /// Returns a policy for IAM. Without the right to list the whole bucket, AWS does not tell that an object is missing.
    fn setup_script(&self) -> Option<String> {
        let S3Address { bucket, path, region, .. } = &self.address;
        let partitions = [("cn-", "aws-cn"), ("us-gov-", "aws-us-gov")];
        let partition = partitions.iter().find(|(start, _)| region.starts_with(start)).map_or("aws", |(_, name)| name);
        let bucket = format!("arn:{partition}:s3:::{bucket}");
        let statements = json!([
            { "Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject"], "Resource": format!("{bucket}/{path}/*") },
            { "Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": bucket },
        ]);
        Some(format!("{:#}\n", json!({ "Version": "2012-10-17", "Statement": statements })))
    }
}
