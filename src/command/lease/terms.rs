//! Requests a key on the terms of `--sequence` and `--owner`, and finds out why a store has sent a request away.

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::report::Reason;
use super::{acquire, enclosing_run};
use crate::clock::BootInstant;
use crate::command::retry;
use crate::config::{AcquireOptions, Settings};
use crate::event::Event;
use crate::event_loop::{EventLoop, Woken};
use crate::exit::{ExitError, ExitStatus};
use crate::holder::{self, Acquired, Lease, LeaseSet, MAX_BACKOFF, REQUEST_TIMEOUT, Timeouts};
use crate::message_code::{MessageCode, log_info};
use crate::model::{AcquireRequest, Holder, Key, LeaseId, Obstacle, OwnerInfo, Record, Refusal};
use crate::stdio::StdioWatch;
use crate::store::Store;
use crate::sys;

/// How often a run reads the record while another run is inside the lease of its owner.
const ENTRY_POLL: Duration = Duration::from_millis(200);

/// How long the re-entry of `dlock acquire` lasts if its process dies.
const ENTRY_TTL: Duration = Duration::from_secs(5);

/// The field of [`OwnerInfo`] for [`set_build_of`].
const BUILD_OF: &str = "build_of";

/// How often in a row a request is repeated whose obstacle was gone when the record was read.
const MAX_REPEATS: u32 = 20;

/// The end of a request.
pub(in crate::command) enum Answer {
    Acquired(Acquired),
    /// The owner of a request by `dlock acquire` had this lease already.
    Renewed(Lease),
    LeftOut(LeftOut),
}

/// Why a request is left out, whether or not the key is free.
pub(in crate::command) enum LeftOut {
    /// The build with this number is newer, and does this with the key.
    Superseded(u64, &'static str),
    /// This user has removed the request from the queue.
    Removed(Box<OwnerInfo>),
}

/// What a client does with a lease that its owner has already.
#[derive(Clone, Copy)]
pub(in crate::command) enum Joining {
    /// A run enters it.
    Enter,
    /// A run with this option must not enter it.
    Refuse(&'static str),
    /// `dlock acquire` renews it, by its own ttl unless the user has given one.
    Renew { has_ttl: bool },
    /// A keeper needs a lease of its own.
    Keep,
}

/// One client that wants a key.
pub(in crate::command) struct Claim<'a> {
    pub(in crate::command) settings: &'a Settings,
    pub(in crate::command) options: &'a AcquireOptions,
    /// The leases that the client has already.
    pub(in crate::command) held: &'a mut LeaseSet,
    pub(in crate::command) events: &'a mut EventLoop,
    pub(in crate::command) wait_until: Option<BootInstant>,
    pub(in crate::command) joining: Joining,
}

impl Claim<'_> {
    /// Waits for the key like [`holder::acquire`]. If the owner has a lease, or gets one meanwhile, a run enters it and
    /// `dlock acquire` renews it.
    pub(in crate::command) fn request(&mut self, mut request: AcquireRequest) -> Result<Answer, ExitError> {
        let is_pause = |holder: &Holder| holder.pause.is_some();
        let mut repeats = 0;
        while repeats < MAX_REPEATS {
            match self.send(&request)? {
                Acquired::Refused(Refusal::Lost) => {}
                // A quorum names only the pause, which is not the reason.
                Acquired::Busy(holders, waiting)
                    if request.info.terms().ignore_pause && holders.iter().any(is_pause) =>
                {
                    let mut holders = self.read()?.holders;
                    holders.retain(|holder| !is_pause(holder));
                    return Ok(Answer::Acquired(Acquired::Busy(holders, waiting)));
                }
                acquired => return Ok(Answer::Acquired(acquired)),
            }
            let record = self.read()?;
            match record.obstacle(&request) {
                Some(Obstacle::Removed(by)) => {
                    // The store remembers the removal until then.
                    self.take_back(request.level);
                    return Ok(Answer::LeftOut(LeftOut::Removed(Box::new(by))));
                }
                Some(Obstacle::Superseded(number)) => return Ok(Answer::LeftOut(superseded(&record, number))),
                Some(Obstacle::Owned(holder)) => {
                    if let Some(answer) = self.join(&request, &holder, record)? {
                        return Ok(answer);
                    }
                }
                None if !request.info.has_terms() || request.level != request.lease => break,
                None if record.unlocked_by(request.lease).is_some() => break,
                None => {
                    holder::backoff(MAX_BACKOFF * repeats.min(1));
                    repeats += 1;
                }
            }
            request.lease = acquire::new_id()?;
            request.level = request.lease;
        }
        Ok(Answer::Acquired(Acquired::Refused(Refusal::Lost)))
    }

