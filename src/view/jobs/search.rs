//! Finds the jobs, and what the table and the page both show of each: its last run, its days, and short forms of times and hosts.

use std::cell::OnceCell;
use std::time::Duration;

use serde_json::{Value, json};

use crate::codes::log_warn;
use crate::holder::host_time;
use crate::job::{HostGroup, JobState, Month, Standing};
use crate::model::{Counts, Event, Key, Period, Record, Timestamp, Unit, matches};
use crate::store::{Scope, StoreError};
use crate::view::json::{add_ran_on, millis, time};
use crate::view::key_filter::{Gaps, KeyFilter, ReadResult};
use crate::view::picture::Activity;
use crate::view::scan::Reader;
use crate::view::{hosts, messages};

/// A key with a schedule, or with a run that has finished or was skipped.
pub(super) struct Job<'a> {
    pub(super) key: &'a Key,
    pub(super) state: JobState<'a>,
    pub(super) standing: Standing,
    pub(super) run: Option<Run>,
}

/// The run that holds the key, or else the last one.
pub(super) struct Run {
    pub(super) began: Timestamp,
    pub(super) host: String,
    pub(super) took: Option<Duration>,
    /// `None` while the run goes on.
    pub(super) end: Option<Event>,
}

/// The time of the store when its first record was read. All rows count their days from it, however long the list takes.
pub(super) struct Today {
    pub(super) now: Timestamp,
    /// The same time by [`messages::local_time`].
    pub(super) local: String,
}

/// The search for the jobs.
pub(crate) struct Search<'a> {
    pub(super) reader: Reader<'a>,
    pub(super) patterns: &'a [String],
    pub(super) grace: Option<Duration>,
    pub(super) today: OnceCell<Today>,
}

/// What a view has made of each job, those that need attention first.
pub(super) struct Found<R> {
    pub(super) rows: Vec<(Standing, R)>,
    /// The groups of hosts, if the reader yields them.
    pub(super) groups: Vec<HostGroup>,
    pub(super) gaps: Gaps,
    /// The patterns that match no job.
    pub(super) unmatched: Vec<String>,
}

impl<'a> Search<'a> {
    pub(crate) const fn new(reader: Reader<'a>, patterns: &'a [String], grace: Option<Duration>) -> Self {
        Self { reader, patterns, grace, today: OnceCell::new() }
    }

    /// Makes a row of each job as its record comes. `rest` then gets each record, also of the keys that are no jobs.
    pub(super) fn read<R>(
        &self,
        mut to_row: impl FnMut(&Job) -> R,
        mut rest: impl FnMut(Record),
    ) -> Result<Found<R>, StoreError> {
        let store = self.reader.store;
        let filter =
            KeyFilter::Matching(if self.patterns.is_empty() { vec!["*".into()] } else { self.patterns.into() });
        let mut unmatched = self.patterns.to_vec();
        let mut groups = Vec::new();
        let ReadResult { records: mut rows, gaps } = filter.fold(self.reader, Scope::All, |record| {
            if record.key.has_only_entries() {
                groups.extend(hosts::selected(&record, &filter, store.now()));
                return None;
            }
            let row = Job::of(&record, store.now(), self.grace).map(|job| (job.standing, to_row(&job)));
            unmatched.retain(|pattern| row.is_none() || !matches(pattern, &record.key));
            rest(record);
            row
        })?;
        rows.sort_by_cached_key(|(standing, _)| *standing);
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        for pattern in &unmatched {
            log_warn!(NothingToShow, "no key '{pattern}' has a schedule or a finished run in {}", store.describe());
        }
        Ok(Found { rows, groups, gaps, unmatched })
    }

    pub(super) fn today(&self) -> &Today {
        self.today.get_or_init(|| {
            // A server may tell its time only together with a record.
            let now = Some(self.reader.store.now()).filter(|now| *now != Timestamp::default());
            let now = now.unwrap_or_else(|| host_time().reading());
            Today { now, local: messages::local_time(now) }
        })
    }
}

impl Today {
    pub(super) fn short_time(&self, time: Timestamp) -> String {
        short_time(time, self.now, &self.local)
    }
}

impl<'a> Job<'a> {
    fn of(record: &'a Record, now: Timestamp, grace: Option<Duration>) -> Option<Self> {
        let state = JobState::of(record, now).with_grace(grace);
        let last_run = state.last_run();
        if state.schedule().is_none() && last_run.is_none() && state.last_skip(None).is_none() {
            return None;
        }
        let standing = state.standing(last_run.as_ref());
        let run = match state.present_run() {
            Some(holder) => {
                let began = holder.granted_at;
                Some(Run { began, host: holder.info.host.clone(), took: Some(now.since(began)), end: None })
            }
            None => last_run.map(|end| Run {
                began: end.began(),
                host: end.info.host.clone(),
                took: end.duration_of_run(),
                end: Some(end),
            }),
        };
        Some(Self { key: &record.key, state, standing, run })
    }

