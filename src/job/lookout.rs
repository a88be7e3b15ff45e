//! When the loop of `dlock cron` looks at a job for the sake of its alarm, and when it raises that alarm.
//!
//! The record tells the faults and the last alarm, so all hosts come to the same result.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fault::{self, Fault, Faults, Started};
use super::{Calendar, Clocks, JobState, Line, Month, Timetable};
use crate::model::{
    EventKind, Fence, Forgotten, HostTime, MAX_AHEAD, Mark, MarkName, Record, RefusedRun, SkipReason, Timestamp,
};

/// The shortest time between two alarms for a job.
const QUIET: Duration = Duration::from_secs(3600);

/// The time between two looks while an attempt may fail. For as long, the other hosts leave the alarm to the host that has the output.
const INTERVAL: Duration = Duration::from_secs(30);

/// What a loop remembers for the alarm of one job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lookout {
    /// When the next look was planned and when it is due.
    plan: Option<(HostTime, HostTime)>,
    known: Known,
    /// The last failed attempt of this loop.
    own_failure: Option<Fence>,
    /// The last alarm of this loop. The store may not have got its marks.
    sent: Sent,
    /// [`Known::outage`] by the host's clock, until the next look.
    outage: Option<(HostTime, HostTime)>,
}

/// What the looks have found.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Known {
    first_look: Option<Timestamp>,
    /// The last look, by the clocks of the host and of the store.
    last_look: (HostTime, Timestamp),
    /// The first scheduled time without a success or an alarm.
    due: Option<Timestamp>,
    /// Up to this moment, a time without an attempt is excused. The record soon forgets why.
    excused_until: Timestamp,
    /// The times up to this one were settled before the store lost data, whatever it says now.
    lost_until: Timestamp,
    /// The start and the end of the last outage that has had its own alarm.
    outage: (Timestamp, Timestamp),
    started: Option<Started>,
    /// The last attempts whose runs have died, for two scheduled times. The older one may wait for the end of the quiet hour.
    dead: [Option<Started>; 2],
    /// The record, if it had a schedule.
    record: Option<Fingerprint>,
}

/// Enough of a record to tell it from a new one, or from an older copy.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Fingerprint {
    /// A fence up to which its counts have begun, if it has any.
    fence: Option<Fence>,
    success: Option<Fence>,
    forgotten: Option<Forgotten>,
}

/// The result of a look.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Sighting {
    known: Known,
    /// The time until the next look.
    wait: Option<Duration>,
}

/// The last alarm for a job. By default there was none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sent {
    /// The scheduled time that it was for.
    pub(crate) time: Timestamp,
    pub(crate) at: Timestamp,
}

impl Sent {
    /// Returns the alarm that the record tells of. A mark from a clock that was far ahead must not silence the job.
    pub(crate) fn of(job: JobState) -> Self {
        let [time, at] = [MarkName::AlarmFor, MarkName::AlarmAt].map(|name| {
            let mark = job.record.rank_of(name);
            mark.map(Timestamp::from_micros).filter(|it| !job.is_far_ahead(*it)).unwrap_or_default()
        });
        // A dismissed time needs no alarm either.
        Self { time: time.max(job.dismissed_until().unwrap_or_default()), at }
    }

    /// Returns whether the `next` alarm may follow this one.
    pub(crate) fn allows(self, next: Self) -> bool {
        self.time < next.time && self.at.after(QUIET) <= next.at
    }

    /// Returns the marks in the order in which to raise them. If only the first is stored, the alarm comes again after an hour.
    pub(crate) fn marks(self) -> [Mark; 2] {
        [MarkName::AlarmAt.at(self.at.micros()), MarkName::AlarmFor.at(self.time.micros())]
    }
}

impl Lookout {
    /// Returns the lookout for a job that is loaded `now`. Until the first look, a time that has only just passed counts as due.
    pub(crate) fn new(Timetable { calendar, limits }: &Timetable, grace: Duration, now: HostTime) -> Self {
        let due =
            calendar.next_after(now.reading().before(limits.start_within().map_or(grace, |window| window.min(grace))));
        let known = Known { due, ..Known::default() };
        Self { plan: Some((now, now)), known, own_failure: None, sent: Sent::default(), outage: None }
    }

