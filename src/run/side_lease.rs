//! Keeps the side lease of a command that runs on under `--overlap`, and records its result there.
//!
//! The lease excludes no run, so its loss stops nothing: dlock takes a new one as soon as the store allows. Only an unlock stops the command.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::lease::acquire::{self, hidden_request, new_id};
use crate::codes::{log_info, log_warn};
use crate::events::event::Event;
use crate::events::event_loop::{EventLoop, Woken};
use crate::exit::{Code, ExitError};
use crate::holder::{self, Acquired, LeaseSet, Ledger, Timeouts};
use crate::model::{AcquireRequest, CommandExit, Key, Mode, OwnerInfo, WaitMode};
use crate::os::clock::BootInstant;
use crate::store::Store;

/// For how long a request is retried. The release of the job's key waits for the first one.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time between two requests. A refusal may be that of a login, so the time then doubles.
const RETRY: Duration = Duration::from_secs(3);

/// For how many milliseconds dlock tries to record a success.
const LATE_RESULT_MS: u64 = 86_400_000;

/// What a side lease needs.
#[derive(Clone)]
pub(super) struct SideTerms {
    pub(super) store: Arc<dyn Store>,
    pub(super) ledger: Option<Arc<Ledger>>,
    pub(super) key: Key,
    pub(super) ttl: Duration,
    /// See [`Timeouts::release`].
    pub(super) release: Duration,
    pub(super) info: OwnerInfo,
}

/// A side lease, or the intention to get one. It belongs to one thread.
pub(super) struct SideLease {
    terms: SideTerms,
    leases: LeaseSet,
    /// [`Event::Waited`] tells that the command has ended.
    pub(super) events: EventLoop,
    delay: Duration,
}

impl SideLease {
    pub(super) fn new(terms: SideTerms) -> io::Result<Self> {
        Ok(Self { leases: LeaseSet::new(Arc::clone(&terms.store)), terms, events: EventLoop::new()?, delay: RETRY })
    }

    /// Tries to get the lease, unless this has one.
    pub(super) fn acquire(&mut self) {
        if !self.leases.is_empty() {
            return;
        }
        let Err(error) = self.request() else { return self.delay = RETRY };
        if error.code == Code::Unreachable {
            return log_info!(Retry, "cannot note that the command runs on: {:#}; trying again", error.error);
        }
        if self.delay == RETRY {
            log_warn!(
                NotNotified,
                "cannot note that the command runs on, so its result may not count: {:#}",
                error.error
            );
        }
        self.delay = self.delay.saturating_mul(2);
    }

    fn request(&mut self) -> Result<(), ExitError> {
        let SideTerms { store, ledger, key, ttl, release, info } = &self.terms;
        let mut request = hidden_request(new_id()?, *ttl, WaitMode::None);
        request.info = OwnerInfo { terms: request.info.terms, ..info.clone() };
        let request = AcquireRequest { mode: Mode::Shared, attended: true, ..request };
        let timeouts = Timeouts { wait: Some(Duration::ZERO), store: STORE_TIMEOUT, release: *release };
        let failure = |error| ExitError::os("cannot keep the lease", &error);
        // The wait would take the events of this thread.
        let mut own_events = EventLoop::new().map_err(failure)?;
        let mut leases = LeaseSet::new(Arc::clone(store));
        let Acquired::Lease(lease) = holder::acquire(&mut leases, key, &request, timeouts, &mut own_events, &|| None)?
        else {
            return Err(ExitError::new(Code::Busy, format!("the key '{key}' is taken")));
        };
        self.leases.add(lease);
        if let Some(ledger) = ledger {
            ledger.set_exits(&|_| Some(CommandExit { has_died: true, ..CommandExit::default() }));
        }
        self.leases.keep(Duration::ZERO, &self.events).map_err(failure)
    }

    /// Keeps a lease until the command has ended. Calls `on_unlock` with the user who has asked it to stop.
    pub(super) fn keep(&mut self, on_unlock: impl Fn(Option<String>)) {
        let mut is_unlocked = false;
        loop {
            let retry_at = (self.leases.is_empty() && !is_unlocked).then(|| BootInstant::now().after(self.delay));
            match self.events.wait(&[], retry_at) {
                Woken::Event(Event::Waited) => return,
                Woken::Event(Event::Revoked(_, by)) => {
                    is_unlocked = true;
                    on_unlock(by);
                }
                Woken::Event(Event::Lost(_, why)) => match self.unlocked_by() {
                    Some(by) => {
                        is_unlocked = true;
                        on_unlock(Some(by));
                    }
                    None => self.replace(&why),
                },
                Woken::Due => self.acquire(),
                Woken::Event(_) | Woken::Ready(_) => {}
            }
        }
    }

    /// Returns the user who has taken the lease with `--force`. If the record cannot be read, the lease counts as lost.
    fn unlocked_by(&self) -> Option<String> {
        let record = self.terms.store.inspect(&self.terms.key).ok()??;
        record.unlocked_by(self.leases.iter().next()?.id()).map(OwnerInfo::with_note)
    }

    fn replace(&mut self, why: &str) {
        log_info!(Lost, "lost the side lease of the command: {why}; taking a new one");
        // The store may still have the old lease. Its expiry would count as the end of the command.
        acquire::release_each(&mut self.leases, &|_| None, true);
        self.acquire();
    }

    /// Releases the lease with the result of the command, if that counts.
    pub(super) fn release(mut self, exit: Option<&CommandExit>) {
        // So a success counts also if it reaches the store only after the end of the lease.
        let mark =
            |exit: &CommandExit| CommandExit { once_per: true, once_per_ms: Some(LATE_RESULT_MS), ..exit.clone() };
        let exit = exit.map(mark);
        let exit = exit.as_ref();
        let is_lost = |leases: &mut LeaseSet| {
            leases.is_empty() || acquire::release_each(leases, &|_| exit.cloned(), false).is_some()
        };
        let was_unlocked = exit.is_some_and(|exit| exit.exit == Some(Code::Lost.number().into()));
        if is_lost(&mut self.leases) && exit.is_some() && !was_unlocked {
            self.acquire();
            if is_lost(&mut self.leases) {
                log_warn!(NotReleased, "cannot record the result of the command that has run on");
                // The process that releases what is left tries again.
                if let Some(ledger) = &self.terms.ledger {
                    ledger.set_exits(&|key| exit.filter(|_| *key == self.terms.key).cloned());
                }
            }
        }
        self.terms.store.connections().close();
    }
}
