//! A simulated `dlock run` that uses the real wait and the real renewals, and checks what users rely on.

use std::convert::Infallible;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::signal::Signal;

use super::checks::{self, Counts};
use super::{FAULTS_END, below, pick, request, up_to};
use crate::holder::renewals::Renewals;
use crate::holder::wait::{
    Answer, Claim, End, Ended, Goal, Joining, PoolClaim, Step, TryResult, Wait, WaitLimit, perform,
};
use crate::holder::{Lease, Timeouts, new_lease_id};
use crate::model::{AcquireRequest, CommandExit, Key, LevelState, Terms};
use crate::os::clock::{BootInstant, sleep};
use crate::store::{Cx, ErrorKind, Store, StoreError, lock};

pub(super) const TTL: Duration = Duration::from_secs(15);
const KILL_AFTER: Duration = Duration::from_millis(2500);
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// How soon a wait has to end after a signal, or after `-w`.
const PROMPTLY: Duration = Duration::from_secs(1);

/// Makes runs until the faults end. Each has a store of its own, as a process has.
///
/// With `is_alone`, no other client uses its key. Without `has_faults`, the network loses nothing.
pub(super) fn run(open: impl Fn() -> Arc<dyn Store>, is_alone: bool, has_faults: bool) {
    let keys = if is_alone { ["alone"; 2] } else { ["k", "spare"] }.map(|key| Key::parse(key).expect("a key"));
    while BootInstant::now() < FAULTS_END && !checks::has_failed() {
        sleep(up_to(Duration::from_secs(8)));
        let wait = pick(&[Some(Duration::ZERO), Some(up_to(TTL)), Some(up_to(TTL * 4)), None]);
        let signal_at = (below(5) == 0).then(|| BootInstant::now().after(up_to(TTL)));
        let limit = WaitLimit::new(Timeouts { wait, store: STORE_TIMEOUT, release: Duration::MAX }, BootInstant::now());
        let run = Run { wait, limit, signal_at, has_faults };
        let (store, mut request) = (open(), request(new_lease_id().expect("the seed provides it"), TTL, wait));
        let answer = match below(if is_alone { 1 } else { 4 }) {
            1 => {
                let requests = keys.iter().map(|key| (key.clone(), request.clone())).collect();
                run.wait_for(PoolClaim::new(Arc::clone(&store), None, requests, &run.limit))
            }
            2 => {
                // A step of a pipeline acquires the lease, or runs inside it.
                request.attended = below(3) > 0;
                let ttl_ms = (!request.attended).then(|| TTL.as_secs() * 1000);
                let terms = Terms { owner: Some("a".into()), ttl_ms, ..Terms::default() };
                request.info.terms = terms;
                let joining = if request.attended { Joining::Enter } else { Joining::Renew { has_ttl: false } };
                run.wait_for(Claim::new(Arc::clone(&store), keys[0].clone(), request.clone(), joining))
            }
            _ => run.wait_for(Claim::new(Arc::clone(&store), keys[0].clone(), request.clone(), Joining::Never)),
        };
        if let Ok(Answer::Granted(lease) | Answer::Entered(lease, _)) = answer
            && request.attended
        {
            hold(&store, lease, request, is_alone && !has_faults);
        }
    }
}

/// Acquires a free key.
pub(super) fn acquire(store: Arc<dyn Store>, key: Key, request: AcquireRequest) -> Lease {
    let limit =
        WaitLimit::new(Timeouts { wait: None, store: STORE_TIMEOUT, release: Duration::MAX }, BootInstant::now());
    let run = Run { wait: None, limit, signal_at: None, has_faults: false };
    let Ok(Answer::Granted(lease)) = run.wait_for(Claim::new(store, key, request, Joining::Never)) else {
        panic!("the key is free");
    };
    lease
}

/// Relies on a lease for a while, and releases it. With `must_last`, the weather is no excuse for a loss.
fn hold(store: &Arc<dyn Store>, lease: Lease, request: AcquireRequest, must_last: bool) {
    let request = AcquireRequest { lease: lease.id(), level: lease.level(), ..request };
    let mut deadline = lease.deadline().expect("it ends by time");
    let mut renewals = Renewals::new(TTL, KILL_AFTER, deadline, BootInstant::now());
    for _ in 0..=below(if must_last { 20 } else { 2 }) {
        if !deadline.moment().left().is_zero() {
            checks::claim(lease.key(), &request, deadline.moment());
        }
        sleep(renewals.due().left());
        match renewals.renew(store, lease.key(), lease.level(), &AtomicBool::new(false)) {
            Ok(renewed) => deadline = renewed,
            Err(loss) if must_last => checks::fail(&format!("a holder that a busy server stops: {loss:?}")),
            Err(_) => break,
        }
    }
    checks::give_up(lease.level());
    if let Err(error) = lease.release(Some(&CommandExit::default()))
        && must_last
    {
        checks::fail(&format!("a release that a busy server prevents: {error}"));
    }
}

/// Checks that a client that has given up does not get the key by a late request.
fn check_nothing_is_left(goal: &impl Goal) {
    let Some((key, level)) = goal.level() else { return };
    sleep(TTL / 4);
    if let Ok(Some(record)) = goal.store().inspect(key)
        && matches!(record.standing(level), LevelState::Holding { .. })
    {
        checks::fail("a lease of a client that has given up");
    }
}

/// The options of a run, and what happens to it.
struct Run {
    wait: Option<Duration>,
    limit: WaitLimit,
    signal_at: Option<BootInstant>,
    has_faults: bool,
}

