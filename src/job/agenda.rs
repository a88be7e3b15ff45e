//! What the loop of `dlock cron` remembers of a job, and when it looks at the job's record next.
//!
//! The loop starts a run only if a look finds work (`look.rs`). It learns from the look and from the run (`finding.rs`).

use std::time::Duration;

use super::finding::{HeadStart, Seen};
use super::{Calendar, Finding, Timetable};
use crate::model::{HostTime, MAX_AHEAD, Occurrence, Timestamp};

/// The time after a look or a run that has got no answer.
const RETRY: Duration = Duration::from_secs(15);

/// What a loop remembers of one job.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Agenda {
    /// When the loop got this schedule.
    pub(super) loaded_at: HostTime,
    /// Whether a reload has added the line, and the store has yet to learn that.
    pub(super) is_added: bool,
    /// The last reading of the clock.
    now: HostTime,
    /// The latest scheduled time. The next look is for this time.
    pub(super) latest: Option<Occurrence>,
    /// When to look at the record. It is `None` once the job is done, or no start is possible.
    next_look: Option<HostTime>,

    /// The last attempt or success that the loop has seen. It outlasts a clock that is set back and forth.
    pub(super) seen: Option<Seen>,
    /// The last attempt that the loop has found gone. A clock that is set back may return to its time after a later attempt.
    pub(super) lost: Option<Seen>,

    /// Whether the last attempt of this loop has failed. It is never set for a job with `%H` in its name.
    pub(super) has_failed: bool,
    /// The last head start that the loop has given those hosts.
    pub(super) head_start: Option<HeadStart>,
    pub(super) early_look: Option<EarlyLook>,

    /// The scheduled time of the last finding.
    pub(super) looked_for: Option<Timestamp>,
    /// The last scheduled time for which the loop has stopped asking.
    pub(super) given_up: Option<Timestamp>,
    /// The last time that the loop has logged as left out after a small move.
    pub(super) left_out: Option<Timestamp>,
}

/// The last look that the loop has brought forward, because its own attempt had ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct EarlyLook {
    pub(super) at: HostTime,
    pub(super) planned: HostTime,
}

impl Agenda {
    /// Returns the agenda of a line in a loop that starts `now`. Its first look stores the schedule.
    pub(crate) fn new(now: HostTime) -> Self {
        Self { loaded_at: now, now, next_look: Some(now), ..Self::default() }
    }

    /// Returns the agenda of a line that a reload adds `now`.
    pub(crate) fn of_added_line(now: HostTime) -> Self {
        Self { is_added: true, ..Self::new(now) }
    }

    /// Returns the agenda after a reload that gives the job another schedule `now`.
    pub(crate) fn with_new_schedule(self, now: HostTime) -> Self {
        Self { is_added: self.is_added, has_failed: self.has_failed, ..Self::new(now) }
    }

    /// Returns when to look at the record next. At the latest, that is the next scheduled time.
    pub(crate) fn next_look(&mut self, calendar: &Calendar, now: HostTime) -> Option<HostTime> {
        // A clock that is set back may open a window again, and must not delay a planned look.
        if now < self.now {
            self.loaded_at = self.loaded_at.min(now);
            self.early_look = None;
            self.look_at(now);
        }
        self.now = now;
        if !self.latest.is_some_and(|latest| (latest.time..latest.next).contains(&now.reading())) {
            self.latest = calendar.occurrence_at(now.reading());
            self.look_at(now);
        }
        let next_time = HostTime::showing(self.latest?.next);
        Some(self.next_look.unwrap_or(next_time).min(next_time))
    }

    /// Plans a look for this moment, also if the job was settled.
    pub(crate) const fn look_at(&mut self, moment: HostTime) {
        self.next_look = Some(moment);
    }

    /// Plans a look for the next minute. That holds if the look that begins `now` finds nothing out.
    pub(crate) fn postpone(&mut self, now: HostTime) {
        self.look_by(now.next_minute(), now);
    }

