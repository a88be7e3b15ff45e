//! Servers that all tests of a process share, because starting one per test takes too long.

use std::sync::mpsc;
use std::thread;

/// Runs `start` in a thread that never ends, and returns its result. Servers are killed when the thread that started
/// them ends.
///
/// The thread has a name, so the harness does not count its processes as those of the calling test.
pub(crate) fn start_shared<T: Send + 'static>(start: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, started) = mpsc::channel();
    let keep = move || {
        // The caller waits for the result.
        let _ = sender.send(start());
        loop {
            thread::park();
        }
    };
    thread::Builder::new().name("shared".into()).spawn(keep).expect("a thread starts");
    started.recv().expect("it starts")
}
