//! `--replace`: a request that goes first in the queue, and asks the holders to stop.

use super::owner::OwnerInfo;
use super::participants::{Holder, Waiter};
use super::record::Record;
use super::request::AcquireRequest;
use super::{Timestamp, WaitMode};

impl Record {
    /// Makes room for a request with `--replace`, before it gets the key or joins the queue.
    ///
    /// A waiter repeats this with each request, because a pause may have ended. It spares the holders that came after it.
    pub(super) fn replace(&mut self, now: Timestamp, request: &AcquireRequest) {
        if !request.terms().replace || request.wait_mode == WaitMode::None || request.if_fence.is_some() {
            return;
        }
        let by = OwnerInfo { process: None, ..request.info.clone() };
        let asked_at = self.position(request).map(|position| self.queue[position].asked_at);
        if asked_at.is_none() {
            let earlier = self.queue.iter().filter(|waiter| self.takes_place_of(request, waiter));
            for lease in earlier.map(|waiter| waiter.lease).collect::<Vec<_>>() {
                self.note_removal(now, lease, &by);
            }
        }
        if self.is_kept_out(request.terms()) {
            return;
        }
        let is_older = |holder: &&Holder| {
            asked_at.is_none_or(|own| holder.asked_at <= own)
                && request.terms().spares_since.is_none_or(|since| self.is_for_time_before(holder, since))
                && may_stop(request, holder)
        };
        let older = self.holders.iter().filter(|holder| holder.pause.is_none() && !holder.revoked).filter(is_older);
        for lease in older.map(|holder| holder.lease).collect::<Vec<_>>() {
            // Builds may replace each other all day. They must not push the unlocks and pauses of users out of the record.
            self.unlock_lease(now, lease, false, &by);
        }
    }

    /// Returns whether a holder has asked for the key before `time`, or has recorded an attempt for an earlier scheduled time.
    ///
    /// Hosts choose scheduled times by their own clocks. So the clock of the store does not tell which one a run is for.
    pub(crate) fn is_for_time_before(&self, holder: &Holder, time: Timestamp) -> bool {
        if !holder.info.is_scheduled {
            return holder.asked_at < time;
        }
        self.starts.as_ref().is_some_and(|starts| starts.fence == holder.fence && starts.time < time)
    }

    /// Returns whether a new request supersedes a waiter because both have `--replace`. Different build numbers decide by themselves.
    fn takes_place_of(&self, request: &AcquireRequest, waiter: &Waiter) -> bool {
        if !waiter.terms().replace || !self.may_supersede(request.terms(), waiter.terms()) {
            return false;
        }
        match (request.info.build(), waiter.info.build()) {
            (Some(own), Some(other)) => own == other,
            _ => true,
        }
    }
}

/// Returns whether a request may stop a holder. A build stops only older builds of its own main key.
fn may_stop(request: &AcquireRequest, holder: &Holder) -> bool {
    let Some(own) = request.info.build() else { return true };
    holder.build().is_some_and(|other| other.main == own.main && other.number < own.number)
}