    /// Plans a look for the next minute if the job is settled.
    pub(crate) fn keep_looking(&mut self, now: HostTime) {
        self.next_look.get_or_insert(now.next_minute());
    }

    /// Plans a look for `now` unless the job is settled, because what has kept it out may be gone.
    pub(crate) fn hurry(&mut self, now: HostTime) {
        self.next_look = self.next_look.map(|at| at.min(now));
    }

    /// Plans a look soon, because the store was unreachable or the run has died. A job of each minute may still start.
    pub(crate) fn retry(&mut self, now: HostTime) {
        self.look_by(now.after(RETRY).min(now.next_minute()), now);
    }

    /// Plans a look for a later `moment`. An earlier one that is still to come stays, because it may end a head start.
    fn look_by(&mut self, moment: HostTime, now: HostTime) {
        let planned = self.next_look.filter(|planned| *planned > now);
        self.look_at(planned.unwrap_or(moment).min(moment));
    }

    /// Plans a look for `now`, because an attempt of this loop has ended that may have kept the latest time out.
    ///
    /// Half-way to its next time, the job waits as usual. Otherwise a slow job would hold its keys for ever.
    pub(crate) fn ask_again(&mut self, calendar: &Calendar, now: HostTime) {
        self.next_look(calendar, now);
        let Some(latest) = self.latest else { return };
        let is_half_way = now.has_reached(latest.half_way());
        if !is_half_way && let Some(planned) = self.next_look.filter(|planned| *planned > now) {
            self.early_look = Some(EarlyLook { at: now, planned });
            self.look_at(now);
        }
    }

    /// Returns whether the job looks at its record now, or after the head start of the other hosts.
    pub(crate) fn is_about_to_look(&self, now: HostTime) -> bool {
        let Some(next_look) = self.next_look else { return false };
        next_look <= now || self.head_start.is_some_and(|head_start| next_look <= head_start.until)
    }

    /// Remembers the result of an attempt of this loop. The caller leaves out a job that only this host runs.
    pub(crate) const fn note_result(&mut self, has_succeeded: bool) {
        self.has_failed = !has_succeeded;
        if has_succeeded {
            self.head_start = None;
        }
    }

    /// Remembers a finding. It plans the next look only if it is about the latest scheduled time.
    pub(crate) fn learn(&mut self, finding: Finding, Timetable { calendar, limits }: &Timetable, now: HostTime) {
        let time = finding.occurrence.time;
        self.next_look(calendar, now);
        if let Some(store_time) = finding.store_time {
            self.forget_future(store_time);
        }
        let attempt = finding.attempt.map(|fence| Seen { time, is_lost: false, fence });
        self.seen = self.seen.max(attempt).max(finding.lost);
        self.lost = finding.lost.or(self.lost);
        self.head_start = finding.head_start.or(self.head_start);
        self.left_out = finding.left_out.or(self.left_out);
        self.is_added = false;
        self.looked_for = Some(time);
        if finding.next_look.is_none() {
            self.given_up = Some(time);
        }
        // A run that has lost its lease may end after the loop has settled its time by a newer record.
        let is_outdated = self.next_look.is_none() && attempt.is_some() && attempt < self.seen;
        if !is_outdated && self.latest.is_some_and(|latest| latest.time == time) {
            self.next_look = finding.next_look;
        }
        // A run that began before an edit may have stored the old schedule again, or have given up by the old limits.
        if !calendar.has(finding.occurrence) || finding.settled_by.is_some_and(|old| old != *limits) {
            self.next_look.get_or_insert(now);
        }
    }

    /// Forgets an attempt that the store ignores now, because a clock was far ahead then.
    ///
    /// That attempt has replaced all that was known about the present time. So the job counts as just loaded.
    pub(super) fn forget_future(&mut self, store_time: Timestamp) {
        if self.seen.take_if(|seen| seen.time.since(store_time) > MAX_AHEAD).is_some() {
            self.loaded_at = self.now;
            self.lost = None;
        }
    }
}
