//! Works on many keys with a bounded number of threads, and reports the progress.

use std::panic::resume_unwind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::os::mutex::lock;
use crate::os::progress::Progress;
use crate::os::signal;

/// How many requests a store gets at the same time, unless it names a number.
pub(crate) const USUAL: usize = 8;

/// The number of items that is worth another thread, which needs a connection of its own.
const ITEMS_PER_THREAD: usize = 4;

/// How many threads open their connections at the same time.
///
/// A server with a short accept queue drops further ones, and TCP only tries again after a second.
pub(crate) const OPENING: usize = 4;

/// Calls `work` for each item, in up to `width` threads. Returns the results in the order of the items.
///
/// `keys_in` returns the number of keys in an item.
pub(crate) fn map<T: Sync, R: Send>(
    items: &[T],
    width: usize,
    keys_in: impl Fn(&T) -> usize + Sync,
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    if items.len() < 2 {
        return items.iter().map(work).collect();
    }
    let (next, progress) = (AtomicUsize::new(0), Progress::start());
    let total = items.iter().map(&keys_in).sum();
    let gates = [const { Mutex::new(()) }; OPENING];
    let take_turns = |number: usize| {
        let mut done = Vec::new();
        let mut gate = Some(lock(&gates[number % OPENING]));
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else { return done };
            done.push((index, work(item)));
            drop(gate.take());
            progress.advance(keys_in(item), Some(total));
        }
    };
    let mut done = thread::scope(|scope| {
        let start = |number| {
            signal::with_signals_blocked(|| thread::Builder::new().spawn_scoped(scope, move || take_turns(number)))
        };
        // If a thread cannot be started, the others do its work.
        let helpers: Vec<_> = (1..width.min(items.len().div_ceil(ITEMS_PER_THREAD))).flat_map(start).collect();
        let mut done = take_turns(0);
        done.extend(helpers.into_iter().flat_map(|helper| helper.join().unwrap_or_else(|panic| resume_unwind(panic))));
        done
    });
    done.sort_unstable_by_key(|(index, _)| *index);
    done.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::{OPENING, map};

    #[test]
    fn the_results_keep_their_order() {
        let (items, together) = ((0..8).collect::<Vec<_>>(), Barrier::new(2));
        let work = |item: &usize| {
            together.wait();
            *item
        };
        assert_eq!(map(&items, 2, |_| 1, work), items);
    }

    #[test]
    fn all_threads_work_at_once_but_only_a_few_open_their_connections_at_once() {
        const WIDTH: usize = 16;
        thread_local!(static DONE: Cell<usize> = const { Cell::new(0) });
        let (opening, together) = (AtomicUsize::new(0), Barrier::new(WIDTH));
        let work = |(): &()| match DONE.replace(DONE.get() + 1) {
            0 => {
                let others = opening.fetch_add(1, Ordering::SeqCst);
                // This is the time that a connection takes.
                std::thread::sleep(Duration::from_millis(20));
                opening.fetch_sub(1, Ordering::SeqCst);
                others + 1
            }
            1 => usize::from(together.wait().is_leader()),
            _ => 0,
        };
        let most = map(&[(); WIDTH * 4], WIDTH, |()| 1, work).into_iter().max();
        assert!(most.is_some_and(|most| most <= OPENING), "{most:?}");
    }
}
