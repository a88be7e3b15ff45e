//! Acquires and releases keys for `run`, `guard` and `acquire`.

use std::time::Duration;

use super::enclosing::{self, OwnScript};
use super::stop::Skip;
use crate::codes::{MessageCode, log_error, log_info, log_warn};
use crate::config::settings::Settings;
use crate::config::{EnclosingLeases, RequestOptions};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::wait::TakenKey;
use crate::holder::{self, Lease, LeaseSet};
use crate::keeper::kept;
use crate::model::{self, AcquireRequest, CommandExit, Holder, Key, LeaseId, Mode, Refusal, Released, WaitMode};
use crate::store::{Store, StoreError};
use crate::view::messages;

/// Checks that the store supports the mode and the terms of the request.
pub(crate) fn check_mode(options: &RequestOptions, store: &dyn Store) -> Result<(), ExitError> {
    let terms = &options.requester.terms;
    if !store.capabilities().allow(options.mode) {
        return Err(unsupported(store, &format!("the lock mode '{}'", options.mode)));
    }
    if terms.first {
        check_order(if terms.replace { "--replace" } else { "--first" }, store)?;
    }
    Ok(())
}

/// Checks that the store keeps its waiters in order, which this `option` needs.
pub(crate) fn check_order(option: &str, store: &dyn Store) -> Result<(), ExitError> {
    if store.capabilities().fifo {
        return Ok(());
    }
    Err(unsupported(store, &format!("'{option}': it keeps no order of waiters")))
}

fn unsupported(store: &dyn Store, feature: &str) -> ExitError {
    ExitError::new(Code::Config, format_args!("{} does not support {feature}", store.describe()))
}

/// Returns a new id for a lease or a level.
pub(crate) fn new_id() -> Result<LeaseId, ExitError> {
    holder::new_lease_id().map_err(|error| ExitError::os("cannot make a lease id", &error))
}

/// Returns the ttl of a lease, which is at least the minimum of the store.
pub(crate) fn effective_ttl(wanted: Duration, store: &dyn Store) -> Duration {
    at_least("the ttl", wanted, store)
}

/// Returns `wanted` or the minimum ttl of the store. Tells the user if the minimum is longer.
fn at_least(name: &str, wanted: Duration, store: &dyn Store) -> Duration {
    let minimum = store.capabilities().least_ttl;
    if wanted < minimum {
        let [wanted, minimum] = [wanted, minimum].map(humantime::format_duration);
        log_info!(TtlRaised, "{name} was raised from {wanted} to {minimum}, the minimum of {}", store.describe());
    }
    wanted.max(minimum)
}

/// Returns the request of this process for an exclusive lease on a key of dlock's own.
pub(crate) fn plain_request(lease: LeaseId, ttl: Duration, wait_mode: WaitMode) -> AcquireRequest {
    AcquireRequest {
        lease,
        level: lease,
        mode: Mode::Exclusive,
        ttl: Some(ttl),
        wait_mode,
        if_fence: None,
        proposal: None,
        min_hold: Duration::ZERO,
        max_reentry: 0,
        attended: false,
        info: crate::config::info(None, None),
    }
}

/// Returns [`plain_request`] for a hidden key. It ignores pauses, because an older version may have paused all keys.
pub(crate) fn hidden_request(lease: LeaseId, ttl: Duration, wait_mode: WaitMode) -> AcquireRequest {
    let mut request = plain_request(lease, ttl, wait_mode);
    request.info.terms.ignore_pause = true;
    request
}

/// Returns a request for a new lease that no `dlock run` renews.
pub(crate) fn new_request(options: &RequestOptions, store: &dyn Store) -> Result<AcquireRequest, ExitError> {
    let lease = new_id()?;
    let wait_mode = match options.limits.wait {
        Some(Duration::ZERO) => WaitMode::None,
        // A caller that compares fencing tokens wants an answer at once.
        _ if options.if_fence.is_some() => WaitMode::None,
        _ => WaitMode::SignOfLife(model::WAITER_TTL),
    };
    let min_hold = options.min_hold;
    Ok(AcquireRequest {
        lease,
        level: lease,
        mode: options.mode,
        ttl: Some(effective_ttl(options.ttl, store)),
        wait_mode,
        if_fence: options.if_fence,
        proposal: None,
        min_hold: if min_hold.is_zero() { min_hold } else { at_least("'--min-hold'", min_hold, store) },
        max_reentry: 0,
        attended: false,
        info: options.requester.clone(),
    })
}

