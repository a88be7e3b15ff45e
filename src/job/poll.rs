//! The polls of the loop of `dlock cron`: when it reads the record of a job, and what it has to send and to store then.
//!
//! A poll starts no run. Each look of the job's agenda is a poll, too.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::alarm::Circumstances;
use super::change::Coverage;
use super::namesake::{Namesake, Namesakes};
use super::registration::Registration;
use super::{
    Alarm, AlarmRule, Calendar, Check, Clocks, GRACE, JobState, Line, Look, Memory, Message, Month, Rule, Sent, Sequel,
    Source, Stage, Timetable,
};
use crate::model::{Event, Fence, Forgotten, HostTime, JobNote, Mark, OwnerInfo, Record, Schedule, Timestamp};

/// The time between two polls of a job that has an alarm and is due.
const INTERVAL: Duration = Duration::from_secs(30);

/// The time between two polls of any other job. They come in its middle, where no job is about to start.
const IDLE_INTERVAL: Duration = Duration::from_mins(5);

/// How late a poll may come. A later one shows that the loop or its host was frozen.
const MAX_DELAY: Duration = Duration::from_mins(2);

/// For how long before its first poll a loop tells of the failures that a success has followed. A restart may have cut an alarm off.
const HINDSIGHT: Duration = Duration::from_hours(1);

/// What a loop remembers between its polls of one job.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Poller {
    /// When the last poll has begun, and when the next one is planned.
    began: HostTime,
    next: HostTime,
    is_hurried: bool,
    /// The clocks of the host and of the store at the last answer.
    answered: Option<(HostTime, Timestamp)>,
    /// The last moment at which the next answer is in time. It is `None` until the first answer.
    deadline: Option<Timestamp>,
    /// When the last poll has begun, if it has had no answer.
    failed_at: Option<Timestamp>,
    /// From when the grace of a job counts that was due during a break; see [`Self::watch`].
    watched_since: Timestamp,
    /// The first poll at which the job had an alarm.
    alarmed_since: Option<Timestamp>,
    due: Option<Timestamp>,
    record: Option<Fingerprint>,

    /// The messages that the loop has sent or seen. The store may have refused their marks, or dropped them.
    sent: Sent,
    /// The last failed attempt of this loop.
    own_failure: Option<Fence>,
    /// The same at the beginning of the last poll with an answer.
    read_failure: Option<Fence>,
    namesakes: Namesakes,
}

/// A job as a poll has read it.
#[derive(Clone, Copy)]
pub(crate) struct Polled<'a> {
    pub(crate) line: &'a Line,
    /// This is `None` if the job has no alarm.
    pub(crate) rule: Option<AlarmRule>,
    pub(crate) clocks: Clocks,
    /// The look of the job's agenda at the same record, if one was due.
    pub(crate) look: Option<&'a Look>,
    /// Whether a key of `--also` is paused. That matters only while the job is due.
    pub(crate) has_paused_key: bool,
    /// Whether the loop is ending. It starts no run then, and its file may be outdated.
    pub(crate) is_ending: bool,
}

/// The result of a poll. It counts only after the writes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Poll {
    poller: Poller,
    /// Whether the store has lost the job or its last success since the last poll.
    pub(crate) is_lost: bool,
    pub(crate) message: Option<Message>,
    /// See [`JobState::conflict_since`].
    pub(crate) conflict_since: Option<Timestamp>,
}

/// What a look or a poll has to store.
pub(crate) struct Repairs {
    pub(crate) schedule: Option<Schedule>,
    /// The dismissal of the times whose successes the store has lost.
    pub(crate) dismissal: Option<JobNote>,
    pub(crate) marks: Vec<Mark>,
    /// The host of an attempt with the command of another crontab, if it is time for a warning.
    pub(crate) namesake: Option<String>,
}

impl Poller {
    /// Returns the poller for a job that is loaded `now`. Until the first poll, a time that has only just passed counts as due.
    pub(crate) fn new(Timetable { calendar, limits }: &Timetable, rule: Option<AlarmRule>, now: HostTime) -> Self {
        let grace = rule.map_or(GRACE, |rule| rule.grace);
        let span = limits.start_within().map_or(grace, |window| window.min(grace));
        Self { due: calendar.next_after(now.reading().before(span)), ..Self::default() }
    }

