//! `dlock resume`: ends pauses before their time.
//!
//! A pause of many keys first leaves those, while the list still shows it. Then come the list and the keys again. So a client
//! that pauses a new key meanwhile either finds that the pause is over, or its key is found.
//! The keys are searched even if the list no longer has the pause, so that the command can be repeated after an error.

use std::collections::{BTreeMap, BTreeSet};

use super::paused_keys::{self, KeyState, Selected, all, change_all, select};
use crate::cli::args;
use crate::codes::{MessageCode, log_warn};
use crate::config::settings::Settings;
use crate::config::{self, patterns};
use crate::connect;
use crate::exit::{ExitError, ExitStatus};
use crate::holder::pauses;
use crate::model::{Key, LeaseId, OwnerInfo, Pause, matches};
use crate::store::{Cx, Edit, OpenMode, Store, StoreError};
use crate::view::messages;
use crate::view::scan::Reader;

/// The exit status if nothing was paused.
pub(super) const NOT_PAUSED: ExitStatus = ExitStatus::Code(1);

/// Ends the pauses with these patterns. A single key can be taken out of a pause, too.
pub(super) fn resume(resume: args::Resume, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let by = config::operator(resume.note);
    let names = patterns(&resume.keys)?;
    let store = connect::open(settings, OpenMode::Look)?;
    let listed = connect::retry(settings, &*store, || pauses::list(&*store))?;
    let others: Vec<&Pause> = listed.iter().filter(|pause| !names.contains(&pause.pattern)).collect();
    let (mut status, mut result) = (ExitStatus::OK, Ok::<(), StoreError>(()));
    let mut of_jobs = BTreeMap::new();
    for name in &names {
        let name = Key::parse(name).map_err(ExitError::usage)?;
        match end(settings, &*store, &name, &listed, &by) {
            Ok(Some(Selected { keys, .. })) => {
                report_end(&name, &keys.iter().map(|(key, _)| key).collect::<Vec<_>>(), &others);
                of_jobs.extend(keys.into_iter().filter_map(|(key, state)| Some((key, state.ok()?.concern?))));
            }
            Ok(None) => {
                let others =
                    if others.is_empty() { String::new() } else { format!("; these are paused: {}", quoted(&others)) };
                log_warn!(NotPaused, "'{name}' is not paused{others}");
                status = NOT_PAUSED;
            }
            // The other names may not depend on the part of the store that has failed.
            Err(error) => result = result.and(Err(error)),
        }
    }
    paused_keys::report_lost_times(Reader::without_retry(&*store), &of_jobs);
    result.map_err(|error| StoreError {
        message: format!("{error}; some keys may still be paused, so run the command again"),
        ..error
    })?;
    Ok(status)
}

/// Ends the pause with this name, and all pauses of the key with this name.
///
/// Returns the keys that the name describes, or `None` if there was no such pause.
fn end(
    settings: &Settings,
    store: &dyn Store,
    name: &Key,
    listed: &[Pause],
    by: &OwnerInfo,
) -> Result<Option<Selected>, StoreError> {
    let named: Vec<LeaseId> =
        listed.iter().filter(|pause| pause.pattern == name.as_str()).map(|pause| pause.lease).collect();
    let revoke = |key: &Key, leases: &[LeaseId]| {
        let is_exemption = key == name && !name.is_pattern() && leases.iter().any(|lease| !named.contains(lease));
        let by = OwnerInfo { is_exemption, ..by.clone() };
        if leases.is_empty() {
            Ok(())
        } else {
            store.edit(Cx::default(), key, &Edit::resume(leases.to_vec(), by)).map(drop)
        }
    };
    let found = |key: &Key, state: Option<&KeyState>| state.map_or_default(|state| pauses_to_end(key, state, name));
    let is_long = name.is_pattern() && !named.is_empty();
    if is_long {
        // The steps below meet each error of these again, and report it.
        for pause in listed.iter().filter(|pause| named.contains(&pause.lease)) {
            let _ = store.edit(
                Cx::default(),
                &Key::pauses(),
                &Edit::pause(Pause {
                    info: OwnerInfo { is_unfinished_pause: true, ..pause.info.clone() },
                    ..pause.clone()
                }),
            );
        }
        if let Ok(selected) = select(Reader::without_retry(store), name.as_str()) {
            let _ = change_all(settings, store, &selected, |key, state| revoke(key, &found(key, state)));
        }
    }
    let unlisted = connect::retry(settings, store, || revoke(&Key::pauses(), &named));
    if !name.is_pattern() {
        // A key that no run has used yet needs a record that says which pauses it was taken out of.
        connect::retry(settings, store, || pauses::apply(store, Cx::default(), name, None))?;
    }
    let selected = select(Reader::new(settings, store), name.as_str())?;
    let ended = change_all(settings, store, &selected, |key, state| {
        let unseen = if is_long && state.is_some() { &[] } else { &named[..] };
        revoke(key, &[unseen, &found(key, state)].concat())
    });
    // A node of a ring that was loading its data has not named its pause. Its keys have.
    let pauses = selected.keys.iter().flat_map(|(_, state)| state).flat_map(|state| &state.pauses);
    let of_name = pauses.filter(|(_, pattern)| pattern == name.as_str()).map(|(lease, _)| *lease);
    let missed: BTreeSet<LeaseId> = of_name.filter(|lease| !named.contains(lease)).collect();
    let missed = Vec::from_iter(missed);
    let unlisted = unlisted.and(connect::retry(settings, store, || revoke(&Key::pauses(), &missed)));
    let read = all(selected.keys.iter().map(|(_, state)| state.as_ref().map(drop).map_err(Clone::clone)));
    ended.and(unlisted).and(read)?;
    let was_paused =
        !named.is_empty() || selected.keys.iter().any(|(key, state)| !found(key, state.as_ref().ok()).is_empty());
    Ok(was_paused.then_some(selected))
}

/// Returns the pauses of a key that `dlock resume NAME` ends.
fn pauses_to_end(key: &Key, state: &KeyState, name: &Key) -> Vec<LeaseId> {
    let is_named = key == name && !name.is_pattern();
    let ending = state.pauses.iter().filter(|(_, pattern)| is_named || pattern == name.as_str());
    ending.map(|(lease, _)| *lease).collect()
}

/// Tells the user that a pause has ended. Warns if `others` still include some of its `keys`.
fn report_end(name: &Key, keys: &[&Key], others: &[&Pause]) {
    let overlaps =
        |pause: &&Pause| name.is_pattern() && keys.iter().chain([&name]).any(|key| matches(&pause.pattern, key));
    match &others.iter().copied().filter(overlaps).collect::<Vec<_>>()[..] {
        [] => messages::report(MessageCode::Resumed, &format!("'{name}' is no longer paused")),
        others => log_warn!(Resumed, "the pause of '{name}' has ended, but these pauses remain: {}", quoted(others)),
    }
}

fn quoted(pauses: &[&Pause]) -> String {
    let mut names: Vec<String> = pauses.iter().map(|pause| format!("'{}'", pause.pattern)).collect();
    names.dedup();
    names.join(", ")
}
