//! Checks the header `Date` against a time that the API server itself has written.
//!
//! Some proxies write their own `Date`. If their clock is ahead, a client takes a key that is still held. If it is behind, a
//! client's lease ends early for all others. The server stamps each write that it tracks, also a dry run.
//!
//! A dry run comes first if `Date` is in doubt, or if a write ends what another client has. Otherwise the answer to the write
//! itself is checked, which needs no request.

use std::time::Duration;

use super::KubernetesBackend;
use super::api::{Answer, Connection};
use super::error::RequestError;
use super::lease::{Lease, stamp};
use crate::model::{Holder, Key, LevelId, Record, Timestamp};
use crate::os::clock::{BootInstant, wall_clock};
use crate::store::engine::Backend as _;
use crate::store::lock;
use crate::store::net::coarse_time::CoarseTime;
use crate::store::net::http::PROXY_REMEDY;

/// How long a good result counts. A tracked write costs the server more time.
const VALID: Duration = Duration::from_secs(5);

/// What a process knows about `Date`.
#[derive(Clone, Copy, Default)]
pub(super) struct DateCheck {
    /// The last `Date` that it has accepted after a check, or the first one, and when it came. Later ones have to follow from it.
    reference: Option<(Timestamp, BootInstant)>,
    /// When a check last had a good result.
    passed_at: Option<BootInstant>,
}

/// How far a write may rely on `Date`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trust {
    /// It does not depend on the time, or a check was just made.
    Enough,
    /// It sets the end of a hold, or its client relies on one. So its answer is checked.
    CheckAnswer,
    /// It ends the hold or the wait of another client, so a dry run is checked before that.
    CheckFirst,
}

impl KubernetesBackend {
    /// Checks the `date` with which a Lease was read, if it has jumped, or differs from the clock of this host or of the Lease.
    pub(super) fn check_doubtful_date(
        &self,
        connection: &mut Connection,
        date: CoarseTime,
        lease: &Lease,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        let own_clock = (Timestamp::default().after(wall_clock()), BootInstant::now());
        let reference = lock(&self.date_check).reference;
        let is_behind_lease = lease.renewed_at().is_some_and(|at| at > date.shown.after(date.grain * 2));
        if date.agrees_with(reference.unwrap_or(own_clock)) && (reference.is_some() || !is_behind_lease) {
            lock(&self.date_check).reference.get_or_insert((date.shown, BootInstant::now()));
            return Ok(());
        }
        lock(&self.date_check).passed_at = None;
        let body = self.lease_for_dry_run()?.0.to_string();
        let answer = self.api.send(connection, "create", &self.api.leases("?dryRun=All"), body.as_bytes(), until)?;
        if matches!(answer.code, 408 | 429 | 500..) {
            return Err(answer.into_error());
        }
        // After another error there is no stamp: the user may only read, or the namespace is missing.
        self.check_date(&answer)?;
        lock(&self.date_check).reference = Some((answer.time()?.shown, BootInstant::now()));
        Ok(())
    }

    /// Returns a Lease that no client creates, and whose write gets a stamp.
    pub(super) fn lease_for_dry_run(&self) -> Result<Lease, RequestError> {
        let record = Record::new(Key::parse("dlock:doctor").map_err(|_| RequestError::Protocol)?);
        let mut lease = Lease(Lease::default().with_record(&self.api.address, &record, &record, self.now()));
        lease.add_write()?;
        lease.ask_for_stamp();
        Ok(lease)
    }

    pub(super) fn trust_in_date(&self, before: &Record, after: &Record, me: Option<LevelId>) -> Trust {
        let passed_at = lock(&self.date_check).passed_at;
        if passed_at.is_some_and(|at| !at.after(VALID).left().is_zero()) {
            return Trust::Enough;
        }
        let is_mine = |holder: &Holder| holder.levels.iter().any(|level| Some(level.id) == me);
        let is_ended =
            |holder: &Holder| after.hold(holder.lease).is_none_or(|it| it.levels.len() < holder.levels.len());
        let others_waiting = |record: &Record| record.queue.iter().filter(|waiter| Some(waiter.lease) != me).count();
        let drops_waiters = passed_at.is_none() && others_waiting(after) < others_waiting(before);
        if drops_waiters || before.holders.iter().any(|holder| !is_mine(holder) && is_ended(holder)) {
            Trust::CheckFirst
        } else if after.holders.iter().any(|holder| is_mine(holder) || !before.holders.contains(holder)) {
            Trust::CheckAnswer
        } else {
            Trust::Enough
        }
    }

    /// Fails if the answer to a write has a stamp that contradicts its `Date`.
    pub(super) fn check_date(&self, answer: &Answer) -> Result<(), RequestError> {
        let (Some(stamp), Ok(date)) = (stamp(&answer.body), answer.time()) else { return Ok(()) };
        if let Some(offset) = date.offset_from(stamp, date.sent) {
            return Err(RequestError::Config(format!(
                "the header 'Date' is {offset} the API server, so two clients could hold the same key; {PROXY_REMEDY}"
            )));
        }
        *lock(&self.date_check) =
            DateCheck { reference: Some((date.shown, BootInstant::now())), passed_at: Some(BootInstant::now()) };
        Ok(())
    }
}
