//! Prints the metrics of keys for a monitoring system.
//!
//! The text follows `OpenMetrics` (<https://prometheus.io/docs/specs/om/open_metrics_spec/>). It uses only what the
//! older text format of Prometheus can express, too.

use std::fmt::Write as _;
use std::time::Duration;

use super::hosts;
use super::key_filter::KeyFilter;
use super::scan::Reader;
use crate::exit::ExitError;
use crate::job::{HostGroup, JobState};
use crate::model::{Event, EventKind, Holder, Key, Record, Timestamp};
use crate::output;
use crate::store::Scope;

/// A metric with a value for each key.
struct Family {
    name: &'static str,
    kind: Kind,
    help: &'static str,
    /// Returns the value for a key, or `None` if it is unknown.
    value: fn(JobState) -> Option<Value>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Gauge,
    /// A gauge in seconds. Its name ends with `_seconds`.
    Seconds,
    Counter,
}

enum Value {
    Number(u64),
    /// A duration or a time in microseconds, printed in seconds.
    Micros(u64),
}

const FAMILIES: [Family; 16] = [
    Family {
        name: "dlock_held",
        kind: Kind::Gauge,
        help: "1 if the key is held, or if it stays taken for the rest of --min-hold; otherwise 0.",
        value: |JobState { record, .. }| Some(number(usize::from(leases(record).next().is_some()))),
    },
    Family {
        name: "dlock_holders",
        kind: Kind::Gauge,
        help: "The number of holders of the key.",
        value: |JobState { record, .. }| Some(number(active_holders(record).count())),
    },
    Family {
        name: "dlock_waiting",
        kind: Kind::Gauge,
        help: "The number of waiters for the key.",
        value: |JobState { record, .. }| Some(number(record.queue.len())),
    },
    Family {
        name: "dlock_held_seconds",
        kind: Kind::Seconds,
        help: "How long the longest current hold has lasted; 0 if the key has no holder.",
        value: |JobState { record, now, .. }| {
            Some(age_of_oldest(active_holders(record).map(|hold| hold.granted_at), now))
        },
    },
    Family {
        name: "dlock_oldest_wait_seconds",
        kind: Kind::Seconds,
        help: "How long the longest current wait has lasted; 0 if the key has no waiter.",
        value: |JobState { record, now, .. }| {
            Some(age_of_oldest(record.queue.iter().map(|waiter| waiter.asked_at), now))
        },
    },
    Family {
        name: "dlock_ttl_left_seconds",
        kind: Kind::Seconds,
        help: "The time until the first lease ends unless it is renewed; missing if no lease has an end time.",
        value: |JobState { record, now, .. }| {
            let end = leases(record).filter_map(Holder::ends_at).min();
            end.map(|end| duration(end.since(now)))
        },
    },
    Family {
        name: "dlock_paused",
        kind: Kind::Gauge,
        help: "1 if the key is paused, otherwise 0.",
        value: |JobState { record, .. }| Some(number(usize::from(record.pauses().next().is_some()))),
    },
    Family {
        name: "dlock_refusals",
        kind: Kind::Gauge,
        help: "How many runs did not get the key since its last grant.",
        value: |JobState { record, .. }| Some(Value::Number(record.refusals())),
    },
    Family {
        name: "dlock_fence",
        kind: Kind::Gauge,
        help: "The fencing token of the key, which rises at each grant and at each end of a hold.",
        value: |JobState { record, .. }| Some(Value::Number(record.fence.0)),
    },
    Family {
        name: "dlock_last_grant_timestamp_seconds",
        kind: Kind::Seconds,
        help: "When the key was last granted, in Unix time; missing if the store has no record of it.",
        value: |JobState { record, .. }| {
            let granted = record
                .known_events()
                .into_iter()
                .filter(|event| event.kind == EventKind::Granted)
                .map(|event| event.at);
            granted.chain(leases(record).map(|hold| hold.granted_at)).max().map(timestamp)
        },
    },
    Family {
        name: "dlock_last_success_timestamp_seconds",
        kind: Kind::Seconds,
        help: "When a command that held the key last exited with 0, in Unix time; missing if the store has no record \
               of it.",
        value: |JobState { record, .. }| {
            // A command that was asked to end and exited with 0 counts here, but not for `--once-per`.
            let exited =
                |event: &&Event| event.ending.as_ref().is_some_and(|ending| ending.exit == Some(0) && !ending.also);
            let ends = record.events.iter().filter(exited).chain(record.last_success());
            let times = ends.filter(|end| !end.has_run_on()).map(|end| end.at);
            times.chain(record.secondary_success).max().map(timestamp)
        },
    },
    Family {
        name: "dlock_grants",
        kind: Kind::Counter,
        help: "How often the key was granted.",
        value: |JobState { record, .. }| Some(Value::Number(record.counters.grants)),
    },
    Family {
        name: "dlock_expiries",
        kind: Kind::Counter,
        help: "How often a holder died or did not renew its lease.",
        value: |JobState { record, .. }| Some(Value::Number(record.counters.expiries)),
    },
    Family {
        name: "dlock_evictions",
        kind: Kind::Counter,
        help: "How often the key was taken from its holder at once.",
        value: |JobState { record, .. }| Some(Value::Number(record.counters.evictions)),
    },
    Family {
        name: "dlock_failures",
        kind: Kind::Counter,
        help: "How many runs have failed or lost their lease.",
        value: |JobState { record, .. }| Some(Value::Number(record.tally().map_or(0, |tally| tally.failed))),
    },
    Family {
        name: "dlock_last_duration_seconds",
        kind: Kind::Seconds,
        help: "How long the last finished run has held the key; missing if its lease has expired.",
        value: |job| Some(duration(job.last_run()?.duration_of_run()?)),
    },
];

