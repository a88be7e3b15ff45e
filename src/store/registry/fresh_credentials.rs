//! Reads the credentials of a store again after it refused a request.
//!
//! Hosted services replace passwords, tokens and certificates while jobs run. The server then refuses the next connection
//! of a client that still has the old ones.

use std::cell::OnceCell;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::model::{
    AcquireRequest, AcquireResult, CommandExit, Decision, Forgotten, JobNote, Key, LeaseId, LevelId, OwnerInfo, Pause,
    Record, RefusedRun, Released, Renewed, Schedule, Timestamp, Unlocked,
};
use crate::os::clock::BootInstant;
use crate::store::api::error::Rejection;
use crate::store::api::listing::{Page, Reach};
use crate::store::diagnosis::Diagnosis;
#[cfg(feature = "remote")]
use crate::store::net::credentials::has_any_file_changed;
use crate::store::{
    Capabilities, Connections, ErrorKind, Inspected, Listing, Observer, Scope, SetupOutcome, Store, StoreError,
    StoreUrl, WaitFor, examination, lock,
};

/// Returns the URL of the same store with its present credentials, or `None` if it cannot be read.
pub type ReadUrl = Box<dyn Fn() -> Option<StoreUrl> + Send + Sync>;

/// A store that reads its credentials again after a refusal, and repeats the request once if they have changed.
///
/// It does not repeat a request with the same credentials, because servers lock an account after a few wrong passwords. If the
/// store has refused every request so far, its credentials are wrong, not old. Then it does not read them again.
pub struct RefreshingStore {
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
            let may_be_login = matches!(error.rejection(), Some(Rejection::Access | Rejection::Unknown));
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

    /// Like [`RefreshingStore::request`], for a request that has to end `within` a time.
    fn request_within<T>(
        &self,
        within: Duration,
        request: impl Fn(&dyn Store, Duration) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let until = BootInstant::now().after(within);
        self.request(|store| request(store, until.left()))
    }

