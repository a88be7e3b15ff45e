//! `dlock acquire`: takes a lease for a script that `dlock run` cannot wrap.
//!
//! The lease outlives dlock and expires unless it is renewed, on every store. The script renews and releases it by its
//! id.

use std::sync::Arc;
use std::time::SystemTime;
use std::{env, io, mem};

use nix::sys::signal::Signal;
use nix::unistd::{Pid, getppid};
use serde_json::json;

use crate::cli::args;
use crate::config::lints::Lint;
use crate::config::settings::Settings;
use crate::config::{self, EnclosingLeases, RequestOptions};
use crate::connect;
use crate::events::event_loop::EventLoop;
use crate::exit::{self, Code, ExitError, ExitStatus};
use crate::holder::wait::{self, Answer, Claim, Joining, TakenKey, WaitLimit};
use crate::holder::{Lease, LeaseSet, Ledger};
use crate::keeper::{Forked, Keeper, kept};
use crate::model::{AcquireRequest, Refusal};
use crate::os::clock::BootInstant;
use crate::os::{forced_exit, sys};
use crate::output;
use crate::run::lease::enclosing::{self, Fate, OwnScript};
use crate::run::lease::prepare::prepare;
use crate::run::lease::stop::{self, Stop};
use crate::run::lease::{acquire, late_release, replace};
use crate::run::lints;
use crate::store::{Cx, OpenMode, Store};
use crate::view::json::{SCHEMA, millis, rfc3339};

/// Acquires a lease for the calling process and prints its id.
pub(super) fn acquire(mut acquire: args::Acquire, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let settings = &Settings::from_args(global)?;
    let unreported = lints::show(config::lints::of_line(global, settings), false);
    if !sys::has_stdout() {
        return Err(ExitError::new(Code::Os, "cannot print the lease id: stdout is closed or cannot be written to"));
    }
    let ttl = acquire.terms.ttl.clone();
    let mut options = read_options(&mut acquire, settings)?;
    let enclosing = EnclosingLeases::read()?;
    let keeper = match acquire.while_pid.map(|pid| Keeper::fork(pid, ttl.as_deref(), settings)).transpose()? {
        Some(Forked::Parent(status)) => return Ok(status),
        Some(Forked::Child(keeper)) => Some(keeper),
        None => None,
    };
    forced_exit::arm();
    let (mut events, signals) = exit::listen_to_signals()?;
    let mut limit = WaitLimit::new(options.limits, BootInstant::now());
    let store = match open(settings, &mut options, unreported, &enclosing, &mut limit, &mut events) {
        Ok(store) => store,
        Err(Stop::Signal(signal)) => return Ok(end_by(signal, keeper, &options)),
        Err(stop) => return stop.into_exit(),
    };
    let ledger = keeper.as_ref().map(|_| Ledger::new()).transpose();
    let ledger = ledger.map_err(|error| ExitError::os("cannot start the keeper", &error))?;
    let store = match &ledger {
        Some(ledger) => ledger.attach(store),
        None => store,
    };
    let request = request(&options, &*store, keeper.as_ref(), &mut events)?;
    let claim = |joining| Claim::new(Arc::clone(&store), options.key.clone(), request, joining);
    let claim = match acquire.while_pid {
        Some(pid) => claim(Joining::Keep).waiting_for(move |holder| !kept::guards(holder, pid)),
        None => claim(Joining::Renew { has_ttl: ttl.is_some() }).waiting_for(kept::is_for_stranger),
    };
    let mut held = LeaseSet::new(Arc::clone(&store));
    let start_wait = |taken: &[TakenKey], level| {
        let taken = TakenKey::find(taken, &options.key);
        let has_warned = keeper.as_ref().is_some_and(|keeper| keeper.warn_of_own_lease(&options.key, &taken.holders));
        let own_script = OwnScript::of_acquire(&taken, &options).filter(|_| !has_warned);
        enclosing::start_wait(settings, &*store, &options.key, level, own_script)
    };
    let (lease, is_new) = match wait::wait(claim, limit, &mut held, &mut events, &start_wait)?.conclude(&mut limit)? {
        Answer::Granted(lease) | Answer::Entered(lease, _) => (lease, true),
        Answer::Renewed(lease) => (lease, false),
        Answer::Obstructed(key, obstacle) => {
            let skip = stop::skip_for_obstacle(&obstacle, &options).ok_or_else(|| stop::lease_without_keeper(&key))?;
            return Ok(skip.announce(&*store));
        }
        Answer::Busy(taken) => {
            let taken = TakenKey::find(&taken, &options.key);
            let own_script = OwnScript::of_acquire(&taken, &options);
            let mut skip = acquire::skip_busy(&options, settings, &*store, &taken, own_script);
            skip.cx = limit.last_requests();
            return Ok(skip.announce(&*store));
        }
        Answer::Refused(_, refusal) => return Ok(acquire::report_refusal(&options, refusal).0),
        Answer::Signal(signal) => return Ok(end_by(signal, keeper, &options)),
    };
    // The store may have lost its data during the wait.
    if is_new
        && limit.has_waited()
        && let Err(error) = connect::check_id(settings, &*store, Cx::default(), Some(&options.key))
    {
        acquire::release(lease);
        return Err(error.into());
    }
    // An earlier keeper goes on to hold the lease that it has.
    let mut keeper = keeper.filter(|_| is_new);
    if let Some(keeper) = &mut keeper {
        keeper.listen(&lease);
    }
    // A signal ends the caller, too, so it will not use the id.
    let failure = match signals.signal() {
        Some(signal) => Some(Ok(ExitStatus::Signal(signal as i32))),
        None => print_lease(&lease, acquire.json).err().map(|error| {
            let end = if is_new { ", so the lease was released" } else { "" };
            Err(ExitError::os(&format!("cannot print the lease id{end}"), &error))
        }),
    };
    match (&failure, keeper) {
        (Some(_), _) if is_new => acquire::release(lease),
        (None, Some(mut keeper)) => {
            let exit = keeper.keep(lease, &mut held, &mut events);
            acquire::release_all(held, &|_| Some(exit.clone()), true);
            if let Some(ledger) = &ledger {
                late_release::persist(settings, ledger);
            }
        }
        _ => {}
    }
    failure.unwrap_or(Ok(ExitStatus::OK))
}

