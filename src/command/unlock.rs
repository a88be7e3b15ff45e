//! `dlock unlock`: takes a key away from its holders, or removes a waiter.
//!
//! It revokes only the leases that it has shown, never one that was granted later.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use log::LevelFilter;

use crate::cli::args;
use crate::codes::{MessageCode, log_info, log_warn};
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::JobState;
use crate::model::{Holder, Key, LeaseId, Record, Waiter};
use crate::os::clock::BootInstant;
use crate::output::{self, Level, Line, Stream, Terminal, live};
use crate::store::{Cx, Edit, OpenMode, Query, Store, WaitFor};
use crate::view::messages;

/// How long to wait for a holder to stop if its lease does not expire. This is longer than any sensible `--kill-after`.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// How often the live line is drawn.
const TICK: Duration = Duration::from_secs(1);

/// The exit status if the key was free.
const WAS_FREE: ExitStatus = ExitStatus::Code(1);

/// Revokes the leases of a key and waits until their holders have stopped.
pub(super) fn unlock(unlock: &args::Unlock, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let key = config::key(&unlock.key)?;
    let wanted = unlock.lease.as_deref().map(parse_lease_prefix).transpose()?;
    let wait = unlock.wait.as_ref().map(|text| config::parse_duration("--wait", text)).transpose()?;
    if !unlock.yes && !io::stdin().is_terminal() {
        return Err(ExitError::usage("no terminal to confirm on; use '--yes' to unlock without confirmation"));
    }
    let store = connect::open(settings, OpenMode::Look)?;
    let lacks_lease = |record: &Record| {
        let holders = record.holders.iter().filter(|holder| holder.pause.is_none()).map(|holder| holder.lease);
        let mut leases = holders.chain(record.queue.iter().filter(|_| wanted.is_some()).map(|waiter| waiter.lease));
        !leases.any(|lease| lease.secret().starts_with(wanted.as_deref().unwrap_or_default()))
    };
    let read = || store.read_for_lease(Cx::default(), Query::Record(&key), lacks_lease);
    let mut record = connect::retry(settings, &*store, read)?.unwrap_or_else(|| Record::new(key.clone()));
    let side_key = Key::of_side_leases(&key);
    if record.may_have_side_leases()
        && let Some(side) = connect::retry(settings, &*store, || store.inspect(&side_key))?
    {
        record.join(&side);
    }
    let is_wanted = |waiter: &&Waiter| wanted.as_ref().is_some_and(|wanted| waiter.lease.secret().starts_with(wanted));
    if let Some(waiter) = record.queue.iter().find(is_wanted) {
        return remove_waiter(unlock, settings, &*store, &key, waiter);
    }
    let mut holders = record.holders.clone();
    let pauses: Vec<Holder> = holders.extract_if(.., |holder| holder.pause.is_some()).collect();
    if holders.is_empty() && !pauses.is_empty() {
        let state = messages::taken(&key, &pauses, 0, store.now());
        log_warn!(WasFree, "{state}, and no run holds it; 'dlock resume' ends a pause");
        return Ok(WAS_FREE);
    }
    if holders.is_empty() {
        log_warn!(WasFree, "'{key}' is free{}", messages::place(settings, &*store));
        return Ok(WAS_FREE);
    }
    let selected = |hold: &&Holder| wanted.as_ref().is_none_or(|wanted| hold.lease.secret().starts_with(wanted));
    let selected: Vec<&Holder> = holders.iter().filter(selected).collect();
    if selected.is_empty() {
        log_warn!(OtherLease, "{}, by another lease", messages::taken(&key, &holders, 0, store.now()));
        return Ok(Code::Busy.into());
    }
    for holder in &selected {
        warn_of_next_start(holder, &record, &*store);
    }
    if !unlock.yes {
        for hold in &selected {
            let taken = messages::taken(&key, &[(*hold).clone()], 0, store.now());
            output::print_always(Level::Info, MessageCode::Holder, &format!("{taken}, lease {}", hold.lease.short()));
        }
        let attended = selected.iter().any(|hold| hold.attended && !hold.is_cooling());
        let confirmed = output::confirm(match (unlock.force, attended) {
            (true, _) => "unlock it at once, without waiting for the holder to stop?",
            (_, true) => "stop the holder and unlock the key?",
            (_, false) => "unlock it? dlock cannot stop a script that holds it",
        })?;
        if !confirmed {
            return Ok(Code::Busy.into());
        }
    }
    let by = config::operator(unlock.note.clone());
    let by_script = selected.iter().any(|hold| !hold.attended && !hold.is_cooling());
    // The level of an owner may last for days, but it ends with the run inside.
    let end = |hold: &&Holder| match &hold.levels[..] {
        [_, inside @ ..] if hold.entered && hold.has_first_level() => {
            inside.iter().filter_map(|level| level.until).max()
        }
        _ => hold.ends_at(),
    };
    let time_left = selected.iter().filter_map(end).map(|end| end.since(store.now())).max();
    let wait = wait.or(time_left).unwrap_or(STOP_TIMEOUT);
    let mut told: BTreeMap<&Key, Vec<LeaseId>> = BTreeMap::new();
    for hold in &selected {
        told.entry(if hold.info.runs_on.is_some() { &side_key } else { &key }).or_default().push(hold.lease);
    }
    for (held, leases) in told.clone() {
        let revoke = Edit::Revoke { leases, force: unlock.force, by: by.clone() };
        if connect::retry(settings, &*store, || store.edit(Cx::default(), held, &revoke))?.unlocked.told == 0 {
            told.remove(held);
        }
    }
    if wait_for_end(settings, &*store, &key, told, wait)? {
        log_info!(Unlocked, "'{key}' was unlocked");
        if by_script && unlock.yes {
            log_warn!(
                ScriptGoesOn,
                "'{key}' was held by a script, which dlock cannot stop; the script can detect this with 'dlock check'"
            );
        }
        return Ok(ExitStatus::OK);
    }
    let wait = messages::span(wait);
    log_warn!(
        StillHeld,
        "the holder of '{key}' was asked to stop, but the key is not free after {wait}; use '--force' \
         to unlock it at once, although its command may still run"
    );
    Ok(Code::Busy.into())
}

