//! `dlock wait`: returns when a key is free. It only reads, so it takes no place in the queue and leaves no trace.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use crate::cli::args;
use crate::codes::{MessageCode, log_error};
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{self, Code, ExitError, ExitStatus};
use crate::holder::wait::{self, Answer, Goal, TakenKey, TryResult, WaitLimit};
use crate::holder::{LeaseSet, Timeouts, backoff};
use crate::model::{Key, LevelId, Record, SkipReason, Timestamp};
use crate::os::clock::BootInstant;
use crate::run::lease::enclosing::{self, OwnScript};
use crate::run::lease::prepare::prepare;
use crate::run::lease::wait_progress;
use crate::store::{Cx, ErrorKind, OpenMode, Store, StoreError};
use crate::view::follow::{Update, follow};
use crate::view::key_filter::KeyFilter;
use crate::view::messages;

/// The longest time between two reads of a store without spare connections, if it answers quickly.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until a key, or each key of a pattern, has no holder, no pause and no waiter.
///
/// Returns code 75 if the time is over before that.
pub(super) fn wait(wait: &args::Wait, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let key = config::key(&wait.key)?;
    let timeout = wait.wait.as_ref().map(|text| config::parse_duration("--wait", text)).transpose()?;
    let mut limit = WaitLimit::new(
        Timeouts { wait: timeout, store: settings.store_timeout.value, release: Duration::MAX },
        BootInstant::now(),
    );
    let (mut events, _) = exit::listen_to_signals()?;
    let filter = if key.is_pattern() {
        KeyFilter::NamedOrMatching { names: vec![key.clone()], free: false }
    } else {
        KeyFilter::Awaited(key.clone())
    };
    let store = match prepare(settings, OpenMode::Look, filter.single(), &mut limit, &mut events) {
        Ok(preparation) => preparation.store,
        Err(stop) => return stop.into_exit(),
    };
    let goal = FreeKey {
        settings: settings.clone(),
        store: Arc::clone(&store),
        filter: filter.clone(),
        updates: None,
        announced: None,
        has_unobserved_pause: false,
        took: Duration::ZERO,
        is_crowded: false,
    };
    let or_unknown =
        |taken: &[TakenKey]| if taken.is_empty() { vec![TakenKey::find(taken, &key)] } else { taken.to_vec() };
    let start_wait = |taken: &[TakenKey], _| {
        let taken = or_unknown(taken);
        if held_around(&taken).is_some() || held_for_this_process(&taken).is_some() {
            return None;
        }
        match taken.iter().find_map(OwnScript::of_wait) {
            Some(script) => script.announce_wait(),
            None => messages::report(MessageCode::Waiting, &format!("{}; waiting", messages::all_taken(&taken))),
        }
        Some(wait_progress::remind(settings, &taken[0].key))
    };
    let ended = wait::wait(goal, limit, &mut LeaseSet::new(Arc::clone(&store)), &mut events, &start_wait)?;
    let taken = match ended.conclude(&mut limit)? {
        Answer::Busy(taken) => or_unknown(&taken),
        Answer::Signal(signal) => return Ok(ExitStatus::Signal(signal as i32)),
        _ => {
            // A store that has lost its data meanwhile has no holders, too.
            if limit.has_waited() {
                connect::check_id(settings, &*store, Cx::default(), filter.single())?;
            }
            return Ok(ExitStatus::OK);
        }
    };
    if let Some(key) = held_around(&taken) {
        log_error!(ReentryRefused, "'{key}' is held by the enclosing dlock run, which waits for this command");
    } else if let Some(key) = held_for_this_process(&taken) {
        log_error!(ReentryRefused, "'{key}' is held by the script around this dlock, which keeps it after 'exec'");
    } else {
        let (place, waited) = (messages::place(settings, &*store), messages::span(timeout.unwrap_or_default()));
        let own_script = taken.iter().find_map(OwnScript::of_wait).map_or_default(|script| script.refusal());
        let message = format!("{}{place}; gave up after {waited}{own_script}", messages::all_taken(&taken));
        let (reason, _) = SkipReason::of_busy_key(&taken[0].holders);
        log::warn!(code = MessageCode::Busy, reason = reason.reported_name(); "{message}");
    }
    Ok(Code::Busy.into())
}

