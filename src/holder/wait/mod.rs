//! Waits for a key: in its queue, inside the lease of its owner, or as one of a pool.
//!
//! A [`Goal`] makes the requests, and [`State`] decides when. The steps run in a thread of their own, so that the main thread
//! can end the wait at any time.

mod claim;
mod ended;
mod last_read;
mod limit;
mod pool_claim;
mod pool_watch;
mod read;
mod requester;
mod state;
mod step;

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::signal::Signal;

pub(crate) use self::claim::{Claim, Joining};
pub(crate) use self::ended::Ended;
pub(crate) use self::limit::WaitLimit;
pub(crate) use self::pool_claim::PoolClaim;
pub(crate) use self::pool_watch::{Reopen, relief};
pub(crate) use self::read::read;
pub(crate) use self::state::State;
use self::step::News;
pub(crate) use self::step::{End, Step};
use super::{Lease, LeaseSet, WaitProgress};
use crate::codes::log_info;
use crate::events::event::Event;
use crate::events::event_loop::{EventLoop, Woken};
use crate::model::{Holder, Key, LevelId, Obstacle, Record, Refusal, Timestamp};
use crate::os::clock::{self, BootInstant};
use crate::os::mutex::lock;
use crate::os::stdio::StdioWatch;
use crate::os::{signal, sys};
use crate::store::{Cx, ErrorKind, Query, Store, StoreError};

/// How often `-v` repeats an error that goes on.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What a client waits for.
pub(crate) trait Goal: Send + 'static {
    /// The result of a client that only reads.
    type Found: Send;

    /// Whether the first try keeps to its timeout. Most runs then need no thread.
    const STARTS_QUICKLY: bool;

    /// Returns the store of the last try.
    fn store(&self) -> &Arc<dyn Store>;

    /// Returns the level that is in the queue, or that the next try requests.
    fn level(&self) -> Option<(&Key, LevelId)>;

    /// Returns whether the last read has left out a key, because its server did not answer.
    fn lacks_a_key(&self) -> bool {
        false
    }

    /// Sends the next request. After an error it is sent again.
    ///
    /// A read has the context `cx`, and a request for a key has `timeout`.
    fn try_once(&mut self, cx: Cx, timeout: Duration) -> Result<TryResult<Self::Found>, StoreError>;

    /// Sleeps after [`TryResult::Taken`], until another try may succeed.
    fn watch(&mut self) -> Result<(), StoreError>;
}

/// The result of a request.
pub(crate) enum TryResult<F = Infallible> {
    Done(Answer<F>),
    /// Another request has to follow at once.
    Again,
    /// The caller has to wait for one of these keys. A waiter in a queue learns only the leases of keepers.
    Taken(Vec<TakenKey>),
}

/// The result of a wait.
pub(crate) enum Answer<F = Infallible> {
    Granted(Lease),
    /// A run has entered the lease of its owner, which has this ttl.
    Entered(Lease, Duration),
    /// The owner had this lease already.
    Renewed(Lease),
    Found(F),
    /// The caller does not wait any longer. The keys whose holders are unknown may be missing.
    Busy(Vec<TakenKey>),
    Refused(Key, Refusal),
    Obstructed(Key, Obstacle),
    Signal(Signal),
}

/// What is known about a busy key.
#[derive(Clone)]
pub(crate) struct TakenKey {
    pub(crate) key: Key,
    pub(crate) holders: Vec<Holder>,
    pub(crate) waiting: usize,
    /// The time of the store.
    pub(crate) now: Timestamp,
    /// The record, if it was read to explain the end of a wait.
    pub(crate) record: Option<Box<Record>>,
}

impl TakenKey {
    /// Returns what `keys` tell about `key`.
    pub(crate) fn find(keys: &[Self], key: &Key) -> Self {
        let known = keys.iter().find(|taken| taken.key == *key).cloned();
        known.unwrap_or_else(|| Self::of(&Record::new(key.clone()), Timestamp::default()))
    }

