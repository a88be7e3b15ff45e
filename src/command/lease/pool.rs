//! Acquires any one of several keys: `dlock run --or`.
//!
//! The run joins no queue, because its place there would keep other runs from a key that it may never use. It reads the
//! records, and requests a key that looks free.

use std::collections::BTreeMap;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::Duration;

use log::LevelFilter;
use nix::sys::signal::Signal;

use super::acquire_all::{Acquisition, Attempt};
use super::pool_watch::{NextRead, PoolWatch, Reading};
use super::report::{Outcome, Reason, RunReport};
use super::{acquire, enclosing_run};
use crate::cli;
use crate::clock::BootInstant;
use crate::command::view::messages;
use crate::config::{self, RunPlan};
use crate::event::Event;
use crate::event_loop::{EventLoop, Woken};
use crate::exit::{ExitError, ExitStatus};
use crate::holder::{self, LeaseSet};
use crate::message_code::{MessageCode, log_info};
use crate::model::{Key, Record};
use crate::output::{Line, Stream, live};
use crate::stdio::StdioWatch;
use crate::store::{ErrorKind, StoreError};
use crate::sys;

/// How many times as long as an unreachable store dlock tries one that has no connection left.
const CROWDED_FACTOR: u32 = 30;

/// How often the live line is drawn.
const TICK: Duration = Duration::from_secs(1);

/// How many keys a message describes.
const SHOWN: usize = 5;

/// Keys of which a run needs any one.
pub(in crate::command) struct Pool {
    /// The keys in the order of the command line.
    keys: Vec<Key>,
    /// Carries the key that was acquired to the guardian, which is forked before that.
    choice: (UnixDatagram, UnixDatagram),
}

impl Pool {
    /// Parses the keys of a run. Returns `None` without `--or`.
    pub(in crate::command) fn read(run: &cli::Run) -> Result<Option<Self>, ExitError> {
        if run.or.is_empty() {
            return Ok(None);
        }
        let mut keys = Vec::new();
        for name in [&run.key].into_iter().chain(&run.or) {
            let key = config::key(name)?;
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
        let choice = UnixDatagram::pair().and_then(|pair| pair.1.set_nonblocking(true).map(|()| pair));
        Ok(Some(Self { keys, choice: choice.map_err(|error| ExitError::os("cannot start the guardian", &error))? }))
    }

    /// Returns the key that dlock has acquired. Only the guardian calls this, and only once.
    pub(super) fn chosen(&self) -> Option<Key> {
        let mut index = [0; size_of::<usize>()];
        self.choice.1.recv(&mut index).ok()?;
        self.keys.get(usize::from_ne_bytes(index)).cloned()
    }

    /// Waits for one of the keys. Returns its lease, or the exit status if none could be acquired.
    pub(super) fn acquire(
        &self,
        run: &Acquisition,
        events: &mut EventLoop,
        report: &mut RunReport,
    ) -> Result<Result<LeaseSet, ExitStatus>, ExitError> {
        let watch = PoolWatch::start(run.settings, run.store, &self.keys, events.sender());
        let watch = watch.map_err(|error| ExitError::os("cannot start a thread", &error))?;
        let (started, stdio) = (BootInstant::now(), StdioWatch::new());
        let mut wait =
            Wait { pool: self, run, watch, started, stdio, last: None, outage_since: None, misses: BTreeMap::new() };
        let result = wait.run(events, report);
        live::wipe();
        result
    }

    /// Returns the keys as part of a sentence.
    fn describe(&self) -> String {
        let mut names: Vec<String> = self.keys.iter().take(SHOWN).map(|key| format!("'{key}'")).collect();
        names.extend((self.keys.len() > SHOWN).then(|| format!("{} more", self.keys.len() - SHOWN)));
        names.join(" or ")
    }
}

/// The state of a wait for a pool.
struct Wait<'a> {
    pool: &'a Pool,
    run: &'a Acquisition<'a>,
    watch: PoolWatch,
    started: BootInstant,
    stdio: StdioWatch,
    /// The last reading, if it has shown no free key and the store still answers.
    last: Option<Reading>,
    outage_since: Option<BootInstant>,
    /// How often each key has looked free, and was not granted.
    misses: BTreeMap<Key, u32>,
}

/// What ends a wait for the next reading.
enum News {
    Read(Result<Reading, StoreError>),
    Signal(Signal),
    /// The time of `-w` is over, with this last reading.
    Timeout(Reading),
}

