//! The rules of locking. Each rule is a predicate on one transition, so that a failure names the broken rule.

use std::collections::BTreeSet;

use dlock::model::{
    Decision, Event, EventKind, Grant, Holder, LeaseId, MAX_EVENTS, Mode, OFFER, Refusal, Released, Renewed, Role,
    Timestamp, Unlocked, WaitMode, Waiter,
};

use super::world::{Operation, Transition};

pub(super) type Rule = fn(&Transition) -> bool;

macro_rules! rules {
    ($($rule:ident),* $(,)?) => { &[$((stringify!($rule), $rule as $crate::model::lock_rules::rules::Rule)),*] };
}
pub(super) use rules;

const RULES: &[(&str, Rule)] = rules![
    the_modes_of_all_holders_are_compatible,
    a_lease_occurs_once_as_holder_or_waiter,
    an_ended_lease_never_comes_back,
    a_lease_does_not_end_early,
    a_lease_ends_exactly_when_the_record_says,
    a_cooling_key_stays_taken_exactly_for_its_min_hold,
    the_fence_rises_at_each_grant_and_each_end,
    reentry_keeps_fence_mode_and_grant_time,
    no_grant_overtakes_the_queue,
    a_compatible_request_is_granted_at_once,
    the_queue_is_first_come_first_served,
    a_waiter_keeps_its_ticket_and_arrival_time,
    a_dead_waiter_leaves_the_queue,
    a_waiter_that_ignores_its_offer_leaves_the_queue,
    the_key_is_offered_to_waiters_that_could_take_it,
    a_repeated_request_gets_the_same_result,
    if_fence_grants_only_a_free_key_with_that_fence,
    reentry_needs_a_live_lease_and_has_a_limit,
    a_renewal_never_revives_a_lease,
    a_renewal_neither_shortens_a_lease_nor_adds_up,
    a_revoked_lease_is_not_extended,
    a_release_removes_one_level_and_reports_the_result,
    a_second_release_changes_nothing,
    unlock_ends_only_the_named_leases,
    the_counters_match_the_operations,
    the_events_match_the_operations_up_to_the_limit,
    tickets_rise_and_are_never_reused,
    reading_twice_gives_the_same_record,
];

/// The rules that also hold with terms and pauses.
pub(super) const FOR_ALL_TERMS: &[(&str, Rule)] = rules![
    a_lease_occurs_once_as_holder_or_waiter,
    a_lease_ends_exactly_when_the_record_says,
    reentry_keeps_fence_mode_and_grant_time,
    a_waiter_keeps_its_ticket_and_arrival_time,
    a_dead_waiter_leaves_the_queue,
    a_waiter_that_ignores_its_offer_leaves_the_queue,
    a_renewal_never_revives_a_lease,
    a_renewal_neither_shortens_a_lease_nor_adds_up,
    a_revoked_lease_is_not_extended,
    a_second_release_changes_nothing,
    tickets_rise_and_are_never_reused,
    reading_twice_gives_the_same_record,
];

/// Returns the names of the rules that a transition breaks.
pub(super) fn broken(transition: &Transition) -> Vec<&'static str> {
    RULES.iter().filter(|(_, rule)| !rule(transition)).map(|(name, _)| *name).collect()
}

pub(super) fn are_compatible(modes: impl Iterator<Item = Mode>) -> bool {
    let modes: Vec<Mode> = modes.collect();
    let sizes = || modes.iter().map(|mode| if let Mode::Slots(size) = mode { size.get() as usize } else { 0 });
    modes.len() <= 1 || modes.iter().all(|mode| *mode == Mode::Shared) || sizes().all(|size| modes.len() <= size)
}

fn modes<'a>(holders: &'a [Holder], waiters: &'a [Waiter]) -> impl Iterator<Item = Mode> + 'a {
    holders.iter().map(|hold| hold.mode).chain(waiters.iter().map(|waiter| waiter.mode))
}

fn leases(waiters: &[Waiter]) -> Vec<LeaseId> {
    waiters.iter().map(|waiter| waiter.lease).collect()
}

fn has_level(hold: &Holder, id: LeaseId) -> bool {
    hold.levels.iter().any(|level| level.id == id)
}

fn the_modes_of_all_holders_are_compatible(t: &Transition) -> bool {
    are_compatible(modes(&t.after.holders, &[]))
}

