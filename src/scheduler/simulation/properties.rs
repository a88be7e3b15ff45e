//! The promises of the loop. They are checked against the log, and use none of the rules of a job.

use std::ops::Range;
use std::time::Duration;

use super::scenario::{JobPlan, LENGTH, MINUTE, START, STORM, Scenario};
use super::world::{Attempt, Delivered, Life, Log};
use crate::model::{HostReport, Key, Timestamp};

/// How long a loop may take for a message. An outage gets its alarm after five minutes, and a stuck child is replaced after three.
const REACTION: Duration = Duration::from_mins(10);

/// The shortest time between two alarms for a job.
const QUIET: Duration = Duration::from_hours(1);

/// How long after the storm the last frozen child and the last long command have ended.
const RECOVERY: Duration = Duration::from_mins(50);

/// One job, and what has happened to it.
struct Past<'a> {
    scenario: &'a Scenario,
    plan: &'a JobPlan,
    /// The loops that have had it.
    lives: Vec<&'a Life>,
    attempts: Vec<&'a Attempt>,
    messages: Vec<&'a Delivered>,
}

/// Returns a moment at which a promise is broken, if there is one.
type Property = fn(&Past) -> Option<Timestamp>;

const PROPERTIES: [(&str, Property); 5] = [
    ("is due for longer than its grace without a start or a message", silent_job),
    ("has a final failure without an alarm", untold_failure),
    ("misses a time although all faults are over", stuck_job),
    ("starts too often for a time", doubled_time),
    ("has a recovery without a success", false_recovery),
];

/// Checks all promises. The error describes the first one that the scenario has broken.
pub(super) fn check(scenario: &Scenario, log: &Log) -> Result<(), String> {
    for plan in &scenario.jobs {
        for host in (0..scenario.hosts).map(|number| format!("host{number}")) {
            let key = Key::parse(&plan.name.replace("%H", &host)).expect("it is a key");
            let past = Past {
                scenario,
                plan,
                lives: log.lives.iter().filter(|life| life.host == host || !plan.name.contains("%H")).collect(),
                attempts: log.attempts.iter().filter(|attempt| attempt.key == key).collect(),
                messages: log.messages.iter().filter(|it| it.keys.contains(&key) && it.reason != "hosts").collect(),
            };
            for (fault, find) in PROPERTIES {
                if let Some(moment) = find(&past) {
                    return Err(format!(
                        "{}: '{key}' {fault}\n{}",
                        show(moment),
                        describe(scenario, &past.attempts, log, moment)
                    ));
                }
            }
        }
    }
    check_silent_hosts(scenario, log)
}

impl Past<'_> {
    fn alarms(&self) -> impl DoubleEndedIterator<Item = Timestamp> {
        self.messages.iter().filter(|it| !it.is_recovery && it.reason == "overdue").map(|it| it.at)
    }

    /// Returns the first success that ends after a `moment`.
    fn success_after(&self, moment: Timestamp) -> Option<Timestamp> {
        self.attempts.iter().filter(|it| it.is_success && it.ended > moment).map(|it| it.ended).min()
    }

    /// Returns from when on the limit of one alarm an hour allows another one, as it stands at a `moment`.
    fn end_of_quiet(&self, moment: Timestamp) -> Timestamp {
        self.alarms().rfind(|at| *at < moment).map_or_default(|last| last.after(QUIET))
    }

    fn times(&self, span: Range<Timestamp>) -> impl Iterator<Item = Timestamp> {
        (0..)
            .map(|count| START.after(self.plan.interval * count))
            .take_while(move |time| *time < span.end)
            .filter(move |time| *time > span.start)
    }
}

fn silent_job(past: &Past) -> Option<Timestamp> {
    past.lives.iter().find_map(|life| {
        // The first look has to store the schedule.
        past.times(life.span.start.after(MINUTE)..life.span.end).find(|time| {
            let due = time.after(past.plan.grace.max(past.plan.alarm_after));
            let span = *time..due.max(past.end_of_quiet(*time)).after(REACTION);
            let has_start = past.attempts.iter().any(|it| it.time >= *time && it.began < span.end);
            // An earlier alarm counts until the job has succeeded again.
            let is_told =
                past.messages.iter().filter(|it| !it.is_recovery && it.at < span.end).any(|it| {
                    it.at >= span.start || past.success_after(it.at).is_none_or(|success| success > span.end)
                });
            span.end < life.span.end && !has_start && !is_told
        })
    })
}