    /// Returns when to look next. The lookout also takes part in each look of the job's agenda.
    pub(crate) fn next_look(&self, now: HostTime) -> Option<HostTime> {
        // A clock that is set back must not delay the look.
        self.plan.map(|(planned, at)| if now < planned { now } else { at })
    }

    /// Plans a look after `wait`, unless an earlier one is planned.
    pub(crate) fn look_after(&mut self, wait: Duration, now: HostTime) {
        let at = now.after(wait);
        self.plan = Some((now, self.next_look(now).map_or(at, |planned| planned.min(at))));
    }

    /// Notes that a look begins, and returns the lookout for it. If the look fails, the agenda plans the next one.
    pub(crate) const fn begin_look(&mut self) -> Self {
        self.plan = None;
        *self
    }

    pub(crate) fn learn(&mut self, sighting: Sighting, now: HostTime) {
        (self.known, self.outage) = (sighting.known, None);
        sighting.wait.inspect(|wait| self.look_after(*wait, now));
    }

    /// Plans a look after the usual interval.
    pub(crate) fn look_again(&mut self, now: HostTime) {
        self.look_after(INTERVAL, now);
    }

    /// Returns whether the job is due, as far as the loop knows.
    pub(crate) fn is_due(&self, now: HostTime) -> bool {
        self.known.due.is_some_and(|due| now.has_reached(due))
    }

    /// Notes that an attempt of this loop has succeeded `now`.
    pub(crate) fn succeeded(&mut self, calendar: &Calendar, now: HostTime) {
        self.known.due = calendar.next_after(now.reading());
    }

    /// Notes that the attempt of this loop with this `fence` has failed `now`.
    pub(crate) fn failed(&mut self, fence: Fence, now: HostTime) {
        self.own_failure = Some(fence);
        self.look_after(Duration::ZERO, now);
    }

    /// Notes that the alarm for a scheduled `time` needs no further try.
    pub(crate) fn delivered(&mut self, time: Timestamp, was_sent_here: bool, now: HostTime) {
        if was_sent_here {
            let (host, store) = self.known.last_look;
            self.sent = Sent { time, at: store.after(now.since(host)) };
        }
        self.look_after(INTERVAL, now);
    }

    /// Leaves out all that happens to the job from `began` until `now`, because the outage has had its own alarm.
    pub(crate) const fn excuse_outage(&mut self, began: HostTime, now: HostTime) {
        self.outage = Some((began, now));
    }

    /// Returns whether the store has lost the job or its last success since the last look.
    pub(crate) fn find_loss(&mut self, job: JobState) -> bool {
        let Some(old) = self.known.record.filter(|old| old.forgotten >= job.record.forgotten) else { return false };
        // Another host may have stored the schedule again, and run the job.
        let is_new = |fence: Fence| Month::of(job).counts_since().is_none_or(|first| first.micros() > fence.0);
        let is_lost = job.schedule().is_none() || old.fence.is_some_and(is_new) || last_success(job) < old.success;
        if is_lost {
            self.known.lost_until = self.known.due.map_or(job.now, |due| due.just_before().min(job.now));
        }
        is_lost
    }

