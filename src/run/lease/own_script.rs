//! Recognises the lease that the script around this process has acquired.
//!
//! A run enters it only if the script has named it, or if both are shared. Any other run may be a background job that is meant
//! to start after the script.

use super::outlived_run::Fate;
use crate::codes::log_error;
use crate::config::RequestOptions;
use crate::holder::wait::TakenKey;
use crate::keeper::kept;
use crate::model::{Holder, Key, LeaseId, Mode, OwnerInfo, Terms};
use crate::store::{Cx, Query, Store, StoreError};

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
        let Some(record) = store.read_one(cx, Query::Head(key))? else { continue };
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
    pub(crate) fn allows_wait(&self) -> bool {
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
