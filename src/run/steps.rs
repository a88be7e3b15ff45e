//! The steps of a run between its plan and the start of its command: it opens the store, acquires the keys, checks once more
//! that the command has to run, and starts it.

use std::io::{self, IsTerminal};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::all_keys::{self, Acquisition, Busy};
use super::job::Job;
use super::lease::acquire::{self, release_all};
use super::lease::enclosing::{self, Fate, OwnScript};
use super::lease::prepare::{Preparation, prepare};
use super::lease::stop::{Skip, Stop};
use super::lease::{late_release, replace};
use super::plan::Plan;
use super::pool::KeyPool;
use super::report::{RunReport, report_loss};
use super::{advice, lints};
use crate::child::{Environment, Guardian, Side};
use crate::codes::{MessageCode, log_error, log_info};
use crate::config::RequestOptions;
use crate::connect::{self, retry};
use crate::events::event::Event;
use crate::events::event_loop::{EventLoop, Woken};
use crate::exit::{ExitError, ExitStatus};
use crate::holder::wait::WaitLimit;
use crate::holder::{LeaseSet, Ledger, late_success_wait};
use crate::job::{Finding, JobState, Replacement, Stage};
use crate::model::{CommandExit, Fence, Key, Mode, SkipReason};
use crate::os::clock::BootInstant;
use crate::os::forced_exit;
use crate::os::handlers::{NON_TERMINATING, PendingSignal};
use crate::os::signal;
use crate::os::sys::{self, SignalState};
use crate::output::Level;
use crate::store::{Cx, OpenMode, Query, Store};
use crate::view::messages;

/// Takes the steps of a run that follow its plan.
pub(crate) fn perform(plan: Plan, report: &mut RunReport) -> Result<ExitStatus, Stop> {
    let mut run = Run::open(plan, report)?;
    run.step(Run::acquire)?;
    run.step(Run::admit)?;
    run.step(Run::start)?;
    Ok(run.finish())
}

/// A run with an open store.
pub(crate) struct Run<'a> {
    pub(super) plan: Plan,
    pub(crate) leases: LeaseSet,
    store: Arc<dyn Store>,
    pub(super) supervision: Supervision,
    pub(super) report: &'a mut RunReport,
}

impl Run<'_> {
    /// Takes a step before the command runs. If the run ends there, this announces a skip and releases the keys.
    pub(crate) fn step(&mut self, step: impl FnOnce(&mut Self) -> Result<(), Stop>) -> Result<(), Stop> {
        let mut result = step(self);
        if let Err(Stop::Skip(skip)) = &mut result {
            if !self.plan.options.also.is_empty() {
                skip.trace_at(&self.plan.options.request);
            }
            skip.announce(&*self.store);
            if self.plan.pool.is_some() && self.leases.is_empty() {
                // The threads that have watched the keys may keep the store from being dropped.
                self.store.connections().close();
            }
        }
        if let Err(stop) = &result {
            let leases = mem::replace(&mut self.leases, LeaseSet::new(Arc::clone(&self.store)));
            release_all(leases, &|_| None, matches!(stop, Stop::Error(_)));
        }
        result
    }
}

/// A guardian that waits for its command, the loop for signals and other events, and the time for the wait.
pub(crate) struct Supervision {
    pub(super) guardian: Guardian,
    pub(super) signals: PendingSignal,
    pub(super) events: EventLoop,
    pub(super) limit: WaitLimit,
    /// What the guardian has to release after the end of dlock. A directory sees that end by itself, and needs no ledger.
    pub(super) ledger: Option<Arc<Ledger>>,
    /// Returns whether the caller still wants the command to start.
    pub(crate) may_start: Box<dyn Fn() -> bool>,
    began: BootInstant,
}

