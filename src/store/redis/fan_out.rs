//! Sends requests to several servers in parallel, so that a silent one does not delay the others.

use std::io;
use std::panic::resume_unwind;
use std::thread;

use crate::os::signal;

/// The largest number of parallel requests.
const MAX_THREADS: usize = 64;

/// Calls `work` for each item in parallel, and returns the results in the order of the items.
///
/// # Errors
/// Fails if a thread cannot be started.
pub(super) fn fan_out<T: Sync, R: Send>(all: &[T], work: impl Fn(&T) -> R + Sync) -> io::Result<Vec<R>> {
    let mut done = Vec::with_capacity(all.len());
    for batch in all.chunks(MAX_THREADS) {
        let work = &work;
        let results: io::Result<Vec<R>> = thread::scope(|scope| {
            let begin = |one| {
                signal::with_signals_blocked(|| {
                    thread::Builder::new().name("asker".into()).spawn_scoped(scope, move || work(one))
                })
            };
            let threads: Vec<_> = batch.iter().map(begin).collect::<io::Result<_>>()?;
            let end =
                |thread: thread::ScopedJoinHandle<'_, R>| thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            Ok(threads.into_iter().map(end).collect())
        });
        done.extend(results?);
    }
    Ok(done)
}