    pub(crate) fn next_poll(&self, now: HostTime) -> HostTime {
        // A clock that is set back must not delay the poll.
        if self.is_hurried || now < self.began { now } else { self.next }
    }

    /// Plans a poll for now.
    pub(crate) const fn hurry(&mut self) {
        self.is_hurried = true;
    }

    /// Notes that the job has got another rule for its alarm. That rule does not reach far into the past.
    pub(crate) const fn change_rule(&mut self) {
        self.alarmed_since = None;
        self.hurry();
    }

    /// Returns whether the job is due, as far as the loop knows.
    pub(crate) fn is_due(&self, now: HostTime) -> bool {
        self.due.is_some_and(|due| due <= self.store_time(now))
    }

    /// Returns whether the job is due, and has had no alarm for that time, or whether a failure has had no poll.
    pub(crate) fn awaits_result(&self, now: HostTime) -> bool {
        self.is_due(now) && self.due > Some(self.sent.time) || self.has_unread_failure()
    }

    /// Returns whether an attempt of this loop has failed since the last poll with an answer has begun.
    pub(crate) fn has_unread_failure(&self) -> bool {
        self.own_failure != self.read_failure
    }

    /// Notes that a poll begins `now`, and returns the poller for it. Unless the poll is learned, it counts as failed.
    pub(crate) fn begin(&mut self, has_alarm: bool, now: HostTime) -> Self {
        self.is_hurried = false;
        self.plan(has_alarm, now);
        let polling = *self;
        self.failed_at = Some(self.store_time(now));
        self.deadline = self.deadline.map(|_| self.store_time(self.next).after(MAX_DELAY));
        polling
    }

    /// Plans the next poll. All jobs have the same moments, so that their polls share a connection.
    fn plan(&mut self, has_alarm: bool, now: HostTime) {
        self.began = now;
        self.next = now.next_step(IDLE_INTERVAL, IDLE_INTERVAL / 2);
        if let Some(due) = self.due.filter(|_| has_alarm) {
            let due = now.after(due.since(self.store_time(now)));
            self.next = self.next.min(due.next_step(INTERVAL, Duration::ZERO));
        }
    }

    /// Remembers a poll, and returns its message unless the loop has sent that meanwhile.
    pub(crate) fn learn(&mut self, Poll { poller, message, .. }: Poll) -> Option<Message> {
        let sent = poller.sent.merge(self.sent, poller.store_time(poller.began));
        *self = Self { sent, is_hurried: self.is_hurried, own_failure: self.own_failure, ..poller };
        message.filter(|message| !message.is_among(sent))
    }

    /// Notes that an attempt of this loop has succeeded `now`.
    pub(crate) fn succeeded(&mut self, calendar: &Calendar, now: HostTime) {
        self.due = calendar.next_after(now.reading());
    }

    /// Notes that the attempt of this loop with this `fence` has failed.
    pub(crate) const fn failed(&mut self, fence: Fence) {
        self.own_failure = Some(fence);
        self.hurry();
    }

    /// Remembers a message that this loop has sent `at` a moment of the store, or else `now`.
    pub(crate) fn note_sent(&mut self, message: Message, sequel: Sequel, at: Option<Timestamp>, now: HostTime) {
        let at = at.unwrap_or_else(|| self.store_time(now));
        self.sent = self.sent.merge(message.sent(at, sequel), at);
    }

    /// Returns what the store's clock shows at a moment since the last answer.
    fn store_time(&self, now: HostTime) -> Timestamp {
        self.answered.map_or(now.reading(), |(host, store)| store.after(now.since(host)))
    }

