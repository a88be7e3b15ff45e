//! A simulated process: it requests a key, holds it and releases it again and again, as `dlock run` or a keeper would.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::network::Network;
use super::{FAULTS_END, LAST_SERVICE, Workload, below, checks, pick, request, up_to};
use crate::model::{
    AcquireRequest, CommandExit, Decision, Key, LeaseId, Mode, Obstacle, Record, Released, Renewed, Terms, WaitMode,
};
use crate::os::clock::{BootInstant, Deadline, sleep};
use crate::os::simulated_time::random;
use crate::store::{Cx, Store, WaitFor};

/// The time limit of an operation.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

const TTL_MS: u64 = 5_000;
const TTL: Duration = Duration::from_millis(TTL_MS);

/// How often a waiter that ignores pauses or replaces holders repeats its request, and a run with a pool reads its keys.
const POLL: Duration = Duration::from_secs(1);

pub(super) struct Process {
    pub(super) store: Box<dyn Store>,
    pub(super) network: Arc<Network>,
    /// The key that all processes request, and a second one for pools.
    pub(super) keys: [Key; 2],
    pub(super) workload: Workload,
}

/// The process has died, or the simulation is over.
struct Ended;

impl Process {
    /// Makes runs while there are faults, and one more that waits for as long as it takes.
    pub(super) fn run(&self) {
        loop {
            sleep(up_to(Duration::from_secs(8)));
            let is_last = BootInstant::now() >= FAULTS_END;
            let wait = pick(&[Some(Duration::ZERO), Some(up_to(Duration::from_secs(10))), None, None]);
            if self.run_once(wait.filter(|_| !is_last)).is_ok() && is_last || is_over() {
                return;
            }
        }
    }

    fn run_once(&self, wait: Option<Duration>) -> Result<(), Ended> {
        let lease = new_id();
        let modes = [Mode::Exclusive, Mode::Exclusive, Mode::Shared, Mode::Slots(NonZeroU32::MIN.saturating_add(1))];
        let mut request = AcquireRequest { mode: pick(&modes), ..request(lease, TTL, wait) };
        let until = wait.map(|wait| BootInstant::now().after(wait));
        if self.workload.has_terms() {
            if below(2) == 0 {
                request.info.terms = random_terms();
                if self.workload == Workload::Replacements && below(4) == 0 {
                    request.info.terms.replace = true;
                    request.info.terms.first = true;
                }
                request.attended = request.info.terms.ttl_ms.is_none();
            }
            match below(6) {
                0 => return self.use_pool(&request, request.terms().clone(), until),
                1 => {
                    request.attended = true;
                    request.info.has_keeper = true;
                    request.info.terms.ttl_ms = request.info.terms.owner.as_ref().map(|_| TTL_MS);
                }
                _ => {}
            }
        }
        self.use_or_enter(&self.keys[0], &request, until).map(drop)
    }

    /// Reads both keys and requests one that looks free, until it has got one: `dlock run --or`.
    fn use_pool(&self, request: &AcquireRequest, terms: Terms, until: Option<BootInstant>) -> Result<(), Ended> {
        let mut request = AcquireRequest { wait_mode: WaitMode::None, attended: true, ..request.clone() };
        let terms = Terms { owner: terms.owner, ignore_pause: terms.ignore_pause, ..Terms::default() };
        request.info.terms = terms.clone();
        loop {
            self.live()?;
            let looks_free = |key: &&Key| {
                let record = self.store.inspect(key).map(|read| read.unwrap_or_else(|| Record::new((*key).clone())));
                record.is_ok_and(|record| record.looks_free(request.mode, &terms))
            };
            for key in self.keys.iter().filter(looks_free) {
                request.lease = new_id();
                request.level = request.lease;
                if self.use_or_enter(key, &request, Some(BootInstant::now()))? {
                    return Ok(());
                }
            }
            if until.is_some_and(|until| until.left().is_zero()) {
                return Ok(());
            }
            sleep(up_to(POLL));
        }
    }

    /// Uses a lease of its own, or else that of its owner. Returns whether it has got either.
    fn use_or_enter(&self, key: &Key, request: &AcquireRequest, until: Option<BootInstant>) -> Result<bool, Ended> {
        if self.use_key(key, request, until)? {
            return Ok(true);
        }
        self.entry(key, request).map_or(Ok(false), |entry| self.use_key(key, &entry, until))
    }