    pub(crate) fn of(record: &Record, now: Timestamp) -> Self {
        Self {
            key: record.key.clone(),
            holders: record.holders.clone(),
            waiting: record.queue.len(),
            now,
            record: None,
        }
    }

    fn read(store: &dyn Store, cx: Cx, key: &Key) -> Result<Self, StoreError> {
        let record = store.read_one(cx, Query::Head(key))?.unwrap_or_else(|| Record::new(key.clone()));
        let taken = Self::of(&record, store.now());
        Ok(Self { record: Some(Box::new(record)), ..taken })
    }
}

/// Starts to show the progress of a wait for these keys, with the level that is in the queue. Returns `None` if the wait would
/// never end.
pub(crate) type StartProgress<'a> = &'a dyn Fn(&[TakenKey], Option<LevelId>) -> Option<Box<dyn WaitProgress>>;

/// A wait that is under way.
pub(crate) struct Wait<F = Infallible> {
    pub(crate) state: State,
    store: Arc<dyn Store>,
    /// The level to take back if the wait ends without a result.
    level: Option<(Key, LevelId)>,
    /// Whether a request that is over may have left a level in the store.
    has_asked: bool,
    taken: Vec<TakenKey>,
    taken_at: BootInstant,
    /// What [`last_read`] has found.
    last_read: Option<TakenKey>,
    answer: Option<Answer<F>>,
    /// When `-v` has last shown the error that goes on.
    logged_at: Option<BootInstant>,
}

/// Performs a step. The result is `None` after a watch or a sleep.
pub(crate) fn perform<G: Goal>(goal: &mut G, cx: Cx, step: Step) -> Result<Option<TryResult<G::Found>>, StoreError> {
    match step {
        Step::Try(timeout) => return goal.try_once(cx, timeout).map(Some),
        Step::Watch(delay) => {
            clock::sleep(delay);
            goal.watch()?;
        }
        Step::Sleep(delay) => clock::sleep(delay),
        Step::Stop => {}
    }
    Ok(None)
}

impl<F> Wait<F> {
    /// Returns a wait that begins now, and its first step.
    pub(crate) fn start(goal: &impl Goal, limit: WaitLimit) -> (Self, Step) {
        let (state, step) =
            State::start(limit, BootInstant::now(), goal.level().is_some(), goal.store().connections().retry_after());
        let wait = Self {
            state,
            store: Arc::clone(goal.store()),
            level: goal.level().map(|(key, level)| (key.clone(), level)),
            has_asked: false,
            taken: Vec::new(),
            taken_at: BootInstant::now(),
            last_read: None,
            answer: None,
            logged_at: None,
        };
        (wait, step)
    }

    /// Takes the result of a step, and returns the next one.
    pub(crate) fn advance(&mut self, goal: &impl Goal, result: Result<Option<TryResult<F>>, StoreError>) -> Step {
        let now = BootInstant::now();
        let error = result.as_ref().err().cloned();
        let news = match result {
            Ok(None) => News::Woken,
            Ok(Some(result)) => self.note(goal, result),
            Err(error) => {
                self.has_asked |= error.maybe_done;
                News::Failed(error)
            }
        };
        let step = self.state.next(now, news, goal.level().is_some(), goal.store().connections().retry_after());
        if step == Step::Stop {
            return step;
        }
        self.store = Arc::clone(goal.store());
        self.level = goal.level().map(|(key, level)| (key.clone(), level));
        if let Some(error) = error
            && self.logged_at.is_none_or(|at| now.since(at) >= LOG_INTERVAL)
        {
            log_info!(Retry, "{error}; trying again");
            self.logged_at = Some(now);
        }
        step
    }

    fn note(&mut self, goal: &impl Goal, result: TryResult<F>) -> News {
        self.has_asked = true;
        self.logged_at = None;
        match result {
            TryResult::Again => News::Again,
            TryResult::Taken(keys) => {
                self.taken = keys;
                self.taken_at = BootInstant::now();
                if goal.lacks_a_key() { News::SomeTaken } else { News::Taken }
            }
            TryResult::Done(answer) => match self.answer.insert(answer) {
                Answer::Granted(_) | Answer::Entered(..) => News::Granted,
                _ => News::Refused,
            },
        }
    }
}

