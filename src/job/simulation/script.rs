//! Plays given events on the record of one job, for the tests that are tables.

use std::time::Duration;

use super::run::{self, Ending, Outcome, Store};
use super::times::{self, DAY};
use crate::job::{Agenda, Calendar, Finding, JobState, Line, Look, Timetable};
use crate::model::{
    HostTime, JobNote, LeaseId, Limits, MarkName, Occurrence, OwnerInfo, Record, RefusedRun, Timestamp,
};

/// One loop, and the record of its job.
pub(super) struct Script {
    pub(super) store: Store,
    pub(super) calendar: Calendar,
    pub(super) limits: Limits,
    pub(super) max_run: Option<Duration>,
    pub(super) agenda: Agenda,
    /// By how many microseconds the clock of the loop is ahead.
    ahead: i64,
    pub(super) attempt: Option<(LeaseId, Occurrence, Finding)>,
}

pub(in crate::job) fn calendar(expression: &str) -> Calendar {
    times::calendar(expression, "UTC")
}

/// Returns a time such as `04T03:00` in March 2027, whose first day is a Monday.
pub(in crate::job) fn at(time: &str) -> Timestamp {
    let time: jiff::Timestamp = format!("2027-03-{time}Z").parse().expect("a time");
    Timestamp::from_micros(time.as_microsecond().unsigned_abs())
}

/// Formats a time as [`at`] reads it.
pub(super) fn show(time: Timestamp) -> String {
    let time = jiff::Timestamp::from_microsecond(time.micros().cast_signed()).expect("a time");
    time.strftime(if time.as_second() % 60 == 0 { "%dT%R" } else { "%dT%T" }).to_string()
}

impl Script {
    /// Plays steps that are separated by "; ". The loop has started on 1 March with `0 3 * * *`, and the default limits.
    pub(super) fn play(steps: &str) -> Self {
        let now = at("01T00:00");
        let mut script = Self {
            store: Store::new(now),
            calendar: calendar("0 3 * * *"),
            limits: Limits { attempts: Some(1), start_within_ms: Some(600_000) },
            agenda: Agenda::new(HostTime::showing(now)),
            max_run: None,
            ahead: 0,
            attempt: None,
        };
        script.look();
        steps.split("; ").for_each(|step| script.step(step));
        script
    }

    pub(super) fn step(&mut self, step: &str) {
        let now = self.now();
        match step.split_once(' ').unwrap_or((step, "")) {
            ("look", _) => drop(self.look()),
            ("start", _) => assert!(self.try_to_start(), "the job does not start"),
            ("succeed", _) => self.end(0),
            ("fail", _) => self.end(1),
            ("restart", _) => self.agenda = Agenda::new(now),
            ("add", _) => self.agenda = Agenda::of_added_line(now),
            ("edit", expression) => {
                self.calendar = calendar(expression);
                self.agenda = self.agenda.with_new_schedule(now);
            }
            ("attempts", count) => self.limits = Limits { attempts: count.parse().ok(), start_within_ms: None },
            ("clock", time) => self.ahead = at(time).micros().cast_signed() - self.store.now.micros().cast_signed(),
            ("other", "asks") => drop(self.store.run(&self.line("other"), 0, DAY, None)),
            ("other", result @ ("fails" | "succeeds")) => {
                let code = i32::from(result == "fails");
                let Outcome { occurrence, result, .. } = self.store.run(&self.line("other"), 0, DAY, None);
                let Ending::Started { lease, .. } = result else { panic!("the job does not start") };
                self.store.record.release(&self.store.now, lease, occurrence.map(|time| run::exit(code, time)));
            }
            ("other", "held") => {
                let run = RefusedRun::new("held", &self.line("other").info, Some(&OwnerInfo::default()));
                self.store.record.note_refusal(&self.store.now, &run);
            }
            ("alarm", time) => assert!(self.store.record.raise(&MarkName::AlarmFor.at(at(time).micros()))),
            // Version 0.6.0 sets it after a time that has passed during a success.
            ("old", "flag") => self.store.record.starts.as_mut().expect("the job has started").was_overdue = true,
            ("lose", _) => self.store.record = Record::new(self.store.record.key.clone()),
            ("dismiss", _) => {
                if let Some(dismissed) = self.job().dismiss(&OwnerInfo::default()) {
                    self.store.record.note_job(&self.store.now, &JobNote::Dismiss(dismissed));
                }
            }
            _ => self.store.advance(at(step)),
        }
    }

    pub(super) fn job(&self) -> JobState<'_> {
        JobState::of(&self.store.record, self.store.now)
    }

    pub(super) const fn now(&self) -> HostTime {
        self.store.clocks(self.ahead).host
    }

    pub(super) fn line(&self, host: &str) -> Line {
        Line {
            retry_after: Some(times::MINUTE),
            max_run: self.max_run,
            ..run::line(host.into(), &self.calendar, self.limits)
        }
    }

    pub(super) fn learn(&mut self, finding: Finding) {
        self.agenda.learn(finding, &Timetable { calendar: self.calendar.clone(), limits: self.limits }, self.now());
    }

    /// Lets the loop look at the record, and store its schedule.
    pub(super) fn look(&mut self) -> Look {
        let look = self
            .agenda
            .look(&self.line("own"), &self.store.record, self.store.clocks(self.ahead))
            .expect("it has times");
        self.learn(look.finding);
        if let Some(schedule) = &look.schedule {
            self.store.record.set_schedule(schedule);
        }
        look
    }

    /// Lets the loop look and run. Returns whether the command starts.
    pub(super) fn try_to_start(&mut self) -> bool {
        let look = self.look();
        if !look.asks {
            return false;
        }
        let Outcome { occurrence, finding, result } =
            self.store.run(&self.line("own"), self.ahead, DAY * 999, Some(look.finding));
        let Ending::Started { lease, fence, .. } = result else { return false };
        let finding = finding.expect("the clock is right").started(fence);
        self.learn(finding);
        self.attempt = occurrence.map(|occurrence| (lease, occurrence, finding));
        true
    }

    fn end(&mut self, code: i32) {
        let now = self.now();
        let (lease, occurrence, finding) = self.attempt.take().expect("the job runs");
        self.store.record.release(&self.store.now, lease, Some(run::exit(code, occurrence)));
        self.learn(if code == 0 { finding } else { finding.failed(now) });
        self.agenda.note_result(code == 0);
        self.agenda.ask_again(&self.calendar, now);
    }
}