    /// Looks at the `record` of a job. Returns the fault for which to raise the alarm now, if there is one.
    pub(crate) fn look<'a>(
        &self,
        line: &Line,
        grace: Duration,
        record: &'a Record,
        clocks: Clocks,
    ) -> (Sighting, Option<Fault<'a>>) {
        let now = clocks.store;
        let job = JobState::of(record, now);
        let mut known = self.remember(job, clocks);
        let outage = known.outage.0..=known.outage.1;
        let mut excuses = vec![outage.clone(), Timestamp::default()..=known.excused_until];
        if !line.info.details().terms.ignore_pause {
            excuses.extend(fault::pauses(record, now));
        }
        let Some(faults) = Faults::new(job, grace, known.dead, excuses) else {
            return (Sighting { known, wait: None }, None);
        };
        let stored = Sent::of(job);
        let own = self.sent;
        let mut sent = if own.time > stored.time && !job.is_far_ahead(own.at) { own } else { stored };
        sent.time = sent.time.max(known.lost_until);
        known.excused_until = known.excused_until.max(faults.excused_until(sent.time));
        known.due = faults.first_after(sent.time);

        let end_of_quiet = sent.at.max(stored.at).after(QUIET);
        // Another host may start the job before the clock or the line of this one says so. Its clock may be fast, too.
        let is_far_behind = now.since(clocks.host.reading()) > MAX_AHEAD;
        let start = if is_far_behind || faults.may_fail(sent.time, now.after(MAX_AHEAD)) {
            Some(now)
        } else {
            known.due.filter(|due| *due > now).map(|due| due.before(MAX_AHEAD).max(now))
        };
        let mut next = start.map(|start| start.after(INTERVAL).max(end_of_quiet));
        let mut latest: Option<Fault> = None;
        for fault in faults.after(sent.time) {
            let death = fault.failure.filter(|end| end.kind == EventKind::Expired);
            // Some stores date the end of a lease when they notice it.
            if outage.contains(&fault.since)
                || death.is_some_and(|end| end.began() <= *outage.end() && end.at >= *outage.start())
            {
                continue;
            }
            let mut moment = fault.since.max(end_of_quiet);
            // After a success, the alarm is only for what this loop has only just missed.
            if fault
                .ended
                .is_some_and(|ended| ended < moment || Some(moment) < known.first_look || now.since(moment) > QUIET)
            {
                continue;
            }
            if fault.failure.is_some_and(|end| end.ending.is_some() && Some(end.fence) != self.own_failure) {
                moment = moment.after(INTERVAL);
            }
            if moment > now {
                next = Some(next.map_or(moment, |next| next.min(moment)));
            } else if latest.is_none_or(|latest| latest.time < fault.time) {
                latest = Some(fault);
            }
        }
        (Sighting { known, wait: next.map(|next| next.since(now)) }, latest)
    }

    /// Returns what the loop knows after this look.
    fn remember(&self, job: JobState, clocks: Clocks) -> Known {
        let mut known = self.known;
        known.first_look = Some(known.first_look.map_or(job.now, |first| first.min(job.now)));
        known.last_look = (clocks.host, job.now);
        known.due = None;
        known.lost_until = known.lost_until.min(job.now);
        known.started = Started::last(job);
        let mut attempts = known.started.into_iter().chain(self.known.started);
        if let Some(dead) = attempts.find(|started| started.has_died(job.record)) {
            let older = known.dead.into_iter().flatten().find(|older| older.time != dead.time);
            known.dead = [Some(dead), older];
        }
        // A pause of a key of `--also` shows only in the refusals.
        let is_paused = |run: &&RefusedRun| run.skip_reason() == SkipReason::Paused && run.is_at_further_key();
        let refusals = job.record.refused_runs().iter().filter(is_paused).map(|run| run.at);
        known.excused_until =
            refusals.chain([known.excused_until]).filter(|at| *at <= job.now).max().unwrap_or_default();
        if let Some((began, ended)) = self.outage {
            let by_store = |moment| job.now.before(clocks.host.since(moment));
            // The store may have failed a while before the loop asked it.
            known.outage = (by_store(began).before(INTERVAL), by_store(ended));
        }
        let fence = Month::of(job).counts_since().map(|first| job.record.fence.max(Fence(first.micros())));
        known.record =
            job.schedule().map(|_| Fingerprint { fence, success: last_success(job), forgotten: job.record.forgotten });
        known
    }
}

fn last_success(job: JobState) -> Option<Fence> {
    job.record.scheduled_success.as_ref().map(|end| end.fence)
}
