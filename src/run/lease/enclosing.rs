//! The leases around this process: those of an enclosing run and of a script. A wait for such a lease may never end.
//!
//! A nested run usually finds the lease in its environment and enters it again. `sudo` and `env -i` remove that.

use std::env;

use super::wait_progress;
use crate::codes::{log_error, log_warn};
use crate::config::settings::Settings;
use crate::config::{EnclosingLeases, RequestOptions};
use crate::exit::Code;
use crate::holder::WaitProgress;
use crate::holder::wait::TakenKey;
use crate::keeper::kept;
use crate::model::{CommandExit, Event, EventKind, Holder, Key, LeaseId, Mode, OwnerInfo, Record, Terms};
use crate::os::enclosing_runs::{EnclosingRun, enclosing_runs};
use crate::store::{Cx, Query, Store, StoreError};

/// Starts to show the progress of a wait. Returns `None` if the holder waits for this process, so that it would never end.
pub(crate) fn start_wait(
    settings: &Settings,
    store: &dyn Store,
    key: &Key,
    lease: Option<LeaseId>,
    own_script: Option<OwnScript>,
) -> Option<Box<dyn WaitProgress>> {
    // Only a process inside a run needs the request.
    let holders = || store.inspect_head(key).ok().flatten().map(|record| record.holders);
    if let Some(run) = enclosing_runs().first().and_then(|_| holding_run(&holders()?)) {
        if !run.may_end_first() {
            return None;
        }
        let pid = run.dlock.pid();
        log_warn!(
            Waiting,
            "'{key}' is held by the dlock run that started this job (pid {pid}); waiting for that run to end"
        );
    } else if let Some(script) = own_script {
        if !script.allows_wait() {
            return None;
        }
        script.announce_wait();
    }
    Some(wait_progress::show(settings, std::slice::from_ref(key), lease))
}

/// Returns the enclosing run that holds the key, if it is the only holder.
fn holding_run(holders: &[Holder]) -> Option<EnclosingRun> {
    let runs = enclosing_runs();
    let run_of = |holder: &Holder| runs.iter().find(|run| is_inside(run, holder)).cloned();
    holders.iter().filter(|holder| holder.pause.is_none()).map(run_of).collect::<Option<Vec<_>>>()?.pop()
}

/// Returns whether a run has acquired a lease, or has entered it.
fn is_inside(run: &EnclosingRun, holder: &Holder) -> bool {
    let of_steps = holder.steps().flat_map(|step| &step.process);
    let of_inner_runs = holder.levels.iter().filter_map(|level| level.run.as_ref()?.info.process.as_ref());
    holder.info.process.iter().chain(of_steps).chain(of_inner_runs).any(|process| run.dlock.is_named_by(process))
}

/// Returns whether a stop of this holder would stop this process, too.
pub(crate) fn surrounds_this_process(holder: &Holder) -> bool {
    enclosing_runs().iter().any(|run| is_inside(run, holder)) || holder.has_keeper() && !kept::is_for_stranger(holder)
}

/// Returns whether one of the holders is an enclosing run that ends only after this process.
pub(crate) fn outlasts_this_process(holders: &[Holder]) -> bool {
    holders.chunks(1).filter_map(holding_run).any(|run| !run.may_end_first())
}

/// Returns how to get a key that only an enclosing run holds, as the end of a message.
pub(crate) fn way_out(holders: &[Holder]) -> Option<&'static str> {
    holding_run(holders).filter(|run| !run.may_end_first()).map(|_| {
        if env::var_os(EnclosingLeases::VARIABLE).is_some_and(|held| !held.is_empty()) {
            return "; that run waits for this command: to enter the lock again, use the same URL and pass on its DLOCK_HELD";
        }
        "; that run waits for this command, which has lost DLOCK_HELD: pass it on to enter the lock again, say with \
         'sudo --preserve-env=DLOCK_HELD'"
    })
}

// Recognises the lease that the script around this process has acquired.
//
// A run enters it only if the script has named it, or if both are shared. Any other run may be a background job that is meant
// to start after the script.