impl Drop for Supervision {
    fn drop(&mut self) {
        if self.ledger.as_ref().is_some_and(|ledger| !ledger.is_empty()) {
            self.guardian.let_go();
        }
    }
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
            if preparation.fate(&plan.enclosing, &key, lease)? == Fate::Finished {
                plan.enclosing.forget(lease);
            }
        }
        let store = preparation.store;
        plan.refuse_nested_job(&*store)?;
        Ok(Self::new(plan, supervision, store, report))
    }

    pub(crate) fn new(plan: Plan, supervision: Supervision, store: Arc<dyn Store>, report: &'a mut RunReport) -> Self {
        let store = match &supervision.ledger {
            Some(ledger) => ledger.attach(store),
            None => store,
        };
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

    /// Notes with which exit the guardian has to release each key, if dlock cannot do that.
    pub(super) fn set_exits(&self, exit_for: &dyn Fn(&Key) -> Option<CommandExit>) {
        if let Some(ledger) = &self.ledger {
            ledger.set_exits(exit_for);
        }
    }

    /// Starts the guardian. This must happen before dlock starts a thread or opens a store.
    pub(crate) fn start(Plan { options, settings, pool, .. }: &Plan) -> Result<Self, ExitError> {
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
            let ledger = settings.store.value.directory().is_none().then(Ledger::new).transpose()?;
            let guardian = match Guardian::fork(&options.program, options.policy, signal_state, &on_dlock_killed)? {
                Side::Dlock(guardian) => guardian,
                Side::Guardian(dlock) => {
                    if let Some(ledger) = &ledger {
                        dlock.await_end();
                        late_release::stay_behind(settings, ledger);
                    }
                    sys::end_fork();
                }
            };
            let mut events = EventLoop::new()?;
            guardian.reap_orphans(&mut events);
            forced_exit::arm();
            let limit = WaitLimit::new(options.request.limits, BootInstant::now());
            let signals = events.listen_to_signals_without_thread()?;
            Ok(Self { guardian, signals, events, limit, ledger, may_start: Box::new(|| true), began })
        });
        started.map_err(|error| ExitError::os("cannot start the guardian", &error))
    }
}

impl Run<'_> {
    /// Adds the leases of the run to its set.
    pub(crate) fn acquire(&mut self) -> Result<(), Stop> {
        let lints = mem::take(&mut self.plan.lints);
        lints::show_once(lints, &self.plan.options.request.key, &mut self.supervision.preparation(&self.store))?;
        self.join_named_lease()?;
        self.check_job_early()?;
        acquire::check_mode(&self.plan.options.request, &*self.store)?;
        if self.plan.options.request.requester.terms.replace {
            self.restrict_replacement()?;
        }
        let Plan { options, settings, enclosing, may_outlive, pool, .. } = &mut self.plan;
        let Supervision { limit, events, .. } = &mut self.supervision;
        let mut acquisition = Acquisition {
            plan: options,
            settings,
            enclosing,
            may_outlive: *may_outlive,
            store: &self.store,
            limit,
            events,
            report: self.report,
        };
        if let Some(pool) = pool {
            // From now on, this is a run of the key that it has got.
            self.plan.options.request.key = pool.acquire(&mut acquisition, &mut self.leases)?;
        } else if let Some(busy) = acquisition.acquire_all(&mut self.leases)? {
            let mut stop = self.give_up(busy);
            if let Stop::Skip(skip) = &mut stop {
                skip.cx = self.supervision.limit.last_requests();
            }
            return Err(stop);
        }
        self.report.set_leases(&self.plan.options.request.key, &self.leases);
        Ok(())
    }

    /// Lets the run enter the lease that its script has put into `DLOCK_LEASE`, if that holds one of its keys.
    fn join_named_lease(&mut self) -> Result<(), Stop> {
        // `dlock guard` has a store of its own.
        let Some(lease) = self.plan.enclosing.named().filter(|_| self.plan.may_outlive) else { return Ok(()) };
        let (keys, terms) = (self.plan.keys(), self.plan.options.request.requester.terms.clone());
        let read = move |store: &dyn Store, cx: Cx| enclosing::key_of(store, cx, &keys, lease, &terms);
        if let Some(key) = self.supervision.preparation(&self.store).read(read)?.flatten() {
            self.plan.join_script(&*self.store, &key, lease)?;
        }
        Ok(())
    }

    /// Ends a run that its job leaves out anyway. This read is the first part of the wait.
    fn check_job_early(&mut self) -> Result<(), Stop> {
        if self.plan.job_option().is_none() && !may_be_meant_as_job(&self.plan, &*self.store) {
            return Ok(());
        }
        let key = self.plan.options.request.key.clone();
        let read = move |store: &dyn Store, cx: Cx| store.read_one(cx, Query::Head(&key));
        let store = &*self.store;
        let record = match self.supervision.preparation(&self.store).read(read.clone())? {
            Some(record) => record,
            None if self.plan.catch_up.is_some() => retry(&self.plan.settings, store, || read(store, Cx::default()))?,
            None => return Ok(()),
        };
        self.plan.find_job(record.as_ref())?;
        let request = &self.plan.options.request;
        self.report.is_overdue = record.as_ref().is_some_and(|record| JobState::of(record, store.now()).is_overdue());
        let Some(job) = &mut self.plan.job else {
            if self.report.is_overdue {
                advice::warn_of_plain_run(&request.key);
            }
            return Ok(());
        };
        match job.check_without_key(Ok(record), Stage::Early, request, store, Cx::default(), self.report) {
            Err(Stop::Skip(skip)) if self.plan.repeats && skip.reason == SkipReason::Done => {
                self.plan.leave_schedule();
                Ok(())
            }
            checked => checked,
        }
    }

    /// Lets a run with `--replace` spare the holders that it must not stop.
    fn restrict_replacement(&mut self) -> Result<(), Stop> {
        let Plan { options, enclosing, job, .. } = &mut self.plan;
        let keys: Vec<_> = options.keys().into_iter().cloned().collect();
        let is_nested = keys.iter().any(|key| enclosing.lease(self.store.identity(), key).is_some());
        let replacement = job.as_ref().map_or(Replacement::All, |job| job.replacement);
        let time = match replacement {
            Replacement::All if !is_nested => None,
            Replacement::Before(time) if !is_nested => Some(time),
            _ => {
                replace::withdraw(&mut options.request);
                return Ok(());
            }
        };
        replace::restrict(&mut options.request, keys, time, &mut self.supervision.preparation(&self.store))
    }

    /// Skips the run because a key is still taken, or because the job does not need it any more.
    fn give_up(&mut self, Busy { options, mut taken, turn }: Busy) -> Stop {
        let store = &*self.store;
        let cx = self.supervision.limit.last_requests();
        let main = &self.plan.options.request;
        let has_waited = main.limits.wait != Some(Duration::ZERO);
        // The job may have succeeded during the wait. Or an attempt has begun since the first check, and the host wants its turn.
        if let Some(job) = &mut self.plan.job
            && (has_waited || !job.is_checked || main.requester.is_scheduled)
        {
            let record = match taken.record.take() {
                Some(record) if record.key == main.key => Ok(Some(*record)),
                _ => store.read_one(cx, Query::Head(&main.key)),
            };
            if let Err(stop) = job.check_without_key(record, Stage::Refused, main, store, cx, self.report) {
                return stop;
            }
        }
        self.report.set_holders(&taken.holders, taken.now);
        if let Some(turn) = turn {
            return Skip::busy(&options, &taken.holders, turn.refusal(&acquire::gave_up(&options))).into();
        }
        acquire::skip_busy(&options, &self.plan.settings, store, &taken, OwnScript::of_run(&taken, &options)).into()
    }
}

