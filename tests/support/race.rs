//! Clients in one test process that compete for a key.

use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use dlock::model::{AcquireRequest, Decision, Fence, Key, LeaseId};
use dlock::store::{Cx, Store};

use super::ask;
use crate::support::calls::Calls as _;

/// The timeout of a request. No request of a test takes this long.
pub(crate) const WITHIN: Duration = Duration::from_secs(20);

const RACERS: usize = 8;

/// Returns the key that the clients compete for.
pub(crate) fn key() -> Key {
    Key::parse("k").expect("a key")
}

/// Returns a request by the client with this number. The client does not wait for the key.
pub(crate) fn ask(number: u128, ttl: Duration) -> AcquireRequest {
    let lease = LeaseId::new(number.to_le_bytes());
    ask::ask(lease, ttl)
}

/// Returns the number of rounds: `DLOCK_TEST_ROUNDS` if it is set, otherwise `usual`.
pub(crate) fn rounds(usual: usize) -> usize {
    std::env::var("DLOCK_TEST_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(usual)
}

/// Lets all clients request the key at the same time, and checks that exactly one gets it in each round.
///
/// `before` runs before each round. The winner releases the key. Fencing tokens must rise.
#[expect(clippy::print_stderr, reason = "the errors help to find out why a race failed")]
#[track_caller]
pub(crate) fn race(connect: &(dyn Fn() -> Box<dyn Store> + Sync), rounds: usize, before: &(dyn Fn() + Sync)) {
    let (start, end) = (Barrier::new(RACERS), Barrier::new(RACERS));
    let racers = thread::scope(|scope| {
        let racer = |number: usize| {
            let (start, end) = (&start, &end);
            move || {
                let store = connect();
                let mut grants = Vec::new();
                for round in 0..rounds {
                    if number == 0 {
                        before();
                    }
                    start.wait();
                    let request = ask((round * RACERS + number + 1) as u128, WITHIN);
                    // Like every holder, repeat a request that got no answer.
                    let answer = loop {
                        match store.request(&key(), &request, WITHIN) {
                            Err(error) => eprintln!("{error}; retrying"),
                            Ok(answer) => break answer,
                        }
                    };
                    end.wait();
                    if let Decision::Granted { grant, .. } = answer {
                        grants.push((round, grant.fence));
                        while let Err(error) = store.release(Cx::within(WITHIN), &key(), request.level, None) {
                            eprintln!("{error}; retrying");
                        }
                    }
                }
                grants
            }
        };
        let racers: Vec<_> = (0..RACERS).map(|number| scope.spawn(racer(number))).collect();
        racers.into_iter().map(|racer| racer.join().expect("a racer")).collect::<Vec<_>>()
    });
    let mut grants: Vec<(usize, Fence)> = racers.into_iter().flatten().collect();
    grants.sort_unstable();
    let winners: Vec<usize> = grants.iter().map(|(round, _)| *round).collect();
    assert_rule_eq!(winners, (0..rounds).collect::<Vec<_>>(), "one winner in each round");
    assert_rule!(grants.is_sorted_by(|(_, one), (_, next)| one < next), "fences rise: {grants:?}");
}
