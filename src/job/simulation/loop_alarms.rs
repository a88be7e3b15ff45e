//! Plays the alarm of one loop. Its command takes no time and always succeeds.

use std::time::Duration;

use super::loop_journal::{Alarm, Log};
use super::loop_month::Month;
use super::run::Store;
use crate::job::{JobState, Line, Lookout, Rule, Sent};
use crate::model::{HostTime, JobNote};

/// The most looks of one loop. A loop that exceeds this number spins.
const MAX_LOOKS: usize = 100_000;

pub(super) struct Watcher {
    pub(super) lookout: Lookout,
    looks: usize,
    /// How often the store had lost its data at the last look.
    era: Option<usize>,
}

impl Watcher {
    pub(super) fn new(line: &Line, grace: Duration, now: HostTime) -> Self {
        let Rule::Scheduled(timetable) = &line.rule else { unreachable!("each line has a schedule") };
        Self { lookout: Lookout::new(timetable, grace, now), looks: 0, era: None }
    }

    /// Returns whether the loop finds that the store has lost the job. Panics if it has not.
    pub(super) fn has_lost(&mut self, month: &Month, store: &Store) -> bool {
        let is_lost = self.lookout.find_loss(JobState::of(&store.record, store.now));
        assert!(!is_lost || self.era < Some(month.era(store.now)), "a loop reports a loss without one\n{month}");
        is_lost
    }

    /// Looks at the record, and sends the alarm if it is due.
    pub(super) fn look(&mut self, line: &Line, month: &Month, store: &mut Store, ahead: i64, log: &mut Log) {
        self.looks += 1;
        assert!(self.looks < MAX_LOOKS, "a lookout spins\n{month}{}", log.describe(month, store.now));
        self.era = Some(month.era(store.now));
        let clocks = store.clocks(ahead);
        let (sighting, fault) = self.lookout.look(line, month.grace, &store.record, clocks);
        self.lookout.learn(sighting, clocks.host);
        let Some(fault) = fault else { return };
        let job = JobState::of(&store.record, store.now).with_grace(month.grace);
        let sent = Sent { time: fault.time, at: store.now };
        assert!(Sent::of(job).allows(sent), "the look and the process of an alarm disagree");
        log.alarms.push(Alarm {
            at: sent.at,
            time: sent.time,
            reason: fault.reason,
            after: log.attempts.len(),
            was_listed: job.is_overdue(),
        });
        for mark in sent.marks() {
            store.record.note_job(&store.now, &JobNote::Mark(mark));
        }
        self.lookout.delivered(sent.time, true, clocks.host);
    }
}
