//! Work in threads of its own, whose caller may stop to wait for it.

use std::io;
use std::sync::mpsc::{self, Receiver, Sender};

use super::clock::BootInstant;
use super::time_source;

/// A group of tasks with results of the type `T`. They go on when this is dropped.
pub(crate) struct Tasks<T> {
    sender: Sender<T>,
    results: Receiver<T>,
}

impl<T: Send + 'static> Tasks<T> {
    pub(crate) fn new() -> Self {
        let (sender, results) = mpsc::channel();
        Self { sender, results }
    }

    /// Starts a task.
    pub(crate) fn start(&self, name: &str, work: impl FnOnce() -> T + Send + 'static) -> io::Result<()> {
        let sender = self.sender.clone();
        time_source::spawn(name, move || {
            // The result of an abandoned task has no receiver.
            let _ = sender.send(work());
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
