//! Opens the configured store, checks its id, and retries requests while it is unreachable.
//!
//! By the id of a store, a client knows that it locks in the same store as the others.
//! The id is the note of a pause of [`Key::store_id`]. So each store keeps it as it keeps pauses, and older versions do, too.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::codes::FindingId;
use crate::config::Setting;
use crate::config::settings::Settings;
use crate::exit::{Code, ExitError};
use crate::holder;
use crate::model::{Key, Pause, Record};
use crate::os::mutex::lock;
use crate::store::diagnosis::Finding;
use crate::store::{Cx, ErrorKind, OpenMode, Query, RefreshingStore, Store, StoreError, StoreUrl, parallel};

/// After so many keys in a row have found a server unreachable, its other keys are left out.
const MAX_FAILURES: usize = 3;

/// What a store says about its id. Each node of a ring or a cluster has a copy.
pub(crate) struct StoredId {
    pub(crate) copies: Vec<Option<Pause>>,
}

impl StoredId {
    /// Reads the id, on a ring or a cluster from the node that has the key `beside`, or else from all nodes.
    pub(crate) fn read(store: &dyn Store, cx: Cx, beside: Option<&Key>) -> Result<Self, StoreError> {
        let key = Key::store_id(store.identity());
        let pause_in = |record: Record| {
            let mut pauses = record.pauses().filter_map(|holder| holder.as_pause(store.now()));
            // An older version may have paused all keys.
            pauses.find(|pause| pause.pattern == key.as_str())
        };
        let copies = store.read(cx, Query::Copies { key: &key, beside })?;
        Ok(Self { copies: copies.into_iter().map(|copy| Ok(copy?.and_then(pause_in))).collect::<Result<_, _>>()? })
    }

    fn ids(&self) -> impl Iterator<Item = &str> {
        self.copies.iter().flatten().filter_map(|pause| pause.info.note.as_deref())
    }

    pub(crate) fn id(&self) -> Option<&str> {
        self.ids().next()
    }

    /// Returns a finding if only some nodes have the id.
    pub(crate) fn gap(&self) -> Option<Finding> {
        let lacking = self.copies.iter().filter(|copy| copy.is_none()).count();
        let id = self.id().filter(|_| lacking > 0)?;
        let what = format!("the id '{id}' is missing on {lacking} of its {} nodes", self.copies.len());
        let why = "such a node is new or has lost its data, and clients with DLOCK_STORE_ID refuse its keys";
        Some(Finding::warning(FindingId::Unfit, what, why, "run 'dlock setup'"))
    }

    /// Fails if the nodes have different ids.
    pub(crate) fn check_agreement(&self, store: &dyn Store) -> Result<(), StoreError> {
        let Some((one, other)) = self.id().zip(self.ids().find(|id| Some(*id) != self.id())) else { return Ok(()) };
        let message = format!(
            "{}: its nodes have the ids '{one}' and '{other}'; remove both with 'dlock resume {}', and then run 'dlock setup' \
             with the right one in DLOCK_STORE_ID",
            store.describe(),
            Key::store_id(store.identity())
        );
        Err(StoreError::new(ErrorKind::Unfit, message))
    }

    /// Fails if the store has another id than `wanted`.
    pub(crate) fn check_no_other(&self, store: &dyn Store, wanted: &Setting<String>) -> Result<(), StoreError> {
        let Some(other) = self.ids().find(|id| *id != wanted.value) else { return Ok(()) };
        // Only the identity tells two stores on one server apart.
        let store = store.identity();
        let Setting { value, from } = wanted;
        let message = format!(
            "{store} has the id '{other}', not '{value}' ({from}), so it is another store; correct the store or the id"
        );
        Err(StoreError::new(ErrorKind::Unfit, message))
    }

    /// Fails unless the store has the id `wanted`.
    pub(crate) fn check(&self, store: &dyn Store, wanted: &Setting<String>) -> Result<(), StoreError> {
        self.check_no_other(store, wanted)?;
        if self.copies.iter().all(Option::is_some) {
            return Ok(());
        }
        let store = store.identity();
        let Setting { value, from } = wanted;
        let lacks = if self.id().is_some() { "has a node that lacks" } else { "lacks" };
        let message = format!(
            "{store} {lacks} the id '{value}' ({from}), so it is another store, or has lost its data; correct the \
             store's URL. Only if the data was lost, run 'dlock setup' to give it this id; finished jobs then run \
             again, unless their '--start-within' is over"
        );
        Err(StoreError::new(ErrorKind::Unfit, message))
    }
}