    /// Polls the `record` of a job. The record has the repairs afterwards.
    pub(crate) fn poll(mut self, polled: Polled, record: &mut Record) -> (Poll, Repairs) {
        let Polled { line, rule, clocks, look, is_ending, .. } = polled;
        let now = clocks.store;
        let lost = self.record.filter(|known| known.is_lost(JobState::of(record, now)));
        let missing = || if is_ending { None } else { missing_schedule(line, record, clocks) };
        let schedule = look.and_then(|look| look.schedule.clone()).or_else(missing);
        if let Some(schedule) = &schedule {
            record.set_schedule(schedule);
        }
        let planned = look.filter(|look| look.asks).map(Look::time);
        let dismissal = lost.and_then(|lost| lost.dismissal(JobState::of(record, now), planned, line));
        if let Some(dismissal) = &dismissal {
            record.note_job(&now, dismissal);
        }
        // The other hosts may have a later version of the file than a loop that is ending.
        let namesake = if is_ending { None } else { self.namesakes.find(line, JobState::of(record, now)) };
        let Namesake { host: namesake, mut marks } = namesake.unwrap_or_default();
        for mark in &marks {
            record.raise(mark);
        }

        let job = JobState::of(record, now).with_grace(rule.map(|rule| rule.grace));
        let has_pause = polled.has_paused_key || record.pauses().next().is_some();
        let is_paused = has_pause && !line.info.terms.ignore_pause;
        self.watch(job, is_paused, is_ending);
        self.alarmed_since = rule.map(|_| self.alarmed_since.unwrap_or(now).min(now));
        self.sent = self.sent.merge(Sent::of(job), now);
        let message = match (rule, &line.rule) {
            (Some(rule), Rule::Scheduled(timetable)) => {
                let recovery = self.recovery(rule, job).filter(|_| !job.is_overdue());
                let (sent, watched_since) = (self.sent, self.watched_since);
                let circumstances = Circumstances { timetable, rule, sent, is_paused, watched_since };
                marks.extend(circumstances.mark_of_series(job));
                self.alarm(circumstances, job).map(Message::Alarm).or(recovery)
            }
            _ => None,
        };

        self.record = Fingerprint::of(job);
        self.read_failure = self.own_failure;
        self.answered = Some((clocks.host, now));
        // A run makes its time due, also if the record does not have that time.
        self.due = job.due().into_iter().chain(planned).min();
        self.plan(rule.is_some(), clocks.host);
        self.deadline = Some(self.store_time(self.next).after(MAX_DELAY));
        let poll = Poll { poller: self, is_lost: lost.is_some(), message, conflict_since: job.conflict_since() };
        (poll, Repairs { schedule, dismissal, marks, namesake })
    }

    /// Notes a break before this poll. The grace of the job begins anew after a start of the loop or a pause.
    ///
    /// After other breaks it goes on where it was. Otherwise a store that fails now and then would put the alarm off for ever.
    fn watch(&mut self, job: JobState, is_paused: bool, is_ending: bool) {
        let failed_at = self.failed_at.take();
        let Some((_, answered_at)) = self.answered.filter(|_| !is_paused && self.watched_since <= job.now) else {
            self.watched_since = job.now;
            return;
        };
        // A loop that was frozen may start the job now, unless it is ending.
        let was_frozen = !is_ending && self.deadline < Some(job.now);
        if let Some(end) = if was_frozen { Some(job.now) } else { failed_at } {
            let watched = job.due().map_or_default(|due| answered_at.since(due.max(self.watched_since)));
            self.watched_since = end.min(job.now).before(watched);
        }
    }

    /// Returns the alarm that a job needs. The host of a failure has the output, so the other hosts wait for one poll.
    ///
    /// A reminder needs no output.
    fn alarm(&self, circumstances: Circumstances, job: JobState) -> Option<Alarm> {
        let earlier = JobState { now: job.now.before(INTERVAL), ..job };
        let has_output = |end: &&Event| end.ending.is_some() && Some(end.fence) != self.own_failure;
        let Some(alarm) = circumstances.alarm(job) else {
            let (alarm, failure) = circumstances.untold(job, self.alarmed_since?.before(HINDSIGHT))?;
            return (!has_output(&failure) || failure.at <= earlier.now).then_some(alarm);
        };
        let Some(failure) = job.due_failure().filter(has_output).filter(|_| !alarm.is_reminder) else {
            return Some(alarm);
        };
        (failure.at <= earlier.now && circumstances.alarm(earlier).is_some()).then_some(alarm)
    }