/// Returns a key whose holder waits for this process, so that the wait would never end.
fn held_around(taken: &[TakenKey]) -> Option<&Key> {
    taken.iter().find(|taken| enclosing::outlasts_this_process(&taken.holders)).map(|taken| &taken.key)
}

/// Returns a key whose script has become this process, so that the wait would never end.
fn held_for_this_process(taken: &[TakenKey]) -> Option<&Key> {
    taken
        .iter()
        .find(|taken| OwnScript::of_wait(taken).is_some_and(|script| script.is_endless()))
        .map(|taken| &taken.key)
}

/// The goal that the keys of a filter are free.
struct FreeKey {
    settings: Settings,
    store: Arc<dyn Store>,
    filter: KeyFilter,
    updates: Option<Receiver<Update>>,
    /// The records and the time of the last update, which take the place of the next read.
    announced: Option<(Vec<Record>, Timestamp)>,
    /// Whether the key has a pause whose end the store does not announce.
    has_unobserved_pause: bool,
    /// How long the last read took.
    took: Duration,
    /// Whether the store has had no spare connections. From then on, this keeps none between its reads.
    is_crowded: bool,
}

impl FreeKey {
    /// Starts to follow the key, unless the store has no spare connections.
    fn start_following(&mut self) -> Result<(), StoreError> {
        if self.store.connections().has_spare_connections()? {
            let (sender, updates) = mpsc::sync_channel(1);
            follow(&self.settings, self.filter.clone(), move |update| sender.send(update).is_ok())
                .map_err(|error| StoreError::new(ErrorKind::Os, format_args!("cannot start a thread: {error}")))?;
            self.await_update(&updates)?;
            // Other waiters may have started at the same time.
            if self.store.connections().has_spare_connections()? {
                self.updates = Some(updates);
            }
        }
        self.is_crowded = self.updates.is_none();
        Ok(())
    }

    /// Waits until the key may have become free.
    fn await_update(&mut self, updates: &Receiver<Update>) -> Result<(), StoreError> {
        loop {
            match updates.recv().expect("the follower ends only after an error") {
                Update::Records { records, clock: (now, _), .. } => self.announced = Some((records, now)),
                Update::Unchanged if self.has_unobserved_pause => {}
                Update::Unchanged => continue,
                Update::Unreachable(error) | Update::Failed(error) => return Err(error),
            }
            return Ok(());
        }
    }
}

impl Goal for FreeKey {
    type Found = ();

    const STARTS_QUICKLY: bool = false;

    fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    fn level(&self) -> Option<(&Key, LevelId)> {
        None
    }

    fn try_once(&mut self, cx: Cx, _: Duration) -> Result<TryResult<()>, StoreError> {
        let started = BootInstant::now();
        let announced = self.announced.take();
        // An update from within a grace must not count after it.
        self.store.check_holders_known(cx, self.filter.single()).inspect_err(|_| self.updates = None)?;
        let (mut records, now) = match announced {
            Some(announced) => announced,
            None => (self.filter.read(&*self.store, cx)?.complete()?, self.store.now()),
        };
        self.took = BootInstant::now().since(started);
        self.filter.retain_shown(&mut records);
        records.retain(|record| !record.is_free());
        if records.is_empty() {
            return Ok(TryResult::Done(Answer::Found(())));
        }
        // A pause of a key that no run has used is only in the list of pauses. Its end is no change of the key.
        self.has_unobserved_pause =
            records.iter().any(|record| record.may_miss_pauses() && record.pauses().next().is_some());
        Ok(TryResult::Taken(records.iter().map(|record| TakenKey::of(record, now)).collect()))
    }

    fn watch(&mut self) -> Result<(), StoreError> {
        if self.is_crowded {
            self.store.connections().close();
            backoff(POLL_INTERVAL.max(wait::relief(self.took)));
            return Ok(());
        }
        let Some(updates) = self.updates.take() else { return self.start_following() };
        self.await_update(&updates)?;
        self.updates = Some(updates);
        Ok(())
    }
}
