//! The result of an acquire request with all that its client needs to know.
//!
//! It is the successor of [`AcquireResult`], which is released and so cannot grow.

use super::{
    AcquireRequest, AcquireResult, Clock, Grant, Holder, Mode, Obstacle, Record, Refusal, Role, Ticket, Timestamp,
    WaitMode,
};

/// The answer of a store to an acquire request.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// The caller holds the key. In the mode of slots, it has this slot, unless an older version has granted its lease.
    Granted(Grant, Option<u32>),
    /// The caller is in the queue.
    Queued {
        /// The number of waiters ahead of it, as far as the store knows.
        place: usize,
        /// The leases of keepers, of which one may be that of its own script. `None` if the answer does not name them.
        kept: Option<Vec<Holder>>,
    },
    /// The key is busy, and the caller does not wait. The fields are the holders and the number of waiters.
    Busy(Vec<Holder>, usize),
    /// The request does not fit the key or the lease to re-enter.
    Refused(Refusal),
    /// The request may neither get the key nor wait for it.
    Obstructed(Obstacle),
}

impl Decision {
    /// Completes a released result. A grant takes the `slot`, and [`Refusal::Lost`] gives way to the `obstacle`.
    pub(crate) fn new(result: AcquireResult, slot: Option<u32>, obstacle: Option<Obstacle>) -> Self {
        match (result, obstacle) {
            (AcquireResult::Granted(grant), _) => Self::Granted(grant, slot),
            (AcquireResult::Queued(place), _) => Self::Queued { place, kept: None },
            (AcquireResult::Busy(holders, waiting), _) => Self::Busy(holders, waiting),
            (AcquireResult::Refused(Refusal::Lost), Some(obstacle)) => Self::Obstructed(obstacle),
            (AcquireResult::Refused(refusal), _) => Self::Refused(refusal),
        }
    }
}

/// A clock by which nothing in a record has ended.
struct Standstill;

impl Clock for Standstill {
    fn now(&self) -> Timestamp {
        Timestamp::default()
    }

    fn attends(&self, _: Ticket, _: Role) -> bool {
        true
    }
}

impl Record {
    /// Returns the answer that a request would get if it did not wait. The record must have been read just now.
    pub(crate) fn dry_run(&self, request: &AcquireRequest) -> Decision {
        let request = AcquireRequest { wait_mode: WaitMode::None, ..request.clone() };
        let mut copy = self.clone();
        let result = copy.acquire(&Standstill, &request);
        copy.explain(&request, result)
    }

    /// Returns the leases that keepers hold for scripts.
    pub(crate) fn kept_leases(&self) -> Vec<Holder> {
        self.holders.iter().filter(|holder| holder.has_keeper()).cloned().collect()
    }

    /// Completes the result that this record has just given to a request.
    pub fn explain(&self, request: &AcquireRequest, result: AcquireResult) -> Decision {
        let slot = self.hold(request.lease).and_then(|holder| match holder.mode {
            // An enclosing run has the whole key.
            Mode::Exclusive => Some(1),
            Mode::Shared | Mode::Slots(_) => holder.slot,
        });
        let obstacle = match result {
            AcquireResult::Refused(Refusal::Lost) => self.obstacle(request),
            AcquireResult::Queued(place) => return Decision::Queued { place, kept: Some(self.kept_leases()) },
            _ => None,
        };
        Decision::new(result, slot, obstacle)
    }
}