    /// Returns the recovery for an alarm that a success or a dismissal has ended, or forgets that alarm.
    fn recovery(&mut self, rule: AlarmRule, job: JobState) -> Option<Message> {
        if !self.sent.is_open() || !self.sent.is_over(job) {
            return None;
        }
        // An alarm that has ended before the loop began may be years old, unless its sender has expected a recovery.
        if rule.has_recovery && (self.answered.is_some() || self.sent.is_promised()) {
            return Some(Message::Recovery(self.sent));
        }
        self.sent = self.sent.merge(self.sent.closing(job.now), job.now);
        None
    }
}

/// Returns the schedule of a `line` if the record has none, or if no host has tried the job for the due time of another one.
///
/// The last host with the old line may have stored its schedule again before it went away.
fn missing_schedule(line: &Line, record: &Record, clocks: Clocks) -> Option<Schedule> {
    let Rule::Scheduled(timetable) = &line.rule else { return None };
    let job = JobState::of(record, clocks.store);
    if let Some((stored, due)) = job.schedule().zip(job.due())
        && (due > job.now || timetable.calendar.equals(stored) || job.is_tried())
    {
        return with_directory(line, stored).filter(|_| timetable.calendar.equals(stored));
    }
    let check = Check { line, record, clocks, stage: Stage::Early, is_first: false, memory: Memory::default() };
    Registration::new(check, timetable, Coverage::of(job, &timetable.calendar)).with_future_times(job.now)
}

/// Returns the `stored` schedule with the directory of a loop's `line`, if another host has left that directory, and removed it.
fn with_directory(line: &Line, stored: &Schedule) -> Option<Schedule> {
    let Source::Loop { directory: Some(path), .. } = &line.source else { return None };
    let mut terms = stored.crontab.clone().filter(|terms| !terms.has_directory(path))?;
    terms.note_directory(&line.info.host, path);
    Some(Schedule { crontab: Some(terms), ..stored.clone() })
}

/// The parts of a record that never go back. They show a loop that its store has lost data.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Fingerprint {
    /// A fence up to which its counts have begun, if it has any.
    fence: Option<Fence>,
    success: Option<Fence>,
    forgotten: Option<Forgotten>,
    /// The scheduled time of the last success, or a later moment up to which the times are dismissed.
    settled_until: Option<Timestamp>,
}

impl Fingerprint {
    /// Returns `None` if the key has no schedule.
    fn of(job: JobState) -> Option<Self> {
        job.schedule()?;
        let fence = Month::of(job).counts_since().map(|first| job.record.fence.max(Fence(first.micros())));
        let settled_until = job.success().map(|success| success.occurrence.time).max(job.dismissed_until());
        Some(Self { fence, success: last_success(job), forgotten: job.record.forgotten, settled_until })
    }

    /// Returns whether the store has lost the job or its last success since this fingerprint, and no user has forgotten the job.
    fn is_lost(self, job: JobState) -> bool {
        if job.record.forgotten > self.forgotten {
            return false;
        }
        // Another host may have stored the schedule again, and run the job.
        let is_new = |fence: Fence| Month::of(job).counts_since().is_none_or(|first| first.micros() > fence.0);
        job.schedule().is_none() || self.fence.is_some_and(is_new) || last_success(job) < self.success
    }

    /// Returns the note that gives up the settled times, if the `job` or a `planned` run needs one of them again.
    fn dismissal(self, job: JobState, planned: Option<Timestamp>, line: &Line) -> Option<JobNote> {
        let until = self.settled_until?;
        if job.first_undismissed().into_iter().chain(planned).min()? > until {
            return None;
        }
        let note = Some("the store has lost the results of these times".into());
        let OwnerInfo { host, pid, user, sudo_user, process, .. } = line.info.clone();
        let by = OwnerInfo { host, pid, user, sudo_user, note, process, ..OwnerInfo::default() };
        Some(JobNote::Dismiss(job.record.further_dismissal(until, job.now, &by)))
    }
}

fn last_success(job: JobState) -> Option<Fence> {
    job.record.scheduled_success.as_ref().map(|end| end.fence)
}
