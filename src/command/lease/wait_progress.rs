//! Shows the progress of a wait for a key.
//!
//! On a terminal this is a line that is updated in place. Elsewhere it is a message once a minute with `-v`, and
//! nothing without.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use log::LevelFilter;
use nix::sys::signal::Signal;

use crate::clock::BootInstant;
use crate::command::open_store;
use crate::command::view::follow::{Update, follow};
use crate::command::view::key_filter::KeyFilter;
use crate::command::view::messages::Wait;
use crate::config::Settings;
use crate::holder::WaitProgress;
use crate::message_code::log_info;
use crate::model::{Key, LeaseId, Record, Timestamp};
use crate::output::{Line, Stream, Terminal, live};
use crate::signal;
use crate::store::OpenMode;

/// How long to wait before showing anything. A shorter wait is not worth a message.
const SHOW_DELAY: Duration = Duration::from_millis(300);

/// How often the live line is redrawn.
const TICK: Duration = Duration::from_secs(1);

/// How often to log a message if there is no live line.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The start of each message.
const PREFIX: &str = "dlock: ";

/// Starts to show the progress of the wait for `key`. Errors in this do not affect the wait.
pub(in crate::command) fn show(settings: &Settings, key: &Key, lease: LeaseId) -> Box<dyn WaitProgress> {
    let level = log::max_level();
    let output = match Terminal::of(Stream::Stderr) {
        Some(_) if level >= LevelFilter::Warn => Output::Live,
        _ if level >= LevelFilter::Info => Output::Log,
        _ => return Box::new(()),
    };
    let view = View { key: key.clone(), lease, since: BootInstant::now(), seen: None, error: None, is_over: false };
    let view = Arc::new(Mutex::new(view));
    let (stop, stopped) = mpsc::channel();
    let (shown, settings) = (Arc::clone(&view), settings.clone());
    let run = move || {
        let still_waiting = |span| stopped.recv_timeout(span) == Err(RecvTimeoutError::Timeout);
        match output {
            Output::Live if still_waiting(SHOW_DELAY) => {
                follow_key(&settings, &shown);
                while still_waiting(TICK) {
                    lock(&shown).print(output);
                }
            }
            Output::Live => {}
            Output::Log => loop {
                refresh(&settings, &shown);
                lock(&shown).print(output);
                if !still_waiting(LOG_INTERVAL) {
                    return;
                }
            },
        }
    };
    // Without the thread, only the progress is missing.
    let _ = signal::with_signals_blocked(|| thread::Builder::new().name("waiting".into()).spawn(run));
    Box::new(ShownProgress { view, output, _stop: stop })
}

/// Reads the record of the key once. For one message a minute it need not be followed.
fn refresh(settings: &Settings, view: &Arc<Mutex<View>>) {
    let key = lock(view).key.clone();
    let result = open_store(settings, OpenMode::Look).and_then(|store| {
        let record = store.inspect_head(&key)?;
        Ok(record.map(|record| (record, (store.now(), BootInstant::now()))))
    });
    let mut view = lock(view);
    match result {
        Ok(seen) => (view.seen, view.error) = (seen, None),
        Err(error) => view.error = Some(error.to_string()),
    }
}

/// Follows the key and redraws the line at each change.
fn follow_key(settings: &Settings, view: &Arc<Mutex<View>>) {
    let (shown, filter) = (Arc::clone(view), KeyFilter::Awaited(lock(view).key.clone()));
    let on_update = move |update| {
        let mut view = lock(&shown);
        match update {
            Update::Records { mut records, clock, .. } => {
                view.error = None;
                view.seen = records.pop().map(|record| (record, clock));
            }
            Update::Unreachable(error) | Update::Failed(error) => view.error = Some(error.to_string()),
            Update::Unchanged => return !view.is_over,
        }
        view.print(Output::Live);
        !view.is_over
    };
    let _ = follow(settings, filter, on_update);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Live,
    Log,
}

/// The state of the wait.
struct View {
    key: Key,
    lease: LeaseId,
    /// When the wait began.
    since: BootInstant,
    /// The last record, the time of the store, and when both were read.
    seen: Option<(Record, (Timestamp, BootInstant))>,
    /// The last error, if the store does not answer now.
    error: Option<String>,
    is_over: bool,
}

impl View {
    fn print(&self, output: Output) {
        if self.is_over {
            return;
        }
        match (output, Terminal::of(Stream::Stderr)) {
            (Output::Log, _) => log_info!(Waiting, "{}", self.describe(usize::MAX)),
            (Output::Live, Some(terminal)) => {
                let line = format!("{PREFIX}{}", self.describe(terminal.room().saturating_sub(PREFIX.len())));
                live::draw(Stream::Stderr, &[Line::from(line)]);
            }
            (Output::Live, None) => {}
        }
    }

    /// Returns a description of the wait, in at most `room` columns if possible.
    fn describe(&self, room: usize) -> String {
        let (key, waited) = (&self.key, BootInstant::now().since(self.since));
        let queue = self.seen.as_ref().map_or(&[][..], |(record, _)| &record.queue);
        let ahead = queue.iter().position(|waiter| waiter.lease == self.lease).filter(|_| self.error.is_none());
        let wait = Wait { key, waited, ahead };
        match (&self.error, &self.seen) {
            (Some(error), _) => format!("{}: {error}", wait.describe(true)),
            (None, Some((record, (time, read_at)))) => {
                wait.describe_with_holders(&record.holders, time.after(BootInstant::now().since(*read_at)), room)
            }
            (None, None) => wait.describe(true),
        }
    }
}

/// A wait whose progress is shown until this is dropped.
struct ShownProgress {
    view: Arc<Mutex<View>>,
    output: Output,
    /// Ends the thread when it is dropped.
    _stop: mpsc::Sender<()>,
}

impl WaitProgress for ShownProgress {
    fn hear(&mut self, signal: Signal) {
        if self.output == Output::Log {
            return;
        }
        match signal {
            Signal::SIGTSTP => live::wipe(),
            Signal::SIGCONT => live::forget(),
            _ => live::resized(),
        }
    }
}

impl Drop for ShownProgress {
    fn drop(&mut self) {
        // The thread draws only while it holds this lock, so it draws nothing after this line.
        lock(&self.view).is_over = true;
        if self.output == Output::Live {
            live::wipe();
        }
    }
}

/// Locks the state. Each change to it is a single step, so it is consistent even after a panic in another thread.
fn lock(view: &Mutex<View>) -> MutexGuard<'_, View> {
    view.lock().unwrap_or_else(PoisonError::into_inner)
}
