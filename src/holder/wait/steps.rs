//! Performs the steps of a wait, and remembers what they have found.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::goal::{Answer, Goal, TakenKey, TryResult};
use super::limit::WaitLimit;
use super::state::{News, Step, WaitState};
use crate::codes::log_info;
use crate::model::{Key, LevelId};
use crate::os::clock::{self, BootInstant};
use crate::os::mutex::lock;
use crate::os::signal;
use crate::store::{Cx, Store, StoreError};

/// How often `-v` repeats an error that goes on.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A wait that is under way.
pub(crate) struct Wait<F = Infallible> {
    pub(crate) state: WaitState,
    pub(super) store: Arc<dyn Store>,
    /// The level to take back if the wait ends without a result.
    pub(super) level: Option<(Key, LevelId)>,
    /// Whether a request that is over may have left a level in the store.
    pub(super) has_asked: bool,
    pub(super) taken: Vec<TakenKey>,
    pub(super) taken_at: BootInstant,
    /// What [`schedule_last_read`] has found.
    pub(super) last_read: Option<TakenKey>,
    pub(super) answer: Option<Answer<F>>,
    /// When `-v` has last shown the error that goes on.
    pub(super) logged_at: Option<BootInstant>,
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
        let (state, step) = WaitState::start(
            limit,
            BootInstant::now(),
            goal.level().is_some(),
            goal.store().connections().retry_after(),
        );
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

// Reads the record of a key shortly before `-w` is over.
//
// A waiter in a queue does not know the holders, and a slow store could not name them in the second after `-w`. The read also
// opens the connection on which the waiter leaves the queue.

/// The read begins at most this long before the end of `-w`.
const MAX_LEAD: Duration = Duration::from_secs(4);

/// Starts the thread that reads the record, if the wait has an end and its store is slow. Returns whether it has.
pub(super) fn schedule_last_read<F: Send + 'static>(shared: &Arc<Mutex<Wait<F>>>) -> bool {
    let wait = lock(shared);
    if !wait.state.was_taken {
        return false;
    }
    let (Some(end), Some(took), Some((key, level))) =
        (wait.state.limit.end(), wait.state.limit.slow_answer, &wait.level)
    else {
        return false;
    };
    // The slowest try has opened a connection, as this read has to.
    let due = end.before(took.min(MAX_LEAD));
    let (key, level, shared) = (key.clone(), *level, Arc::clone(shared));
    let read = move || {
        clock::sleep(due.left());
        let wait = lock(&shared);
        if wait.state.end(BootInstant::now()).is_some() {
            return;
        }
        let store = Arc::clone(&wait.store);
        drop(wait);
        match TakenKey::read(&*store, Cx::default(), &key) {
            Ok(mut taken) => {
                // The message counts the other waiters.
                taken.waiting -=
                    taken.record.iter().flat_map(|record| &record.queue).filter(|it| it.lease == level).count();
                lock(&shared).last_read = Some(taken);
            }
            Err(error) => log_info!(Retry, "{error}"),
        }
    };
    // Without the thread, only the names of the holders may be missing.
    signal::spawn("last read", read).is_ok()
}