/// Returns the skip of a request whose key is still taken. Its message says who holds the key.
pub(crate) fn skip_busy(
    options: &RequestOptions,
    settings: &Settings,
    store: &dyn Store,
    TakenKey { key, holders, waiting, now, .. }: &TakenKey,
    own_script: Option<OwnScript>,
) -> Skip {
    let terms = &options.requester.terms;
    let mut taken = messages::taken(key, holders, *waiting, *now);
    if terms.owner.is_some() && holders.iter().any(|hold| hold.pause.is_none() && hold.excludes(terms)) {
        taken.push_str(", and two runs of the same owner cannot hold it at once");
    } else if !holders.is_empty() && options.mode.fits(holders.iter().map(|hold| hold.mode)) {
        taken.push_str(", and other waiters are ahead in the queue");
    } else {
        taken.push_str(&other_slots(options.mode, holders));
    }
    let way_out = enclosing::way_out(holders);
    let end = way_out.map_or_else(|| gave_up(options), Into::into);
    let mut message = format!("{taken}{}{end}", messages::place(settings, store));
    let own_script = own_script.filter(|_| way_out.is_none());
    let is_acquire = options.requester.pid != std::process::id();
    let is_own = is_acquire && holders.iter().any(|holder| kept::is_for(holder, options.requester.pid.cast_signed()));
    if is_own {
        // The script may take this for another instance of itself, and end.
        message.push_str("; that is this very process, which already holds the lock and keeps it after 'exec'");
    } else if let Some(script) = &own_script {
        message.push_str(&script.refusal());
    }
    let mut skip = Skip::busy(options, holders, message);
    skip.is_mistake = is_own || own_script.is_some();
    skip
}

/// Returns for how long a request has waited in vain, as the end of a message. It is empty if the request has not waited.
pub(crate) fn gave_up(options: &RequestOptions) -> String {
    match options.limits.wait {
        Some(wait) if !wait.is_zero() && options.if_fence.is_none() => {
            format!("; gave up after {}", messages::span(wait))
        }
        _ => String::new(),
    }
}

/// Returns that the holders have another number of slots than a request in this `mode`, as part of a sentence.
///
/// The text is empty if all numbers are the same.
pub(crate) fn other_slots(mode: Mode, holders: &[Holder]) -> String {
    let Mode::Slots(own) = mode else { return String::new() };
    let sizes = holders.iter().filter_map(|holder| match holder.mode {
        Mode::Slots(size) if size != own => Some(size),
        _ => None,
    });
    sizes.min().map_or_default(|other| {
        format!(", and a holder has '--slots {other}', not {own}: the smallest number counts, so give all the same")
    })
}

/// Returns why the store refuses the request.
pub(crate) fn describe_refusal(options: &RequestOptions, refusal: Refusal) -> String {
    let key = &options.key;
    let owner = options.requester.terms.owner.as_deref();
    let around = if options.is_in_script { "the script around this dlock" } else { "the enclosing dlock run" };
    match refusal {
        Refusal::Fence(fence) => {
            let expected = options.if_fence.unwrap_or_default();
            let cause = if fence < expected {
                "that token belongs to another key or store, or this store has lost the key"
            } else {
                "it was held in the meantime"
            };
            format!("'{key}' has fencing token {fence}, not {expected}: {cause}")
        }
        Refusal::Ahead(ahead) => {
            let ahead = messages::span(Duration::from_secs(ahead.as_secs()));
            format!(
                "cannot acquire '{key}': its fencing token comes from the clock of this host, which is \
                 {ahead} ahead of the store's"
            )
        }
        Refusal::TooDeep(0) => format!("'{key}' is already held by {around}, and cannot be reentered"),
        Refusal::TooDeep(limit) => format!("'{key}' can be reentered at most {limit} levels deep; see '--max-reentry'"),
        Refusal::Narrower(mode) if owner.is_some() => {
            format!(
                "the owner of '{key}' holds it as {mode}, not as {}; give the same mode as to 'dlock acquire'",
                options.mode
            )
        }
        Refusal::Narrower(mode) => {
            format!(
                "'{key}' is already held by {around} as {mode}, and cannot be reentered as {}; give both the same mode",
                options.mode
            )
        }
        Refusal::Lost if owner.is_some() => {
            let owner = owner.unwrap_or_default();
            format!(
                "the lease of the owner '{owner}' on '{key}' has ended, so others may have used the key; start again \
                 with 'dlock acquire'"
            )
        }
        Refusal::Lost if options.is_in_script => {
            format!(
                "the lease of the script on '{key}' was unlocked or has expired, so others may have used the key; start \
                 again with 'dlock acquire', or unset DLOCK_LEASE"
            )
        }
        Refusal::Lost if std::env::var_os(EnclosingLeases::VARIABLE).is_none() => {
            format!("'{key}' was unlocked before this dlock could use it")
        }
        Refusal::Lost => {
            format!(
                "'{key}' is no longer held by the enclosing dlock run; unset DLOCK_HELD to acquire it with a new lease"
            )
        }
    }
}

