//! What has happened in a month with loops. Moments are those of the store, unless a host's clock is named.

use std::collections::BTreeSet;
use std::ops::Range;

use super::loop_month::Month;
use super::run::Store;
use super::times::HOUR;
use crate::job::Alarm;
use crate::model::{Limits, Timestamp};

#[derive(Default)]
pub(super) struct Log {
    pub(super) stints: Vec<Stint>,
    pub(super) contacts: Vec<Contact>,
    pub(super) attempts: Vec<Attempt>,
    /// When a pause or a run without a schedule has held the key.
    pub(super) blocked: Vec<Range<Timestamp>>,
    pub(super) overdue: Vec<Overdue>,
    /// When a poll of a host has found a new due time.
    pub(super) seen: Vec<(Timestamp, usize, Option<Timestamp>)>,
    /// The messages that the loops have sent.
    pub(super) alarms: Vec<Raised>,
    pub(super) recoveries: Vec<Timestamp>,
    /// The moments at which a loop has dismissed the times that the store has lost.
    pub(super) dismissals: Vec<Timestamp>,
    /// The spans in which a pause has held the key.
    pub(super) pauses: Vec<Range<Timestamp>>,
    /// The runs that were killed or have ended with an error of the store, with their hosts.
    pub(super) errors: Vec<(Timestamp, usize)>,
    /// When a poll has found an outage, so that its host looks at the job again, or has stored a schedule.
    pub(super) repeated_looks: Vec<(Timestamp, usize)>,
    /// When a loop has found that the store has lost the job. That has an alarm of its own.
    pub(super) noticed_losses: Vec<Timestamp>,
    /// The kinds of events that have occurred.
    pub(super) kinds: BTreeSet<&'static str>,
}

/// A span in which a host has one line, and its clock makes no step.
#[derive(Clone)]
pub(super) struct Stint {
    pub(super) span: Range<Timestamp>,
    pub(super) host: usize,
    pub(super) name: String,
    /// Whether the loop has started with this stint.
    pub(super) is_first: bool,
    /// The first stint of this loop with this schedule. It is `None` for an ordinary line.
    pub(super) load: Option<usize>,
    /// The earliest time that the host's clock has shown since the loop got this schedule.
    pub(super) loaded_at: Timestamp,
    /// The index in [`Month::schedules`].
    pub(super) schedule: usize,
    pub(super) limits: Limits,
    /// By how many microseconds the host's clock is ahead.
    pub(super) ahead: i64,
}

/// A look or a run that has reached the store.
pub(super) struct Contact {
    pub(super) at: Timestamp,
    pub(super) stint: usize,
    pub(super) is_look: bool,
    /// Whether this look has left its writes to a run. That run may never reach the store.
    pub(super) asks: bool,
    /// Whether the store has lost its data between a look and this run.
    pub(super) is_stray: bool,
    /// The latest time of the line, by the host's clock.
    pub(super) time: Timestamp,
    /// The scheduled times of the last start and of the last success in the record.
    pub(super) started: Option<Timestamp>,
    pub(super) succeeded: Option<Timestamp>,
}

/// A span in which the job is overdue for one time.
pub(super) struct Overdue {
    pub(super) span: Range<Timestamp>,
    pub(super) due: Timestamp,
}

pub(super) struct Raised {
    pub(super) at: Timestamp,
    pub(super) alarm: Alarm,
    /// Whether `dlock overdue` has listed the job at that moment.
    pub(super) was_overdue: bool,
}

/// A start of the command.
pub(super) struct Attempt {
    pub(super) stint: usize,
    /// The scheduled time.
    pub(super) time: Timestamp,
    /// From the start until the release or the expiry of the lease.
    pub(super) held: Range<Timestamp>,
    /// The moment of the start, by the host's clock.
    pub(super) own_start: Timestamp,
    /// Whether the store has recorded a success.
    pub(super) is_success: bool,
}

impl Log {
    pub(super) fn note_contact(
        &mut self,
        month: &Month,
        store: &Store,
        stint: usize,
        own_time: Timestamp,
        is_look: bool,
    ) {
        let Stint { schedule, load, .. } = self.stints[stint];
        let time = month.schedules[schedule].latest(own_time);
        let mut is_stray = false;
        if !is_look && load.is_some() {
            let look = self.contacts.iter().rfind(|contact| contact.stint == stint).expect("a look has asked");
            is_stray = time >= look.time && month.era(look.at) < month.era(store.now);
        }
        let record = &store.record;
        let started = record.starts.as_ref().map(|starts| starts.time);
        let success = record.scheduled_success.as_ref().and_then(|end| end.occurrence());
        let succeeded = success.map(|occurrence| occurrence.time);
        self.contacts.push(Contact { at: store.now, stint, is_look, asks: false, is_stray, time, started, succeeded });
    }

    /// Notes a poll that has stored its schedule.
    pub(super) fn note_poll(&mut self, month: &Month, store: &Store, stint: usize, own_time: Timestamp) {
        self.note_contact(month, store, stint, own_time, true);
        self.repeated_looks.push((store.now, self.stints[stint].host));
    }

    /// Returns the events around a moment. Times are in UTC.
    pub(super) fn describe(&self, month: &Month, around: Timestamp) -> String {
        let mut lines = Vec::new();
        for incident in &month.incidents {
            lines.push((incident.at, format!("host {}: {:?}", incident.host, incident.change)));
        }
        lines.extend(month.losses.iter().map(|loss| (*loss, "the store loses its data".into())));
        lines.extend(month.outages.iter().map(|down| (down.start, format!("outage until {}", format(down.end)))));
        lines.extend(self.blocked.iter().map(|held| (held.start, format!("key held until {}", format(held.end)))));
        for Overdue { span, due } in &self.overdue {
            lines.push((span.start, format!("overdue since {}, until {}", format(*due), format(span.end))));
        }
        for Raised { at, alarm, .. } in &self.alarms {
            lines.push((*at, format!("alarm for {}: {:?}", format(alarm.time), alarm.reason)));
        }
        lines.extend(self.recoveries.iter().map(|at| (*at, "recovery".into())));
        lines.extend(self.dismissals.iter().map(|at| (*at, "dismissal".into())));
        let who =
            |stint: usize| format!("host {} with schedule {}", self.stints[stint].host, self.stints[stint].schedule);
        let near = self.contacts.partition_point(|contact| contact.at < around);
        for Contact { at, stint, is_look, time, .. } in self.contacts.iter().skip(near.saturating_sub(16)).take(20) {
            let verb = if *is_look { "looks" } else { "runs" };
            lines.push((*at, format!("{} {verb} for {}", who(*stint), format(*time))));
        }
        for Attempt { stint, time, held, is_success, .. } in &self.attempts {
            let result = if *is_success { "succeeds" } else { "fails" };
            lines.push((
                held.start,
                format!("{} starts for {}, {result} at {}", who(*stint), format(*time), format(held.end)),
            ));
        }
        lines.retain(|(moment, _)| *moment < around.after(HOUR));
        lines.sort_by_key(|(moment, _)| *moment);
        let first = lines.partition_point(|(moment, _)| *moment < around).saturating_sub(30);
        let lines = lines.iter().skip(first).take(36).map(|(moment, text)| format!("{}: {text}", format(*moment)));
        lines.collect::<Vec<_>>().join("\n")
    }
}

pub(super) fn format(time: Timestamp) -> String {
    let time = jiff::Timestamp::from_microsecond(time.micros().cast_signed()).expect("it is in the month");
    time.strftime("%m-%d %T%.3f").to_string()
}
