//! The simulated environment of a record: a clock that moves only when a test moves it, and the set of live owners.

use std::collections::BTreeSet;
use std::time::Duration;

use dlock::model::{
    AcquireRequest, Clock, CommandExit, Decision, EventKind, Fence, Forgotten, Holder, LeaseId, LevelId, OFFER,
    OwnerInfo, Pause, Record, Released, Renewed, Role, Ticket, Timestamp, Unlocked,
};

use super::terms::Terms;

/// The virtual time, and the tickets whose owners are alive.
#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) now: Timestamp,
    pub(crate) alive: BTreeSet<(Ticket, Role)>,
}

/// An operation on a record, with its arguments and its result.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Acquire(Box<AcquireRequest>, Decision),
    Renew(LevelId, Duration, Renewed),
    Release(LevelId, Released),
    Unlock(Vec<LeaseId>, bool, Unlocked),
    Remove(LeaseId, bool),
    Withdraw(LeaseId),
    Pause(Box<Pause>, Option<LevelId>),
    Forget(Forgotten, bool),
    Read,
}

/// A record before and after one operation: the input of every rule.
#[derive(Debug)]
pub(crate) struct Transition {
    pub(crate) world: World,
    pub(crate) before: Record,
    /// `before` without the leases and waiters that have expired by now.
    pub(crate) current: Record,
    /// The holds of `before` that have expired or cooled by now.
    pub(crate) ended: Vec<(EventKind, Holder)>,
    pub(crate) operation: Operation,
    pub(crate) after: Record,
}

impl Clock for World {
    fn now(&self) -> Timestamp {
        self.now
    }

    fn attends(&self, ticket: Ticket, role: Role) -> bool {
        self.alive.contains(&(ticket, role))
    }
}

impl World {
    /// Returns a world in November 2023 without live owners.
    pub(crate) fn new() -> Self {
        Self { now: Timestamp::from_micros(1_700_000_000_000_000), alive: BTreeSet::new() }
    }

    pub(crate) fn advance(&mut self, time: Duration) {
        self.now = self.now.after(time);
    }

    /// Returns the same world at another time.
    pub(crate) fn at(&self, now: Timestamp) -> Self {
        Self { now, ..self.clone() }
    }

    /// Marks the owner of `level` as alive in its current role.
    pub(crate) fn mark_alive(&mut self, record: &Record, level: LevelId) {
        if let Some((ticket, role, _)) = record.sign_of_life(level) {
            self.alive.retain(|(other, _)| *other != ticket);
            self.alive.insert((ticket, role));
        }
    }

    /// Marks the owner of `level` as dead.
    pub(crate) fn mark_dead(&mut self, record: &Record, level: LevelId) {
        if let Some((ticket, ..)) = record.sign_of_life(level) {
            self.alive.retain(|(other, _)| *other != ticket);
        }
    }

    pub(crate) fn acquire(&mut self, record: &mut Record, request: &AcquireRequest) -> Transition {
        let (before, world) = (record.clone(), self.clone());
        let result = record.acquire(self, request);
        self.mark_alive(record, request.level);
        let operation = Operation::Acquire(Box::new(request.clone()), result);
        let mut transition = Transition::new(world, before, operation, record);
        transition.world = self.clone();
        transition
    }

    pub(crate) fn renew(&self, record: &mut Record, level: LevelId, ttl: Duration) -> Transition {
        let before = record.clone();
        let result = record.renew(self, level, ttl);
        Transition::new(self.clone(), before, Operation::Renew(level, ttl, result), record)
    }

    pub(crate) fn release(&self, record: &mut Record, level: LevelId) -> Transition {
        let before = record.clone();
        let result = record.release(self, level, Some(CommandExit::default()));
        Transition::new(self.clone(), before, Operation::Release(level, result), record)
    }

    pub(crate) fn unlock(&self, record: &mut Record, leases: Vec<LeaseId>, force: bool) -> Transition {
        let before = record.clone();
        let result = record.unlock(self, &leases, force, &operator());
        Transition::new(self.clone(), before, Operation::Unlock(leases, force, result), record)
    }

    pub(crate) fn remove_waiter(&self, record: &mut Record, lease: LeaseId) -> Transition {
        let before = record.clone();
        let result = record.remove_waiter(self, lease, &operator());
        Transition::new(self.clone(), before, Operation::Remove(lease, result), record)
    }

    pub(crate) fn withdraw(&self, record: &mut Record, lease: LeaseId) -> Transition {
        let before = record.clone();
        record.withdraw(self, lease);
        Transition::new(self.clone(), before, Operation::Withdraw(lease), record)
    }

