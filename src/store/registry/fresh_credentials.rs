//! Reads the credentials of a store again after it refused a request.
//!
//! Hosted services replace passwords, tokens and certificates while jobs run. The server then refuses the next connection
//! of a client that still has the old ones.

use std::cell::OnceCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::model::{AcquireRequest, CommandExit, Decision, Key, LevelId, Record, Released, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;
#[cfg(feature = "remote")]
use crate::store::net::login_files::has_any_file_changed;
use crate::store::{
    Admin, Connections, Cx, Edit, Edited, ErrorKind, Inspected, Observer, Page, Query, Rejection, Renewal, Scope,
    SetupOutcome, Store, StoreError, StoreInfo, StoreUrl, WaitFor, lock,
};

/// Returns the URL of the same store with its present credentials, or `None` if it cannot be read.
pub(crate) type ReadUrl = Box<dyn Fn() -> Option<StoreUrl> + Send + Sync>;

/// A store that reads its credentials again after a refusal, and repeats the request once if they have changed.
///
/// It does not repeat a request with the same credentials, because servers lock an account after a few wrong passwords. If the
/// store has refused every request so far, its credentials are wrong, not old. Then it does not read them again.
pub(crate) struct RefreshingStore {
    store: Arc<dyn Store>,
    has_answered: AtomicBool,
    /// Whether the store has refused the present credentials.
    was_refused: AtomicBool,
    /// The URL with the present credentials.
    url: Mutex<StoreUrl>,
    read_url: ReadUrl,
}

impl RefreshingStore {
    /// Creates a store that passes all requests on to `store`, which has the credentials of `url`.
    pub(crate) fn new(url: StoreUrl, store: Arc<dyn Store>, read_url: ReadUrl) -> Self {
        let [has_answered, was_refused] = [false; 2].map(AtomicBool::new);
        Self { store, has_answered, was_refused, url: Mutex::new(url), read_url }
    }

    /// Runs a request, and repeats it if the store refuses it and there are new credentials.
    fn request<T>(&self, request: impl Fn(&dyn Store) -> Result<T, StoreError>) -> Result<T, StoreError> {
        // New credentials may have arrived since the refusal. With the old ones, a new session may have new rights.
        if self.was_refused.swap(false, Ordering::Relaxed)
            && let Some(url) = (self.read_url)()
        {
            self.use_credentials(&url);
        }
        self.repeat_if_changed(request).inspect_err(|error| {
            let may_be_login = matches!(error.rejection, Some(Rejection::Access | Rejection::Unknown));
            let is_refusal = may_be_login && self.has_answered.load(Ordering::Relaxed);
            self.was_refused.fetch_or(is_refusal, Ordering::Relaxed);
        })
    }

    /// Does the same, but keeps the open sessions unless there are new credentials.
    fn repeat_if_changed<T>(&self, request: impl Fn(&dyn Store) -> Result<T, StoreError>) -> Result<T, StoreError> {
        match request(&*self.store) {
            Err(error) if self.refresh(&error) => {
                // The first try may have had an effect, whatever the second one reports.
                let maybe_done =
                    |again: StoreError| StoreError { maybe_done: again.maybe_done || error.maybe_done, ..again };
                request(&*self.store).map_err(maybe_done)
            }
            result => {
                self.has_answered.fetch_or(result.is_ok(), Ordering::Relaxed);
                result
            }
        }
    }

    /// Does the same as [`Self::request`]. Both tries share the timeout of the context.
    fn request_in<T>(
        &self,
        cx: Cx,
        request: impl Fn(&dyn Store, Cx) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let began = BootInstant::now();
        self.request(|store| request(store, cx.rest_since(began)))
    }

    fn use_credentials(&self, url: &StoreUrl) {
        self.store.connections().use_credentials(url);
        *lock(&self.url) = url.clone();
    }

    /// Replaces the credentials if they may be the reason for `error`, and have changed. Returns whether it did.
    fn refresh(&self, error: &StoreError) -> bool {
        let is_rejected = error.rejection.is_some();
        // A locked account makes a store unfit.
        let may_be_login = is_rejected || error.kind == ErrorKind::Unfit;
        if !may_be_login || !self.has_answered.load(Ordering::Relaxed) {
            return false;
        }
        let Some(url) = (self.read_url)() else { return false };
        let is_other_url = *lock(&self.url) != url;
        let has_changed = is_other_url || has_any_file_changed() || is_rejected && finds_own_credentials(&url);
        if has_changed {
            self.use_credentials(&url);
        }
        has_changed
    }
}

/// Returns whether a store gets its credentials from a source that only the next request asks.
fn finds_own_credentials(url: &StoreUrl) -> bool {
    match url {
        #[cfg(feature = "s3")]
        StoreUrl::S3(_) => true,
        #[cfg(feature = "kubernetes")]
        StoreUrl::Kubernetes(_) => true,
        _ => false,
    }
}

#[cfg(not(feature = "remote"))]
const fn has_any_file_changed() -> bool {
    false
}

impl Store for RefreshingStore {
    fn info(&self) -> &StoreInfo {
        self.store.info()
    }

    fn acquire(&self, cx: Cx, key: &Key, request: &AcquireRequest) -> Result<Decision, StoreError> {
        self.request_in(cx, |store, cx| store.acquire(cx, key, request))
    }

    fn renew(&self, cx: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError> {
        self.request_in(cx, |store, cx| store.renew(cx, key, level, ttl))
    }

    fn release(&self, cx: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError> {
        let refusal = OnceCell::new();
        let released = self.request_in(cx, |store, cx| {
            store.release(cx, key, level, exit).inspect_err(|error| drop(refusal.set(error.clone())))
        });
        match (released, refusal.into_inner()) {
            // The first try may have released the level. The caller has to learn that, and asks again.
            (Ok(Released::NotYours), Some(refusal)) if refusal.maybe_done => {
                Err(StoreError { kind: ErrorKind::Unreachable, ..refusal })
            }
            (released, _) => released,
        }
    }

    fn edit(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Edited, StoreError> {
        self.request_in(cx, |store, cx| store.edit(cx, key, edit))
    }

    fn read(&self, cx: Cx, query: Query) -> Result<Vec<Inspected>, StoreError> {
        self.request_in(cx, |store, cx| store.read(cx, query))
    }

    fn list(&self, cx: Cx, scope: Scope, from: Option<&str>) -> Result<Page, StoreError> {
        self.request_in(cx, |store, cx| store.list(cx, scope, from))
    }

    fn delete_if(&self, cx: Cx, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.request_in(cx, |store, cx| store.delete_if(cx, key, is_unused))
    }

    fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        // A holder may still renew its lease in the session that it has.
        self.repeat_if_changed(|store| store.wait(key, watch, until.map(BootInstant::left)))
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        self.request(|store| store.observe(key))
    }

    fn clock(&self, cx: Cx) -> Result<Timestamp, StoreError> {
        self.request_in(cx, |store, cx| store.clock(cx))
    }

    fn admin(&self) -> &dyn Admin {
        self
    }

    fn connections(&self) -> &dyn Connections {
        self.store.connections()
    }
}

#[deny(clippy::missing_trait_methods)]
impl Admin for RefreshingStore {
    fn diagnose(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        self.request(|store| store.admin().diagnose(silence))
    }

    fn set_up(&self, keep_waiting: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        self.request(|store| store.admin().set_up(keep_waiting))
    }

    fn set_up_script(&self) -> Option<String> {
        self.store.admin().set_up_script()
    }

    fn missing_setup(&self) -> Result<Option<String>, StoreError> {
        self.request(|store| store.admin().missing_setup())
    }

    fn check_deletion(&self, trial_timeout: Option<Duration>) -> Result<Duration, StoreError> {
        self.request(|store| store.admin().check_deletion(trial_timeout))
    }
}
