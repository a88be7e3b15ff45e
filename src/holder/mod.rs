//! Acquires, renews and releases a lease.

mod heartbeat;
mod lease;
mod lease_set;
mod ledger;
mod limits;
pub mod pauses;
mod release;
pub(crate) mod renewals;
mod request;
mod retry;
mod tries;
pub(crate) mod wait;

use std::sync::Arc;

use nix::sys::signal::Signal;

pub(crate) use self::heartbeat::host_time;
pub use self::lease::{Lease, new_lease_id};
pub use self::lease_set::LeaseSet;
pub(crate) use self::ledger::Ledger;
pub(crate) use self::limits::{RequestLimits, SHORT_TTL, late_release_interval, late_success_wait};
pub(crate) use self::release::release_until;
pub(crate) use self::renewals::heartbeat_interval;
pub(crate) use self::request::{send_briefly, send_within};
pub(crate) use self::retry::{backoff, gave_up_on, retry_on, timed_out};
use self::wait::{Answer, Claim, Joining, TakenKey, WaitLimit};
pub use self::wait::{Timeouts, WaitProgress};
use crate::events::event_loop::EventLoop;
use crate::model::{AcquireRequest, Holder, Key, Refusal};
use crate::os::clock::BootInstant;
use crate::store::StoreError;
pub(crate) use crate::store::retry::{MAX_BACKOFF, REQUEST_TIMEOUT};

/// The result of an acquire request.
pub enum Acquired {
    /// The key was granted.
    Lease(Lease),
    /// The key is busy. The fields are its holders and the number of waiters.
    Busy(Vec<Holder>, usize),
    /// The request was refused, and waiting would not help.
    Refused(Refusal),
    /// A signal ended the wait.
    Signal(Signal),
}

/// Requests `key` and waits in its queue until it is granted, a signal arrives or a timeout expires.
///
/// If the wait ends without a grant, the request is removed from the queue. `timeouts.wait` applies while the store
/// answers. An unreachable store is retried for `timeouts.store`. `start_wait` is called once the request is queued, and
/// returns `None` if the wait would never end.
///
/// The caller needs the key together with the leases in `held`. If one of them is lost, the wait ends like one that timed
/// out, and [`LeaseSet::lost`] returns its key. So it does if one of their keys is paused.
///
/// # Errors
/// [`StoreError`] if the store did not answer.
pub fn acquire(
    held: &mut LeaseSet,
    key: &Key,
    request: &AcquireRequest,
    timeouts: Timeouts,
    events: &mut EventLoop,
    start_wait: &dyn Fn() -> Option<Box<dyn WaitProgress>>,
) -> Result<Acquired, StoreError> {
    let claim = Claim::new(Arc::clone(held.store()), key.clone(), request.clone(), Joining::Never);
    let mut limit = WaitLimit::new(timeouts, BootInstant::now());
    Ok(match wait::wait(claim, limit, held, events, &|_, _| start_wait())?.conclude(&mut limit)? {
        Answer::Granted(lease) | Answer::Entered(lease, _) | Answer::Renewed(lease) => Acquired::Lease(lease),
        Answer::Busy(keys) => {
            let taken = TakenKey::find(&keys, key);
            Acquired::Busy(taken.holders, taken.waiting)
        }
        Answer::Refused(_, refusal) => Acquired::Refused(refusal),
        Answer::Obstructed(..) => Acquired::Refused(Refusal::Lost),
        Answer::Signal(signal) => Acquired::Signal(signal),
    })
}