    /// Joins the lease of the owner. Returns `None` if that ends first.
    fn join(&mut self, request: &AcquireRequest, holder: &Holder, record: Record) -> Result<Option<Answer>, ExitError> {
        let key = &self.options.key;
        let is_same_process = (&holder.info.host, holder.info.pid) == (&request.info.host, request.info.pid);
        match self.joining {
            Joining::Enter => self.enter(request, holder.lease, record),
            Joining::Refuse(option) => Err(ExitError::usage(format!(
                "'{option}' has no effect inside the lease of the owner of '{key}'; leave out one of them"
            ))),
            Joining::Renew { has_ttl } => self.renew(request, holder, has_ttl),
            Joining::Keep if !holder.has_keeper() => Err(ExitError::usage(format!(
                "the owner of '{key}' has a lease without '--while' already; leave out that option, or release it first"
            ))),
            Joining::Keep if is_same_process => self.renew(request, holder, false),
            // The end of the other process would end the lease for both.
            Joining::Keep => self.await_end(holder),
        }
    }

    /// Waits until a lease has ended. Returns the answer if the wait ends before that.
    fn await_end(&mut self, holder: &Holder) -> Result<Option<Answer>, ExitError> {
        let mut stdio = StdioWatch::new();
        while !self.is_over() {
            if let Some(signal) = self.sleep(&mut stdio) {
                return Ok(Some(Answer::Acquired(Acquired::Signal(signal))));
            }
            if !self.read()?.hold(holder.lease).is_some_and(Holder::has_first_level) {
                return Ok(None);
            }
        }
        Ok(Some(Answer::Acquired(Acquired::Busy(vec![holder.clone()], 0))))
    }

    /// Enters the lease of the owner as soon as no other run is inside. Returns `None` if the owner loses it meanwhile.
    fn enter(
        &mut self,
        request: &AcquireRequest,
        lease: LeaseId,
        mut record: Record,
    ) -> Result<Option<Answer>, ExitError> {
        let (owner, mut stdio) = (request.info.terms().owner.unwrap_or_default(), StdioWatch::new());
        let (mut has_waited, mut has_missed) = (false, false);
        loop {
            let Some(holder) = record.hold(lease).filter(|holder| holder.belongs_to(&owner)) else { return Ok(None) };
            let entry = AcquireRequest { lease, level: acquire::new_id()?, max_reentry: 1, ..request.clone() };
            if let Some(Obstacle::Superseded(number)) = record.obstacle(&entry) {
                return Ok(Some(Answer::LeftOut(superseded(&record, number))));
            }
            if holder.levels.len() == 1 {
                match self.send(&entry)? {
                    Acquired::Lease(mut lease) => {
                        let ttl = holder.info.terms().ttl().unwrap_or(self.options.ttl);
                        if let Err(error) = lease.keep_owner_alive(ttl) {
                            acquire::release(lease);
                            return Err(ExitError::os("cannot renew a lease", &error));
                        }
                        return Ok(Some(Answer::Acquired(Acquired::Lease(lease))));
                    }
                    // A minority of a quorum may have let this run in.
                    Acquired::Refused(Refusal::TooDeep(_) | Refusal::Lost) => self.take_back(entry.level),
                    acquired => return Ok(Some(Answer::Acquired(acquired))),
                }
                has_missed = !has_missed;
            }
            // After a refusal, the next read may find a better reason than a busy key.
            if self.is_over() && !(has_missed && holder.levels.len() == 1) {
                return Ok(Some(Answer::Acquired(Acquired::Busy(vec![holder.clone()], 0))));
            }
            if !std::mem::replace(&mut has_waited, true) {
                log_info!(Waiting, "waiting for another run inside the lease of '{owner}' on '{}'", self.options.key);
            }
            if let Some(signal) = self.sleep(&mut stdio) {
                return Ok(Some(Answer::Acquired(Acquired::Signal(signal))));
            }
            record = self.read()?;
        }
    }

    /// Renews the lease of the owner, if the other terms of the request allow that. Returns `None` if it has ended.
    fn renew(&mut self, request: &AcquireRequest, holder: &Holder, has_ttl: bool) -> Result<Option<Answer>, ExitError> {
        let (key, store) = (&self.options.key, Arc::clone(self.held.store()));
        // A short re-entry checks the mode, the fence and the build number, and extends the minimum hold time.
        let entry = AcquireRequest {
            lease: holder.lease,
            level: acquire::new_id()?,
            ttl: Some(acquire::effective_ttl(ENTRY_TTL, &*store)),
            max_reentry: u32::MAX,
            attended: true,
            ..request.clone()
        };
        match self.send(&entry)? {
            Acquired::Lease(_) => {
                holder::release(&*store, key, entry.level, None, self.options.limits.store)?;
            }
            Acquired::Refused(Refusal::Lost) => {
                let record = self.read()?;
                let Some(Obstacle::Superseded(number)) = record.obstacle(&entry) else { return Ok(None) };
                return Ok(Some(Answer::LeftOut(superseded(&record, number))));
            }
            acquired => return Ok(Some(Answer::Acquired(acquired))),
        }
        let ttl = holder.info.terms().ttl().filter(|_| !has_ttl).or(request.ttl).unwrap_or(self.options.ttl);
        Ok(retry(self.settings, || Lease::take_over(&store, key, holder, ttl))?.map(Answer::Renewed))
    }