impl Wait<'_> {
    fn run(
        &mut self,
        events: &mut EventLoop,
        report: &mut RunReport,
    ) -> Result<Result<LeaseSet, ExitStatus>, ExitError> {
        let mut has_waited = false;
        loop {
            let mut next_read = NextRead::AfterChange;
            match self.next(events) {
                News::Read(Ok(mut reading)) => {
                    self.outage_since = None;
                    let (candidates, is_last) = (self.candidates(&reading.records), self.is_over());
                    // After a miss the reading is out of date. If many runs went on with it, they would collide at each key.
                    let tried = &candidates[..if is_last { candidates.len() } else { candidates.len().min(1) }];
                    if let Some(result) = self.request(tried, &mut reading, events, report)? {
                        return Ok(result);
                    }
                    let is_hopeless = |record: &Record| enclosing_run::way_out(&record.holders).is_some();
                    if is_last || reading.records.iter().all(is_hopeless) {
                        return Ok(Err(self.give_up(&reading, report)));
                    }
                    if !std::mem::replace(&mut has_waited, true) {
                        log_info!(Waiting, "waiting for {}", self.pool.describe());
                    }
                    if candidates.len() > tried.len() {
                        next_read = NextRead::Soon;
                    }
                    self.last = (candidates.len() == tried.len()).then_some(reading);
                }
                News::Read(Err(error)) => self.tolerate(error, has_waited)?,
                News::Signal(signal) => {
                    report.set_outcome(Outcome::Signal, None);
                    return Ok(Err(ExitStatus::Signal(signal as i32)));
                }
                News::Timeout(reading) => return Ok(Err(self.give_up(&reading, report))),
            }
            self.watch.resume(next_read);
        }
    }

    /// Returns the end of the time that the user wants to wait for a key.
    fn until(&self) -> Option<BootInstant> {
        self.run.plan.terms.limits.wait.map(|wait| self.started.after(wait))
    }

    fn is_over(&self) -> bool {
        self.until().is_some_and(|until| until.left().is_zero())
    }

    /// Waits for the next reading, and shows that on a terminal. `-w` applies only while the store answers.
    fn next(&mut self, events: &mut EventLoop) -> News {
        loop {
            if let Some(reading) = self.watch.take() {
                return News::Read(reading);
            }
            let is_over = self.is_over();
            if let Some(reading) = self.last.take_if(|_| is_over) {
                return News::Timeout(reading);
            }
            let waited = BootInstant::now().since(self.started);
            if waited >= TICK && log::max_level() >= LevelFilter::Warn {
                let line = format!("dlock: waiting {} for {}", messages::span(waited), self.pool.describe());
                live::draw(Stream::Stderr, &[Line::from(line)]);
            }
            let tick = BootInstant::now().after(TICK);
            let due = self.until().filter(|_| !is_over).map_or(tick, |until| until.min(tick));
            match events.wait(&self.stdio.connected(), Some(due)) {
                Woken::Ready(index) => {
                    self.stdio.lose(index);
                    if self.stdio.is_abandoned() {
                        return News::Signal(Signal::SIGHUP);
                    }
                }
                Woken::Event(Event::Signal(Signal::SIGTSTP)) => {
                    live::wipe();
                    sys::stop();
                }
                Woken::Event(Event::Signal(Signal::SIGCONT)) => live::forget(),
                Woken::Event(Event::Signal(Signal::SIGWINCH)) => live::resized(),
                Woken::Event(Event::Signal(signal)) => return News::Signal(signal),
                Woken::Event(_) | Woken::Due => {}
            }
        }
    }

    /// Notes a failed read. Returns an error if it is time to give up on the store.
    fn tolerate(&mut self, error: StoreError, has_waited: bool) -> Result<(), StoreError> {
        // A store that has answered before may have new credentials, which reach this host later.
        let may_pass = error.is_temporary() || error.kind() == ErrorKind::Refused && has_waited;
        if !may_pass {
            return Err(error);
        }
        if self.outage_since.is_none() {
            log_info!(Retry, "{error}; trying again");
        }
        self.last = None;
        let since = *self.outage_since.get_or_insert_with(BootInstant::now);
        let is_crowded = error.kind() == ErrorKind::Crowded && !self.is_over();
        let timeout = self.run.plan.terms.limits.store * if is_crowded { CROWDED_FACTOR } else { 1 };
        if since.after(timeout).left().is_zero() { Err(holder::timed_out(&error, timeout)) } else { Ok(()) }
    }

    /// Returns the indexes of the records whose keys are worth a request, the best one first.
    fn candidates(&self, records: &[Record]) -> Vec<usize> {
        let Acquisition { plan, enclosing, store, .. } = self.run;
        let mode = plan.terms.mode;
        let (inherited, mut others): (Vec<usize>, Vec<usize>) =
            (0..records.len()).partition(|index| enclosing.lease(store.identity(), &records[*index].key).is_some());
        if others.is_empty() && !inherited.iter().any(|index| self.may_enter(&records[*index])) {
            // The request is refused, and that tells the user why.
            return inherited;
        }
        let terms = plan.terms.info.terms();
        let is_free = |index: &usize| records[*index].looks_free(mode, &terms);
        others.sort_by_key(|index| (!records[*index].looks_owned(mode, &terms), self.misses.get(&records[*index].key)));
        let entries = inherited.into_iter().filter(|index| self.may_enter(&records[*index]));
        entries.chain(others.into_iter().filter(is_free)).collect()
    }

    /// Returns whether the lease of an enclosing run admits this run. A lost lease does: the request reports the loss.
    fn may_enter(&self, record: &Record) -> bool {
        let Acquisition { plan, enclosing, store, .. } = self.run;
        let holder = enclosing.lease(store.identity(), &record.key).and_then(|lease| record.hold(lease));
        holder.is_none_or(|held| held.mode.contains(plan.terms.mode) && held.levels.len() <= plan.max_reentry as usize)
    }

    /// Requests the keys with these indexes, until one is granted. Returns `None` if all are taken, and notes their holders.
    fn request(
        &mut self,
        indexes: &[usize],
        reading: &mut Reading,
        events: &mut EventLoop,
        report: &mut RunReport,
    ) -> Result<Option<Result<LeaseSet, ExitStatus>>, ExitError> {
        for &index in indexes {
            let record = &mut reading.records[index];
            let mut plan: RunPlan = self.run.plan.clone();
            (plan.terms.key, plan.terms.limits.wait) = (record.key.clone(), Some(Duration::ZERO));
            let mut leases = LeaseSet::new(Arc::clone(&reading.store));
            let single = Acquisition { plan: &plan, store: &reading.store, ..*self.run };
            let attempt = single.acquire_key(&record.key, &mut leases, Some(self.started), events, report);
            // A server without a free connection soon ends a request that does not wait. This run does wait.
            if attempt.as_ref().is_err_and(is_crowded) && !self.is_over() {
                break;
            }
            match attempt? {
                Attempt::Granted => {
                    let position = self.pool.keys.iter().position(|key| *key == record.key).unwrap_or_default();
                    // Without it, a message of the guardian names the first key.
                    let _ = self.pool.choice.0.send(&position.to_ne_bytes());
                    report.set_key(&record.key);
                    report.set_leases(&record.key, &leases);
                    return Ok(Some(Ok(leases)));
                }
                Attempt::GaveUp(status) => return Ok(Some(Err(status))),
                Attempt::Busy { holders, .. } => record.holders = holders,
                Attempt::Lost(_) | Attempt::Paused => {}
            }
            *self.misses.entry(record.key.clone()).or_default() += 1;
        }
        Ok(None)
    }

    /// Reports who holds the keys, and returns the exit status.
    fn give_up(&self, Reading { store, records }: &Reading, report: &mut RunReport) -> ExitStatus {
        let (terms, now) = (&self.run.plan.terms, store.now());
        let taken = |record: &Record| messages::taken(&record.key, &record.holders, record.queue.len(), now);
        let mut parts: Vec<String> = records.iter().take(SHOWN).map(taken).collect();
        parts.extend((records.len() > SHOWN).then(|| format!("{} more are taken", records.len() - SHOWN)));
        let end = match terms.limits.wait {
            _ if !self.is_over() => enclosing_run::way_out(&records[0].holders).unwrap_or_default().into(),
            Some(wait) if !wait.is_zero() => format!("; gave up after {}", messages::span(wait)),
            _ => String::new(),
        };
        let message =
            format!("no key is free{}: {}{end}", messages::place(self.run.settings, &**store), parts.join("; "));
        let is_paused = records.iter().all(|record| Reason::of(&record.holders) == Reason::Paused);
        let reason = if is_paused { Reason::Paused } else { Reason::Timeout };
        reason.log(MessageCode::Busy, &message);
        if let Some(first) = records.iter().find(|record| record.key == terms.key) {
            let (why, by) = acquire::refusal_reason(&first.holders);
            // The thread may be closing the store of the reading.
            acquire::note_refusal(terms, &**self.run.store, why, by);
            report.set_holders(&first.holders, now);
        }
        store.close();
        self.run.store.close();
        report.set_left_out(reason, message);
        ExitStatus::Code(terms.conflict)
    }
}

/// Returns whether a request has failed because the store had no connection left.
fn is_crowded(error: &ExitError) -> bool {
    error.error.downcast_ref::<StoreError>().is_some_and(|error| error.kind() == ErrorKind::Crowded)
}
