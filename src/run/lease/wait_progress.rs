//! Shows the progress of a wait for a key.
//!
//! On a terminal this is a line that is updated in place. Elsewhere it is a message once a minute with `-v`, and
//! nothing without.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use log::LevelFilter;
use nix::sys::signal::Signal;

use crate::codes::log_info;
use crate::config::settings::Settings;
use crate::connect::open_store;
use crate::holder::WaitProgress;
use crate::holder::wait::TakenKey;
use crate::model::{Key, LeaseId, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::os::mutex::lock;
use crate::os::signal;
use crate::output::{Line, Stream, Terminal, live};
use crate::store::OpenMode;
use crate::view::follow::{Update, follow};
use crate::view::key_filter::KeyFilter;
use crate::view::messages::{self, Wait};

/// How long to wait before showing anything. A shorter wait is not worth a message.
const SHOW_DELAY: Duration = Duration::from_millis(300);

/// How often the live line is redrawn.
const TICK: Duration = Duration::from_secs(1);

/// How often the live line of a pool reads the records.
const POOL_INTERVAL: Duration = Duration::from_secs(10);

/// How often to log a message if there is no live line.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The start of each message.
const PREFIX: &str = "dlock: ";

/// Starts to show the progress of the wait for one of `keys`, with the `lease` that is in the queue.
///
/// Errors in this do not affect the wait.
pub(crate) fn show(settings: &Settings, keys: &[Key], lease: Option<LeaseId>) -> Box<dyn WaitProgress> {
    let level = log::max_level();
    let output = match Terminal::of(Stream::Stderr) {
        Some(_) if level >= LevelFilter::Warn => Output::Live,
        _ if level >= LevelFilter::Info => Output::Log,
        _ => return Box::new(()),
    };
    start(settings, View::new(keys, lease), output, Duration::ZERO)
}

/// Names the holder of `key` each minute with `-v`, for a caller that has just done so.
pub(crate) fn remind(settings: &Settings, key: &Key) -> Box<dyn WaitProgress> {
    if log::max_level() < LevelFilter::Info {
        return Box::new(());
    }
    start(settings, View::new(std::slice::from_ref(key), None), Output::Log, LOG_INTERVAL)
}

/// Starts the thread that shows a wait. The first message in the log comes after `delay`.
fn start(settings: &Settings, view: View, output: Output, mut delay: Duration) -> Box<dyn WaitProgress> {
    let view = Arc::new(Mutex::new(view));
    let (stop, stopped) = mpsc::channel();
    let (shown, settings) = (Arc::clone(&view), settings.clone());
    let run = move || {
        let still_waiting = |span| stopped.recv_timeout(span) == Err(RecvTimeoutError::Timeout);
        match output {
            Output::Live if still_waiting(SHOW_DELAY) => {
                follow_key(&settings, &shown);
                while still_waiting(TICK) {
                    if lock(&shown).is_stale_pool() {
                        refresh(&settings, &shown);
                    }
                    lock(&shown).print(output);
                }
            }
            Output::Live => {}
            Output::Log => {
                while still_waiting(std::mem::replace(&mut delay, LOG_INTERVAL)) {
                    refresh(&settings, &shown);
                    lock(&shown).print(output);
                }
            }
        }
    };
    // Without the thread, only the progress is missing.
    let _ = signal::spawn("waiting", run);
    Box::new(ShownProgress { view, output, _stop: stop })
}

/// Reads the records once. For one message a minute they need not be followed.
fn refresh(settings: &Settings, view: &Arc<Mutex<View>>) {
    let keys = lock(view).keys.clone();
    let result = open_store(settings, OpenMode::Look).and_then(|store| {
        let records = keys.iter().filter_map(|key| store.inspect_head(key).transpose()).collect::<Result<_, _>>()?;
        Ok(Some((records, (store.now(), BootInstant::now()))))
    });
    let mut view = lock(view);
    match result {
        Ok(seen) => (view.seen, view.error) = (seen, None),
        Err(error) => view.error = Some(error.to_string()),
    }
}

/// Follows the key and redraws the line at each change. A run with a pool keeps no connection for that.
fn follow_key(settings: &Settings, view: &Arc<Mutex<View>>) {
    let [key] = &lock(view).keys.clone()[..] else { return };
    let (shown, filter) = (Arc::clone(view), KeyFilter::Awaited(key.clone()));
    let on_update = move |update| {
        let mut view = lock(&shown);
        match update {
            Update::Records { records, clock, .. } => {
                view.error = None;
                view.seen = Some((records, clock));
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
    keys: Vec<Key>,
    lease: Option<LeaseId>,
    /// When the wait began.
    since: BootInstant,
    /// The last records, the time of the store, and when they were read.
    seen: Option<(Vec<Record>, (Timestamp, BootInstant))>,
    /// The last error, if the store does not answer now.
    error: Option<String>,
    is_over: bool,
}

impl View {
    fn new(keys: &[Key], lease: Option<LeaseId>) -> Self {
        Self { keys: keys.to_vec(), lease, since: BootInstant::now(), seen: None, error: None, is_over: false }
    }

    /// Returns whether the keys are a pool, which is not followed, and it is time to read them.
    fn is_stale_pool(&self) -> bool {
        let is_recent = |(_, (_, read_at)): &(_, (_, BootInstant))| BootInstant::now().since(*read_at) < POOL_INTERVAL;
        self.keys.len() > 1 && !self.seen.as_ref().is_some_and(is_recent)
    }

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
        let wait = Wait { keys: &self.keys, waited: BootInstant::now().since(self.since), ahead: None };
        if let Some(error) = &self.error {
            return format!("{}: {error}", wait.describe(true));
        }
        let Some((records, (time, read_at))) = &self.seen else { return wait.describe(true) };
        let now = time.after(BootInstant::now().since(*read_at));
        match &records[..] {
            [] => wait.describe(true),
            [record] if self.keys.len() == 1 => {
                let ahead = record.queue.iter().position(|waiter| Some(waiter.lease) == self.lease);
                Wait { ahead, ..wait }.describe_with_holders(&record.holders, now, room)
            }
            records => {
                let taken: Vec<_> = records.iter().map(|record| TakenKey::of(record, now)).collect();
                format!("{}: {}", wait.describe(true), messages::all_taken(&taken))
            }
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