/// Returns the key among `keys` that a script has acquired with this `lease`, if a run with these terms needs that lease.
///
/// A lost lease counts, so that the store refuses the run. A released lease does not.
pub(crate) fn key_of(
    store: &dyn Store,
    cx: Cx,
    keys: &[Key],
    lease: LeaseId,
    terms: &Terms,
) -> Result<Option<Key>, StoreError> {
    // The steps of an owner pass its id on to the daemons that they start, and a run of that owner enters as a step.
    let is_open = |info: &OwnerInfo| match &info.terms.owner {
        Some(owner) => info.has_keeper && terms.owner.as_ref() != Some(owner),
        None => info.is_resource,
    };
    let short = lease.short();
    for key in keys {
        let record = store.read_for_lease(cx, Query::Head(key), |record| record.hold(lease).is_none())?;
        let Some(record) = record else { continue };
        let of_event = || record.known_events().into_iter().find(|event| event.lease == short).map(|event| &event.info);
        if let Some(info) = record.hold(lease).map(|holder| &holder.info).or_else(of_event) {
            return Ok((is_open(info) && Fate::of_script(&record, lease) != Fate::Finished).then(|| key.clone()));
        }
    }
    Ok(None)
}

/// The verb that waits for a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Run,
    Acquire,
    Wait,
}

/// The lease that a keeper holds for this process or for one of its ancestors.
pub(crate) struct OwnScript<'a> {
    taken: &'a TakenKey,
    holder: &'a Holder,
    /// The mode of the request.
    mode: Mode,
    verb: Verb,
}

impl<'a> OwnScript<'a> {
    /// Finds that lease among the holders that keep a run with these options out.
    pub(crate) fn of_run(taken: &'a TakenKey, options: &RequestOptions) -> Option<Self> {
        let owner = options.requester.terms.owner.as_deref();
        // A run of the same owner only waits for another step, and a nested run for another nested run.
        let is_joined =
            |holder: &Holder| options.requester.terms.nested || owner.is_some_and(|owner| holder.belongs_to(owner));
        let mut own = Self::leases(taken).filter(|holder| !is_joined(holder));
        Some(Self { taken, holder: own.next()?, mode: options.mode, verb: Verb::Run })
    }

    /// Finds that lease among the holders that keep `dlock acquire` out.
    pub(crate) fn of_acquire(taken: &'a TakenKey, options: &RequestOptions) -> Option<Self> {
        Some(Self { taken, holder: Self::leases(taken).next()?, mode: options.mode, verb: Verb::Acquire })
    }

    /// Finds that lease among the holders that `dlock wait` waits for.
    pub(crate) fn of_wait(taken: &'a TakenKey) -> Option<Self> {
        Some(Self { taken, holder: Self::leases(taken).next()?, mode: Mode::Exclusive, verb: Verb::Wait })
    }

    fn leases(taken: &TakenKey) -> impl Iterator<Item = &Holder> {
        taken
            .holders
            .iter()
            .filter(|holder| holder.has_keeper() && holder.has_first_level() && !kept::is_for_stranger(holder))
    }

    /// Returns the lease if the request is that of a shared run, and the lease is shared, too.
    pub(crate) fn shared_lease(&self) -> Option<LeaseId> {
        let is_shared = self.holder.mode == Mode::Shared && self.mode == Mode::Shared;
        (is_shared && !self.holder.revoked && self.verb == Verb::Run).then_some(self.holder.lease)
    }

    /// Returns whether a wait for this key can never end: the script has become this process, and its leases leave no room.
    pub(crate) fn is_endless(&self) -> bool {
        !self.mode.fits(Self::leases(self.taken).filter(|holder| is_for_this_process(holder)).map(|holder| holder.mode))
    }

    /// Returns whether the request should wait for this key.
    fn allows_wait(&self) -> bool {
        self.shared_lease().is_none() && !self.is_endless()
    }

