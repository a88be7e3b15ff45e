//! Reads from the store once, under the rules of a wait for a crowded store, an outage and a signal.

use std::sync::Arc;
use std::time::Duration;

use super::{Answer, Goal, TryResult, WaitLimit, wait};
use crate::events::event_loop::EventLoop;
use crate::holder::LeaseSet;
use crate::model::{Key, LevelId};
use crate::store::{Cx, Store, StoreError};

/// Repeats `read` until the store answers it, as the first part of a wait with this `limit`.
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