/// Opens the configured store, and checks its id if the user demands one.
pub(crate) fn open(settings: &Settings, mode: OpenMode) -> Result<Arc<dyn Store>, ExitError> {
    open_in(Cx::default(), settings, mode)
}

/// Does the same as [`open`], and reads the id in this context.
pub(crate) fn open_in(cx: Cx, settings: &Settings, mode: OpenMode) -> Result<Arc<dyn Store>, ExitError> {
    let first_mode = mode_to_check(settings, mode);
    let store = open_store(settings, first_mode)?;
    store.connections().log_in()?;
    check_id(settings, &*store, cx, None)?;
    Ok(if first_mode == mode { store } else { open_store(settings, mode)? })
}

/// Opens the configured store. On a server, it reads its credentials again when they are refused.
pub(crate) fn open_store(settings: &Settings, mode: OpenMode) -> Result<Arc<dyn Store>, StoreError> {
    let timeout = settings.store_timeout.value.min(holder::REQUEST_TIMEOUT);
    // A store with an id exists. If its tables or its bucket are gone, a restore may be about to bring them back.
    let must_exist = settings.store_id.is_some() && settings.store.value.has_tables();
    let store = crate::store::open(&settings.store.value, if must_exist { OpenMode::Look } else { mode }, timeout)?;
    if settings.store.value.directory().is_some() {
        return Ok(store);
    }
    let url = settings.store.value.clone();
    let settings = settings.clone();
    Ok(Arc::new(RefreshingStore::new(url, store, Box::new(move || renewed_url(&settings)))))
}

/// Reads the URL of the store again. Returns `None` if that fails, or if it names another store: a lock never moves.
pub(crate) fn renewed_url(settings: &Settings) -> Option<StoreUrl> {
    settings.read_store_again().ok().filter(|url| url.identity() == settings.store.value.identity())
}

/// Runs a request to the store. Retries it for `--store-timeout` while the store is unreachable.
pub(crate) fn retry<T>(
    settings: &Settings,
    store: &dyn Store,
    work: impl FnMut() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    holder::retry_on(store, settings.store_timeout.value, work)
}

/// Calls `change` for each key, and returns the results in their order. Each change is retried while the store is unreachable.
///
/// A key that cannot be changed does not keep the others from being changed.
pub(crate) fn change_each<T: Sync, R: Send>(
    settings: &Settings,
    store: &dyn Store,
    keys: &[(Key, T)],
    change: &(dyn Fn(&Key, &T) -> Result<R, StoreError> + Sync),
) -> Vec<Result<R, StoreError>> {
    let failures: Mutex<BTreeMap<Option<String>, Vec<StoreError>>> = Mutex::default();
    let change = |(key, known): &(Key, T)| {
        let server = store.connections().shard_of(key);
        if let Some(error) = lock(&failures).get(&server).and_then(|errors| errors.get(MAX_FAILURES - 1)) {
            return Err(error.clone());
        }
        let result = retry(settings, store, || change(key, known));
        match &result {
            Err(error) if error.is_temporary() => lock(&failures).entry(server).or_default().push(error.clone()),
            _ => drop(lock(&failures).remove(&server)),
        }
        result
    };
    parallel::map(keys, store.connections().parallel_requests(), |_| 1, change)
}

/// Fails unless the store has the id that the user demands. Sends no request if there is none.
pub(crate) fn check_id(settings: &Settings, store: &dyn Store, cx: Cx, beside: Option<&Key>) -> Result<(), StoreError> {
    let Some(wanted) = &settings.store_id else { return Ok(()) };
    retry(settings, store, || StoredId::read(store, cx, beside))?.check(store, wanted)
}

/// Returns the mode in which a store is opened until its id is checked, so that nothing is created before that.
///
/// Only a directory is created when it is opened.
pub(crate) fn mode_to_check(settings: &Settings, mode: OpenMode) -> OpenMode {
    if settings.store_id.is_some() && settings.store.value.directory().is_some() { OpenMode::Look } else { mode }
}

impl From<ErrorKind> for Code {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::Unreachable
            | ErrorKind::Contended
            | ErrorKind::Crowded
            | ErrorKind::Recovering
            | ErrorKind::Stuck => Self::Unreachable,
            ErrorKind::Refused => Self::Refused,
            ErrorKind::Unprepared | ErrorKind::Unfit => Self::Config,
            ErrorKind::Untrusted => Self::CannotCreate,
            ErrorKind::Os => Self::Os,
        }
    }
}

impl From<StoreError> for ExitError {
    fn from(mut error: StoreError) -> Self {
        if error.kind == ErrorKind::Unreachable {
            error.message.push_str("; check the store with 'dlock doctor'");
        }
        Self { code: error.kind.into(), error: error.into() }
    }
}