/// Returns the options of the request, in the name of the calling process. Takes the terms out of `acquire`.
fn read_options(acquire: &mut args::Acquire, settings: &Settings) -> Result<RequestOptions, ExitError> {
    config::warn_of_lock_file(&acquire.key, &settings.store.value);
    config::warn_of_descriptor(&acquire.key);
    let misleading = check_not_misleading(acquire);
    let (caller, program) = caller();
    let terms = mem::take(&mut acquire.terms);
    let mut options = RequestOptions::from_args(config::key(&acquire.key)?, terms, program, settings)?;
    if let Some(pid) = acquire.while_pid.or(caller.map(Pid::as_raw)) {
        options.requester.pid = pid.unsigned_abs();
    }
    // Nothing renews such a lease, so it keeps the short default ttl. The long one would only outlast `--min-hold`.
    if acquire.while_pid.is_none() && options.requester.terms.owner.is_none() {
        options.ttl = options.limits.release;
    }
    if acquire.replace {
        replace::demand(&mut options)?;
    }
    // The error of an invalid option says more.
    misleading?;
    // The lease belongs to no process, so no later one has to recognise its holder.
    options.requester.process = None;
    options.requester.is_resource = true;
    Ok(options)
}

/// Fails if the caller could go on as the holder of a key that it does not hold.
fn check_not_misleading(args::Acquire { terms, while_pid, .. }: &args::Acquire) -> Result<(), ExitError> {
    let variable = env::var_os("DLOCK_OWNER").filter(|_| terms.owner.is_none());
    let has_owner = terms.owner.is_some() || variable.is_some();
    let min_hold = terms.min_hold.as_ref().and_then(|text| config::parse_duration("--min-hold", text).ok());
    let has_min_hold = min_hold.is_some_and(|span| !span.is_zero());
    let problem = if terms.conflict_exit_code == Some(0) {
        "with '-E 0', the script would go on without the key; leave it out, and write \
         'dlock acquire ... || { [ $? = 75 ]; exit; }' to exit with 0 if the key is busy"
    } else if variable.is_some_and(|name| name.is_empty()) {
        "DLOCK_OWNER is empty, so later steps would not find this lease; set it to a name, or unset it"
    } else if while_pid.is_none() && !has_owner && terms.ttl.is_none() && !has_min_hold {
        "nothing would renew this lease; add '--while $$' to hold the key until the script ends, or '--ttl DUR' to hold it \
         for that time"
    } else {
        return Ok(());
    };
    Err(ExitError::usage(problem))
}