    pub(crate) fn pause(&self, record: &mut Record, pause: Pause, instead_of: Option<LevelId>) -> Transition {
        let before = record.clone();
        record.pause(self, &pause, instead_of);
        Transition::new(self.clone(), before, Operation::Pause(Box::new(pause), instead_of), record)
    }

    pub(crate) fn forget(&self, record: &mut Record) -> Transition {
        let (before, state) = (record.clone(), Forgotten { fence: record.fence, at: self.now });
        let result = record.forget(self, state);
        Transition::new(self.clone(), before, Operation::Forget(state, result), record)
    }

    pub(crate) fn read(&self, record: &Record) -> Transition {
        Transition::new(self.clone(), record.clone(), Operation::Read, &record.clone().seen(self))
    }
}

impl Transition {
    fn new(world: World, before: Record, operation: Operation, after: &Record) -> Self {
        let caller = if let Operation::Acquire(request, _) = &operation { Some(request.level) } else { None };
        let (current, ended) = without_expired(&world, &before, caller);
        Self { world, before, current, ended, operation, after: after.clone() }
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.world.now
    }

    /// Returns whether this operation is an acquire request of `lease`, which proves that its owner is alive.
    pub(crate) fn is_by(&self, lease: LeaseId) -> bool {
        matches!(&self.operation, Operation::Acquire(request, _) if request.lease == lease)
    }

    /// Returns the hold that this operation created.
    pub(crate) fn granted(&self) -> Option<&Holder> {
        self.after.holders.iter().find(|hold| hold.pause.is_none() && self.current.hold(hold.lease).is_none())
    }

    /// Returns the holds that exist before and after this operation, as pairs of both states.
    pub(crate) fn kept(&self) -> impl Iterator<Item = (&Holder, &Holder)> {
        self.current.holders.iter().filter_map(|was| Some((was, self.after.hold(was.lease)?)))
    }
}

/// Returns whether a level or waiter is still valid: until its end, or while its owner is alive if it has no end.
fn is_valid(world: &World, until: Option<Timestamp>, ticket: Ticket, role: Role) -> bool {
    until.map_or(world.alive.contains(&(ticket, role)), |end| world.now < end)
}

/// Removes what has expired from a record, and returns the holds that ended.
///
/// This is a second implementation, independent of the model that it checks.
fn without_expired(world: &World, before: &Record, caller: Option<LevelId>) -> (Record, Vec<(EventKind, Holder)>) {
    let mut current = before.clone();
    let mut ended = Vec::new();
    current.holders.clear();
    for was in &before.holders {
        let mut hold = was.clone();
        hold.levels.retain(|level| is_valid(world, level.until, level.ticket, Role::Holding));
        // The unlock of an owner's lease only waits for the runs inside, and for its keeper.
        let Terms { is_for_owner, keeper, .. } = Terms::of(&hold.info);
        if hold.revoked && is_for_owner && !keeper && hold.levels.iter().all(|level| level.id == hold.lease) {
            hold.levels.clear();
        }
        let is_cooling = !hold.revoked && hold.hold_until.is_some_and(|end| world.now < end);
        let is_over = hold.levels.is_empty() && !is_cooling;
        if hold.levels.is_empty() && !was.levels.is_empty() {
            ended.push((EventKind::Expired, was.clone()));
            current.counters.expiries += 1;
        } else if is_over {
            ended.push((EventKind::Cooled, was.clone()));
        }
        if is_over {
            current.fence = Fence(current.fence.0 + u64::from(hold.pause.is_none()));
        } else {
            current.holders.push(hold);
        }
    }
    current.queue.retain(|waiter| {
        let missed_offer = waiter.offered_at.is_some_and(|offered| offered.after(OFFER) <= world.now);
        let is_alive = is_valid(world, waiter.until, waiter.ticket, Role::Waiting);
        caller == Some(waiter.lease) || (is_alive && !missed_offer)
    });
    (current, ended)
}

/// Returns one of two pauses.
pub(crate) fn pause(number: usize, left: Duration) -> Pause {
    let lease = LeaseId::new(u128::MAX.wrapping_sub(1_000 + number as u128).to_le_bytes());
    let since = Timestamp::from_micros(1_600_000_000_000_000 + number as u64);
    let info = OwnerInfo { note: Some(format!("{{}}% \"{number}\" é\r\n")), ..OwnerInfo::default() };
    Pause { lease, since, pattern: "k*".into(), left, info }
}

/// Returns the user who unlocks keys in these tests. The host name needs escapes in JSON.
pub(crate) fn operator() -> OwnerInfo {
    OwnerInfo { host: "\"desk\" é".into(), pid: 7, user: "ops".into(), ..OwnerInfo::default() }
}