    /// Replaces the credentials if they may be the reason for `error`, and have changed. Returns whether it did.
    fn refresh(&self, error: &StoreError) -> bool {
        let is_rejected = error.rejection().is_some();
        // A locked account makes a store unfit.
        let may_be_login = is_rejected || error.kind() == ErrorKind::Unfit;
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

#[deny(clippy::missing_trait_methods)]
impl Store for RefreshingStore {
    fn identity(&self) -> &str {
        self.store.identity()
    }

    fn describe(&self) -> String {
        self.store.describe()
    }

    fn use_credentials(&self, url: &StoreUrl) {
        self.store.use_credentials(url);
        *lock(&self.url) = url.clone();
    }

    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    fn acquire(&self, key: &Key, request: &AcquireRequest, within: Duration) -> Result<AcquireResult, StoreError> {
        self.request_within(within, |store, within| store.acquire(key, request, within))
    }

    fn decide(&self, key: &Key, request: &AcquireRequest, within: Duration) -> Result<Decision, StoreError> {
        self.request_within(within, |store, within| store.decide(key, request, within))
    }

    fn connections(&self) -> &dyn Connections {
        self.store.connections()
    }

    fn has_spare_connections(&self) -> Result<bool, StoreError> {
        self.request(|store| store.has_spare_connections())
    }

    fn renew(&self, key: &Key, level: LevelId, ttl: Duration, within: Duration) -> Result<Renewed, StoreError> {
        self.request_within(within, |store, within| store.renew(key, level, ttl, within))
    }

    fn release(
        &self,
        key: &Key,
        level: LevelId,
        ending: Option<CommandExit>,
        within: Duration,
    ) -> Result<Released, StoreError> {
        let until = BootInstant::now().after(within);
        let refusal = OnceCell::new();
        let released = self.request(|store| {
            store
                .release(key, level, ending.clone(), until.left())
                .inspect_err(|error| drop(refusal.set(error.clone())))
        });
        match (released, refusal.into_inner()) {
            // The first try may have released the level. The caller has to learn that, and asks again.
            (Ok(Released::NotYours), Some(refusal)) if refusal.maybe_done => {
                Err(StoreError { trouble: ErrorKind::Unreachable, ..refusal })
            }
            (released, _) => released,
        }
    }

    fn revoke(&self, key: &Key, leases: &[LeaseId], force: bool, by: &OwnerInfo) -> Result<Unlocked, StoreError> {
        self.request(|store| store.revoke(key, leases, force, by))
    }

    fn remove_waiter(&self, key: &Key, waiter: LeaseId, by: &OwnerInfo) -> Result<bool, StoreError> {
        self.request(|store| store.remove_waiter(key, waiter, by))
    }

    fn pause(&self, key: &Key, pause: &Pause, instead_of: Option<LevelId>) -> Result<(), StoreError> {
        self.request(|store| store.pause(key, pause, instead_of))
    }

    fn note_refusal(&self, key: &Key, run: &RefusedRun, within: Duration) -> Result<(), StoreError> {
        self.request_within(within, |store, within| store.note_refusal(key, run, within))
    }

    fn set_schedule(&self, key: &Key, schedule: &Schedule) -> Result<(), StoreError> {
        self.request(|store| store.set_schedule(key, schedule))
    }

    fn note_job(&self, key: &Key, note: &JobNote, within: Duration) -> Result<bool, StoreError> {
        self.request_within(within, |store, within| store.note_job(key, note, within))
    }

    fn forget(&self, key: &Key, state: Forgotten) -> Result<bool, StoreError> {
        self.request(|store| store.forget(key, state))
    }

    fn check_deletion(&self, trial_timeout: Option<Duration>) -> Result<Duration, StoreError> {
        self.request(|store| store.check_deletion(trial_timeout))
    }

    fn delete_if(&self, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.request(|store| store.delete_if(key, is_unused))
    }

    fn inspect(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        self.request(|store| store.inspect(key))
    }

    fn inspect_head(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        self.request(|store| store.inspect_head(key))
    }

    fn inspect_copies(&self, key: &Key, beside: Option<&Key>) -> Result<Vec<Option<Record>>, StoreError> {
        self.request(|store| store.inspect_copies(key, beside))
    }

    fn inspect_pauses(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        self.request(|store| store.inspect_pauses(key))
    }

    fn inspect_all_pauses(&self) -> Result<Vec<Record>, StoreError> {
        self.request(|store| store.inspect_all_pauses())
    }

    fn now(&self) -> Timestamp {
        self.store.now()
    }

    fn inspect_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        self.request(|store| store.inspect_all(keys))
    }

    fn ask_clock(&self) -> Result<Timestamp, StoreError> {
        self.request(|store| store.ask_clock())
    }

    fn clock_grain(&self) -> Duration {
        self.store.clock_grain()
    }

    fn examine(&self, silence: Duration) -> Result<examination::Diagnosis, StoreError> {
        self.run_doctor(silence).map(examination::Diagnosis::of)
    }

    fn run_doctor(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        self.request(|store| store.run_doctor(silence))
    }

    fn set_up(&self, keep_waiting: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        self.request(|store| store.set_up(keep_waiting))
    }

    fn set_up_script(&self) -> Option<String> {
        self.store.set_up_script()
    }

    fn missing_setup(&self) -> Result<Option<String>, StoreError> {
        self.request(|store| store.missing_setup())
    }

    fn list(&self, scope: Scope) -> Result<Listing, StoreError> {
        self.request(|store| store.list(scope))
    }

    fn list_page(&self, reach: Reach, from: Option<&str>) -> Result<Page, StoreError> {
        self.request(|store| store.list_page(reach, from))
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        self.request(|store| store.observe(key))
    }

    fn await_change(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        // A holder may still renew its lease in the session that it has.
        self.repeat_if_changed(|store| store.await_change(key, watch, until.map(BootInstant::left)))
    }

    fn close(&self) {
        self.store.close();
    }

    fn sign_of_life(&self, level: LevelId) -> Result<Option<OwnedFd>, StoreError> {
        self.store.sign_of_life(level)
    }
}