/// The metrics of the keys that have a schedule.
const JOB_FAMILIES: [Family; 4] = [
    Family {
        name: "dlock_overdue",
        kind: Kind::Gauge,
        help: "1 if dlock overdue lists the job with the same --grace, otherwise 0.",
        value: |job| job.schedule().map(|_| number(job.lacks_success().into())),
    },
    Family {
        name: "dlock_scheduled_success_timestamp_seconds",
        kind: Kind::Seconds,
        help: "When a scheduled run last succeeded, in Unix time; missing before its first success.",
        value: |job| job.finished_success().map(|success| timestamp(success.end.at)),
    },
    Family {
        name: "dlock_next_scheduled_timestamp_seconds",
        kind: Kind::Seconds,
        help: "The oldest scheduled time without a success, in Unix time; in the past while the job is due.",
        value: |job| job.due().map(timestamp),
    },
    Family {
        name: "dlock_missed_times",
        kind: Kind::Counter,
        help: "How many scheduled times had no success before a run began for a later one.",
        value: |job| job.schedule().map(|_| Value::Number(job.starts().map_or(0, |starts| starts.missed))),
    },
];

/// The metric with a value for each host that did not get a key.
const REFUSALS: &str = "dlock_last_refusal_timestamp_seconds";

/// Prints the metrics of the keys that the `filter` selects.
///
/// Prints nothing until all records are read, so that a store that fails halfway leaves no partial output.
pub(crate) fn print(reader: Reader, filter: &KeyFilter, grace: Option<Duration>) -> Result<(), ExitError> {
    let store = reader.store;
    let mut groups = Vec::new();
    let to_row = |record: Record| {
        if record.key.has_only_entries() {
            groups.extend(hosts::selected(&record, filter, store.now()));
            return None;
        }
        (record.key != Key::pauses()).then(|| Row::of(JobState::of(&record, store.now()).with_grace(grace)))
    };
    let reader = reader.of_all_parts().with_host_groups().with_side_leases();
    let rows = filter.fold(reader, Scope::All, to_row)?.records;
    let has_jobs = rows.iter().any(|row| row.values.len() > FAMILIES.len());
    for (index, family) in families(has_jobs).enumerate() {
        let samples = rows.iter().filter_map(|row| Some(family.sample(&row.key, row.values.get(index)?.as_ref()?)));
        output::print_parts([family.header()].into_iter().chain(samples))?;
    }
    output::print(&hosts(groups))?;
    let header = format!(
        "# TYPE {REFUSALS} gauge\n# UNIT {REFUSALS} seconds\n# HELP {REFUSALS} When a run of this host last did not get \
         the key, in Unix time.\n"
    );
    output::print_parts([&*header].into_iter().chain(rows.iter().map(|row| &*row.refusals)).chain(["# EOF\n"]))
}

