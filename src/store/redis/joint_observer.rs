//! Merges the changes that several stores report. A thread listens to each store.

use std::collections::BTreeSet;
use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::model::Record;
use crate::os::clock::BootInstant;
use crate::os::signal;
use crate::store::{Changed, ErrorKind, Observer, StoreError};

/// How often a thread checks whether its changes are still wanted.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An observer of several stores.
pub(in crate::store) struct Observers {
    changes: Receiver<Result<Changed, StoreError>>,
    /// How many more observers may fail.
    tolerated: usize,
    /// The threads run as long as this exists.
    _wanted: Arc<()>,
}

impl Observers {
    /// Starts a thread for each observer.
    ///
    /// `tolerated` of them may fail before [`Observer::next`] returns an error.
    ///
    /// # Errors
    /// Fails if no thread can be started.
    pub(in crate::store) fn new(observers: Vec<Box<dyn Observer>>, tolerated: usize) -> io::Result<Self> {
        let (sender, changes) = mpsc::channel();
        let wanted = Arc::new(());
        for observer in observers {
            let (sender, wanted) = (sender.clone(), Arc::downgrade(&wanted));
            let listen = move || listen(observer, &sender, &wanted);
            signal::spawn("listener", listen)?;
        }
        Ok(Self { changes, tolerated, _wanted: wanted })
    }
}

fn listen(mut observer: Box<dyn Observer>, sender: &Sender<Result<Changed, StoreError>>, wanted: &Weak<()>) {
    while wanted.strong_count() > 0 {
        let changed = observer.next(&[], Some(CHECK_INTERVAL));
        let is_last = changed.is_err();
        if changed.as_ref().is_ok_and(|changed| *changed == Changed::Keys(BTreeSet::new())) {
            continue;
        }
        if sender.send(changed).is_err() || is_last {
            return;
        }
    }
}

impl Observer for Observers {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        let mut keys = BTreeSet::new();
        loop {
            let left = if keys.is_empty() { until.map_or(Duration::MAX, BootInstant::left) } else { Duration::ZERO };
            match self.changes.recv_timeout(left) {
                Ok(Ok(Changed::Keys(more))) => keys.extend(more),
                Ok(Err(_)) if self.tolerated > 0 => self.tolerated -= 1,
                Ok(other) => return other,
                Err(RecvTimeoutError::Timeout) => return Ok(Changed::Keys(keys)),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(StoreError::new(ErrorKind::Unreachable, "dlock gets no more changes from any node"));
                }
            }
        }
    }
}