    pub(super) fn json(&self) -> Value {
        let run = self.run.as_ref();
        let ending = run.and_then(|run| run.end.as_ref()?.ending.as_ref());
        let schedule = self.state.schedule();
        let mut object = json!({
            "key": self.key.as_str(),
            "state": word(self.standing),
            "started": run.map(|run| time(run.began)),
            "host": run.map(|run| &run.host),
            "took_ms": run.and_then(|run| run.took).map(millis),
            "exit": ending.and_then(|ending| ending.exit),
            "signal": ending.and_then(|ending| ending.signal),
            "next": self.state.next_time().map(time),
            "schedule": schedule.map(|schedule| &schedule.expression),
            "time_zone": schedule.map(|schedule| &schedule.zone),
        });
        add_ran_on(&mut object, ending);
        object
    }
}

// What the table and the page of `dlock jobs` both show of a job: its days, and short forms of times and hosts.

const DAY: Duration = Duration::from_hours(24);

/// A day of a job, in UTC.
pub(super) struct Day {
    pub(super) activity: Activity,
    pub(super) counts: Counts,
}

/// Returns the last `count` days of a job up to that of `now`, oldest first. `month` is that of the job.
pub(super) fn last_days(job: &Job, month: &Month, count: usize, now: Timestamp) -> Vec<Day> {
    let day = |day: Period| {
        let counts = month.counts(day);
        let activity = match Activity::of_period(counts, month.missed(day, 1)) {
            Activity::Idle | Activity::Held if job.state.skips().any(|run| day.span().contains(&run.at)) => {
                Activity::Refused
            }
            activity => activity,
        };
        Day { activity, counts }
    };
    let mut days: Vec<_> = Unit::Day.last(count, now).map(day).collect();
    if let Some(today) = days.last_mut().filter(|_| job.state.present_run().is_some()) {
        today.activity = Activity::Running.max(today.activity);
    }
    days
}

pub(super) const fn word(standing: Standing) -> &'static str {
    match standing {
        Standing::Overdue => "overdue",
        Standing::Failed => "failed",
        Standing::Conflict => "conflict",
        Standing::Skipped => "skipped",
        Standing::Paused => "paused",
        Standing::Due => "due",
        Standing::Running => "running",
        Standing::Dismissed => "dismissed",
        Standing::New => "new",
        Standing::Ok => "ok",
    }
}

/// Returns the activity whose colour a state has.
pub(super) const fn colour_of(standing: Standing) -> Activity {
    match standing {
        Standing::Overdue | Standing::Failed | Standing::Conflict => Activity::Failed,
        Standing::Paused => Activity::Paused,
        Standing::Skipped => Activity::Refused,
        Standing::Due => Activity::Waiting,
        Standing::Running => Activity::Running,
        Standing::Dismissed | Standing::New => Activity::Idle,
        Standing::Ok => Activity::Succeeded,
    }
}

/// Formats a time by the local clock: as `03:00` today, as `Thu 03:00` within six days, and else as `12-31` or `2027-12`.
pub(super) fn short_time(time: Timestamp, now: Timestamp, today: &str) -> String {
    let text = messages::local_time(time);
    let date = &text[.."2027-12-31".len()];
    let clock = &text["2027-12-31 ".len().."2027-12-31 03:00".len()];
    if today.starts_with(date) {
        clock.into()
    } else if time.distance(now) < DAY * 6
        && let Ok(date) = date.parse::<jiff::civil::Date>()
    {
        format!("{} {clock}", date.strftime("%a"))
    } else if time.distance(now) < DAY * 360 {
        date["2027-".len()..].into()
    } else {
        date[.."2027-12".len()].into()
    }
}

/// Returns the name of a host without its domain.
pub(super) fn short_host(host: &str) -> &str {
    match host.split_once('.') {
        Some((name, _)) if name.contains(char::is_alphabetic) => name,
        _ => host,
    }
}

/// Formats a duration in at most five characters, such as `300ms`, `11s`, `4m` or `2h05`.
pub(super) fn short_span(span: Duration) -> String {
    match span.as_secs() {
        0 => format!("{}ms", span.as_millis()),
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7200 => format!("{}m", seconds / 60),
        seconds @ ..172_800 => format!("{}h{:02}", seconds / 3600, seconds / 60 % 60),
        seconds => format!("{}d", seconds / 86_400),
    }
}
