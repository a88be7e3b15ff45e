//! Logs each outage of the store once, and its end, however many jobs and minutes it has.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::time::Duration;

use super::protocol::Effects;
use crate::codes::MessageCode;
use crate::exit::Code;
use crate::model::HostTime;
use crate::os::clock::BootInstant;
use crate::output::Level;
use crate::scheduler::fault::{Fault, FaultKind};
use crate::view::messages;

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
    pub(super) fn note(&mut self, fault: &Fault, worked_at: Option<BootInstant>, effects: &mut Effects) {
        let now = effects.now.wall;
        let known = self.0.get(&fault.kind);
        if known.is_none_or(|known| !fault.kind.is(Code::Unreachable) && worked_at > Some(known.logged_at)) {
            effects.log(Level::Error, fault.code(), format!("{}; dlock keeps trying", fault.message));
            let outage = Outage {
                began: known.map_or(now, |known| known.began),
                logged_at: effects.now.boot,
                message: fault.message.clone(),
                since: now,
                alarmed: BTreeMap::new(),
            };
            self.0.insert(fault.kind.clone(), outage);
        }
    }

    /// Forgets the outages that no job `has` any more, and logs their end. The store must have answered.
    pub(super) fn end_unless(&mut self, has: impl Fn(&FaultKind) -> bool, effects: &mut Effects) {
        let beginnings = |is_over: bool| {
            let of_store = self.0.iter().filter(|(kind, _)| kind.is_of_store() && has(kind) != is_over);
            of_store.map(|(_, outage)| outage.began).collect::<BTreeSet<_>>()
        };
        // If another error has taken the place of the first one, the end of that error is the news.
        if let Some(began) = beginnings(true).first().filter(|began| beginnings(false).last() < Some(began)) {
            let message = format!("the store works again, after {}", messages::span(effects.now.wall.since(*began)));
            effects.log(Level::Info, MessageCode::StoreBack, message);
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
