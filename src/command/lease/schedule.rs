//! Decides whether a job with a schedule is due, and stores the schedule for `dlock overdue`.

use std::time::SystemTime;

use super::acquire;
use super::verdict::Verdict;
use crate::command::view::messages;
use crate::config::{AcquireOptions, Calendar};
use crate::exit::{Code, ExitError};
use crate::message_code::{log_error, log_warn};
use crate::model::{MAX_AHEAD, Occurrence, Record, Schedule, Timestamp};
use crate::store::{Store, StoreError};

/// The state of a run with a schedule.
pub(super) struct ScheduledJob {
    calendar: Calendar,
    /// The scheduled time that the run is for.
    occurrence: Option<Occurrence>,
    /// The schedule that this run has stored.
    stored: Option<Schedule>,
    /// Whether the user was told of wrong clocks and other schedules.
    has_warned: bool,
}

/// The time of this host and that of the store, at the same moment.
#[derive(Clone, Copy)]
struct Clocks {
    host: Timestamp,
    store: Timestamp,
}

impl ScheduledJob {
    pub(super) const fn new(calendar: Calendar) -> Self {
        Self { calendar, occurrence: None, stored: None, has_warned: false }
    }

    /// Returns the scheduled time that the last verdict was for, and its text.
    pub(super) fn occurrence(&self) -> Option<(Occurrence, String)> {
        self.occurrence.map(|occurrence| (occurrence, self.calendar.format(occurrence.time)))
    }

    /// Stores the schedule, and decides whether the job has succeeded for the latest scheduled time.
    pub(super) fn verdict(
        &mut self,
        options: &AcquireOptions,
        record: Option<Record>,
        store: &dyn Store,
    ) -> Result<Verdict, StoreError> {
        // A store may tell its time only together with a record.
        let store_time = if record.is_some() { store.now() } else { store.ask_clock()? };
        let host = Timestamp::default().after(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
        let clocks = Clocks { host, store: store_time };
        let record = record.unwrap_or_else(|| Record::new(options.key.clone()));
        let own = self.calendar.occurrence_at(clocks.host);
        self.occurrence = own.filter(|own| !own.time.is_far_ahead_of(clocks.store));
        if !std::mem::replace(&mut self.has_warned, true) {
            self.report_conflicts(&record, clocks);
        }
        // The alarm has to know the job even if the only host that tries it has a wrong clock.
        if let Some(latest) = self.occurrence.or_else(|| self.calendar.occurrence_at(clocks.store)) {
            let schedule = self.schedule(&record, latest, &options.info.host, clocks.store);
            if self.stored.as_ref() != Some(&schedule) || record.schedule.as_deref() != self.stored.as_ref() {
                store.set_schedule(&options.key, &schedule)?;
                self.stored = Some(schedule);
            }
        }
        let key = &options.key;
        let Some(occurrence) = self.occurrence else {
            acquire::note_refusal(options, store, "clock", None);
            let message = format!("cannot run '{key}' by its schedule: {}", self.describe(clocks));
            return Ok(Verdict::Failed(ExitError::new(Code::Config, message)));
        };
        let Some((success, done)) = record.valid_success(clocks.store).filter(|(_, done)| done.time >= occurrence.time)
        else {
            return Ok(Verdict::Due);
        };
        let next = self.calendar.next_after(done.time).unwrap_or(done.next);
        let [time, next] = [done.time, next].map(|time| self.calendar.format(time));
        let message = format!("'{key}' has succeeded for {time}, on {}; the next run is due at {next}", success.info);
        Ok(Verdict::Done { success: Box::new(success.clone()), message })
    }

    /// Returns the schedule to store. It is the stored one unless something has changed, so that most attempts write nothing.
    fn schedule(&self, record: &Record, latest: Occurrence, host: &str, now: Timestamp) -> Schedule {
        let after = record.valid_success(now).map_or_else(
            || {
                let oldest = record.schedule.as_ref().map_or(latest.time, |stored| stored.due.min(latest.time));
                oldest.moved(-1)
            },
            |(_, done)| done.time,
        );
        let due = self.calendar.next_after(after).unwrap_or(latest.time);
        let is_current =
            |stored: &&Schedule| stored.due == due && !stored.at.is_far_ahead_of(now) && self.calendar.equals(stored);
        record.schedule.as_deref().filter(is_current).cloned().unwrap_or_else(|| Schedule {
            expression: self.calendar.expression().into(),
            zone: self.calendar.zone().into(),
            utc_offset: self.calendar.utc_offset(now),
            due,
            at: now,
            host: host.into(),
            unknown: record.schedule.as_ref().map(|stored| stored.unknown.clone()).unwrap_or_default(),
        })
    }

    /// Reports what may make the job run at other times than the user expects.
    fn report_conflicts(&self, record: &Record, clocks: Clocks) {
        let (key, calendar) = (&record.key, &self.calendar);
        if let Some(other) = record.schedule.as_ref().filter(|stored| !calendar.equals(stored)) {
            log_error!(
                OtherSchedule,
                "'{key}' has the schedule '{}' in {} here, but had '{}' in {} on {}; use the same on all hosts",
                calendar.expression(),
                calendar.zone(),
                other.expression,
                other.zone,
                other.host
            );
        }
        messages::report_ignored_success(record, clocks.store);
        if self.occurrence.is_some() && clocks.host.since(clocks.store).max(clocks.store.since(clocks.host)) > MAX_AHEAD
        {
            log_warn!(ClockOff, "'{key}' may run at the wrong time: {}", self.describe(clocks));
        }
    }

    /// Returns both times and what to do about their difference.
    fn describe(&self, clocks: Clocks) -> String {
        let [host, store] = [clocks.host, clocks.store].map(|time| self.calendar.format(time));
        format!("the clock of this host shows {host}, and that of the store {store}; correct the wrong one")
    }
}
