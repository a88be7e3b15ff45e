//! `dlock pause`: keeps keys from being acquired for a time, for example during maintenance.
//!
//! The list of pauses comes first, then the keys that have a record. So a key that is used for the first time meanwhile is
//! either among them, or its client finds the pause in the list.

use std::time::Duration;

use super::mix_ups;
use super::paused_keys::{Selected, change_all, select};
use crate::cli::args;
use crate::codes::{MessageCode, log_error, log_warn};
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::{self, pauses};
use crate::model::{EventKind, Holder, Key, OwnerInfo, Pause, Record};
use crate::os::clock::{self, BootInstant};
use crate::run::lease::enclosing::surrounds_this_process;
use crate::store::{Cx, Edit, OpenMode, Scope, Store, StoreError};
use crate::view::key_filter::{KeyFilter, ReadResult};
use crate::view::messages;
use crate::view::scan::Reader;

/// The time between two reads of the keys that are still held.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Pauses keys. Their present holders go on, and `--wait` waits for them.
pub(super) fn pause(pause: args::Pause, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let names = config::keys(&pause.keys)?;
    let duration = config::pause_duration(&pause.duration)?;
    let wait = pause.wait.as_ref().map(|text| config::parse_duration("--wait", text)).transpose()?;
    if wait > Some(duration) {
        log_warn!(UselessSetting, "the wait ends with the pause; make '--for' longer than '--wait'");
    }
    let deadline = wait.map(|wait| BootInstant::now().after(wait.min(duration)));
    let info = config::operator(pause.note);
    let patterns: Vec<String> = names.iter().map(Key::to_string).collect();
    mix_ups::demand_key(settings, &patterns, "key", is_worth_a_pause)?;
    let store = connect::open(settings, OpenMode::Lock)?;
    let reader = Reader::new(settings, &*store);
    let mut since = connect::retry(settings, &*store, || store.clock(Cx::default()))?;
    let earlier = connect::retry(settings, &*store, || pauses::list(&*store))?;
    let (mut held, mut result, mut all_hold) = (Vec::new(), Ok(()), true);
    for pattern in patterns {
        // The order of the pauses of a key follows from these times.
        since = since.after(Duration::from_micros(1));
        let lease = holder::new_lease_id().map_err(|error| ExitError::os("cannot make an id for the pause", &error))?;
        let new = Pause { lease, since, pattern, left: duration, info: info.clone() };
        let known = earlier.iter().find(|earlier| earlier.pattern == new.pattern);
        let pause = known.map_or(new.clone(), |known| Pause { lease: known.lease, since: known.since, ..new });
        let end = BootInstant::now().after(duration);
        // The mark stays if this process fails or is killed before it has reached all keys.
        let marked = Pause { info: OwnerInfo { is_unfinished_pause: true, ..info.clone() }, ..pause.clone() };
        let listed = add_to_list(settings, &*store, &marked, end);
        let selected = select(reader, &pause.pattern).map_err(unfinished)?;
        if wait.is_some() && !selected.has_used_key() {
            let (pattern, place) = (&pause.pattern, store.describe());
            log_warn!(
                NothingToShow,
                "no key '{pattern}' has had a run or a schedule in {place}; check the name and the store"
            );
        }
        let paused = listed.and(mark(settings, &*store, &selected, &pause, end));
        let paused = paused.and_then(|()| finish(settings, &*store, &selected, &pause, end));
        let paused = paused.map(|holds| all_hold &= holds);
        let busy = still_held(reader, &KeyFilter::Matching(vec![pause.pattern]));
        let busy = busy.map(|found| held.extend(found.records));
        result = result.and(paused.map_err(unfinished)).and(busy);
    }
    if !held.is_empty() && deadline.is_none() {
        log_warn!(KeysHeld, "{} still held; a pause does not stop running commands", messages::held(&held));
    }
    result?;
    mix_ups::warn_of_typos(&*store, &names);
    match deadline {
        _ if !all_hold => Ok(super::resume::NOT_PAUSED),
        Some(deadline) => await_holders(settings, &*store, &names, deadline),
        None => Ok(ExitStatus::OK),
    }
}

/// Returns whether a key has a schedule, or has had a holder that a pause would keep out.
///
/// An earlier pause leaves a record, too. So does the run with `--ignore-pause` around an earlier deploy.
fn is_worth_a_pause(record: &Record) -> bool {
    let mut grants = record.events.iter().filter(|event| event.kind == EventKind::Granted).peekable();
    let ignores_pauses = grants.peek().is_some() && grants.all(|grant| grant.info.terms.ignore_pause);
    record.schedule.is_some() || !ignores_pauses && (!record.fence.is_none() || record.is_kept())
}

