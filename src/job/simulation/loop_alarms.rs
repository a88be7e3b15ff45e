//! Plays the polls of one loop. Its alarm command and its recovery command take no time and always succeed.

use std::mem;

use super::loop_journal::{Log, Raised};
use super::loop_month::Month;
use super::run::Store;
use crate::job::{JobState, Line, Message, Polled, Poller, Rule, Sequel};
use crate::model::{HostTime, JobNote, Timestamp};

pub(super) struct Watcher {
    pub(super) poller: Poller,
    host: usize,
    /// How often the store had lost its data at the last poll, and when the job was due then.
    era: Option<usize>,
    due: Option<Timestamp>,
}

impl Watcher {
    pub(super) fn new(host: usize, line: &Line, month: &Month, now: HostTime) -> Self {
        let Rule::Scheduled(timetable) = &line.rule else { unreachable!("each line has a schedule") };
        Self { poller: Poller::new(timetable, Some(month.alarm), now), host, era: None, due: None }
    }

    /// Polls the record, stores a schedule and sends a message. Returns whether it has stored one, and whether the job is lost.
    pub(super) fn poll(&mut self, polled: Polled, month: &Month, store: &mut Store, log: &mut Log) -> (bool, bool) {
        let now = store.now;
        let (poll, repairs) = self.poller.begin(true, polled.clocks.host).poll(polled, &mut store.record);
        log.dismissals.extend(repairs.dismissal.map(|_| now));
        let era = self.era.replace(month.era(now));
        assert!(!poll.is_lost || era < self.era, "a loop reports a loss without one\n{month}");
        let job = JobState::of(&store.record, now).with_grace(month.alarm.grace);
        let due = job.due();
        if mem::replace(&mut self.due, due) != due {
            log.seen.push((now, self.host, due));
        }
        if let Some(message) = self.poller.learn(poll) {
            assert!(message.is_needed(job), "the poll and the process of an alarm disagree\n{month}");
            match message {
                Message::Alarm(alarm) => log.alarms.push(Raised { at: now, alarm, was_overdue: job.is_overdue() }),
                Message::Recovery(_) => log.recoveries.push(now),
            }
            for mark in message.sent(now, Sequel::Promised).marks() {
                store.record.note_job(&now, &JobNote::Mark(mark));
            }
            self.poller.note_sent(message, Sequel::Promised, Some(now), polled.clocks.host);
        }
        (repairs.schedule.is_some() && polled.look.is_none_or(|look| look.schedule.is_none()), poll.is_lost)
    }
}
