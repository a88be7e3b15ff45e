//! Opens the store for a child of the loop, and reads the records of jobs.

use crate::config::settings::Settings;
use crate::connect::open;
use crate::exit::{Code, ExitError};
use crate::holder::host_time;
use crate::job::Clocks;
use crate::model::{Key, Record};
use crate::store::{Cx, ErrorKind, OpenMode, Store, StoreError};

/// How many records are in memory at once.
pub(super) const KEYS_AT_ONCE: usize = 500;

/// Opens the store of the loop with its present password, passes it to `work`, and closes it.
pub(super) fn with_store<T>(
    settings: &Settings,
    work: impl FnOnce(&dyn Store) -> Result<T, ExitError>,
) -> Result<T, ExitError> {
    let mut settings = settings.clone();
    let address = settings.read_store_again()?;
    check_store(&settings.store.value.identity(), &address.identity())?;
    settings.store.value = address;
    let store = open(&settings, OpenMode::Lock)?;
    let result = work(&*store);
    store.connections().close();
    result
}

/// Fails if a file with the URL names another store than at the start of the loop. Both stores would run each job.
pub(super) fn check_store(wanted: &str, found: &str) -> Result<(), ExitError> {
    if wanted == found {
        return Ok(());
    }
    let message = format!(
        "the configuration names {found} in place of {wanted} now; change it back, or stop dlock on all hosts first"
    );
    Err(ExitError::new(Code::Config, message))
}

/// Returns the records of these keys, and the time. A key that was never used has an empty record.
pub(super) fn read(store: &dyn Store, keys: &[Key]) -> Result<(Vec<Result<Record, StoreError>>, Clocks), StoreError> {
    let is_refusal = |error: &StoreError| error.kind() == ErrorKind::Refused;
    let records = store.inspect_all(keys);
    if records.as_ref().map_or_else(is_refusal, |all| all.iter().all(|one| one.as_ref().is_err_and(is_refusal))) {
        // This needs no key, so it fails if it is the login that the store refuses.
        store.clock(Cx::default())?;
    }
    let records = match records {
        // Some stores refuse all keys for the sake of one.
        Err(error) if is_refusal(&error) => keys.iter().map(|key| store.inspect_head(key)).collect(),
        records => records?,
    };
    let is_down = records.iter().all(|record| record.as_ref().is_err_and(StoreError::is_temporary));
    if is_down && let Some(Err(error)) = records.first() {
        return Err(error.clone());
    }
    // A store may tell its time only together with a record.
    let has_record = records.iter().any(|record| matches!(record, Ok(Some(_))));
    let now = if has_record || records.iter().all(Result::is_err) { store.now() } else { store.clock(Cx::default())? };
    let or_new =
        |(key, record): (&Key, Result<Option<Record>, _>)| Ok(record?.unwrap_or_else(|| Record::new(key.clone())));
    let clocks = Clocks { host: host_time(), store: now, grain: store.connections().clock_grain() };
    Ok((keys.iter().zip(records).map(or_new).collect(), clocks))
}
