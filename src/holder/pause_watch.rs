//! Notices that a key is paused while its holder still waits for another key.
//!
//! Stores tell a holder only about changes of its own lease. So a thread reads the records from time to time.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use crate::events::event::Event;
use crate::events::event_loop::EventSender;
use crate::model::Key;
use crate::os::signal;
use crate::store::{Store, StoreError};

/// The time between two reads.
const PERIOD: Duration = Duration::from_secs(1);

/// A thread that looks for a pause of some keys, until this is dropped.
pub(super) struct PauseWatch {
    is_paused: Arc<AtomicBool>,
    /// Ends the thread when it is dropped.
    _alive: Sender<()>,
}

impl PauseWatch {
    /// Starts the thread. It sends [`Event::Waited`] when it has found a pause.
    pub(super) fn start(store: Arc<dyn Store>, keys: Vec<Key>, events: EventSender) -> io::Result<Self> {
        let (alive, dropped) = mpsc::channel();
        let watch = Self { is_paused: Arc::default(), _alive: alive };
        let is_paused = Arc::clone(&watch.is_paused);
        let run = move || {
            let mut period = PERIOD;
            while dropped.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
                match is_any_paused(&*store, &keys) {
                    Ok(true) => {
                        is_paused.store(true, Ordering::Relaxed);
                        return events.send(Event::Waited);
                    }
                    // Each read may be a login with an old password.
                    Err(error) if !error.is_temporary() => period = period.saturating_mul(2),
                    // An error only delays the news. The records are read again before a command starts.
                    Ok(false) | Err(_) => period = PERIOD,
                }
            }
        };
        signal::spawn("pauses", run)?;
        Ok(watch)
    }

    /// Returns whether one of the keys was paused.
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }
}

fn is_any_paused(store: &dyn Store, keys: &[Key]) -> Result<bool, StoreError> {
    for key in keys {
        if store.inspect_head(key)?.is_some_and(|record| record.pauses().next().is_some()) {
            return Ok(true);
        }
    }
    Ok(false)
}