/// Returns whether a user at a terminal may expect this run without a schedule to make up for a job.
fn may_be_meant_as_job(plan: &Plan, store: &dyn Store) -> bool {
    let is_plain = plan.options.request.mode == Mode::Exclusive && plan.pool.is_none() && !plan.is_nested(store);
    is_plain && log::log_enabled!(Level::Warn) && io::stderr().is_terminal()
}

impl Run<'_> {
    /// Ends the run if something has happened during the wait that skips it.
    pub(crate) fn admit(&mut self) -> Result<(), Stop> {
        if self.supervision.limit.has_waited() {
            // The store may have lost its data.
            for lease in self.leases.iter() {
                connect::check_id(&self.plan.settings, &*self.store, Cx::default(), Some(lease.key()))?;
            }
        }
        // Another run may have succeeded, and a later scheduled time may have come.
        self.check_job()?;
        if self.plan.job.as_ref().is_some_and(|job| job.follows_expiry) && self.store.capabilities().needs_heartbeat {
            self.await_late_success()?;
            self.check_job()?;
        }
        all_keys::confirm_build_number(&self.plan.options, &self.plan.settings, &self.leases, self.report)
    }

    fn check_job(&mut self) -> Result<(), Stop> {
        let Some(job) = &mut self.plan.job else { return Ok(()) };
        job.check_as_holder(&self.plan.options.request, &*self.store, self.report)
    }

    /// Holds the keys for one heartbeat. The store may only just be back, and the last run may still try to record its success.
    fn await_late_success(&mut self) -> Result<(), Stop> {
        let (request, kill_after) = (&self.plan.options.request, self.plan.options.policy.kill_after);
        let Supervision { events, limit, .. } = &mut self.supervision;
        self.leases.keep_later(kill_after, events);
        let heartbeat = late_success_wait(self.leases[&request.key].ttl());
        log_info!(Waiting, "the last run of '{}' has expired; waiting a moment for its result", request.key);
        limit.extend(heartbeat);
        let until = BootInstant::now().after(heartbeat);
        loop {
            match events.wait(&[], Some(until)) {
                Woken::Event(Event::Signal(Signal::SIGTSTP)) => sys::stop(),
                Woken::Event(Event::Signal(signal)) if !NON_TERMINATING.contains(&signal) => {
                    return Err(Stop::Signal(signal));
                }
                Woken::Event(event) => self.leases.apply(&event),
                Woken::Due | Woken::Ready(_) => return Ok(()),
            }
            if let Some(key) = self.leases.lost() {
                return Err(report_loss(key, self.report));
            }
        }
    }
}

