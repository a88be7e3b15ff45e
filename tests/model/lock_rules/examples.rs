//! Scenarios that have broken other lock tools, replayed on the model.

use std::time::Duration;

use dlock::model::{
    AcquireRequest, CommandExit, Decision, Fence, FenceCheck, Grant, Key, LeaseId, LevelState, Mode, OFFER, OFFERS,
    OwnerInfo, Record, Refusal, Released, Renewed, Timestamp, Unlocked, WaitMode,
};

use super::world::World;
use crate::support::ask;

const TTL: Duration = Duration::from_secs(10);
const MOMENT: Duration = Duration::from_millis(1);

/// Returns the span that ends one [`MOMENT`] before `span` does.
fn just_before(span: Duration) -> Duration {
    span.saturating_sub(MOMENT)
}

fn lease(number: u16) -> LeaseId {
    LeaseId::new((u128::from(number) << 112).to_be_bytes())
}

fn slot(size: u32) -> Mode {
    Mode::Slots(size.try_into().expect("tests use sizes above 0"))
}

/// Returns a request for an exclusive lease of [`TTL`] that queues if the key is busy.
fn exclusive(number: u16) -> AcquireRequest {
    AcquireRequest {
        wait_mode: WaitMode::SignOfLife(Duration::from_secs(15)),
        max_reentry: 16,
        ..ask::ask(lease(number), TTL)
    }
}

fn shared(number: u16, ttl: Duration) -> AcquireRequest {
    AcquireRequest { mode: Mode::Shared, ttl: Some(ttl), ..exclusive(number) }
}

fn start() -> (World, Record) {
    (World::new(), Record::new(Key::parse("k").expect("a letter is a key")))
}

/// Returns the answer to a waiter at a key without keepers.
fn queued(place: usize) -> Decision {
    Decision::Queued { place, kept: Some(Vec::new()) }
}

fn granted(result: &Decision) -> Grant {
    let Decision::Granted { grant, .. } = result else { panic!("the key was not granted: {result:?}") };
    *grant
}

#[test]
fn a_resource_admits_only_its_holder_and_no_stale_fence() {
    let (world, mut record) = start();
    granted(&record.acquire(&world, &exclusive(1)));
    assert_eq!(record.acquire(&world, &exclusive(2)), queued(0));
    let pass = |record: &mut Record, number, fence| record.pass(lease(number), Fence(fence));
    assert_eq!(pass(&mut record, 1, 5), FenceCheck::Open);
    assert_eq!([5, 4].map(|fence| pass(&mut record, 1, fence)), [FenceCheck::Open, FenceCheck::Stale(Fence(5))]);
    for stranger in [2, 3] {
        assert_eq!(pass(&mut record, stranger, 9), FenceCheck::NotYours);
    }
    record.release(&world, lease(1), None);
    granted(&record.acquire(&world, &exclusive(2)));
    assert_eq!([4, 7].map(|fence| pass(&mut record, 2, fence)), [FenceCheck::Stale(Fence(5)), FenceCheck::Open]);
    assert_eq!(record.passed, Fence(7), "it has nothing to do with the fences of the key itself");
}

#[test]
fn shared_leases_expire_independently() {
    let (mut world, mut record) = start();
    granted(&record.acquire(&world, &shared(1, TTL)));
    granted(&record.acquire(&world, &shared(2, TTL * 3)));
    world.advance(just_before(TTL));
    assert_eq!(record.renew(&world, lease(2), TTL * 3), Renewed::Until(Some(world.now.after(TTL * 3))));
    world.advance(MOMENT);
    assert_eq!(record.renew(&world, lease(1), TTL), Renewed::NotYours, "its neighbour's renewal is not its own");
    assert_eq!(record.standing(lease(2)), LevelState::Holding { revoked: false });
    world.advance(TTL * 3);
    assert_eq!(record.seen(&world).holders, []);
}

