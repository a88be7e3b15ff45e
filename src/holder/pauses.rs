//! Applies pauses to keys that are used for the first time.
//!
//! A pause changes the records that exist when it begins; see [`crate::model::Pause`]. The first client that is granted a
//! new key looks for a pause that includes it. If the list of pauses cannot be read, the client keeps the key: a lock must
//! not depend on more than its own record.

use std::cmp::Reverse;

use crate::codes::log_info;
use crate::model::{
    AcquireRequest, Event, EventKind, Grant, Key, LeaseId, LevelId, OwnerInfo, Pause, Record, Timestamp, matches,
};
use crate::store::{Cx, Edit, Query, Store, StoreError};

/// Returns the pauses that are in force.
///
/// # Errors
/// [`StoreError`] if the store does not answer.
pub fn list(store: &dyn Store) -> Result<Vec<Pause>, StoreError> {
    let mut pauses = Vec::new();
    for copy in store.read(Cx::default(), Query::Copies { key: &Key::pauses(), beside: None })? {
        pauses.extend(in_force(store, copy?.as_ref()));
    }
    pauses.sort_by_key(|pause| (pause.since, pause.lease));
    pauses.dedup_by_key(|pause| pause.lease);
    Ok(pauses)
}

fn in_force(store: &dyn Store, list: Option<&Record>) -> Vec<Pause> {
    let now = store.now();
    list.into_iter().flat_map(|record| &record.holders).filter_map(|holder| holder.as_pause(now)).collect()
}

/// Gives a key back if it was granted during a pause. Returns whether the caller has to request it again.
///
/// # Errors
/// [`StoreError`]: it is unknown whether the caller holds the key.
pub(super) fn heed(
    store: &dyn Store,
    key: &Key,
    request: &AcquireRequest,
    grant: &mut Grant,
) -> Result<bool, StoreError> {
    if !grant.may_be_paused || request.level != request.lease || request.terms().ignore_pause {
        return Ok(false);
    }
    let is_paused = apply(store, Cx::default(), key, Some(request.level))?;
    grant.may_be_paused = is_paused.is_none();
    Ok(is_paused.unwrap_or_default())
}

/// Gives a key that no run has used yet all pauses that include it. Returns whether there are any, or `None` if the list
/// of pauses cannot be read.
///
/// `instead_of` is a level that holds the key and gives it back.
///
/// # Errors
/// [`StoreError`]: it is unknown whether the key is paused.
pub(crate) fn apply(
    store: &dyn Store,
    cx: Cx,
    key: &Key,
    mut instead_of: Option<LevelId>,
) -> Result<Option<bool>, StoreError> {
    let read = || {
        let list = store.read_one(cx, Query::Copies { key: &Key::pauses(), beside: Some(key) })?;
        let mut pauses = in_force(store, list.as_ref());
        pauses.retain(|pause| matches(&pause.pattern, key));
        // After the first one, other clients rely on the record. This process may die before the next.
        pauses.sort_by_key(|pause| Reverse(pause.left));
        Ok::<_, StoreError>(pauses)
    };
    let mut listed = match read() {
        Ok(pauses) if pauses.is_empty() => return Ok(Some(false)),
        Ok(pauses) => pauses,
        Err(error) => {
            log_info!(NotNotified, "cannot check whether '{key}' is paused: {error}");
            return Ok(None);
        }
    };
    let record =
        || store.read_one(cx, Query::Head(key)).map(|record| record.unwrap_or_else(|| Record::new(key.clone())));
    let before = record()?;
    // A grant knows better than the record whether it may have missed a pause.
    if instead_of.is_none() && !before.may_miss_pauses() {
        return Ok(Some(false));
    }
    let mut applied: Vec<LeaseId> = Vec::new();
    // A pause that begins meanwhile may not find the record.
    while let Some(pause) =
        listed.iter().find(|pause| !applied.contains(&pause.lease) && !before.was_resumed(pause.lease))
    {
        let info = OwnerInfo { is_unfinished_pause: false, ..pause.info.clone() };
        store.edit(cx, key, &Edit::Pause { pause: Pause { info, ..pause.clone() }, instead_of: instead_of.take() })?;
        applied.push(pause.lease);
        listed = read()?;
    }
    if applied.is_empty() {
        return Ok(Some(false));
    }
    // A pause that has ended meanwhile, or that the key was taken out of, may have come back by this call.
    let after = record()?;
    applied.retain(|lease| {
        listed.iter().all(|pause| pause.lease != *lease) || resumed_at(&after, *lease) > resumed_at(&before, *lease)
    });
    if !applied.is_empty() {
        store.edit(cx, key, &Edit::resume(applied, OwnerInfo::default()))?;
    }
    Ok(Some(true))
}

/// Returns when a pause was last ended for a key.
fn resumed_at(record: &Record, pause: LeaseId) -> Option<Timestamp> {
    let is_end = |event: &&Event| event.kind == EventKind::Resumed && event.lease == pause.short();
    record.interventions.iter().rfind(is_end).map(|event| event.at)
}
