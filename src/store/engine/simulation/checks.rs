//! The rules that must hold in every simulation, and what has happened in the present one.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use super::memory::Stored;
use crate::model::{AcquireRequest, Holder, Key, LeaseId, LevelId, Mode, Record, Terms, Timestamp, Waiter};
use crate::os::clock::BootInstant;
use crate::store::engine::entries;

/// How long after a client the last waiter of a record may have come before the client may skip the overflow queue.
///
/// The engine's constant is not used here, so that a mistake in it breaks a rule.
const MAX_OVERTAKING: Duration = Duration::from_secs(10);

/// What has happened in a simulation.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Outcome {
    /// The first rule that was broken.
    pub(super) violation: Option<String>,
    /// A hash of all writes and their times.
    pub(super) digest: u64,
    pub(super) counts: Counts,
    claims: Vec<Claim>,
    /// The highest build number on which a client has relied.
    deployed: Option<u64>,
    /// The waiters whose removal the store has confirmed.
    removed: Vec<LeaseId>,
    /// The leases of scripts that a request with `--replace` has taken. Nothing stops such a script.
    replaced: Vec<LeaseId>,
}

/// How often the situations have occurred that the rules are about.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Counts {
    pub(super) grants: u64,
    /// The number of writes after which waiters were in the overflow queue.
    pub(super) overflows: u64,
    /// The number of runs that have entered the lease of their owner.
    pub(super) entries: u64,
    pub(super) removals: u64,
    /// The number of holders that a request with `--replace` has stopped.
    pub(super) replacements: u64,
    pub(super) grants_in_pause: u64,
    /// The number of keepers that were asked to release their key.
    pub(super) unlocked_keepers: u64,
    /// The number of runs that have got the second key of their pool.
    pub(super) grants_of_spare: u64,
    /// The number of waits that `-w` has ended on a busy key, and on a crowded server.
    pub(super) timeouts: u64,
    pub(super) crowded_timeouts: u64,
    /// The number of waits that a signal has ended.
    pub(super) signals: u64,
}

impl Counts {
    pub(super) const fn add(&mut self, other: &Self) {
        self.grants += other.grants;
        self.overflows += other.overflows;
        self.entries += other.entries;
        self.removals += other.removals;
        self.replacements += other.replacements;
        self.grants_in_pause += other.grants_in_pause;
        self.unlocked_keepers += other.unlocked_keepers;
        self.grants_of_spare += other.grants_of_spare;
        self.timeouts += other.timeouts;
        self.crowded_timeouts += other.crowded_timeouts;
        self.signals += other.signals;
    }
}