fn a_lease_occurs_once_as_holder_or_waiter(t: &Transition) -> bool {
    let all = t.after.holders.iter().map(|hold| hold.lease).chain(leases(&t.after.queue));
    let levels: Vec<LeaseId> = t.after.holders.iter().flat_map(|hold| &hold.levels).map(|level| level.id).collect();
    let different: BTreeSet<LeaseId> = all.clone().collect();
    different.len() == all.count() && levels.iter().collect::<BTreeSet<_>>().len() == levels.len()
}

fn an_ended_lease_never_comes_back(t: &Transition) -> bool {
    let asked =
        |id| matches!(&t.operation, Operation::Acquire(request, Decision::Granted { .. }) if request.level == id);
    t.after.holders.iter().all(|hold| match t.current.hold(hold.lease) {
        Some(was) => hold.levels.iter().all(|level| has_level(was, level.id) || asked(level.id)),
        None => asked(hold.lease) && hold.levels.len() == 1 && hold.levels[0].id == hold.lease,
    })
}

fn a_lease_does_not_end_early(t: &Transition) -> bool {
    t.current.holders.iter().all(|was| {
        let Some(is) = t.after.hold(was.lease) else {
            return match &t.operation {
                Operation::Release(id, Released::Freed) => has_level(was, *id),
                Operation::Unlock(named, ..) => named.contains(&was.lease),
                _ => false,
            };
        };
        let left =
            |id| matches!(t.operation, Operation::Release(level, Released::Left | Released::Cooling) if level == id);
        was.levels.iter().all(|level| has_level(is, level.id) != left(level.id))
    })
}

fn a_lease_ends_exactly_when_the_record_says(t: &Transition) -> bool {
    let mut record = t.after.clone();
    record.events.clear();
    let lasts = |lease, at| record.clone().seen(&t.world.at(at)).hold(lease).is_some();
    record.holders.iter().all(|hold| match hold.ends_at() {
        None => hold.levels.iter().any(|level| level.until.is_none()),
        Some(end) if end <= t.now() => !lasts(hold.lease, t.now()),
        Some(end) => !lasts(hold.lease, end) && lasts(hold.lease, Timestamp::from_micros(end.micros() - 1)),
    })
}

fn a_cooling_key_stays_taken_exactly_for_its_min_hold(t: &Transition) -> bool {
    let min_hold = |lease| match &t.operation {
        Operation::Acquire(request, Decision::Granted { .. })
            if request.lease == lease && !request.min_hold.is_zero() =>
        {
            let known = t.current.hold(lease).is_some_and(|was| has_level(was, request.level));
            (!known).then(|| t.now().after(request.min_hold))
        }
        _ => None,
    };
    let until = |hold: &Holder| t.current.hold(hold.lease).and_then(|was| was.hold_until).max(min_hold(hold.lease));
    t.after.holders.iter().all(|hold| {
        let open = hold.hold_until.is_some_and(|end| t.now() < end) && !hold.revoked;
        hold.hold_until == until(hold) && (!hold.levels.is_empty() || open)
    })
}

fn the_fence_rises_at_each_grant_and_each_end(t: &Transition) -> bool {
    let ended = t.current.holders.iter().filter(|was| t.after.hold(was.lease).is_none()).count();
    let counted = t.current.fence.0 + u64::try_from(ended).expect("a count fits");
    match t.granted() {
        Some(hold) => hold.fence == t.after.fence && hold.fence.0 == (counted + 1).max(t.now().micros()),
        None => t.after.fence.0 == counted,
    }
}

fn reentry_keeps_fence_mode_and_grant_time(t: &Transition) -> bool {
    let kept = t.kept().all(|(was, is)| (was.fence, was.granted_at, was.mode) == (is.fence, is.granted_at, is.mode));
    let Operation::Acquire(request, Decision::Granted { grant: Grant { fence, depth, waited, .. }, .. }) = &t.operation
    else {
        return kept;
    };
    let matches_grant = |hold: &Holder| {
        let since = t.current.queue.iter().find(|w| w.lease == hold.lease).map_or(hold.asked_at, |w| w.asked_at);
        // A run inside the lease of its owner has a fence of its own, which nested runs share.
        let of_steps = hold.levels.iter().filter_map(|level| serde_json::json!(level)["step"]["fence"].as_u64());
        let own = of_steps.max().filter(|_| request.level != request.lease).unwrap_or(hold.fence.0);
        (fence.0, *depth, *waited) == (own, hold.levels.len(), hold.granted_at.since(since))
    };
    kept && t.after.hold(request.lease).is_some_and(|hold| has_level(hold, request.level) && matches_grant(hold))
}