    /// Returns the request with which a run enters the lease of its owner, if there is such a lease.
    fn entry(&self, key: &Key, request: &AcquireRequest) -> Option<AcquireRequest> {
        let terms = request.terms();
        terms.owner.as_ref().filter(|_| terms.ttl_ms.is_none())?;
        let Obstacle::Owned(holder) = self.store.inspect_head(key).ok()??.obstacle(request)? else {
            return None;
        };
        let (lease, mode) = (holder.lease, holder.mode);
        let mut entry = AcquireRequest { lease, level: new_id(), mode, max_reentry: 1, ..request.clone() };
        entry.info.terms.sequence = None;
        Some(entry)
    }

    /// Requests a level, holds it if it is granted, and releases it. Returns whether it was granted.
    fn use_key(&self, key: &Key, request: &AcquireRequest, until: Option<BootInstant>) -> Result<bool, Ended> {
        let asked = self.acquire(key, request, until)?;
        let deadline = asked.map(|asked| self.hold(key, request, asked)).transpose()?;
        checks::give_up(request.level);
        let mut is_known = true;
        loop {
            self.live()?;
            match self.store.release(Cx::within(TIMEOUT), key, request.level, Some(&CommandExit::default())) {
                Ok(Released::NotYours) if is_known && deadline.is_some_and(|deadline| !deadline.left().is_zero()) => {
                    checks::lose_early(request.level);
                }
                Ok(_) => return Ok(asked.is_some()),
                Err(error) => is_known &= !error.maybe_done,
            }
        }
    }

    /// Waits for the key. Returns the time from which its lease counts, or `None` if the process has given up.
    fn acquire(
        &self,
        key: &Key,
        request: &AcquireRequest,
        until: Option<BootInstant>,
    ) -> Result<Option<BootInstant>, Ended> {
        // A request without a reply may be the one that was granted.
        let mut asked = BootInstant::now();
        loop {
            self.live()?;
            match self.store.acquire(Cx::within(TIMEOUT), key, request) {
                Ok(Decision::Granted { .. }) => return Ok(Some(asked)),
                Ok(Decision::Busy { .. } | Decision::Refused(_) | Decision::Obstructed(_)) => return Ok(None),
                _ if until.is_some_and(|until| until.left().is_zero()) => return Ok(None),
                Ok(Decision::Queued { .. }) => {
                    let terms = request.terms();
                    let longest = if terms.ignore_pause || terms.replace { POLL } else { Duration::MAX };
                    let timeout = until.unwrap_or(LAST_SERVICE).left().min(longest);
                    // After an error, the next request finds out what has happened.
                    let _ = self.store.wait(key, &WaitFor::Turn(request.level), Some(timeout));
                    asked = BootInstant::now();
                }
                Err(_) => {}
            }
        }
    }

    /// Relies on a lease and renews it for a while. Returns its last deadline.
    fn hold(&self, key: &Key, request: &AcquireRequest, asked: BootInstant) -> Result<BootInstant, Ended> {
        let deadline_of = |asked| Deadline::of_lease(asked, TTL).moment();
        let mut deadline = deadline_of(asked);
        for renewals in (0..=below(3)).rev() {
            if deadline.left().is_zero() {
                break;
            }
            checks::claim(key, request, deadline);
            sleep(up_to(TTL / 4));
            self.live()?;
            let asked = BootInstant::now();
            match (renewals > 0)
                .then(|| self.store.renew(Cx::within(TIMEOUT), key, request.level, TTL).map(|it| it.result))
            {
                Some(Ok(Renewed::Until(_))) if !deadline.left().is_zero() => deadline = deadline_of(asked),
                Some(Ok(Renewed::NotYours)) if !deadline.left().is_zero() => {
                    checks::lose_early(request.level);
                }
                _ => {}
            }
        }
        Ok(deadline)
    }

    /// Lets the process die from time to time. The next run then belongs to another one.
    fn live(&self) -> Result<(), Ended> {
        if is_over() || self.network.fails() { Err(Ended) } else { Ok(()) }
    }
}

fn new_id() -> LeaseId {
    LeaseId::new(u128::from(random()).to_le_bytes())
}

/// Returns terms whose build numbers rise with time, though not strictly.
fn random_terms() -> Terms {
    let owner = pick(&[None, None, Some("a"), Some("a"), Some("b")]).map(String::from);
    Terms {
        sequence: (below(2) == 0).then(|| BootInstant::now().as_duration().as_secs() / 4 + below(4)),
        ttl_ms: (owner.is_some() && below(2) == 0).then_some(TTL_MS),
        owner,
        first: below(4) == 0,
        ignore_pause: below(4) == 0,
        ..Terms::default()
    }
}

fn is_over() -> bool {
    if LAST_SERVICE.left().is_zero() {
        checks::fail("a live waiter that is not served after the faults have ended");
    }
    checks::has_failed()
}