#[test]
fn late_releases_of_expired_leases_do_not_change_the_slot_count() {
    let (mut world, mut record) = start();
    let request = |number| AcquireRequest { mode: slot(3), wait_mode: WaitMode::None, ..exclusive(number) };
    for round in 0..50 {
        for number in 1..=3 {
            granted(&record.acquire(&world, &request(round * 10 + number)));
        }
        assert!(
            matches!(record.acquire(&world, &request(round * 10 + 4)), Decision::Busy { holders, waiting: 0 } if holders.len() == 3)
        );
        world.advance(TTL);
        for number in 1..=3 {
            assert_eq!(record.release(&world, lease(round * 10 + number), None), Released::NotYours);
        }
    }
}

#[test]
fn an_expired_lease_cannot_be_renewed_after_another_holder() {
    let (mut world, mut record) = start();
    granted(&record.acquire(&world, &exclusive(1)));
    world.advance(TTL);
    granted(&record.acquire(&world, &exclusive(2)));
    assert_eq!(record.release(&world, lease(2), None), Released::Freed);
    assert_eq!(record.renew(&world, lease(1), TTL), Renewed::NotYours);
    assert_eq!(record.holders, []);
}

#[test]
fn a_late_release_does_not_free_the_key_of_the_next_holder() {
    let (mut world, mut record) = start();
    granted(&record.acquire(&world, &exclusive(1)));
    world.advance(TTL);
    granted(&record.acquire(&world, &exclusive(2)));
    assert_eq!(record.release(&world, lease(1), None), Released::NotYours);
    assert_eq!(record.standing(lease(2)), LevelState::Holding { revoked: false });
}

#[test]
fn a_waiter_with_a_short_time_to_live_keeps_its_place_by_asking_again() {
    let (mut world, mut record) = start();
    granted(&record.acquire(&world, &AcquireRequest { ttl: Some(TTL * 100), ..exclusive(1) }));
    let short = AcquireRequest { wait_mode: WaitMode::SignOfLife(Duration::from_millis(700)), ..exclusive(2) };
    for _ in 0..100 {
        assert_eq!(record.acquire(&world, &short), queued(0));
        assert_eq!(record.acquire(&world, &exclusive(3)), queued(1));
        world.advance(Duration::from_millis(699));
    }
    assert_eq!(record.release(&world, lease(1), None), Released::Freed);
    assert_eq!(record.acquire(&world, &exclusive(3)), queued(1));
    assert_eq!(granted(&record.acquire(&world, &short)).waited, Duration::from_millis(69_900));
}

#[test]
fn a_repeated_acquire_returns_the_same_grant() {
    let (mut world, mut record) = start();
    let first = granted(&record.acquire(&world, &exclusive(1)));
    record.acquire(&world, &exclusive(2));
    world.advance(TTL / 2);
    assert_eq!(granted(&record.acquire(&world, &exclusive(1))), first);
    assert_eq!((record.counters.grants, record.holders.len()), (1, 1));
}

#[test]
fn renewals_do_not_add_up() {
    let (mut world, mut record) = start();
    granted(&record.acquire(&world, &exclusive(1)));
    for _ in 0..100 {
        world.advance(MOMENT);
        assert_eq!(record.renew(&world, lease(1), TTL), Renewed::Until(Some(world.now.after(TTL))));
    }
    world.advance(TTL);
    granted(&record.acquire(&world, &exclusive(2)));
}

#[test]
fn a_renewal_after_the_release_changes_nothing() {
    let (world, mut record) = start();
    granted(&record.acquire(&world, &exclusive(1)));
    assert_eq!(record.release(&world, lease(1), None), Released::Freed);
    let free = record.clone();
    assert_eq!(record.renew(&world, lease(1), TTL), Renewed::NotYours);
    assert_eq!(record, free);
}

#[test]
fn a_lease_with_a_zero_ttl_does_not_block_the_key() {
    let (world, mut record) = start();
    record.acquire(&world, &AcquireRequest { ttl: Some(Duration::ZERO), ..exclusive(1) });
    assert_eq!(record.renew(&world, lease(1), TTL), Renewed::NotYours);
    granted(&record.acquire(&world, &exclusive(2)));
    assert_eq!(record.renew(&world, lease(2), Duration::ZERO), Renewed::Until(Some(world.now.after(TTL))));
}