fn no_grant_overtakes_the_queue(t: &Transition) -> bool {
    t.granted().is_none_or(|hold| {
        let ahead = t.current.queue.iter().position(|w| w.lease == hold.lease).unwrap_or(t.current.queue.len());
        are_compatible(modes(&t.current.holders, &t.current.queue[..ahead]).chain([hold.mode]))
    })
}

fn a_compatible_request_is_granted_at_once(t: &Transition) -> bool {
    let Operation::Acquire(request, result) = &t.operation else { return true };
    if request.level != request.lease || t.current.hold(request.lease).is_some() || request.if_fence.is_some() {
        return true;
    }
    let ahead = t.current.queue.iter().position(|w| w.lease == request.lease).unwrap_or(t.current.queue.len());
    let fits = are_compatible(modes(&t.current.holders, &t.current.queue[..ahead]).chain([request.mode]));
    let waits = request.wait_mode != WaitMode::None;
    match result {
        Decision::Granted { .. } => fits,
        Decision::Queued { place, .. } => !fits && waits && *place == ahead,
        Decision::Busy { holders, waiting } => {
            !fits && !waits && *holders == t.after.holders && *waiting == t.after.queue.len()
        }
        Decision::Refused(_) | Decision::Obstructed(_) => false,
    }
}

fn the_queue_is_first_come_first_served(t: &Transition) -> bool {
    let mut queue = leases(&t.current.queue);
    match &t.operation {
        Operation::Acquire(request, Decision::Queued { .. }) if !queue.contains(&request.lease) => {
            queue.push(request.lease);
        }
        Operation::Acquire(request, Decision::Granted { .. } | Decision::Busy { .. }) => {
            queue.retain(|lease| *lease != request.lease);
        }
        Operation::Release(id, Released::Unqueued) => queue.retain(|lease| lease != id),
        _ => {}
    }
    leases(&t.after.queue) == queue
}

fn a_waiter_keeps_its_ticket_and_arrival_time(t: &Transition) -> bool {
    let before = |lease| t.current.queue.iter().find(|waiter| waiter.lease == lease);
    let waits = t.after.queue.iter().all(|is| {
        let until = match &t.operation {
            Operation::Acquire(request, Decision::Queued { .. }) if request.lease == is.lease => {
                match request.wait_mode {
                    WaitMode::SignOfLife(ttl) => Some(t.now().after(ttl)),
                    WaitMode::None | WaitMode::Attended => None,
                }
            }
            _ => before(is.lease).and_then(|was| was.until),
        };
        let arrival = before(is.lease).map_or((t.now(), t.after.last_ticket), |was| (was.asked_at, was.ticket));
        (is.asked_at, is.ticket) == arrival && is.until == until
    });
    let takes = t.granted().is_none_or(|hold| {
        let arrival = before(hold.lease).map_or((t.now(), t.after.last_ticket), |was| (was.asked_at, was.ticket));
        (hold.asked_at, hold.levels[0].ticket) == arrival
    });
    waits && takes
}

fn a_dead_waiter_leaves_the_queue(t: &Transition) -> bool {
    t.after.queue.iter().all(|waiter| match waiter.until {
        Some(end) => t.now() < end || t.is_by(waiter.lease),
        None => t.world.alive.contains(&(waiter.ticket, Role::Waiting)),
    })
}

fn a_waiter_that_ignores_its_offer_leaves_the_queue(t: &Transition) -> bool {
    let late = |waiter: &&Waiter| waiter.offered_at.is_some_and(|since| t.now().since(since) >= OFFER);
    let gone = |waiter: &Waiter| !leases(&t.after.queue).contains(&waiter.lease);
    t.before.queue.iter().filter(late).all(|waiter| t.is_by(waiter.lease) || gone(waiter))
}

fn the_key_is_offered_to_waiters_that_could_take_it(t: &Transition) -> bool {
    t.after.queue.iter().enumerate().all(|(at, waiter)| {
        let could = are_compatible(modes(&t.after.holders, &t.after.queue[..=at]));
        let since = t.current.queue.iter().find(|was| was.lease == waiter.lease).and_then(|was| was.offered_at);
        waiter.offered_at == could.then_some(since.unwrap_or(t.now())) && (could || since.is_none())
    })
}

fn a_repeated_request_gets_the_same_result(t: &Transition) -> bool {
    let Operation::Acquire(request, result) = &t.operation else { return true };
    let mut again = t.after.clone();
    let at_once = again.acquire(&t.world, request) == *result && again == t.after;
    at_once
        && t.current.hold(request.lease).filter(|hold| has_level(hold, request.level)).is_none_or(|hold| {
            matches!(result, Decision::Granted { grant, .. } if grant.fence == hold.fence)
                && t.after.holders == t.current.holders
        })
}

