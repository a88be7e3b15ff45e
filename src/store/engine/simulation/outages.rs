//! Checks the requests of one holder against a table of its options, the phase of its heartbeat, and faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::checks::OUTCOME;
use super::memory::{MemoryBackend, Tables};
use super::network::{Cut, Network};
use super::weather::{Forecast, Weather};
use super::{client, request};
use crate::holder::renewals::{Loss, Renewals};
use crate::holder::{Lease, MAX_BACKOFF, REQUEST_TIMEOUT, heartbeat_interval, new_lease_id};
use crate::model::{CommandExit, Key, Released};
use crate::os::clock::{BootInstant, sleep};
use crate::os::simulated_time;
use crate::store::{Store, WaitFor};

const NEVER: BootInstant = BootInstant::since_boot(Duration::MAX);

/// The number of moments between two heartbeats at which a fault begins.
const PHASES: u32 = 10;

/// A holder with one set of options, whose fault begins now.
struct Cell {
    ttl: Duration,
    kill_after: Duration,
    network: Arc<Network>,
    lease: Lease,
    renewals: Renewals,
    /// When the lease ends without a further renewal.
    deadline: BootInstant,
}

impl Cell {
    /// Returns when the command is stopped without a renewal.
    fn stop_at(&self) -> BootInstant {
        self.deadline.before(self.kill_after)
    }

    /// Returns when the lease ends in the store, at the latest.
    fn end_in_store(&self) -> BootInstant {
        let store = self.lease.store();
        let record = store.inspect(self.lease.key()).expect("it answers").expect("the key is held");
        BootInstant::now().after(record.end_of(self.lease.level()).expect("it ends by time").since(store.now()))
    }

    /// Lets the write of the next renewal take effect without an answer.
    fn lose_next_answer(&self) {
        let end = self.renewals.due().after(Duration::from_millis(100));
        self.network.set_weather(Weather::Lagging(Duration::ZERO, Duration::MAX), end);
    }

    /// Lets all connections die, and a new server answer as late before `end` as the manual allows.
    fn fail_over_before(&self, end: BootInstant) {
        self.network
            .cut(Cut { from: BootInstant::now(), until: end.before(Duration::from_secs(2).min(self.ttl / 10)) });
    }

    /// Renews the lease on a server whose holders are so many that they disconnect between their heartbeats.
    fn renew_in_crowd(&mut self, times: u32) -> Result<(), Loss> {
        self.network.has_many_holders.store(true, Ordering::Relaxed);
        (0..times).try_for_each(|_| {
            let (lease, due) = (&self.lease, self.renewals.due());
            lease.store().wait(lease.key(), &WaitFor::Hold(lease.level()), Some(due.left())).expect("it sleeps");
            self.renew(1)
        })
    }

    fn renew(&mut self, times: u32) -> Result<(), Loss> {
        (0..times).try_for_each(|_| {
            sleep(self.renewals.due().left());
            let Self { lease, renewals, .. } = self;
            self.deadline =
                renewals.renew(lease.store(), lease.key(), lease.level(), &AtomicBool::new(false))?.moment();
            Ok(())
        })
    }
}

/// Runs `check` for each cell of the table. Fails with those for which it has returned `false`.
fn in_each_cell(check: fn(Cell) -> bool) {
    with_each_ttl([15, 30], check);
}