#[test]
fn five_hundred_waiters_get_the_key_in_order_of_arrival() {
    let (mut world, mut record) = start();
    for number in 0..500 {
        record.acquire(&world, &exclusive(number));
    }
    let mut last = Fence(0);
    for number in 0..500 {
        let grant = granted(&record.acquire(&world, &exclusive(number)));
        assert!(grant.fence > last);
        last = grant.fence;
        world.advance(Duration::from_millis(2));
        assert_eq!(record.release(&world, lease(number), None), Released::Freed);
    }
    assert_eq!((record.counters.grants, record.counters.expiries), (500, 0));
}

#[test]
fn a_waiter_can_take_the_key_at_the_instant_at_which_the_lease_expires() {
    let (mut world, mut record) = start();
    granted(&record.acquire(&world, &exclusive(1)));
    record.acquire(&world, &exclusive(2));
    let end = record.holders[0].ends_at().expect("it ends by time");
    world.now = end;
    granted(&record.acquire(&world, &exclusive(2)));
}

#[test]
fn a_waiter_that_misses_its_offer_does_not_hold_the_key() {
    let (mut world, mut record) = start();
    granted(&record.acquire(&world, &exclusive(1)));
    record.acquire(&world, &exclusive(2));
    record.acquire(&world, &exclusive(3));
    record.release(&world, lease(1), None);
    world.advance(just_before(OFFER));
    assert_eq!(record.acquire(&world, &exclusive(3)), queued(1), "the offer still stands");
    world.advance(MOMENT);
    granted(&record.acquire(&world, &exclusive(3)));
    assert_eq!(record.standing(lease(2)), LevelState::Gone);
    assert_eq!(record.renew(&world, lease(2), TTL), Renewed::NotYours);
    assert_eq!(record.acquire(&world, &exclusive(2)), queued(0), "it may queue again");
}

#[test]
fn a_forced_unlock_ends_only_the_named_lease() {
    let (world, mut record) = start();
    granted(&record.acquire(&world, &shared(1, TTL)));
    granted(&record.acquire(&world, &shared(2, TTL)));
    assert_eq!(record.unlock(&world, &[lease(3)], true, &OwnerInfo::default()), Unlocked::default());
    assert_eq!(record.unlock(&world, &[lease(2)], true, &OwnerInfo::default()), Unlocked { ended: 1, told: 0 });
    assert_eq!(record.standing(lease(1)), LevelState::Holding { revoked: false });
    assert_eq!(record.renew(&world, lease(2), TTL), Renewed::NotYours);
}

#[test]
fn min_hold_applies_after_a_crash() {
    let (mut world, mut record) = start();
    granted(&record.acquire(&world, &AcquireRequest { ttl: None, min_hold: TTL, ..exclusive(1) }));
    world.mark_alive(&record, lease(1));
    world.advance(MOMENT);
    world.mark_dead(&record, lease(1));
    assert_eq!(record.acquire(&world, &exclusive(2)), queued(0));
    world.advance(just_before(just_before(TTL)));
    assert_eq!(record.acquire(&world, &exclusive(2)), queued(0));
    world.advance(MOMENT);
    granted(&record.acquire(&world, &exclusive(2)));
}

#[test]
fn late_events_carry_the_time_at_which_the_lease_expired() {
    let (mut world, mut record) = start();
    let granted_at = world.now;
    granted(&record.acquire(&world, &AcquireRequest { min_hold: TTL * 3, ..exclusive(1) }));
    world.advance(TTL * 2);
    record.renew(&world, lease(2), TTL);
    world.advance(TTL * 10);
    let events = record.seen(&world).events;
    let timeline: Vec<_> = events.iter().map(|event| (event.kind.name(), event.at.since(granted_at))).collect();
    assert_eq!(timeline, [("granted", Duration::ZERO), ("expired", TTL), ("cooled", TTL * 3)]);
    assert!(events.iter().all(|event| u128::from(event.micros) == event.at.since(granted_at).as_micros()));
}