    /// Tells the user that the request waits, and that its own script holds the key.
    pub(crate) fn announce_wait(&self) {
        let (key, pid) = (&self.taken.key, self.holder.info.pid);
        let end = if is_for_this_process(self.holder) { "for another holder" } else { "until that script releases it" };
        log_error!(
            Waiting,
            "'{key}' is held by the script around this dlock (pid {pid}); waiting {end}{}",
            self.way_in()
        );
    }

    /// Returns the end of the message of a request that has given up.
    pub(crate) fn refusal(&self) -> String {
        format!("; pid {} is the script around this dlock{}", self.holder.info.pid, self.way_in())
    }

    /// Returns how to enter the lease, as the end of a message.
    fn way_in(&self) -> String {
        match self.verb {
            Verb::Run => {}
            Verb::Acquire => {
                return "; a script cannot acquire a key twice, but 'dlock run' can enter its lease".into();
            }
            Verb::Wait => return String::new(),
        }
        let mode = match self.holder.mode {
            mode if mode.contains(self.mode) => String::new(),
            Mode::Slots(size) => format!(", and give this run '--slots {size}'"),
            _ => return "; to run inside its lease, give this run '--shared'".into(),
        };
        format!(
            "; to run inside its lease, export the id that 'dlock acquire' has printed as DLOCK_LEASE{mode}; for \
             several keys, give all calls the same '--owner'"
        )
    }
}

/// Returns whether the script of this holder has become this process by `exec`.
fn is_for_this_process(holder: &Holder) -> bool {
    holder.info.pid == std::process::id()
}

// Finds out what has become of the run or the script whose variables this process has.
//
// `sbatch` passes the variables of a run on to a job that starts later.

/// The state of the lease of an enclosing run or of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The lease still holds the key, or the store has not answered in time.
    Held,
    /// The command has ended by itself, and the lease was released.
    Finished,
    /// The lease was lost or unlocked, the command was stopped, or the record does not tell.
    Lost,
}

impl Fate {
    /// Reads the state of `lease` from the record of `key`.
    pub(crate) fn read(store: &dyn Store, cx: Cx, key: &Key, lease: LeaseId) -> Result<Self, StoreError> {
        let record = store.read_for_lease(cx, Query::Record(key), |record| record.hold(lease).is_none())?;
        Ok(record.map_or(Self::Lost, |record| Self::of(&record, lease)))
    }

    /// Returns the state of a `lease` of `dlock acquire`. A lease that the record does not know counts as finished.
    pub(crate) fn of_script(record: &Record, lease: LeaseId) -> Self {
        if let Some(holder) = record.hold(lease).filter(|holder| !holder.is_cooling()) {
            return match (holder.revoked, holder.has_first_level(), holder.was_released()) {
                (false, true, _) => Self::Held,
                (false, false, true) => Self::Finished,
                _ => Self::Lost,
            };
        }
        // A release by the script has no exit code. That of a run inside means that the lease had expired before.
        let is_loss = |event: &Event| match &event.ending {
            Some(ending) => ending.exit.is_some() || ending.signal.is_some(),
            None => event.kind == EventKind::Expired,
        };
        let short = lease.short();
        let has_expired = record.events.iter().any(|event| event.lease == short && is_loss(event));
        if has_expired || record.unlocked_by(lease).is_some() { Self::Lost } else { Self::Finished }
    }

    /// Returns the state of the `lease` of an enclosing run.
    pub(crate) fn of(record: &Record, lease: LeaseId) -> Self {
        if record.hold(lease).is_some_and(|holder| !holder.is_cooling() && !holder.revoked) {
            Self::Held
        } else if record.exit_at_release(lease).is_some_and(is_own_exit) {
            Self::Finished
        } else {
            Self::Lost
        }
    }
}

/// Returns whether a command has exited without a signal or a stop.
///
/// After a stop, the record has the exit code of dlock. A command that exits with such a code itself looks the same.
fn is_own_exit(ending: &CommandExit) -> bool {
    let stop_codes = [Code::Os, Code::Lost, Code::MaxRun].map(|code| i32::from(code.number()));
    !ending.stopped && ending.exit.is_some_and(|code| !stop_codes.contains(&code))
}