/// What a wait has met.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
struct Seen {
    /// When the store has first made the run wait.
    told_to_wait: Option<BootInstant>,
    was_unreachable: bool,
    /// Whether the last request for the key has got no answer.
    is_unsettled: bool,
    /// Whether the last step was a request for the key.
    was_writing: bool,
    /// Whether a request that may have got the key was pending at the end of `-w`.
    has_settled: bool,
}

impl Run {
    /// Waits like [`crate::holder::wait::wait`]. After each step, it catches up with what the main thread has done meanwhile.
    fn wait_for(&self, mut goal: impl Goal<Found = Infallible>) -> Result<Answer, StoreError> {
        let started = BootInstant::now();
        let mut limit = self.limit;
        let (wait, mut step) = Wait::start(&goal, limit);
        let (wait, mut seen, mut was_taken) = (Mutex::new(wait), Seen::default(), false);
        let (end, ended_at) = loop {
            let is_try = matches!(step, Step::Try(_));
            // A run that does not wait makes a last try when its time is over.
            if is_try
                && self.wait != Some(Duration::ZERO)
                && !self.has_faults
                && !goal.store().connections().retry_after().is_zero()
            {
                checks::fail("a waiter that ignores Retry-After");
            }
            let began = BootInstant::now();
            let may_write = is_try && goal.level().is_some();
            let result = perform(&mut goal, Cx::default(), step);
            // A write is neither abandoned nor left without an answer.
            seen.was_writing = may_write;
            let was_unsettled = seen.is_unsettled;
            if may_write {
                seen.is_unsettled = result.as_ref().is_err_and(|error| error.maybe_done);
            }
            let is_over = self.wait.is_some_and(|wait| started.after(wait).left().is_zero());
            seen.has_settled |= may_write && is_over && (was_taken || was_unsettled || seen.is_unsettled);
            let mut wait = lock(&wait);
            if let Some(ended) = self.catch_up(&mut wait, began) {
                break ended;
            }
            let now = BootInstant::now();
            match result.as_ref().map_err(|error| error.kind) {
                Ok(Some(TryResult::Taken(_))) => {
                    was_taken = true;
                    seen.told_to_wait.get_or_insert(now);
                }
                Err(ErrorKind::Crowded | ErrorKind::Contended) if is_try => {
                    seen.told_to_wait.get_or_insert(now);
                }
                Err(ErrorKind::Unreachable) => seen.was_unreachable = true,
                _ => {}
            }
            step = wait.advance(&goal, result);
            if let Some(end) = wait.state.end(now) {
                break (end, now);
            }
        };
        let answer = Ended { wait: Arc::new(wait), end: end.clone() }.conclude(&mut limit);
        let is_given_up = matches!(end, End::GaveUp | End::InDoubt(_) | End::Failed(_));
        if is_given_up && !self.has_faults && self.wait != Some(Duration::ZERO) {
            check_nothing_is_left(&goal);
        }
        self.check(&end, &answer, &seen, started, ended_at);
        answer
    }

    /// Delivers the signal and the times that were due during a step that `began` then. Returns the end, if there was one.
    fn catch_up(&self, wait: &mut Wait, began: BootInstant) -> Option<(End, BootInstant)> {
        let mut signal_at = self.signal_at;
        loop {
            let at = wait.state.due().into_iter().chain(signal_at).min().filter(|at| at.left().is_zero())?.max(began);
            if signal_at.take_if(|signal_at| *signal_at <= at).is_some() {
                wait.state.interrupt(at, Signal::SIGTERM);
            }
            wait.state.tick(at);
            if let Some(end) = wait.state.end(at) {
                return Some((end, at));
            }
        }
    }

    fn check(
        &self,
        end: &End,
        answer: &Result<Answer, StoreError>,
        seen: &Seen,
        started: BootInstant,
        ended: BootInstant,
    ) {
        if self.signal_at.is_some_and(|at| at.after(PROMPTLY) < ended) {
            checks::fail("a wait that outlasts a signal");
        }
        let until = self.wait.filter(|wait| !wait.is_zero()).map(|wait| started.after(wait));
        if let Some((until, told_to_wait)) = until.zip(seen.told_to_wait) {
            if matches!(answer, Ok(Answer::Granted(_) | Answer::Entered(..))) && until.after(PROMPTLY / 2) < ended {
                checks::fail("a command that starts after -w");
            }
            // A client that is frozen during a write notices the time late.
            let has_excuse = seen.was_unreachable || seen.has_settled || self.has_faults && seen.was_writing;
            if !has_excuse && until.max(told_to_wait).after(PROMPTLY / 2) < ended {
                checks::fail(&format!("a wait that outlasts -w: {end:?} at {ended:?}, not at {until:?}"));
            }
        }
        let has_time = self.wait != Some(Duration::ZERO) && until.is_none_or(|until| ended < until);
        match end {
            End::GaveUp | End::InDoubt(_) if has_time => checks::fail("a waiter that gives up early"),
            End::Failed(error) if has_time && !self.has_faults => {
                checks::fail(&format!("a waiter that a busy server sends away: {error}"));
            }
            _ => {}
        }
        checks::count(&Counts {
            timeouts: u64::from(matches!(end, End::GaveUp) && until.is_some()),
            crowded_timeouts: u64::from(matches!(end, End::Failed(error) if error.kind == ErrorKind::Crowded)),
            signals: u64::from(matches!(end, End::Signal(_))),
            ..Counts::default()
        });
    }
}