/// Writes the entry of a pause that lasts until the time `end` of this machine.
fn add_to_list(settings: &Settings, store: &dyn Store, pause: &Pause, end: BootInstant) -> Result<(), StoreError> {
    connect::retry(settings, store, || {
        store.edit(Cx::default(), &Key::pauses(), &Edit::pause(Pause { left: end.left(), ..pause.clone() })).map(drop)
    })
}

/// Takes the mark from a pause that has reached all its keys. Returns `false` if the pause has left the list meanwhile.
fn finish(
    settings: &Settings,
    store: &dyn Store,
    keys: &Selected,
    pause: &Pause,
    end: BootInstant,
) -> Result<bool, StoreError> {
    let listed = connect::retry(settings, store, || pauses::list(store))?;
    if listed.iter().any(|other| other.lease == pause.lease) {
        add_to_list(settings, store, pause, end)?;
    } else if !end.left().is_zero() {
        log_error!(NotPaused, "'{}' is not paused: the pause was ended or lost while dlock wrote it", pause.pattern);
        change_all(settings, store, keys, |key, _| {
            store.edit(Cx::default(), key, &Edit::resume(vec![pause.lease], pause.info.clone())).map(drop)
        })?;
        return Ok(false);
    }
    let until = messages::local_time(store.now().after(end.left()));
    messages::report(MessageCode::Paused, &format!("'{}' is paused until {until}", pause.pattern));
    Ok(true)
}

fn unfinished(mut error: StoreError) -> StoreError {
    error.message += "; some keys are not paused, so run the command again";
    error
}

/// Pauses these keys until the time `end` of this machine.
fn mark(
    settings: &Settings,
    store: &dyn Store,
    keys: &Selected,
    pause: &Pause,
    end: BootInstant,
) -> Result<(), StoreError> {
    change_all(settings, store, keys, |key, state| {
        // Once a record has a pause, clients no longer look for others in the list.
        if state.is_some_and(|state| state.may_miss_pauses) {
            pauses::apply(store, Cx::default(), key, None)?;
        }
        store.edit(Cx::default(), key, &Edit::pause(Pause { left: end.left(), ..pause.clone() })).map(drop)
    })
}

/// Returns the keys that a run or a script holds. A holder around this process does not count: it waits for this process.
fn still_held(reader: Reader, filter: &KeyFilter) -> Result<ReadResult<Key>, StoreError> {
    let counts = |holder: &Holder| !holder.is_cooling() && !surrounds_this_process(holder);
    filter.fold(reader.with_side_leases(), Scope::Live, |record: Record| {
        record.holders.iter().any(counts).then_some(record.key)
    })
}

/// Waits until the paused keys have no holder. Returns code 75 if they still have one at the `deadline`.
fn await_holders(
    settings: &Settings,
    store: &dyn Store,
    names: &[Key],
    deadline: BootInstant,
) -> Result<ExitStatus, ExitError> {
    let reader = Reader::new(settings, store).of_all_parts();
    let all = KeyFilter::Matching(names.iter().map(Key::to_string).collect());
    let read_all = || {
        connect::retry(settings, store, || store.check_holders_known(Cx::default(), None))?;
        still_held(reader, &all)
    };
    let mut held = read_all()?.records;
    if !held.is_empty() && !deadline.left().is_zero() {
        messages::report(MessageCode::Waiting, &format!("{} still held; waiting", messages::held(&held)));
    }
    while !held.is_empty() {
        if deadline.left().is_zero() {
            log_error!(Busy, "gave up the wait, but did not end the pause; still held: {}", messages::names(&held));
            return Ok(Code::Busy.into());
        }
        clock::sleep(POLL_INTERVAL.min(deadline.left()));
        // A list of the store is expensive, so it only confirms the end. A run with `--ignore-pause` may have begun.
        held = still_held(reader, &KeyFilter::Named(held))?.records;
        if held.is_empty() {
            held = read_all()?.records;
        }
    }
    let listed = connect::retry(settings, store, || pauses::list(store))?;
    if let Some(name) = names.iter().find(|name| listed.iter().all(|pause| pause.pattern != name.as_str())) {
        log_error!(NotPaused, "'{name}' is not paused: the pause has ended during the wait");
        return Ok(super::resume::NOT_PAUSED);
    }
    Ok(ExitStatus::OK)
}
