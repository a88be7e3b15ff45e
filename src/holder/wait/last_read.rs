//! Reads the record of a key shortly before `-w` is over.
//!
//! A waiter in a queue does not know the holders, and a slow store could not name them in the second after `-w`. The read also
//! opens the connection on which the waiter leaves the queue.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{TakenKey, Wait};
use crate::codes::log_info;
use crate::os::clock::{self, BootInstant};
use crate::os::mutex::lock;
use crate::os::signal;
use crate::store::Cx;

/// The read begins at most this long before the end of `-w`.
const MAX_LEAD: Duration = Duration::from_secs(4);

/// Starts the thread that reads the record, if the wait has an end and its store is slow. Returns whether it has.
pub(super) fn schedule<F: Send + 'static>(shared: &Arc<Mutex<Wait<F>>>) -> bool {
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