    /// Sends a request, and waits in the queue for the time that is left.
    fn send(&mut self, request: &AcquireRequest) -> Result<Acquired, ExitError> {
        let (settings, key, store) = (self.settings, &self.options.key, Arc::clone(self.held.store()));
        let start_wait = || enclosing_run::start_wait(settings, &*store, key, request.lease);
        let timeouts = Timeouts { wait: self.wait_until.map(BootInstant::left), ..self.options.limits };
        Ok(holder::acquire(self.held, key, request, timeouts, self.events, &start_wait)?)
    }

    fn read(&self) -> Result<Record, ExitError> {
        let key = &self.options.key;
        let record = retry(self.settings, || self.held.store().inspect_head(key))?;
        Ok(record.unwrap_or_else(|| Record::new(key.clone())))
    }

    /// Releases a level that was refused. If that fails, the store removes what is left of it by itself.
    fn take_back(&self, level: LeaseId) {
        if let Err(error) = self.held.store().release(&self.options.key, level, None, REQUEST_TIMEOUT) {
            log_info!(NotReleased, "cannot take back the request for '{}': {error}", self.options.key);
        }
    }

    fn is_over(&self) -> bool {
        self.wait_until.is_some_and(|until| until.left().is_zero())
            || self.held.lost().is_some()
            || self.held.is_paused()
    }

    /// Sleeps until the next read. Returns the signal that ends the wait, if there is one.
    fn sleep(&mut self, stdio: &mut StdioWatch) -> Option<Signal> {
        let until = BootInstant::now().after(ENTRY_POLL);
        loop {
            match self.events.wait(&stdio.connected(), Some(until)) {
                Woken::Due => return None,
                Woken::Ready(index) => {
                    stdio.lose(index);
                    if stdio.is_abandoned() {
                        return Some(Signal::SIGHUP);
                    }
                }
                Woken::Event(Event::Signal(Signal::SIGWINCH | Signal::SIGCONT)) => {}
                Woken::Event(Event::Signal(Signal::SIGTSTP)) => sys::stop(),
                Woken::Event(Event::Signal(signal)) => return Some(signal),
                Woken::Event(event) => self.held.apply(&event),
            }
        }
    }
}

/// Marks a request for a further key of `--also` as one of a build that needs the key `main`.
///
/// The build number does not count for the further key, which other pipelines may use, too.
pub(super) fn set_build_of(info: &mut OwnerInfo, main: &Key) {
    if let Some(number) = info.terms().sequence {
        info.change_terms(|terms| terms.sequence = None);
        info.unknown.insert(BUILD_OF.into(), serde_json::json!([main, number]));
    }
}

/// Returns the main key and the number of a build, if this is its request for a further key.
pub(super) fn build_of(info: &OwnerInfo) -> Option<(&str, u64)> {
    let build = info.unknown.get(BUILD_OF)?;
    Some((build[0].as_str()?, build[1].as_u64()?))
}

/// Returns what the build with this number does with the key.
fn superseded(record: &Record, number: u64) -> LeftOut {
    let is_it = |info: &OwnerInfo| info.terms().sequence == Some(number);
    let state = if record.holders.iter().any(|holder| is_it(&holder.info) && !holder.is_cooling()) {
        "holds it"
    } else if record.sequence == Some(number) {
        "has held it"
    } else {
        "waits for it"
    };
    LeftOut::Superseded(number, state)
}

impl LeftOut {
    pub(super) const fn reason(&self) -> Reason {
        match self {
            Self::Superseded(..) => Reason::Superseded,
            Self::Removed(_) => Reason::Removed,
        }
    }

    /// Reports why the request is left out. Returns the exit status and the message.
    pub(in crate::command) fn report(&self, options: &AcquireOptions, store: &dyn Store) -> (ExitStatus, String) {
        let key = &options.key;
        let (code, by, message) = match self {
            Self::Superseded(number, state) => {
                let own = options.info.terms().sequence.unwrap_or_default();
                let message = format!("'{key}': build {own} is superseded by build {number}, which {state}");
                (MessageCode::Superseded, None, message)
            }
            Self::Removed(by) => {
                let message = format!("'{key}': removed from the queue by {}", by.with_note());
                (MessageCode::Removed, Some(&**by), message)
            }
        };
        self.reason().log(code, &message);
        acquire::note_refusal(options, store, self.reason().name(), by);
        (ExitStatus::Code(options.conflict), message)
    }
}