/// Does the same with other ttls, in seconds.
fn with_each_ttl<const N: usize>(ttls: [u64; N], check: impl Fn(Cell) -> bool + Copy + Send + 'static) {
    let mut failed = Vec::new();
    for ttl in ttls.map(Duration::from_secs) {
        for (kill_after, phase) in [ttl / 6, ttl / 2, ttl * 2 / 3].into_iter().flat_map(with_each_phase) {
            let (sender, passed) = std::sync::mpsc::channel();
            let run = move || sender.send(check(begin(ttl, kill_after, phase))).expect("the test waits");
            simulated_time::run(harness::seed(), || vec![run]);
            assert_eq!(OUTCOME.take().violation, None);
            if passed.try_recv() != Ok(true) {
                failed.push(format!("--ttl {ttl:?} -k {kill_after:?} at phase {phase}"));
            }
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

fn with_each_phase(kill_after: Duration) -> impl Iterator<Item = (Duration, u32)> {
    (0..PHASES).map(move |phase| (kill_after, phase))
}

/// Acquires a lease, and waits for the `phase` of its heartbeat.
fn begin(ttl: Duration, kill_after: Duration, phase: u32) -> Cell {
    let grain = Duration::from_micros(1);
    let network =
        Arc::new(Network::new(Tables { keys: BTreeMap::new(), grain, bug: None }, u64::MAX, Forecast::default()));
    let store: Arc<dyn Store> = Arc::new(MemoryBackend::new(Arc::clone(&network), grain, None, REQUEST_TIMEOUT));
    let request = request(new_lease_id().expect("the seed provides it"), ttl, None);
    let lease = client::acquire(store, Key::parse("k").expect("a key"), request);
    let deadline = lease.deadline().expect("it ends by time");
    let renewals = Renewals::new(ttl, kill_after, deadline, BootInstant::now());
    sleep(renewals.due().left() * phase / (PHASES - 1));
    Cell { ttl, kill_after, network, lease, renewals, deadline: deadline.moment() }
}

fn success() -> CommandExit {
    CommandExit { exit: Some(0), once_per: true, ..CommandExit::default() }
}

#[test]
fn a_holder_on_a_slow_store_goes_on_with_its_one_connection() {
    in_each_cell(|mut cell| {
        // Two renewals have to fit between the grant and the stop.
        let is_tight = cell.kill_after > cell.ttl / 2;
        cell.network.set_weather(Weather::Slow(if is_tight { cell.ttl * 3 / 20 } else { cell.ttl / 5 }), NEVER);
        cell.renew(20).is_ok() && (is_tight || cell.network.connections() == 1)
    });
}

#[test]
fn a_holder_goes_on_if_slow_writes_take_effect_long_before_their_answers() {
    for tenths in [1, 5, 9] {
        with_each_ttl([15, 30, 120, 600], move |mut cell| {
            let delay = if cell.kill_after > cell.ttl / 2 { cell.ttl * 3 / 20 } else { cell.ttl / 5 };
            cell.network.set_weather(Weather::Lagging(delay * tenths / 10, delay * (10 - tenths) / 10), NEVER);
            cell.renew(10).is_ok()
        });
    }
}

#[test]
fn a_holder_whose_answer_is_lost_goes_on_and_relies_on_no_more_than_the_store_has() {
    with_each_ttl([15, 30, 600], |mut cell| {
        cell.lose_next_answer();
        cell.renew(1).is_ok() && cell.deadline <= cell.end_in_store() && cell.renew(3).is_ok()
    });
}

#[test]
fn a_holder_whose_answer_is_lost_has_a_whole_ttl_soon_after_its_hedge() {
    with_each_ttl([15, 30, 60], |mut cell| {
        cell.lose_next_answer();
        cell.renew(1).expect("the hedge is answered");
        let soon = BootInstant::now().after(Duration::from_millis(200));
        cell.renew(1).is_ok() && BootInstant::now() < soon
    });
}

#[test]
fn a_holder_that_gets_no_answers_renews_at_most_twice_as_often() {
    with_each_ttl([600], |mut cell| {
        cell.network.set_weather(Weather::Lagging(Duration::ZERO, Duration::MAX), NEVER);
        let interval = heartbeat_interval(cell.ttl, cell.kill_after);
        let earliest = cell.renewals.due().after(interval * 4);
        cell.renew(10).is_ok() && BootInstant::now() > earliest
    });
}

#[test]
fn a_lost_answer_does_not_delay_the_hedge_of_the_next_renewal() {
    with_each_ttl([20, 30], |mut cell| {
        cell.lose_next_answer();
        cell.renew(1).expect("the hedge is answered");
        cell.network.set_weather(Weather::Slow(Duration::from_millis(300)), NEVER);
        cell.network.cut(Cut { from: BootInstant::now(), until: BootInstant::now().after(Duration::from_millis(100)) });
        cell.renew(1).is_ok()
    });
}

#[test]
fn one_slow_renewal_may_take_nearly_all_its_time() {
    in_each_cell(|mut cell| {
        let due = cell.renewals.due();
        let delay = cell.stop_at().since(due).saturating_sub(Duration::from_millis(200));
        cell.network.set_weather(Weather::Slow(delay), due.after(Duration::from_millis(100)));
        cell.renew(5).is_ok()
    });
}

#[test]
fn a_holder_goes_on_if_a_firewall_forgets_its_connections() {
    in_each_cell(|mut cell| {
        cell.network.cut(Cut { from: BootInstant::now(), until: BootInstant::now() });
        cell.renew(5).is_ok() && cell.network.connections() <= 3
    });
}

#[test]
fn a_holder_with_a_long_lease_goes_on_if_a_firewall_forgets_its_connections_to_a_slow_store() {
    with_each_ttl([300, 3600], |mut cell| {
        // With less time, the first try leaves no fifth of the ttl to a hedge.
        let is_tight = cell.kill_after > cell.ttl / 2;
        cell.network.set_weather(Weather::Slow(cell.ttl / if is_tight { 10 } else { 5 }), NEVER);
        cell.network.cut(Cut { from: BootInstant::now(), until: BootInstant::now() });
        cell.renew(5).is_ok()
    });
}

#[test]
fn a_holder_goes_on_if_a_new_server_answers_shortly_before_the_stop() {
    in_each_cell(|mut cell| {
        cell.fail_over_before(cell.stop_at());
        cell.renew(5).is_ok()
    });
}

#[test]
fn a_holder_goes_on_if_a_slow_server_takes_over_well_before_the_stop() {
    with_each_ttl([30, 60], |mut cell| {
        cell.network.set_weather(Weather::Slow(Duration::from_millis(1700)), NEVER);
        cell.fail_over_before(cell.stop_at());
        cell.renew(1).is_ok()
    });
}

#[test]
fn a_holder_with_a_long_lease_finds_its_store_within_15_seconds_after_an_outage() {
    let login = Duration::from_millis(2500);
    for tenths in 1..10 {
        with_each_ttl([60, 120, 600], move |mut cell| {
            let now = BootInstant::now();
            let until = now.after(cell.stop_at().since(now) * tenths / 10);
            let found_by = until.max(cell.renewals.due()).after(Duration::from_millis(15_200) + login);
            cell.network.set_weather(Weather::Queue(login), NEVER);
            cell.network.cut(Cut { from: now, until });
            found_by > cell.stop_at() || cell.renew(1).is_ok() && BootInstant::now() < found_by
        });
    }
}

#[test]
fn one_slow_renewal_does_not_delay_the_hedges_of_a_long_lease() {
    with_each_ttl([300, 600], |mut cell| {
        let due = cell.renewals.due();
        cell.network.set_weather(Weather::Slow(cell.ttl / 8), due.after(Duration::from_secs(1)));
        cell.renew(1).expect("the store is fast enough");
        // Each call of `due` has its own jitter. After this sleep, the renewal cannot begin before the outage does.
        sleep(cell.renewals.due().left());
        let back_at = BootInstant::now().after(Duration::from_secs(10));
        // A cut includes its last moment.
        cell.network.cut(Cut { from: BootInstant::now(), until: back_at.before(Duration::from_nanos(1)) });
        cell.renew(1).is_ok() && BootInstant::now() < back_at.after(Duration::from_secs(2))
    });
}

#[test]
fn a_holder_with_a_long_lease_stops_to_hedge_on_a_store_that_stays_slow() {
    with_each_ttl([120, 150, 300, 600], |mut cell| {
        let is_tight = cell.kill_after > cell.ttl / 2;
        cell.network.set_weather(Weather::Slow(if is_tight { cell.ttl * 3 / 20 } else { cell.ttl / 5 }), NEVER);
        let has_begun = cell.renew(3).is_ok();
        let connections = cell.network.connections();
        has_begun && cell.renew(10).is_ok() && (is_tight || cell.network.connections() == connections)
    });
}

#[test]
fn a_holder_with_a_long_lease_goes_on_if_its_store_is_slow_after_an_outage() {
    for weather in [Weather::Queue, Weather::Slow] {
        with_each_ttl([300, 600], move |mut cell| {
            // The first hedge is lost, and the time of a short one is not enough.
            let until = cell.renewals.due().after(Duration::from_secs(20));
            let delay = cell.ttl / 5;
            cell.network.set_weather(weather(delay), NEVER);
            cell.network.cut(Cut { from: BootInstant::now(), until });
            until.after(cell.ttl / 4 + delay) > cell.stop_at() || cell.renew(3).is_ok()
        });
    }
}

#[test]
fn a_holder_with_a_long_lease_goes_on_if_a_new_server_answers_in_the_last_second() {
    with_each_ttl([35, 600], |mut cell| {
        cell.network.cut(Cut { from: BootInstant::now(), until: cell.stop_at().before(Duration::from_millis(500)) });
        cell.renew(1).is_ok()
    });
}

#[test]
fn a_dead_store_gets_few_connections_from_a_holder_with_a_long_lease() {
    with_each_ttl([120, 600], |mut cell| {
        let short_hedges = cell.stop_at().since(cell.renewals.due()).as_secs() / 15;
        cell.network.cut(Cut { from: BootInstant::now(), until: NEVER });
        cell.renew(1).is_err() && u64::from(cell.network.connections()) <= short_hedges + 7
    });
}

#[test]
fn a_holder_with_the_default_ttl_survives_an_outage_of_150_seconds() {
    let run = |kill_after: u64, phase, login| {
        let kill_after = Duration::from_secs(kill_after);
        let check = move || {
            let mut cell = begin(Duration::from_secs(175) + kill_after, kill_after, phase);
            let now = BootInstant::now();
            cell.network.set_weather(Weather::Queue(Duration::from_secs(login)), NEVER);
            cell.network.cut(Cut { from: now, until: now.after(Duration::from_secs(150)) });
            cell.renew(3).expect("it goes on");
        };
        simulated_time::run(harness::seed(), || vec![check]);
        assert_eq!(OUTCOME.take().violation, None);
    };
    for (kill_after, login) in [(5, 0), (5, 3), (120, 3), (600, 0)] {
        (0..PHASES).for_each(|phase| run(kill_after, phase, login));
    }
}

#[test]
fn a_long_lease_is_renewed_as_often_as_a_short_one() {
    with_each_ttl([180, 86_400], |mut cell| {
        cell.renew(1).expect("the store answers");
        let began = BootInstant::now();
        cell.renew(10).is_ok() && (79..83).contains(&BootInstant::now().since(began).as_secs())
    });
}

#[test]
fn a_dead_store_stops_the_command_in_time_after_few_connections() {
    in_each_cell(|mut cell| {
        cell.network.cut(Cut { from: BootInstant::now(), until: NEVER });
        let is_lost = matches!(cell.renew(1), Err(Loss::Lost(why)) if why.ends_with("it did not answer in time"));
        is_lost && BootInstant::now() == cell.stop_at() && cell.network.connections() <= 3
    });
}

#[test]
fn a_success_is_recorded_if_a_new_server_answers_shortly_before_the_lease_ends() {
    in_each_cell(|cell| {
        cell.fail_over_before(cell.deadline);
        matches!(cell.lease.release(Some(&success())), Ok(Released::Freed))
    });
}

#[test]
fn a_dead_store_delays_a_success_for_a_whole_ttl_and_no_longer() {
    in_each_cell(|cell| {
        let began = BootInstant::now();
        cell.network.cut(Cut { from: began, until: NEVER });
        cell.lease.release(Some(&success())).is_err() && BootInstant::now() == began.after(cell.ttl)
    });
}

#[test]
fn a_success_finds_a_new_server_within_a_third_of_the_ttl() {
    in_each_cell(|cell| {
        let until = BootInstant::now().after(cell.ttl / 4);
        cell.network.cut(Cut { from: BootInstant::now(), until });
        cell.lease.release(Some(&success())).is_ok() && BootInstant::now() < until.after(cell.ttl / 3)
    });
}

#[test]
fn a_success_with_a_long_lease_is_recorded_soon_after_a_short_outage() {
    with_each_ttl([600, 3600], |cell| {
        let (began, outage) = (BootInstant::now(), Duration::from_secs(20));
        cell.network.cut(Cut { from: began, until: began.after(outage) });
        cell.lease.release(Some(&success())).is_ok() && BootInstant::now() < began.after(outage * 2)
    });
}

#[test]
fn a_success_with_a_long_lease_is_recorded_if_a_firewall_forgets_its_connections_to_a_slow_store() {
    with_each_ttl([300, 3600], |cell| {
        cell.network.set_weather(Weather::Slow(cell.ttl / 5), NEVER);
        cell.network.cut(Cut { from: BootInstant::now(), until: BootInstant::now() });
        matches!(cell.lease.release(Some(&success())), Ok(Released::Freed))
    });
}

#[test]
fn another_release_survives_forgotten_connections() {
    in_each_cell(|cell| {
        cell.network.cut(Cut { from: BootInstant::now(), until: BootInstant::now() });
        matches!(cell.lease.release(Some(&CommandExit::default())), Ok(Released::Freed))
    });
}

#[test]
fn a_dead_store_delays_another_release_for_three_tenths_of_the_ttl() {
    in_each_cell(|cell| {
        let began = BootInstant::now();
        cell.network.cut(Cut { from: began, until: NEVER });
        cell.lease.release(Some(&CommandExit::default())).is_err()
            && BootInstant::now() == began.after(cell.ttl * 3 / 10)
    });
}

#[test]
fn a_holder_goes_on_if_the_server_throttles_until_shortly_before_the_stop() {
    in_each_cell(|mut cell| {
        cell.network.set_weather(Weather::Throttled(None), cell.stop_at().before(Duration::from_secs(1)));
        cell.renew(5).is_ok()
    });
}

#[test]
fn a_holder_backs_off_from_a_full_server_and_goes_on_if_it_has_room_shortly_before_the_stop() {
    with_each_ttl([30, 300], |mut cell| {
        cell.renew_in_crowd(1).expect("the store is healthy");
        let due = cell.renewals.due();
        cell.network.set_weather(Weather::Full, cell.stop_at().before(Duration::from_secs(1)));
        let without_backoff = cell.stop_at().since(due).div_duration_f64(MAX_BACKOFF);
        cell.renew_in_crowd(1).is_ok() && f64::from(cell.network.connections()) < without_backoff / 4.0 + 12.0
    });
}

#[test]
fn the_wait_for_a_connection_is_not_taken_from_the_renewed_lease() {
    with_each_ttl([6, 30], |mut cell| {
        // Two waits of over half of the time until the stop would not fit into it.
        [35, 45, 52].into_iter().all(|percent| {
            cell.network.set_weather(Weather::Queue(cell.ttl.saturating_sub(cell.kill_after) / 100 * percent), NEVER);
            cell.renew_in_crowd(5).is_ok()
        })
    });
}

#[test]
fn one_of_many_holders_on_a_fast_server_goes_on_if_a_new_server_answers_shortly_before_the_stop() {
    in_each_cell(|mut cell| {
        cell.renew_in_crowd(3).expect("the store is healthy");
        cell.fail_over_before(cell.stop_at());
        cell.renew_in_crowd(5).is_ok()
    });
}

#[test]
fn one_of_many_holders_on_a_distant_server_survives_a_lost_connection() {
    with_each_ttl([6, 30], |mut cell| {
        cell.network.set_weather(Weather::Slow(cell.ttl.saturating_sub(cell.kill_after) / 25), NEVER);
        cell.renew_in_crowd(3).expect("the store is fast enough");
        // The next renewal begins in the first half of the time until the stop.
        let now = BootInstant::now();
        cell.network.cut(Cut { from: now, until: now.after(cell.stop_at().since(now) / 5 * 3) });
        cell.renew_in_crowd(3).is_ok()
    });
}
