//! Work in threads of its own, whose caller may stop to wait for it.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};

use super::clock::BootInstant;
use super::{time_limit, time_source};

thread_local! {
    static IS_ABANDONED: RefCell<Option<Arc<AtomicBool>>> = const { RefCell::new(None) };
}

/// A group of tasks with results of the type `T`. Those that still run are abandoned when this is dropped.
pub(crate) struct Tasks<T> {
    sender: Sender<T>,
    results: Receiver<T>,
    is_abandoned: Arc<AtomicBool>,
}

impl<T: Send + 'static> Tasks<T> {
    pub(crate) fn new() -> Self {
        let (sender, results) = mpsc::channel();
        Self { sender, results, is_abandoned: Arc::default() }
    }

    /// Starts a task. It has the [`time_limit`] of the caller.
    pub(crate) fn start(&self, name: &str, work: impl FnOnce() -> T + Send + 'static) -> io::Result<()> {
        let (sender, is_abandoned, limit) = (self.sender.clone(), Arc::clone(&self.is_abandoned), time_limit::end());
        time_source::spawn(name, move || {
            let result = with_flag(Some(is_abandoned), || time_limit::apply(limit, work));
            // The result of an abandoned task has no receiver.
            let _ = sender.send(result);
        })
    }

    /// Adds a result that needed no task.
    pub(crate) fn add(&self, result: T) {
        self.sender.send(result).expect("the group has its receiver");
    }

    /// Returns the next result, or `None` at `until` at the latest.
    pub(crate) fn next(&self, until: BootInstant) -> Option<T> {
        time_source::receive(&self.results, until.left())
    }
}

impl<T> Drop for Tasks<T> {
    fn drop(&mut self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
    }
}

/// Returns whether this thread runs a task whose result is no longer needed.
#[cfg_attr(not(feature = "remote"), expect(dead_code, reason = "only requests to servers run in tasks"))]
pub(crate) fn is_abandoned() -> bool {
    IS_ABANDONED.with_borrow(|flag| flag.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed)))
}

/// Runs `work` with this flag for [`is_abandoned`].
pub(super) fn with_flag<T>(flag: Option<Arc<AtomicBool>>, work: impl FnOnce() -> T) -> T {
    let outer = IS_ABANDONED.replace(flag);
    let result = work();
    IS_ABANDONED.set(outer);
    result
}