/// A level on which a client relies until its deadline.
#[derive(Clone, Debug, PartialEq)]
struct Claim {
    key: Key,
    lease: LeaseId,
    level: LevelId,
    mode: Mode,
    /// The name of the owner, if the client is a run.
    run_of: Option<String>,
    deadline: BootInstant,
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

pub(super) fn count(counts: &Counts) {
    OUTCOME.with_borrow_mut(|outcome| outcome.counts.add(counts));
}

pub(super) fn has_failed() -> bool {
    OUTCOME.with_borrow(|outcome| outcome.violation.is_some())
}

/// Notes that a client relies on a level until `deadline`. No incompatible client may do so at the same time.
pub(super) fn claim(key: &Key, request: &AcquireRequest, deadline: BootInstant) {
    let &AcquireRequest { lease, level, mode, attended, .. } = request;
    let Terms { sequence, owner, ttl_ms, .. } = request.terms().clone();
    let run_of = owner.filter(|_| attended && ttl_ms.is_none());
    give_up(level);
    if is_replaced(level) {
        return;
    }
    let (mut others, deployed) = OUTCOME.with_borrow(|outcome| (outcome.claims.clone(), outcome.deployed));
    others.retain(|other| other.key == *key);
    let leases: BTreeMap<_, _> = others.iter().filter(|it| it.lease != lease).map(|it| (it.lease, it.mode)).collect();
    if !mode.fits(leases.into_values()) {
        fail("incompatible holders within their deadlines");
    }
    if run_of.is_some() && others.iter().any(|other| other.run_of == run_of) {
        fail("two runs of one owner within their deadlines");
    }
    // A build that shares the key goes on while a newer one begins.
    if mode == Mode::Exclusive && sequence.is_some() && sequence < deployed {
        fail("a build that deploys after a newer one");
    }
    OUTCOME.with_borrow_mut(|outcome| {
        outcome.deployed = deployed.max(sequence);
        outcome.claims.push(Claim { key: key.clone(), lease, level, mode, run_of, deadline });
    });
}

fn is_replaced(level: LevelId) -> bool {
    OUTCOME.with_borrow(|outcome| outcome.replaced.contains(&level))
}

/// Notes that the store has told a client within its deadline that its level is gone.
pub(super) fn lose_early(level: LevelId) {
    if !is_replaced(level) {
        fail("a holder that is told within its deadline that it has lost its lease");
    }
}

/// Notes the holders that a write has stopped for a request with `--replace`.
fn note_replacements(before: &Record, after: &Record) {
    for was in leases(before).filter(|was| !was.revoked) {
        if after
            .events
            .iter()
            .any(|event| event.lease == was.lease.short() && event.by.iter().any(|by| by.terms.replace))
        {
            count(&Counts { replacements: 1, ..Counts::default() });
            if !was.attended || was.entered {
                OUTCOME.with_borrow_mut(|outcome| outcome.replaced.push(was.lease));
                give_up(was.lease);
            }
        }
    }
}

/// Notes that a client no longer relies on a level.
pub(super) fn give_up(level: LevelId) {
    OUTCOME.with_borrow_mut(|outcome| outcome.claims.retain(|it| it.level != level && !it.deadline.left().is_zero()));
}

/// Notes that the store has confirmed the removal of a waiter. It must not get the key afterwards.
pub(super) fn note_removal(waiter: LeaseId) {
    OUTCOME.with_borrow_mut(|outcome| {
        outcome.removed.push(waiter);
        outcome.counts.removals += 1;
    });
}

/// A client in the line for a key.
#[derive(Debug)]
struct InLine {
    lease: LeaseId,
    mode: Mode,
    terms: Terms,
    asked_at: Timestamp,
    until: Option<Timestamp>,
    is_in_overflow: bool,
}

fn leases(record: &Record) -> impl Iterator<Item = &Holder> {
    record.holders.iter().filter(|holder| holder.pause.is_none())
}

/// Returns the holders of a key, then the waiters of the record, then those of the overflow queue.
fn line(stored: &Stored) -> Vec<InLine> {
    let holders = leases(&stored.record).map(|it| InLine {
        lease: it.lease,
        mode: it.mode,
        terms: it.terms().clone(),
        asked_at: it.asked_at,
        until: None,
        is_in_overflow: false,
    });
    let in_record = stored.record.queue.iter().map(|waiter| (waiter.clone(), None));
    let entries = stored.entries.iter().filter_map(|(entry, until)| Some((entries::waiter_of(entry)?, Some(*until))));
    let waiters = in_record.chain(entries).filter(|(it, _)| stored.record.removal(it.lease).is_none());
    let waiters = waiters.map(|(it, entry_until)| InLine {
        lease: it.lease,
        mode: it.mode,
        terms: it.terms().clone(),
        asked_at: it.asked_at,
        until: entry_until.or(it.until),
        is_in_overflow: entry_until.is_some(),
    });
    holders.chain(waiters).collect()
}

/// Checks a write that the server executes at its time `now`.
pub(super) fn write(before: &Stored, after: &Stored, now: Timestamp) {
    let granted: Vec<_> = leases(&after.record).filter(|holder| before.record.hold(holder.lease).is_none()).collect();
    if after.record.fence < before.record.fence || granted.iter().any(|holder| holder.fence <= before.record.fence) {
        fail("a fence that does not rise");
    }
    let (line, is_paused) = (line(after), after.record.pauses().next().is_some());
    check_order(before, &after.record, &line, now);
    check_terms(&before.record, &after.record, &granted);
    note_replacements(&before.record, &after.record);
    if line.iter().any(|it| it.is_in_overflow && it.terms != Terms::default()) {
        fail("a waiter with terms in the overflow queue");
    }
    let is_entered = |it: &&Holder| it.entered && before.record.hold(it.lease).is_some_and(|was| !was.entered);
    let is_told = |it: &&Holder| it.revoked && before.record.hold(it.lease).is_some_and(|was| !was.revoked);
    OUTCOME.with_borrow_mut(|outcome| {
        let mut hasher = DefaultHasher::new();
        (outcome.digest, BootInstant::now().as_duration(), after.record.fence.0, line.len()).hash(&mut hasher);
        outcome.digest = hasher.finish();
        outcome.counts.add(&Counts {
            grants: granted.len() as u64,
            overflows: u64::from(!after.entries.is_empty()),
            entries: leases(&after.record).filter(is_entered).count() as u64,
            removals: 0,
            grants_in_pause: if is_paused { granted.len() as u64 } else { 0 },
            unlocked_keepers: leases(&after.record).filter(is_told).count() as u64,
            grants_of_spare: if after.record.key.as_str() == "spare" { granted.len() as u64 } else { 0 },
            ..Counts::default()
        });
    });
}

/// Returns whether the last other waiter without terms in a record came more than [`MAX_OVERTAKING`] after a client.
fn is_far_behind(client: &InLine, record: &Record) -> bool {
    let last = record.queue.iter().rfind(|it| it.lease != client.lease && *it.terms() == Terms::default());
    last.is_some_and(|last| last.asked_at.since(client.asked_at) > MAX_OVERTAKING)
}

/// Checks that no client has passed a waiter without a right to do so.
fn check_order(before: &Stored, after: &Record, new: &[InLine], now: Timestamp) {
    let old = line(before);
    let is_paused = after.pauses().next().is_some();
    // The waiter that has overtaken a client may have moved to the record in this very write.
    let is_overtaken = |client: &InLine| is_far_behind(client, &before.record) || is_far_behind(client, after);
    let place = |line: &[InLine], lease| line.iter().position(|it| it.lease == lease);
    for (was, waiter) in old.iter().enumerate().filter(|(_, it)| it.until.is_some_and(|until| until > now)) {
        let Some(ahead) = place(new, waiter.lease).filter(|at| new[*at].until.is_some()) else { continue };
        let has_passed = |other: &InLine| {
            let may_share = other.until.is_none() && other.mode.fits([waiter.mode].into_iter());
            // A client that was cut off may get its old place again. If it is far too late for that, it joins the record.
            let is_back = || other.asked_at <= waiter.asked_at || is_overtaken(other);
            let has_right = other.terms.replace
                || other.terms.first && !waiter.terms.first
                || other.terms.ignore_pause && !waiter.terms.ignore_pause && (is_paused || waiter.is_in_overflow);
            // A waiter with terms joins the record at once. It has only passed the overflow queue when it gets the key.
            let was_behind = if waiter.is_in_overflow && other.terms != Terms::default() {
                let is_later = |it: &InLine| it.terms == Terms::default() && it.asked_at > waiter.asked_at;
                let has_lost_place = old[..was].iter().filter(|it| it.until.is_some()).any(is_later);
                other.until.is_none() && before.record.hold(other.lease).is_none() && !has_lost_place
            } else {
                place(&old, other.lease).is_none_or(|its| its > was)
            };
            was_behind && !may_share && !has_right && !is_back()
        };
        if new[..ahead].iter().any(has_passed) {
            fail(&format!("a waiter that is passed by a later one: {waiter:?} in {old:?}, then {new:?}"));
        }
    }
}

/// Checks the rules for build numbers, owners, slots, pauses and removed waiters.
fn check_terms(before: &Record, after: &Record, granted: &[&Holder]) {
    let builds = granted.iter().map(|holder| holder.terms()).chain(after.queue.iter().map(Waiter::terms));
    let builds = builds.filter(|terms| terms.sequence.is_some());
    let is_superseded = |own: &Terms| {
        // A pause may have kept the newer build out.
        let mut rivals = builds.clone().filter(|other| other.ignore_pause || !own.ignore_pause);
        own.sequence < after.sequence || rivals.any(|other| own.sequence < other.sequence)
    };
    if after.sequence < before.sequence || builds.clone().any(is_superseded) {
        fail("a superseded build that waits or gets the key");
    }
    if granted.iter().any(|holder| holder.terms().replace) && leases(after).any(|holder| holder.revoked) {
        fail("a run that starts beside a holder that it replaces");
    }
    let (mut owners, mut slots) = (BTreeSet::new(), BTreeSet::new());
    if !leases(after).filter_map(|holder| holder.terms().owner.as_ref()).all(|owner| owners.insert(owner)) {
        fail("two holders with one owner");
    }
    let mut of_slots = leases(after).filter(|holder| matches!(holder.mode, Mode::Slots(_)));
    if !of_slots.all(|holder| holder.slot.is_some_and(|slot| slots.insert(slot))) {
        fail("a holder without a slot of its own");
    }
    if after.pauses().next().is_some() && granted.iter().any(|holder| !holder.terms().ignore_pause) {
        fail("a grant during a pause");
    }
    if OUTCOME.with_borrow(|outcome| granted.iter().any(|holder| outcome.removed.contains(&holder.lease))) {
        fail("a removed waiter that gets the key");
    }
}
