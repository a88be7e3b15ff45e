//! What the loop asks a probe, and what the record of a job means for it. This does no I/O, so the simulation uses it, too.

use serde::{Deserialize, Serialize};

use super::alarm_text::{self, Text};
use super::fault::Fault;
use super::jobs::Job;
use crate::job::{Agenda, Clocks, Finding, JobState, Look, Poll, Polled, Poller, Repairs, Zone, ZoneChoice};
use crate::model::{HostTime, Key, MarkName, Record, Schedule};
use crate::store::Edit;

/// A job for a probe.
#[derive(Clone)]
pub(super) struct Question {
    /// Its place among the jobs.
    pub(super) index: usize,
    /// This is `None` if the job needs only a poll.
    pub(super) agenda: Option<Agenda>,
    pub(super) poller: Poller,
    /// Whether the last look or run had an error. The probe then tries a write, too, so that not each run fails at that.
    pub(super) had_fault: bool,
    /// This is `None` if the line names its zone.
    pub(super) zone: Option<ZoneChoice>,
}

/// How the loop has been doing.
#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(super) struct Health {
    /// Whether no probe has opened the store yet, and printed the warnings about it.
    pub(super) is_first: bool,
    /// Whether the store is known to fail, so that a retry would only delay the answer.
    pub(super) is_outage: bool,
    /// Whether the store has refused the last login.
    pub(super) was_refused: bool,
    pub(super) is_ending: bool,
}

/// The answer for a job.
#[derive(Serialize, Deserialize)]
pub(super) struct Found {
    pub(super) key: Key,
    pub(super) finding: Option<Finding>,
    /// If the job gets a run, this is the last moment for that.
    pub(super) ask_by: Option<HostTime>,
    pub(super) poll: Poll,
    /// The text of its message.
    pub(super) text: Option<Text>,
    /// Whether the record has the zone of this host.
    pub(super) has_own_zone: bool,
}

/// A message of a probe.
#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    /// The store has accepted the login, and answers.
    Connected,
    Found(Box<Found>),
    /// The job needs another zone, and a new look. `None` stands for the zone of this host.
    OtherZone {
        key: Key,
        zone: Option<Zone>,
        /// The host that has stored the schedule.
        host: String,
    },
    /// The record of this job cannot be read or written.
    Failed {
        key: Key,
        fault: Fault,
    },
    /// Whether the job would still get a run. This follows [`ProbeRequest::ReadAgain`].
    StillDue {
        key: Key,
        asks: bool,
    },
    /// The probe has read all records once, or has given up. A fault holds for all jobs that have had no message.
    Finished(Option<Fault>),
}

/// A message of the loop.
#[derive(Serialize, Deserialize)]
pub(super) enum ProbeRequest {
    ReadAgain(Vec<Key>),
    End,
}

/// What a probe has read for a job.
pub(super) struct Facts<'a> {
    pub(super) record: Record,
    /// The record of its side leases.
    pub(super) side: Option<Record>,
    pub(super) clocks: Clocks,
    /// Whether a key of `--also` is paused.
    pub(super) has_paused_key: bool,
    /// Returns whether a run outside of the crontab waits for a key of the job.
    pub(super) others_wait: &'a dyn Fn() -> bool,
}

/// What a record means for its job. The `answer` counts only after the `writes`.
pub(super) struct Inspection<'a> {
    pub(super) job: &'a Job,
    pub(super) writes: Vec<Edit>,
    pub(super) answer: Answer,
    /// What the log gets: the look, the schedule that a write replaces, and a host with another command under the same name.
    pub(super) look: Option<Look>,
    pub(super) replaced: Option<Box<Schedule>>,
    pub(super) namesake: Option<String>,
}

impl Question {
    /// Looks at the record of the `job` if that is due, and polls it.
    pub(super) fn inspect<'a>(&self, job: &'a Job, facts: Facts, health: Health) -> Inspection<'a> {
        let Facts { mut record, side, clocks, has_paused_key, others_wait } = facts;
        if let Some(answer) = self.other_zone(job, JobState::of(&record, clocks.store)) {
            return Inspection { job, writes: Vec::new(), answer, look: None, replaced: None, namesake: None };
        }
        let mut look = self.agenda.and_then(|agenda| agenda.look(&job.line, &record, clocks));
        if let Some(look) = &mut look {
            look.give_way_if(others_wait);
        }
        let stored = record.schedule.clone();
        side.inspect(|side| record.join(side));
        let (rule, is_ending) = (job.alarm_rule(), health.is_ending);
        let polled = Polled { line: &job.line, rule, clocks, look: look.as_ref(), has_paused_key, is_ending };
        let (poll, Repairs { schedule, dismissal, marks, namesake }) = self.poller.poll(polled, &mut record);

        let replaced = stored.filter(|_| schedule.is_some());
        let trial = (self.had_fault && schedule.is_none()).then(|| MarkName::WriteTest.at(clocks.store.micros()));
        let mark = look.as_ref().and_then(|look| look.mark.clone()).or(trial);
        let mut writes = Vec::from_iter(schedule.map(Edit::SetSchedule));
        writes.extend(dismissal.map(Edit::NoteJob));
        writes.extend(mark.into_iter().chain(marks).map(Edit::mark));

        let state = JobState::of(&record, clocks.store);
        let found = Found {
            key: job.key.clone(),
            finding: look.as_ref().map(|look| look.finding),
            ask_by: look.as_ref().filter(|look| look.asks).map(|look| look.ask_by),
            poll,
            text: poll.message.map(|message| alarm_text::of_message(job, state, message)),
            has_own_zone: self.zone.as_ref().is_some_and(|zone| zone.is_stored(state)),
        };
        Inspection { job, writes, answer: Answer::Found(Box::new(found)), look, replaced, namesake }
    }

    fn other_zone(&self, job: &Job, state: JobState) -> Option<Answer> {
        let choice = self.zone.as_ref()?;
        let zone = choice.change(&job.timetable().calendar, state)?;
        let zone = (zone.name != choice.own.name).then_some(zone);
        Some(Answer::OtherZone { key: job.key.clone(), zone, host: state.schedule()?.host.clone() })
    }

    /// Returns whether a later `record` would still get the run that the look has asked for.
    pub(super) fn still_asks(&self, job: &Job, record: &Record, clocks: Clocks) -> bool {
        self.agenda.and_then(|agenda| agenda.look(&job.line, record, clocks)).is_none_or(|look| look.asks)
    }
}

impl Inspection<'_> {
    /// Returns whether the job gets a run.
    pub(super) fn asks(&self) -> bool {
        self.look.as_ref().is_some_and(|look| look.asks)
    }

    /// Returns whether the answer needs no write, and is that of a poll or starts a run.
    pub(super) fn is_urgent(&self) -> bool {
        self.writes.is_empty() && (self.look.is_none() || self.asks())
    }
}