/// Waits until `goal` is reached, a signal arrives, or `limit` is over.
///
/// The caller needs the key together with the leases in `held`. If one of them is lost or paused, it gives up as if the key
/// were busy.
pub(crate) fn wait<G: Goal>(
    mut goal: G,
    limit: WaitLimit,
    held: &mut LeaseSet,
    events: &mut EventLoop,
    start_progress: StartProgress,
) -> Result<Ended<G::Found>, StoreError> {
    // The streams may lose their other ends during the first request.
    let stdio = StdioWatch::new();
    let (mut wait, mut step) = Wait::start(&goal, limit);
    if G::STARTS_QUICKLY && matches!(step, Step::Try(_)) {
        let result = perform(&mut goal, Cx::default(), step);
        step = wait.advance(&goal, result);
    }
    let wait = Arc::new(Mutex::new(wait));
    if step != Step::Stop {
        let (wait, main) = (Arc::clone(&wait), events.sender());
        let mut end_of_step = if G::STARTS_QUICKLY { None } else { limit.end_of_first_read(BootInstant::now()) };
        let run = move || {
            while step != Step::Stop {
                let result = perform(&mut goal, Cx::by(end_of_step.take()), step);
                let was_try = matches!(step, Step::Try(_));
                step = lock(&wait).advance(&goal, result);
                if was_try || !matches!(step, Step::Try(_)) {
                    main.send(Event::Waited);
                }
            }
        };
        let spawned = signal::spawn("line", run);
        spawned.map_err(|error| StoreError::new(ErrorKind::Os, format!("cannot start a thread: {error}")))?;
    }
    let end = await_end(&wait, stdio, held, events, start_progress);
    Ok(Ended { wait, end })
}

/// Shows the progress and handles events, until the wait has ended.
fn await_end<F: Send + 'static>(
    shared: &Arc<Mutex<Wait<F>>>,
    mut stdio: StdioWatch,
    held: &mut LeaseSet,
    events: &mut EventLoop,
    start_progress: StartProgress,
) -> End {
    let mut progress: Option<Box<dyn WaitProgress>> = None;
    let mut will_read = false;
    loop {
        let (mut wait, now) = (lock(shared), BootInstant::now());
        wait.state.tick(now);
        if held.lost().is_some() || held.is_paused() {
            wait.state.give_up(now);
        }
        if let Some(end) = wait.state.end(now) {
            return end;
        }
        let due = wait.state.due();
        // Progress needs a connection of its own. It starts once the key is known to be busy, so that it cannot take the last
        // free connection of the server from the waiter.
        if progress.is_none() && wait.state.was_taken {
            let (taken, level) = (wait.taken.clone(), wait.level.as_ref().map(|(_, level)| *level));
            drop(wait);
            progress = start_progress(&taken, level).or_else(|| {
                lock(shared).state.give_up(BootInstant::now());
                Some(Box::new(()))
            });
            continue;
        }
        drop(wait);
        will_read = will_read || last_read::schedule(shared);
        let signal = match events.wait(&stdio.connected(), due) {
            Woken::Event(Event::Signal(signal)) => signal,
            Woken::Event(event) => {
                held.apply(&event);
                continue;
            }
            Woken::Ready(index) => {
                stdio.lose(index);
                if !stdio.is_abandoned() {
                    continue;
                }
                Signal::SIGHUP
            }
            Woken::Due => continue,
        };
        if !signal::NON_TERMINATING.contains(&signal) {
            lock(shared).state.interrupt(BootInstant::now(), signal);
        } else if let Some(progress) = &mut progress {
            progress.hear(signal);
        }
        if signal == Signal::SIGTSTP {
            sys::stop();
        }
    }
}