/// Opens the store, and takes the steps that precede the wait.
fn open(
    settings: &Settings,
    options: &mut RequestOptions,
    unreported: Vec<Lint>,
    enclosing: &EnclosingLeases,
    limit: &mut WaitLimit,
    events: &mut EventLoop,
) -> Result<Arc<dyn Store>, Stop> {
    let key = options.key.clone();
    let mut preparation = prepare(settings, OpenMode::Lock, Some(&key), limit, events)?;
    lints::show_once(unreported, &key, &mut preparation)?;
    acquire::check_mode(options, &*preparation.store)?;
    if let Some(lease) = enclosing.lease(preparation.store.identity(), &key) {
        let refuse = |refusal| Stop::Status(acquire::report_refusal(options, refusal).0);
        match preparation.fate(enclosing, &key, lease)? {
            // The enclosing run holds the key until this process ends, so waiting would never succeed.
            Fate::Held => return Err(refuse(Refusal::TooDeep(0))),
            Fate::Lost => return Err(refuse(Refusal::Lost)),
            Fate::Finished => {}
        }
    }
    if options.requester.terms.replace {
        replace::restrict(options, vec![key], None, &mut preparation)?;
    }
    Ok(preparation.store)
}

/// Returns the request for a lease that belongs to its owner or its keeper, if it has one.
fn request(
    options: &RequestOptions,
    store: &dyn Store,
    keeper: Option<&Keeper>,
    events: &mut EventLoop,
) -> Result<AcquireRequest, ExitError> {
    let mut request = acquire::new_request(options, store)?;
    if request.terms().owner.is_some() {
        request.info.terms.ttl_ms = request.ttl.map(millis);
    }
    if let Some(keeper) = keeper {
        keeper.prepare(&mut request, events);
    }
    Ok(request)
}

/// Returns the exit status of a wait that a signal has ended. A keeper gets one when its process ends.
fn end_by(signal: Signal, keeper: Option<Keeper>, options: &RequestOptions) -> ExitStatus {
    keeper.and_then(|keeper| keeper.report_early_end(options)).unwrap_or(ExitStatus::Signal(signal as i32))
}

/// Prints the lease id. From then on the lease belongs to the caller.
fn print_lease(lease: &Lease, json: bool) -> io::Result<()> {
    forced_exit::disarm();
    let (key, id, fence) = (lease.key().as_str(), lease.id().secret(), lease.fence());
    let until = lease.deadline().map(|deadline| rfc3339(SystemTime::now() + deadline.moment().left()));
    let text = if json {
        let object = json!({ "schema": SCHEMA, "key": key, "lease": id, "fence": fence, "until": until });
        output::escape_json(&object.to_string())
    } else {
        id
    };
    output::write(&format!("{text}\n"))
}

/// Returns the process that called dlock, which will own the lease, and the name of its program.
fn caller() -> (Option<Pid>, Option<String>) {
    // The process id is 0 if the caller is in another process namespace.
    let caller = Some(getppid()).filter(|pid| pid.as_raw() > 0);
    (caller, caller.and_then(|pid| crate::os::process::program(pid.as_raw())))
}