#[test]
fn a_clock_that_is_set_back_does_not_lower_the_fence() {
    let (mut world, mut record) = start();
    let first = granted(&record.acquire(&world, &exclusive(1))).fence;
    record.release(&world, lease(1), None);
    world.now = Timestamp::from_micros(1);
    assert_eq!(granted(&record.acquire(&world, &exclusive(2))).fence, Fence(first.0 + 2));
}

#[test]
fn a_fence_read_during_a_hold_does_not_match_after_it() {
    let (world, mut record) = start();
    let read = granted(&record.acquire(&world, &exclusive(1))).fence;
    let optimist = AcquireRequest { if_fence: Some(read), ..exclusive(2) };
    assert_eq!(
        record.acquire(&world, &optimist),
        Decision::Busy { holders: record.holders.clone(), waiting: 0 },
        "it does not wait"
    );
    record.release(&world, lease(1), None);
    assert_eq!(record.acquire(&world, &optimist), Decision::Refused(Refusal::Fence(Fence(read.0 + 1))));
    granted(&record.acquire(&world, &AcquireRequest { if_fence: Some(record.fence), ..exclusive(3) }));
}

#[test]
fn a_repeated_acquire_does_not_restore_a_released_level() {
    let (world, mut record) = start();
    let outer = shared(1, TTL);
    granted(&record.acquire(&world, &outer));
    granted(&record.acquire(&world, &AcquireRequest { level: lease(2), ..outer.clone() }));
    assert_eq!(record.release(&world, lease(1), None), Released::Left);
    assert_eq!(record.acquire(&world, &outer), Decision::Refused(Refusal::Lost));
    assert_eq!(record.unlock(&world, &[lease(1)], true, &OwnerInfo::default()), Unlocked { ended: 1, told: 0 });
    assert_eq!(record.holders, []);
}

#[test]
fn readers_queue_behind_a_waiting_writer() {
    let (world, mut record) = start();
    granted(&record.acquire(&world, &shared(1, TTL)));
    assert_eq!(record.acquire(&world, &exclusive(2)), queued(0));
    for number in 3..20 {
        assert_eq!(record.acquire(&world, &shared(number, TTL)), queued(usize::from(number) - 2));
    }
    record.release(&world, lease(1), None);
    granted(&record.acquire(&world, &exclusive(2)));
}

#[test]
fn min_hold_does_not_apply_if_the_command_never_ran() {
    let (world, mut record) = start();
    let request = AcquireRequest { min_hold: Duration::from_secs(600), ..exclusive(1) };
    assert!(matches!(record.acquire(&world, &request), Decision::Granted { .. }));
    assert_eq!(record.release(&world, request.level, None), Released::Freed);
    assert!(matches!(record.acquire(&world, &request), Decision::Granted { .. }));
    assert_eq!(record.release(&world, request.level, Some(CommandExit::default())), Released::Cooling);
}

#[test]
fn the_key_is_offered_to_a_few_waiters_at_a_time() {
    let (mut world, mut record) = start();
    let writer = exclusive(1);
    assert!(matches!(record.acquire(&world, &writer), Decision::Granted { .. }));
    let readers: Vec<AcquireRequest> = (2..42).map(|number| shared(number, TTL)).collect();
    for reader in &readers {
        assert!(matches!(record.acquire(&world, reader), Decision::Queued { .. }));
    }
    record.release(&world, writer.level, None);
    // Each reader takes 90 % of its share of the offer time, so the last reader with an offer is still in time.
    for (at, reader) in readers.iter().enumerate() {
        let offered = record.queue.iter().filter(|waiter| waiter.offered_at.is_some()).count();
        assert_eq!(offered, OFFERS.min(readers.len() - at));
        world.advance(OFFER * 9 / 10 / u32::try_from(OFFERS).expect("a few"));
        assert!(matches!(record.acquire(&world, reader), Decision::Granted { .. }), "reader {at} lost its place");
    }
}
