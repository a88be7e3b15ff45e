//! The rules that must hold in every simulation, and what has happened in the present one.

use std::cell::RefCell;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::memory::Stored;
use crate::clock::BootInstant;
use crate::model::{LeaseId, Mode, Timestamp};
use crate::store::engine::overflow;

/// What has happened in a simulation.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Outcome {
    /// The first rule that was broken.
    pub(super) violation: Option<String>,
    /// A hash of all writes and their times.
    pub(super) digest: u64,
    pub(super) grants: u64,
    /// The number of writes after which waiters were in the overflow queue.
    pub(super) overflows: u64,
    /// The leases on which clients rely, each until its deadline.
    claims: Vec<(LeaseId, Mode, BootInstant)>,
}

thread_local! {
    pub(super) static OUTCOME: RefCell<Outcome> = RefCell::default();
}

/// Notes that a rule is broken.
pub(super) fn fail(rule: &str) {
    let now = BootInstant::now().as_duration();
    OUTCOME.with_borrow_mut(|outcome| {
        outcome.violation.get_or_insert_with(|| format!("{rule}, after {now:?}"));
    });
}

pub(super) fn has_failed() -> bool {
    OUTCOME.with_borrow(|outcome| outcome.violation.is_some())
}

/// Notes that a client relies on a lease until `deadline`. No incompatible client may do so at the same time.
pub(super) fn claim(lease: LeaseId, mode: Mode, deadline: BootInstant) {
    give_up(lease);
    if !OUTCOME.with_borrow(|outcome| mode.fits(outcome.claims.iter().map(|(_, mode, _)| *mode))) {
        fail("incompatible holders within their deadlines");
    }
    OUTCOME.with_borrow_mut(|outcome| outcome.claims.push((lease, mode, deadline)));
}

/// Notes that a client no longer relies on a lease.
pub(super) fn give_up(lease: LeaseId) {
    OUTCOME.with_borrow_mut(|outcome| {
        outcome.claims.retain(|(other, _, deadline)| *other != lease && !deadline.left().is_zero());
    });
}

/// A client in the line for a key.
struct InLine {
    lease: LeaseId,
    mode: Mode,
    asked_at: Timestamp,
    until: Option<Timestamp>,
}

/// Returns the holders of a key, then the waiters of the record, then those of the overflow queue.
fn line(stored: &Stored) -> Vec<InLine> {
    let holders = stored.record.holders.iter().map(|it| InLine {
        lease: it.lease,
        mode: it.mode,
        asked_at: it.asked_at,
        until: None,
    });
    let entries = stored.entries.iter().filter_map(|(entry, until)| Some((overflow::waiter(entry)?, Some(*until))));
    let waiters = stored.record.queue.iter().map(|waiter| (waiter.clone(), waiter.until)).chain(entries);
    holders
        .chain(waiters.map(|(it, until)| InLine { lease: it.lease, mode: it.mode, asked_at: it.asked_at, until }))
        .collect()
}

/// Checks a write that the server executes at its time `now`.
pub(super) fn write(before: &Stored, after: &Stored, now: Timestamp) {
    let granted = || after.record.holders.iter().filter(|holder| before.record.hold(holder.lease).is_none());
    if after.record.fence < before.record.fence || granted().any(|holder| holder.fence <= before.record.fence) {
        fail("a fence that does not rise");
    }
    let (old, new) = (line(before), line(after));
    let place = |line: &[InLine], lease| line.iter().position(|it| it.lease == lease);
    for (was, waiter) in old.iter().enumerate().filter(|(_, it)| it.until.is_some_and(|until| until > now)) {
        let Some(ahead) = place(&new, waiter.lease).filter(|at| new[*at].until.is_some()) else { continue };
        let has_passed = |other: &InLine| {
            let may_share = other.until.is_none() && other.mode.fits([waiter.mode].into_iter());
            // A client that was cut off may get its old place again. If it is far too late for that, it joins the record.
            let is_back = other.asked_at <= waiter.asked_at || overflow::is_overtaken(other.asked_at, &before.record);
            place(&old, other.lease).is_none_or(|its| its > was) && !is_back && !may_share
        };
        if new[..ahead].iter().any(has_passed) {
            fail("a waiter that is passed by a later one");
        }
    }
    OUTCOME.with_borrow_mut(|outcome| {
        let mut hasher = DefaultHasher::new();
        (outcome.digest, BootInstant::now().as_duration(), after.record.fence.0, new.len()).hash(&mut hasher);
        outcome.digest = hasher.finish();
        outcome.grants += granted().count() as u64;
        outcome.overflows += u64::from(!after.entries.is_empty());
    });
}