/// Warns if a `holder` in this `record` is a job that will start again. The key may be one of its `--also`.
fn warn_of_next_start(holder: &Holder, record: &Record, store: &dyn Store) {
    // A record that cannot be read costs only the warning, and must not keep a user from stopping a job.
    let of_job = holder.info.job_of.as_ref().and_then(|key| store.inspect(key).ok()?);
    let job = JobState::of(of_job.as_ref().unwrap_or(record), store.now());
    let is_attempt = job.running_attempt().is_some_and(|attempt| attempt.info.is_same_process(&holder.info));
    if is_attempt && job.may_start_again() {
        log_warn!(
            StartsAgain,
            "'{}' stays due, so it will start again as far as its attempts and its window allow; 'dlock dismiss' prevents that",
            job.record.key
        );
    }
}

/// Removes a waiter from the queue.
fn remove_waiter(
    unlock: &args::Unlock,
    settings: &Settings,
    store: &dyn Store,
    key: &Key,
    waiter: &Waiter,
) -> Result<ExitStatus, ExitError> {
    let (who, lease) = (waiter.info.with_note(), waiter.lease.short());
    if !unlock.yes {
        let age = messages::span(store.now().since(waiter.asked_at));
        let state = format!("{who} has waited {age} for '{key}', lease {lease}");
        output::print_always(Level::Info, MessageCode::Holder, &state);
        if !output::confirm("remove it from the queue?")? {
            return Ok(Code::Busy.into());
        }
    }
    let by = config::operator(unlock.note.clone());
    if connect::retry(settings, store, || {
        store.edit(Cx::default(), key, &Edit::RemoveWaiter { waiter: waiter.lease, by: by.clone() })
    })?
    .has_effect
    {
        log_info!(Unlocked, "{who} was removed from the queue of '{key}'");
        return Ok(ExitStatus::OK);
    }
    log_warn!(StillHeld, "lease {lease} has acquired '{key}' in the meantime; repeat this command to stop its holder");
    Ok(Code::Busy.into())
}

/// Waits until the `leases` of the user's `key` have left their keys, and shows that on a terminal.
///
/// Returns `false` after a timeout of `wait`.
fn wait_for_end(
    settings: &Settings,
    store: &dyn Store,
    key: &Key,
    mut leases: BTreeMap<&Key, Vec<LeaseId>>,
    wait: Duration,
) -> Result<bool, ExitError> {
    let deadline = BootInstant::now().after(wait);
    let is_live = Terminal::of(Stream::Stderr).is_some() && log::max_level() >= LevelFilter::Warn;
    let mut wait_until_free = || loop {
        let Some(first) = leases.first_entry() else { return Ok(true) };
        let record = connect::retry(settings, store, || store.inspect(first.key()))?;
        if !record.is_some_and(|record| first.get().iter().any(|lease| record.hold(*lease).is_some())) {
            first.remove();
            continue;
        }
        let left = deadline.left();
        if left.is_zero() {
            return Ok(false);
        }
        // Most holders stop sooner than this.
        if is_live && left + TICK <= wait {
            let line = format!("dlock: waiting for the holder of '{key}' to stop, {} at most", messages::span(left));
            live::draw(Stream::Stderr, &[Line::from(line)]);
        }
        let timeout = if is_live { left.min(TICK) } else { left };
        connect::retry(settings, store, || {
            store.wait(first.key(), &WaitFor::Ends(first.get().clone()), Some(timeout))
        })?;
    };
    let is_free = wait_until_free();
    live::wipe();
    is_free
}

/// Parses the beginning of a lease id. It must be long enough to identify a lease.
fn parse_lease_prefix(text: &str) -> Result<String, ExitError> {
    let is_valid = (LeaseId::SHORT..=32).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_valid {
        Ok(text.to_ascii_lowercase())
    } else {
        Err(ExitError::usage(format!(
            "'{text}' is not a lease id; give at least its first {} hex digits",
            LeaseId::SHORT
        )))
    }
}
