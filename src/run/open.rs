//! The second step of a run: starts the guardian, and opens the store.

use std::sync::Arc;

use nix::sys::signal::Signal;

use super::lease::outlived_run::Fate;
use super::lease::prepare::{Preparation, prepare};
use super::lease::stop::Stop;
use super::pool::KeyPool;
use super::{Plan, Run, RunReport};
use crate::child::Guardian;
use crate::codes::log_error;
use crate::events::event_loop::EventLoop;
use crate::exit::ExitError;
use crate::holder::LeaseSet;
use crate::holder::wait::WaitLimit;
use crate::os::clock::BootInstant;
use crate::os::forced_exit;
use crate::os::signal::{self, PendingSignal};
use crate::os::sys::{self, SignalState};
use crate::store::{OpenMode, Store};

/// A guardian that waits for its command, the loop for signals and other events, and the time for the wait.
pub(crate) struct Supervision {
    pub(super) guardian: Guardian,
    pub(super) signals: PendingSignal,
    pub(super) events: EventLoop,
    pub(super) limit: WaitLimit,
    began: BootInstant,
}

impl<'a> Run<'a> {
    /// Starts the guardian and opens the store, unless a signal arrives first.
    pub(super) fn open(plan: Plan, report: &'a mut RunReport) -> Result<Self, Stop> {
        let supervision = Supervision::start(&plan)?;
        Self::open_with(plan, supervision, report)
    }

    /// Opens the store for a run that has its guardian.
    pub(crate) fn open_with(
        mut plan: Plan,
        mut supervision: Supervision,
        report: &'a mut RunReport,
    ) -> Result<Self, Stop> {
        let asked = supervision.began;
        let key = &plan.options.request.key;
        let only_key = (plan.options.also.is_empty() && plan.pool.is_none()).then_some(key);
        let Supervision { limit, events, .. } = &mut supervision;
        let mut preparation = prepare(&plan.settings, OpenMode::Lock, only_key, limit, events)?;
        report.set_store(preparation.store.identity(), asked);
        for (key, lease) in plan.enclosing_leases(&*preparation.store) {
            if Fate::look(&plan.enclosing, &key, lease, &mut preparation)? == Fate::Finished {
                plan.enclosing.forget(lease);
            }
        }
        let store = preparation.store;
        plan.refuse_nested_job(&*store)?;
        Ok(Self::new(plan, supervision, store, report))
    }

    pub(crate) fn new(plan: Plan, supervision: Supervision, store: Arc<dyn Store>, report: &'a mut RunReport) -> Self {
        Self { plan, leases: LeaseSet::new(Arc::clone(&store)), store, supervision, report }
    }
}

impl Supervision {
    /// Returns the access to `store` for the requests that precede the wait.
    pub(super) fn preparation(&mut self, store: &Arc<dyn Store>) -> Preparation<'_> {
        Preparation { store: Arc::clone(store), limit: &mut self.limit, events: &mut self.events }
    }

    /// Lets a signal stop the command with all its processes, in place of being forwarded.
    pub(crate) const fn stop_on(&mut self, signal: Signal) {
        self.guardian.stop_signal = Some(signal);
    }

    /// Starts the guardian. This must happen before dlock starts a thread or opens a store.
    pub(crate) fn start(Plan { options, pool, .. }: &Plan) -> Result<Self, ExitError> {
        let began = BootInstant::now();
        let signal_state =
            SignalState::note().map_err(|error| ExitError::os("cannot read the signal mask", &error.into()))?;
        let on_dlock_killed = |all_stopped| {
            let key = pool.as_ref().and_then(KeyPool::chosen).unwrap_or_else(|| options.request.key.clone());
            let end =
                if all_stopped { "the command and its child processes were stopped" } else { "the command goes on" };
            log_error!(Killed, "'{key}': dlock was killed; {end}");
        };
        // Signals stay blocked until the guardian blocks them itself and dlock can forward them.
        let started = signal::with_signals_blocked(|| {
            let forked = Guardian::fork(&options.program, options.policy, signal_state, &on_dlock_killed)?;
            let Some(guardian) = forked else {
                // This is the guardian, and its work is done. dlock waits for its end.
                sys::end_fork();
            };
            let mut events = EventLoop::new()?;
            guardian.reap_orphans(&mut events);
            forced_exit::arm();
            let limit = WaitLimit::new(options.request.limits, BootInstant::now());
            Ok(Self { guardian, signals: events.listen_to_signals_without_thread()?, events, limit, began })
        });
        started.map_err(|error| ExitError::os("cannot start the guardian", &error))
    }
}
