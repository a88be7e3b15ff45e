//! Logs each outage of the store once, and its end, however many jobs and minutes it has.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::codes::MessageCode;
use crate::exit::{Code, ExitError};
use crate::model::{HostTime, Key};
use crate::os::clock::BootInstant;
use crate::output::{self, Level};
use crate::store::{ErrorKind, StoreError};
use crate::view::messages;

/// An error that has kept a child of the loop from its work.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) message: String,
}

/// What the faults of one outage have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct FaultKind {
    /// The exit code that a run would have.
    code: u8,
    scope: Scope,
}

/// What has failed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Scope {
    Login,
    /// The requests for some or all jobs.
    Jobs,
    /// The record of one job, which is damaged.
    Record(Key),
}

/// The outages that go on.
#[derive(Default)]
pub(super) struct Outages(BTreeMap<FaultKind, Outage>);

pub(super) struct Outage {
    began: HostTime,
    logged_at: BootInstant,
    /// The last error that was logged, and its time.
    pub(super) message: String,
    pub(super) since: HostTime,
    /// The alarm commands that have been told of that error, and when.
    pub(super) alarmed: BTreeMap<OsString, HostTime>,
}

/// A delay that doubles with each failure. By default there is none.
#[derive(Clone, Copy, Default)]
pub(super) struct Backoff(Option<(HostTime, Duration)>);

impl FaultKind {
    pub(super) fn is(&self, code: Code) -> bool {
        self.code == code.number()
    }

    /// Returns whether the loop looks at no job while this goes on.
    pub(super) const fn is_of_login(&self) -> bool {
        matches!(self.scope, Scope::Login)
    }

    const fn is_of_store(&self) -> bool {
        !matches!(self.scope, Scope::Record(_))
    }
}

/// Returns an error about the record of a job, with its key.
pub(super) fn about_record(key: &Key, mut error: StoreError) -> ExitError {
    if !error.is_temporary() && !error.message.contains(&format!("'{key}'")) {
        error.message = format!("'{key}': {}", error.message);
    }
    error.into()
}

impl Fault {
    pub(super) const fn new(code: Code, message: String) -> Self {
        Self { kind: FaultKind { code: code.number(), scope: Scope::Jobs }, message }
    }

    pub(super) fn of(error: &ExitError) -> Self {
        // Only the child knows the secrets that it has read.
        Self::new(error.code, output::redact(&format!("{:#}", error.error)))
    }

    /// Returns the fault of a read of one record.
    pub(super) fn of_record(key: &Key, error: StoreError) -> Self {
        let is_damaged = !error.is_temporary() && matches!(error.kind, ErrorKind::Unfit | ErrorKind::Untrusted);
        let mut fault = Self::of(&about_record(key, error));
        if is_damaged {
            fault.kind.scope = Scope::Record(key.clone());
        }
        fault
    }

    /// Marks a refusal as that of a whole probe. It is another outage than that of a key which is always refused.
    pub(super) fn of_probe(mut self) -> Self {
        if self.kind.is(Code::Refused) {
            self.kind.scope = Scope::Login;
        }
        self
    }

    /// Prints the error, followed by a `consequence`.
    pub(super) fn report(&self, consequence: &str) {
        let code = Code::ALL.into_iter().find(|code| self.kind.is(*code)).unwrap_or(Code::Bug);
        output::print_always(Level::Error, code.into(), &format!("{}{consequence}", self.message));
    }
}

impl Outages {
    /// Returns whether the store itself is known to fail.
    pub(super) fn has_any(&self) -> bool {
        self.0.keys().any(FaultKind::is_of_store)
    }

    pub(super) fn has(&self, kind: &FaultKind) -> bool {
        self.0.contains_key(kind)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&FaultKind, &mut Outage)> {
        self.0.iter_mut()
    }

    /// Logs the fault of a job, unless its outage is known.
    ///
    /// If the job has worked since that outage was logged, its error has another cause, and is logged too. That does not hold for
    /// an unreachable store, which may answer now and then during one outage.
    pub(super) fn note(&mut self, fault: &Fault, worked_at: Option<BootInstant>, now: HostTime) {
        let known = self.0.get(&fault.kind);
        if known.is_none_or(|known| !fault.kind.is(Code::Unreachable) && worked_at > Some(known.logged_at)) {
            fault.report("; dlock keeps trying");
            let outage = Outage {
                began: known.map_or(now, |known| known.began),
                logged_at: BootInstant::now(),
                message: fault.message.clone(),
                since: now,
                alarmed: BTreeMap::new(),
            };
            self.0.insert(fault.kind.clone(), outage);
        }
    }

    /// Forgets the outages that no job `has` any more, and logs their end. The store must have answered.
    pub(super) fn end_unless(&mut self, has: impl Fn(&FaultKind) -> bool, now: HostTime) {
        let beginnings = |is_over: bool| {
            let of_store = self.0.iter().filter(|(kind, _)| kind.is_of_store() && has(kind) != is_over);
            of_store.map(|(_, outage)| outage.began).collect::<BTreeSet<_>>()
        };
        // If another error has taken the place of the first one, the end of that error is the news.
        if let Some(began) = beginnings(true).first().filter(|began| beginnings(false).last() < Some(began)) {
            let message = format!("the store works again, after {}", messages::span(now.since(*began)));
            output::print_always(Level::Info, MessageCode::StoreBack, &message);
        }
        self.0.retain(|kind, _| has(kind));
    }
}

impl Backoff {
    /// Notes a failure, and returns the new delay.
    pub(super) fn double(&mut self, [first, longest]: [Duration; 2], now: HostTime) -> Duration {
        let delay = self.0.map_or(first, |(_, last)| (last * 2).min(longest));
        self.0 = Some((now, delay));
        delay
    }

    pub(super) const fn has_begun(self) -> bool {
        self.0.is_some()
    }

    pub(super) fn is_over(self, now: HostTime) -> bool {
        // The clock may have been set back.
        self.0.is_none_or(|(failed, delay)| now.distance(failed) >= delay)
    }
}