fn untold_failure(past: &Past) -> Option<Timestamp> {
    let is_untold = |failure: &&&Attempt| {
        let Attempt { time, ended, has_run_on, .. } = ***failure;
        let mut of_time = past.attempts.iter().filter(|other| other.time == time);
        if !has_run_on
            && (of_time.clone().count() < past.plan.attempts || of_time.any(|it| it.is_success || it.ended > ended))
        {
            return false;
        }
        // An alarm for an earlier failure may still be on its way, and then counts for this one.
        let due = ended.max(time.after(past.plan.alarm_after)).max(past.end_of_quiet(ended));
        if due > ended && past.success_after(ended).is_some_and(|success| success < due.after(MINUTE)) {
            return false;
        }
        // The alarm needs a loop, and the store unless this host has read the failure before an outage.
        let outages = &past.scenario.outages;
        let can_tell = |life: &&&Life, from: Timestamp| life.span.start <= from && from.after(REACTION) < life.span.end;
        let chances =
            [due].into_iter().chain(past.lives.iter().map(|it| it.span.start)).chain(outages.iter().map(|it| it.end));
        let chances = chances.filter(|from| *from >= due && past.lives.iter().any(|life| can_tell(&life, *from)));
        let first =
            chances.filter(|from| outages.iter().all(|it| it.end <= *from || from.after(REACTION) < it.start)).min();
        first.is_some_and(|from| !past.alarms().any(|at| (ended.before(MINUTE)..from.after(REACTION)).contains(&at)))
    };
    past.attempts.iter().filter(|attempt| !attempt.is_success).find(is_untold).map(|failure| failure.ended)
}

fn stuck_job(past: &Past) -> Option<Timestamp> {
    let mut times = past.times(START.after(STORM + RECOVERY)..START.after(LENGTH).before(MINUTE));
    times.find(|time| !past.attempts.iter().any(|attempt| attempt.time == *time && attempt.is_success))
}

fn doubled_time(past: &Past) -> Option<Timestamp> {
    let is_doubled = |(index, attempt): &(usize, &&Attempt)| {
        let mut earlier = past.attempts[..*index].iter().filter(|other| other.time == attempt.time);
        earlier.clone().count() >= past.plan.attempts || earlier.any(|other| other.is_success || other.has_run_on)
    };
    past.attempts.iter().enumerate().find(is_doubled).map(|(_, attempt)| attempt.began)
}

/// Finds a recovery before any command has ended with a success.
fn false_recovery(past: &Past) -> Option<Timestamp> {
    let mut recoveries = past.messages.iter().filter(|it| it.is_recovery && it.reason == "overdue").map(|it| it.at);
    recoveries.find(|at| !past.attempts.iter().any(|attempt| attempt.is_success && attempt.ended <= *at))
}

/// Checks that a host gets an alarm if it stays silent while another one works, and only after it has been silent.
fn check_silent_hosts(scenario: &Scenario, log: &Log) -> Result<(), String> {
    let alarms = || log.messages.iter().filter(|it| it.reason == "hosts");
    let fail = |at, life: &Life, fault| {
        Err(format!("{}: {} {fault}\n{}", show(at), life.host, describe(scenario, &[], log, at)))
    };
    for life in log.lives.iter().filter(|life| life.is_killed && life.span.end.since(life.span.start) > REACTION) {
        let span = life.span.end.before(REACTION)..life.span.end.after(HostReport::TTL + REACTION * 2);
        let is_back =
            log.lives.iter().any(|it| it.host == life.host && (life.span.end..span.end).contains(&it.span.start));
        let has_witness = log.lives.iter().any(|it| it.span.start < span.start && span.end < it.span.end);
        let has_store = scenario.outages.iter().all(|it| it.end < span.start || span.end < it.start);
        if !is_back
            && has_witness
            && has_store
            && !alarms().any(|it| span.contains(&it.at) && it.summary.contains(&life.host))
        {
            return fail(life.span.end, life, "dies without an alarm");
        }
    }
    for alarm in alarms() {
        let is_alive = |life: &&Life| life.span.start.after(REACTION) < alarm.at && alarm.at < life.span.end;
        if let Some(life) = log.lives.iter().filter(is_alive).find(|life| alarm.summary.contains(&life.host)) {
            return fail(alarm.at, life, "is alive, but gets an alarm");
        }
    }
    Ok(())
}

/// Returns the scenario, and the events around a moment.
fn describe(scenario: &Scenario, attempts: &[&Attempt], log: &Log, around: Timestamp) -> String {
    let Scenario { crontab, latency, outages, .. } = scenario;
    let mut lines = log.lines.clone();
    lines.extend(outages.iter().map(|outage| (outage.start, format!("outage until {}", show(outage.end)))));
    lines.extend(
        log.lives.iter().map(|life| (life.span.start, format!("{} runs until {}", life.host, show(life.span.end)))),
    );
    for Attempt { time, began, ended, is_success, has_run_on, .. } in attempts {
        let text =
            format!("start for {} until {}; success: {is_success}, ran on: {has_run_on}", show(*time), show(*ended));
        lines.push((*began, text));
    }
    lines.retain(|(at, _)| at.distance(around) < REACTION * 2);
    lines.extend(log.messages.iter().map(|it| (it.at, format!("message: {}", it.summary))));
    lines.sort_by_key(|(at, _)| *at);
    let lines: Vec<String> = lines.iter().map(|(at, text)| format!("{} {text}", show(*at))).collect();
    format!("{crontab}latency {latency:?}\n{}", lines.join("\n"))
}

fn show(time: Timestamp) -> String {
    let time = jiff::Timestamp::from_microsecond(time.micros().cast_signed()).expect("it is in 2027");
    time.strftime("%T%.3f").to_string()
}