/// How long a run may wait for the answer whether its database is nearly full. It handles no signal meanwhile.
const MAX_TIME_TO_MAKE_WAY: Duration = Duration::from_secs(3);

impl Run<'_> {
    /// Starts the command with the variables of `dlock run`.
    pub(crate) fn start(&mut self) -> Result<(), Stop> {
        let environment = self.environment();
        self.start_with(environment)
    }

    /// Closes the connections to a nearly full database. The commands of this minute may have to log in there.
    pub(crate) fn make_way(&self) {
        // The first renewal is not due before this time.
        let limit = (self.leases[&self.plan.options.request.key].ttl() / 10).min(MAX_TIME_TO_MAKE_WAY);
        self.store.connections().make_way_for_commands(BootInstant::now().after(limit));
    }

    /// Returns the fence of the run's own key.
    pub(crate) fn fence(&self) -> Fence {
        self.leases[&self.plan.options.request.key].fence()
    }

    /// Starts the command with these changes to its environment, and the variables for nested runs.
    pub(crate) fn start_with(&mut self, mut environment: Environment) -> Result<(), Stop> {
        environment.extend(self.environment_for_reentry());
        let request = &self.plan.options.request;
        let check = || self.supervision.check_signal_and_time(request);
        check()?;
        if let Some(job) = &self.plan.job {
            job.record_attempt(&self.leases[&request.key], request, self.report, check)?;
        }
        forced_exit::disarm();
        self.supervision.set_exits(&|_| Some(CommandExit { has_died: true, ..CommandExit::default() }));
        let Supervision { guardian, events, .. } = &mut self.supervision;
        let signs_of_life = self.leases.signs_of_life()?;
        self.leases.keep_later(self.plan.options.policy.kill_after, events);
        // With several keys, the first leases may have been renewed since.
        events.extract(|event| {
            self.leases.apply(event);
            matches!(event, Event::Renewed(..))
        });
        // The start comes last, so that no command runs if a step before it fails.
        let started = guardian.start(environment, &signs_of_life, self.leases.deadlines());
        // When dlock exits, its guardian stops anything that it has started.
        started.map_err(|error| ExitError::os("cannot start the command", &error).into())
    }

    /// Returns what the run has found out about its scheduled time so far.
    pub(crate) const fn finding(&self) -> Option<Finding> {
        self.report.finding
    }

    /// Returns the end of a message that tells which attempt has started.
    pub(crate) fn describe_attempt(&self) -> String {
        self.plan.job.as_ref().and_then(Job::describe_attempt).unwrap_or_default()
    }

    /// Returns the variables that tell the command about its lease, its job and its store.
    fn environment(&self) -> Environment {
        let Plan { options, settings, job, variables, .. } = &self.plan;
        let request = &options.request;
        let lease = &self.leases[&request.key];
        let mut environment = variables.clone();
        environment.extend([
            ("DLOCK_KEY".into(), Some(request.key.as_str().into())),
            ("DLOCK_LEASE".into(), Some(lease.id().secret().into())),
            ("DLOCK_FENCE".into(), Some(lease.fence().to_string().into())),
        ]);
        if let Some(job) = job {
            environment.extend(job.environment());
        }
        if let Mode::Slots(_) = request.mode {
            environment.push(("DLOCK_SLOT".into(), lease.slot().map(|slot| slot.to_string().into())));
        }
        environment.extend(settings.for_command());
        environment
    }

    /// Returns the variables by which nested runs enter the leases of this run, and those of the runs around it.
    fn environment_for_reentry(&mut self) -> Environment {
        let mut enclosing = mem::take(&mut self.plan.enclosing);
        for lease in self.leases.iter() {
            enclosing.add_level(lease.id(), lease.level());
        }
        let held: Vec<_> = self.leases.iter().map(|lease| (lease.key(), lease.id())).collect();
        let process = self.plan.options.request.requester.process.as_deref();
        enclosing.with(self.store.identity(), &held, process).into_iter().collect()
    }
}

impl Supervision {
    /// Ends the run if a signal has arrived, or if the requests after the wait have outlasted `-w`.
    fn check_signal_and_time(&self, request: &RequestOptions) -> Result<(), Stop> {
        if let Some(signal) = self.signals.signal() {
            return Err(Stop::Signal(signal));
        }
        if !(self.may_start)() {
            return Err(Stop::Status(ExitStatus::OK));
        }
        if let Some(wait) = request.limits.wait
            && self.limit.is_missed(BootInstant::now())
        {
            let message = format!("'{}' was acquired too late; gave up after {}", request.key, messages::span(wait));
            // No time is left for a further request.
            return Err(Skip::new(request, SkipReason::Timeout, None, MessageCode::Busy, message)
                .without_trace()
                .into());
        }
        Ok(())
    }
}
