//! Waits for a key: in its queue, inside the lease of its owner, or as one of a pool.
//!
//! A [`Goal`] makes the requests, and [`WaitState`] decides when. The steps run in a thread of their own, so that the main thread
//! can end the wait at any time.

mod claim;
mod ended;
mod goal;
mod limit;
mod pool;
mod state;
mod steps;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::signal::Signal;

pub(crate) use self::claim::{Claim, Joining};
pub(crate) use self::ended::Ended;
pub use self::goal::WaitProgress;
pub(crate) use self::goal::{Answer, Goal, TakenKey, TryResult};
pub use self::limit::Timeouts;
pub(crate) use self::limit::WaitLimit;
pub(crate) use self::pool::PoolClaim;
pub(crate) use self::pool::{Reopen, relief};
pub(crate) use self::state::{End, Step};
pub(crate) use self::steps::{Wait, perform};
use super::lease_set::LeaseSet;
use crate::events::event::Event;
use crate::events::event_loop::{EventLoop, Woken};
use crate::model::{Key, LevelId};
use crate::os::clock::BootInstant;
use crate::os::mutex::lock;
use crate::os::stdio::StdioWatch;
use crate::os::{handlers, signal, sys};
use crate::store::{Cx, ErrorKind, Store, StoreError};

/// Starts to show the progress of a wait for these keys, with the level that is in the queue. Returns `None` if the wait would
/// never end.
pub(crate) type StartProgress<'a> = &'a dyn Fn(&[TakenKey], Option<LevelId>) -> Option<Box<dyn WaitProgress>>;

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
        will_read = will_read || steps::schedule_last_read(shared);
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
        if !handlers::NON_TERMINATING.contains(&signal) {
            lock(shared).state.interrupt(BootInstant::now(), signal);
        } else if let Some(progress) = &mut progress {
            progress.hear(signal);
        }
        if signal == Signal::SIGTSTP {
            sys::stop();
        }
    }
}

/// Repeats `read` until the store answers it, as the first part of a wait with this `limit`. A signal ends it.
pub(crate) fn read<T: Send + 'static>(
    store: &Arc<dyn Store>,
    limit: &mut WaitLimit,
    events: &mut EventLoop,
    read: impl Fn(&dyn Store, Cx) -> Result<T, StoreError> + Send + 'static,
) -> Result<Answer<T>, StoreError> {
    let goal = ReadGoal { store: Arc::clone(store), read };
    wait(goal, *limit, &mut LeaseSet::new(Arc::clone(store)), events, &|_, _| None)?.conclude(limit)
}

struct ReadGoal<R> {
    store: Arc<dyn Store>,
    read: R,
}

impl<T: Send, R: Fn(&dyn Store, Cx) -> Result<T, StoreError> + Send + 'static> Goal for ReadGoal<R> {
    type Found = T;

    const STARTS_QUICKLY: bool = false;

    fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    fn level(&self) -> Option<(&Key, LevelId)> {
        None
    }

    fn try_once(&mut self, cx: Cx, _: Duration) -> Result<TryResult<T>, StoreError> {
        Ok(TryResult::Done(Answer::Found((self.read)(&*self.store, cx)?)))
    }

    fn watch(&mut self) -> Result<(), StoreError> {
        Ok(())
    }
}