fn if_fence_grants_only_a_free_key_with_that_fence(t: &Transition) -> bool {
    let Operation::Acquire(request, result) = &t.operation else { return true };
    let Some(expected) = request.if_fence else { return true };
    if request.level != request.lease || t.current.hold(request.lease).is_some() {
        return true;
    }
    let (same, free) = (expected == t.current.fence, t.current.holders.is_empty());
    match result {
        Decision::Granted { .. } => same && free,
        Decision::Busy { holders, waiting } => same && *holders == t.current.holders && (!free || *waiting > 0),
        Decision::Refused(Refusal::Fence(fence)) => !same && *fence == t.current.fence,
        Decision::Queued { .. } | Decision::Refused(_) | Decision::Obstructed(_) => false,
    }
}

fn reentry_needs_a_live_lease_and_has_a_limit(t: &Transition) -> bool {
    let Operation::Acquire(request, result) = &t.operation else { return true };
    let hold = t.current.hold(request.lease);
    if hold.is_some_and(|hold| has_level(hold, request.level)) || (hold.is_none() && request.level == request.lease) {
        return true;
    }
    let lost = Decision::Refused(Refusal::Lost);
    let Some(hold) = hold.filter(|hold| !hold.levels.is_empty() && !hold.revoked && request.level != request.lease)
    else {
        return *result == lost;
    };
    let contains = match (hold.mode, request.mode) {
        (Mode::Exclusive, _) | (Mode::Shared, Mode::Shared) | (Mode::Slots(_), Mode::Slots(_)) => true,
        (Mode::Shared | Mode::Slots(_), _) => false,
    };
    let depth = hold.levels.len();
    if request.if_fence.is_some_and(|expected| expected != t.current.fence) {
        return *result == Decision::Refused(Refusal::Fence(t.current.fence));
    }
    match result {
        Decision::Granted { grant, .. } => {
            contains && grant.depth == depth + 1 && depth <= request.max_reentry as usize
        }
        Decision::Refused(Refusal::Narrower(mode)) => !contains && *mode == hold.mode,
        Decision::Refused(Refusal::TooDeep(limit)) => {
            contains && *limit == request.max_reentry && depth > request.max_reentry as usize
        }
        _ => false,
    }
}

fn a_renewal_never_revives_a_lease(t: &Transition) -> bool {
    let Operation::Renew(id, _, result) = &t.operation else { return true };
    let is_held = t.current.holders.iter().any(|hold| has_level(hold, *id));
    let until = t.after.holders.iter().flat_map(|hold| &hold.levels).find(|level| level.id == *id).map(|l| l.until);
    match result {
        Renewed::NotYours => !is_held && until.is_none(),
        Renewed::Until(end) => is_held && until == Some(*end),
        Renewed::Revoked => is_held,
    }
}

fn a_renewal_neither_shortens_a_lease_nor_adds_up(t: &Transition) -> bool {
    t.kept().flat_map(|(was, is)| was.levels.iter().map(move |level| (level, is))).all(|(level, is)| {
        let Some(same) = is.levels.iter().find(|other| other.id == level.id) else { return true };
        match t.operation {
            Operation::Renew(id, ttl, Renewed::Until(_)) if id == level.id => {
                same.until == level.until.map(|end| end.max(t.now().after(ttl)))
            }
            _ => same.until == level.until,
        }
    })
}

fn a_revoked_lease_is_not_extended(t: &Transition) -> bool {
    let revoked = |id| t.current.holders.iter().any(|hold| hold.revoked && has_level(hold, id));
    match &t.operation {
        Operation::Renew(id, _, result) => revoked(*id) == (*result == Renewed::Revoked),
        _ => true,
    }
}

fn a_release_removes_one_level_and_reports_the_result(t: &Transition) -> bool {
    let Operation::Release(id, result) = t.operation else { return true };
    if t.current.queue.iter().any(|waiter| waiter.lease == id) {
        return result == Released::Unqueued;
    }
    let Some(hold) = t.current.holders.iter().find(|hold| has_level(hold, id)) else {
        return result == Released::NotYours && t.after == t.before.clone().seen(&t.world);
    };
    let cools = hold.hold_until.is_some_and(|end| t.now() < end) && !hold.revoked;
    result
        == match (hold.levels.len(), cools) {
            (1, true) => Released::Cooling,
            (1, false) => Released::Freed,
            _ => Released::Left,
        }
}