/// Reports why the store refused the request. Returns the exit status and the message.
pub(crate) fn report_refusal(options: &RequestOptions, refusal: Refusal) -> (ExitStatus, String) {
    let message = describe_refusal(options, refusal);
    // A changed fencing token is expected. All other refusals are mistakes in the job, so `-q` does not hide them.
    let level = if matches!(refusal, Refusal::Fence(_)) { log::Level::Warn } else { log::Level::Error };
    let code = match refusal {
        Refusal::Fence(_) => MessageCode::FenceChanged,
        Refusal::Ahead(_) => MessageCode::ClockOff,
        Refusal::TooDeep(_) | Refusal::Narrower(_) => MessageCode::ReentryRefused,
        Refusal::Lost => MessageCode::Lost,
    };
    log::log!(level, code = code; "{message}");
    (if refusal == Refusal::Lost { Code::Lost.into() } else { ExitStatus::Code(options.conflict) }, message)
}

/// Releases a lease that the user does not get.
pub(crate) fn release(lease: Lease) {
    let (key, ttl) = (lease.key().clone(), lease.deadline().map(|_| lease.ttl()));
    report_release(&key, ttl, None, lease.release(None));
}

/// Releases all leases of a run, and ends the sessions with their store.
///
/// `ending` returns how the command ended, for the history of a key. Returns a key that was not held any more, if there
/// is one. Warns if a release fails, unless `error_reported` says that the user already knows of a worse error.
pub(crate) fn release_all(
    mut leases: LeaseSet,
    ending: &dyn Fn(&Key) -> Option<CommandExit>,
    error_reported: bool,
) -> Option<Key> {
    if leases.is_empty() {
        return None;
    }
    let lost = release_each(&mut leases, ending, error_reported);
    leases.store().connections().close();
    lost
}

/// Releases all leases like [`release_all`], for a caller that goes on to use their store.
pub(crate) fn release_each(
    leases: &mut LeaseSet,
    ending: &dyn Fn(&Key) -> Option<CommandExit>,
    error_reported: bool,
) -> Option<Key> {
    let mut lost = None;
    leases.release(ending, |lease, ending, result| {
        let ttl = lease.deadline().map(|_| lease.ttl());
        if matches!(result, Ok(Released::NotYours)) {
            lost = Some(lease.key().clone());
        } else if result.is_ok() || !error_reported {
            report_release(lease.key(), ttl, ending, result);
        }
    });
    lost
}

/// Tells the user the result of a release. A lease of this `ttl` ends by itself if it could not be released.
fn report_release(
    key: &Key,
    ttl: Option<Duration>,
    ending: Option<&CommandExit>,
    result: Result<Released, StoreError>,
) {
    // Only a run has an ending. All other processes of a container end with its first one.
    let stays_behind = ending.is_some() && ttl.is_some() && std::process::id() != 1;
    let remedy = if stays_behind { "; a process stays behind and keeps trying" } else { "" };
    match result {
        Ok(Released::NotYours) => {}
        Ok(_) => log_info!(Released, "released '{key}'"),
        Err(error) if ending.is_some_and(CommandExit::must_be_recorded) => {
            log_error!(
                NotReleased,
                "cannot record the success of '{key}', so the job may count as failed: {error}{remedy}"
            );
        }
        Err(error) => {
            let expiry = ttl.map_or_else(String::new, |ttl| format!("; its lease ends within {}", messages::span(ttl)));
            log_warn!(NotReleased, "cannot release '{key}': {error}{remedy}{expiry}");
        }
    }
}