/// Returns the metrics of a key with or without a schedule.
fn families(is_job: bool) -> impl Iterator<Item = &'static Family> {
    FAMILIES.iter().chain(JOB_FAMILIES.iter().filter(move |_| is_job))
}

/// All metrics of one key. The output is in the order of the metrics, so it has to wait for the last key.
struct Row {
    /// The key as the value of a label.
    key: String,
    /// The values of its [`families`].
    values: Box<[Option<Value>]>,
    /// The lines of [`REFUSALS`].
    refusals: Box<str>,
}

impl Row {
    fn of(job: JobState) -> Self {
        let values = families(job.schedule().is_some()).map(|family| (family.value)(job)).collect();
        Self { key: escape(job.record.key.as_str()), values, refusals: refusals(job.record).into() }
    }
}

impl Family {
    fn header(&self) -> String {
        let Self { name, help, .. } = self;
        let kind = if self.kind == Kind::Counter { "counter" } else { "gauge" };
        let unit = if self.kind == Kind::Seconds { format!("# UNIT {name} seconds\n") } else { String::new() };
        format!("# TYPE {name} {kind}\n{unit}# HELP {name} {help}\n")
    }

    fn sample(&self, key: &str, value: &Value) -> String {
        let suffix = if self.kind == Kind::Counter { "_total" } else { "" };
        let value = match value {
            Value::Number(value) => value.to_string(),
            Value::Micros(value) => seconds(*value),
        };
        format!("{}{suffix}{{key=\"{key}\"}} {value}\n", self.name)
    }
}

/// Returns the metrics of the groups of hosts, or nothing if there is none.
fn hosts(mut groups: Vec<HostGroup>) -> String {
    groups.sort_by(|one, other| one.name.cmp(&other.name));
    let family = |name: &str, help: &str, value: fn(&HostGroup) -> usize| {
        let sample =
            |group: &HostGroup| format!("{name}{{group=\"{}\"}} {}\n", escape(group.name.as_str()), value(group));
        format!("# TYPE {name} gauge\n# HELP {name} {help}\n") + &groups.iter().map(sample).collect::<String>()
    };
    if groups.is_empty() {
        return String::new();
    }
    family("dlock_hosts", "The number of live hosts in the group of DLOCK_HOSTS.", |group| group.hosts().len())
        + &family("dlock_hosts_minimum", "How many hosts the group must have.", |group| group.minimum)
}

/// Returns when a key was last refused to each host, with the program and the reason.
fn refusals(record: &Record) -> String {
    let mut text = String::new();
    for run in record.refused_runs() {
        let program = run.info.program.as_deref().unwrap_or_default();
        let labels = [("key", record.key.as_str()), ("host", &run.info.host), ("program", program)];
        let labels = labels.map(|(name, value)| format!("{name}=\"{}\",", escape(value))).concat();
        let _ = writeln!(text, "{REFUSALS}{{{labels}reason=\"{}\"}} {}", escape(&run.reason), seconds(run.at.micros()));
    }
    text
}

/// Formats microseconds as seconds.
fn seconds(micros: u64) -> String {
    format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000)
}

/// Escapes a text for the value of a label.
fn escape(text: &str) -> String {
    output::escape(text).replace('\\', "\\\\").replace('"', "\\\"")
}

/// Returns the leases of the key, without its pauses.
fn leases(record: &Record) -> impl Iterator<Item = &Holder> {
    record.holders.iter().filter(|hold| hold.pause.is_none())
}

/// Returns the current holders, without those that released a key that stays taken for `--min-hold`.
fn active_holders(record: &Record) -> impl Iterator<Item = &Holder> {
    record.holders.iter().filter(|hold| !hold.is_cooling())
}

fn number(count: usize) -> Value {
    Value::Number(count as u64)
}

fn duration(duration: Duration) -> Value {
    Value::Micros(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
}

fn timestamp(time: Timestamp) -> Value {
    Value::Micros(time.micros())
}

/// Returns the time since the earliest of these timestamps, or 0 if there is none.
fn age_of_oldest(since: impl Iterator<Item = Timestamp>, now: Timestamp) -> Value {
    since.min().map_or(Value::Micros(0), |since| duration(now.since(since)))
}
