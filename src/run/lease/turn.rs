//! Tells the user why a nested run or a step waits for another run inside the same lease.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::codes::{log_info, log_warn};
use crate::holder::WaitProgress;
use crate::holder::wait::TakenKey;
use crate::model::{AcquireRequest, Holder, Key, LeaseId, Mode};
use crate::os::enclosing_runs::enclosing_runs;
use crate::os::signal;
use crate::store::Store;

/// How long a run waits for its turn before it says so. Most turns are shorter.
const NOTICE_DELAY: Duration = Duration::from_secs(2);

/// How soon the record is read again if it has shown no other run.
const NOTICE_RETRY: Duration = Duration::from_millis(500);

/// The end of the message of a run that waits for a run around itself.
const LOST_LEVEL: &str = "; that run waits for this command: pass on its DLOCK_HELD to enter the lock again";

/// The turn of another run, for whose end a nested run has to wait.
pub(crate) struct Turn {
    /// Who has the key, as the start of a sentence.
    description: String,
    /// Whether both runs could be inside at once if they were shared.
    may_share: bool,
    /// Whether that run is around this process and ends only after it.
    is_endless: bool,
}

impl Turn {
    /// Returns the turn that keeps a re-entry out of its lease. Returns `None` if there is none, or for a request for a new lease.
    pub(crate) fn find(key: &Key, holders: &[Holder], request: &AcquireRequest) -> Option<Self> {
        let holder = holders.iter().find(|holder| holder.lease == request.lease && request.level != request.lease)?;
        Self::inside(key, holder, request)
    }

    /// Returns the turn that keeps a request out of the lease of `holder`.
    fn inside(key: &Key, holder: &Holder, request: &AcquireRequest) -> Option<Self> {
        let info = holder.rivals(request).next()?.run.as_ref().map(|run| &run.info);
        let mut description = format!("'{key}' is in use by another run inside the same lease");
        let mut is_endless = false;
        if let Some(info) = info {
            let program = info.program.as_ref().map_or_default(|program| format!("'{program}' of "));
            description = format!("{description}, {program}{}", info.with_note());
            let mut around = enclosing_runs().into_iter().filter(|run| !run.may_end_first());
            is_endless = around.any(|run| info.process.as_ref().is_some_and(|process| run.dlock.is_named_by(process)));
        }
        Some(Self {
            description,
            may_share: holder.mode.contains(Mode::Shared) && !request.terms().is_step(),
            is_endless,
        })
    }

    /// Returns the message of a run that does not get its turn. `gave_up` says for how long it has waited.
    pub(crate) fn refusal(&self, gave_up: &str) -> String {
        format!("{}{}", self.description, if self.is_endless { LOST_LEVEL } else { gave_up })
    }

    fn announce(&self, store: &dyn Store) {
        let remedy = if store.capabilities().allow(Mode::Shared) && self.may_share {
            "give both '--shared'"
        } else {
            "put both commands into one run"
        };
        log_warn!(Waiting, "{}; waiting for it. If both must run at once, as in a pipe, {remedy}", self.description);
    }
}

/// Starts the wait of a re-entry, and names the other run if the wait lasts. Returns `None` if the wait would never end.
pub(crate) fn start_wait(
    store: &Arc<dyn Store>,
    taken: &TakenKey,
    request: &AcquireRequest,
) -> Option<Box<dyn WaitProgress>> {
    if Turn::find(&taken.key, &taken.holders, request).is_some_and(|turn| turn.is_endless) {
        return None;
    }
    Some(announce_later(Box::new(()), store, &taken.key, request.lease, request))
}

/// Adds the same message to the `progress` of a step that waits inside the lease of its owner. Other waits stay as they are.
pub(crate) fn add_notice(
    progress: Box<dyn WaitProgress>,
    store: &Arc<dyn Store>,
    taken: &TakenKey,
    request: &AcquireRequest,
) -> Box<dyn WaitProgress> {
    let Some(owner) = &request.terms().owner else { return progress };
    match taken.holders.iter().find(|holder| holder.belongs_to(owner)) {
        Some(holder) => announce_later(progress, store, &taken.key, holder.lease, request),
        None => progress,
    }
}

/// Names the other run inside `lease` after [`NOTICE_DELAY`], unless the result is dropped before.
fn announce_later(
    progress: Box<dyn WaitProgress>,
    store: &Arc<dyn Store>,
    key: &Key,
    lease: LeaseId,
    request: &AcquireRequest,
) -> Box<dyn WaitProgress> {
    let (store, awaited, request) = (Arc::clone(store), key.clone(), request.clone());
    let (stop, stopped) = mpsc::channel();
    let announce = move || {
        let still_waiting = |span| stopped.recv_timeout(span) == Err(RecvTimeoutError::Timeout);
        let mut delay = NOTICE_DELAY;
        while still_waiting(std::mem::replace(&mut delay, NOTICE_RETRY)) {
            // The turn may have passed to a further run. The wait itself reports the errors of the store.
            let Ok(Some(record)) = store.inspect_head(&awaited) else { continue };
            let turn = record.hold(lease).and_then(|holder| Turn::inside(&awaited, holder, &request));
            if let Some(turn) = turn.filter(|_| still_waiting(Duration::ZERO)) {
                return turn.announce(&*store);
            }
        }
    };
    if let Err(error) = signal::spawn("waiting", announce) {
        log_info!(Waiting, "waiting for another run inside the lease on '{key}'; cannot name it: {error}");
    }
    Box::new(PendingNotice { progress, _stop: stop })
}

/// A message that is not printed any more once this is dropped.
struct PendingNotice {
    progress: Box<dyn WaitProgress>,
    _stop: mpsc::Sender<()>,
}

impl WaitProgress for PendingNotice {
    fn hear(&mut self, signal: Signal) {
        self.progress.hear(signal);
    }
}