fn a_second_release_changes_nothing(t: &Transition) -> bool {
    let Operation::Release(id, _) = t.operation else { return true };
    let mut again = t.after.clone();
    again.release(&t.world, id, None) == Released::NotYours && again == t.after
}

fn unlock_ends_only_the_named_leases(t: &Transition) -> bool {
    let Operation::Unlock(named, force, result) = &t.operation else {
        return t.kept().all(|(was, is)| was.revoked == is.revoked);
    };
    let mut done = Unlocked::default();
    let right = t.current.holders.iter().all(|was| {
        let is = t.after.hold(was.lease);
        if !named.contains(&was.lease) {
            return is == Some(was);
        }
        let at_once = *force || !was.attended || was.levels.is_empty();
        if at_once {
            done.ended += 1;
        } else {
            done.told += 1;
        }
        let mut revoked = was.clone();
        revoked.revoked = true;
        is == (!at_once).then_some(&revoked)
    });
    right && *result == done
}

fn the_counters_match_the_operations(t: &Transition) -> bool {
    let (was, is) = (&t.current.counters, &t.after.counters);
    let evicted = if let Operation::Unlock(_, _, done) = &t.operation { done.ended as u64 } else { 0 };
    is.grants == was.grants + u64::from(t.granted().is_some())
        && is.expiries == was.expiries
        && is.evictions == was.evictions + evicted
}

fn the_events_match_the_operations_up_to_the_limit(t: &Transition) -> bool {
    let span = |hold: &Holder| t.now().since(hold.granted_at);
    let lasted = |kind: &EventKind, hold: &Holder| {
        let level_ends = hold.levels.iter().map(|level| level.until.unwrap_or(t.now()));
        let ends = hold.hold_until.filter(|_| *kind == EventKind::Cooled).into_iter().chain(level_ends);
        ends.max().map_or(span(hold), |end| end.since(hold.granted_at).min(span(hold)))
    };
    let mut new_events: Vec<_> = t.ended.iter().map(|(kind, hold)| (kind.clone(), hold, lasted(kind, hold))).collect();
    match &t.operation {
        Operation::Acquire(..) => {
            new_events.extend(t.granted().map(|is| (EventKind::Granted, is, is.granted_at.since(is.asked_at))));
        }
        Operation::Release(id, Released::Freed | Released::Cooling) => {
            let hold = t.current.holders.iter().find(|hold| has_level(hold, *id));
            new_events.extend(hold.map(|hold| (EventKind::Released, hold, span(hold))));
        }
        Operation::Unlock(named, ..) => {
            new_events.extend(named.iter().filter_map(|lease| t.current.hold(*lease)).filter_map(|was| {
                match t.after.hold(was.lease) {
                    None => Some((EventKind::Evicted, was, span(was))),
                    Some(_) => (!was.revoked).then(|| (EventKind::Revoked, was, span(was))),
                }
            }));
        }
        _ => {}
    }
    let new_events =
        new_events.into_iter().map(|(kind, hold, span)| (kind, hold.lease.short(), hold.fence, span.as_micros()));
    let summary = |event: &Event| (event.kind.clone(), event.lease.clone(), event.fence, u128::from(event.micros));
    let all: Vec<_> = t.before.events.iter().map(summary).chain(new_events).collect();
    let ends_with_grant = all.last().is_some_and(|(kind, ..)| *kind == EventKind::Granted);
    let last = &all[all.len().saturating_sub(MAX_EVENTS + usize::from(ends_with_grant))..];
    t.after.events.iter().map(summary).eq(last.iter().cloned())
}

fn tickets_rise_and_are_never_reused(t: &Transition) -> bool {
    let levels = t.after.holders.iter().flat_map(|hold| &hold.levels).map(|level| level.ticket);
    let tickets: Vec<_> = levels.chain(t.after.queue.iter().map(|waiter| waiter.ticket)).collect();
    let known = |ticket| t.before.holders.iter().flat_map(|hold| &hold.levels).any(|level| level.ticket == ticket);
    let waits = |ticket| t.before.queue.iter().any(|waiter| waiter.ticket == ticket);
    tickets.iter().collect::<BTreeSet<_>>().len() == tickets.len()
        && t.after.last_ticket >= t.before.last_ticket
        && tickets.iter().all(|ticket| {
            *ticket <= t.after.last_ticket && (known(*ticket) || waits(*ticket) || *ticket > t.before.last_ticket)
        })
}

fn reading_twice_gives_the_same_record(t: &Transition) -> bool {
    t.after.clone().seen(&t.world) == t.after
}
