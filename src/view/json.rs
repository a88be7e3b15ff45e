//! Formats records as JSON. Times are in RFC 3339, durations in milliseconds.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use super::job_state::LastAttempt;
use super::messages::system_time;
use crate::job::{JobState, Success};
use crate::model::{
    CommandExit, Dismissal, Event, EventKind, Holder, Mode, OwnerInfo, Record, RefusedRun, Terms, Timestamp, Waiter,
};
use crate::output;

/// The version of the JSON format. Names in it never change.
pub(crate) const SCHEMA: u32 = 1;

/// An element of the list in a report, as text. That takes a fraction of the memory of its value.
pub(crate) struct Item(Box<str>);

impl Item {
    pub(crate) fn new(value: &Value) -> Self {
        Self(output::escape_json(&format!("\n{value:#}")).replace('\n', "\n    ").as_str().into())
    }
}

/// Returns the parts of the text of a report whose `field` is a list of these items.
pub(crate) fn report_with(
    mut report: Value,
    field: &str,
    items: impl IntoIterator<Item = Item>,
) -> impl Iterator<Item = String> {
    report[field] = json!([]);
    let mut start = output::escape_json(&format!("{report:#}\n"));
    let opening = format!("\n  \"{field}\": [");
    let mut end = start.split_off(start.find(&opening).map_or(0, |at| at + opening.len()));
    let mut items = items.into_iter().peekable();
    if items.peek().is_some() {
        end.insert_str(0, "\n  ");
    }
    let items = items.enumerate().map(|(index, Item(text))| if index == 0 { text.into() } else { format!(",{text}") });
    [start].into_iter().chain(items).chain([end])
}

pub(crate) fn key_json(record: &Record, now: Timestamp) -> Value {
    let holders: Vec<Value> = record.holders.iter().map(|hold| hold_json(hold, now)).collect();
    let queue: Vec<Value> = record.queue.iter().map(|waiter| waiter_json(waiter, now)).collect();
    let mut object = json!({
        "key": record.key.as_str(),
        "held": record.holders.iter().any(|hold| hold.pause.is_none()),
        "fence": record.fence.0,
        "holders": holders,
        "queue": queue,
    });
    if let Some(schedule) = schedule_json(JobState::of(record, now)) {
        object["schedule"] = schedule;
    }
    if let Some(sequence) = record.sequence {
        object["sequence"] = sequence.into();
    }
    object
}

/// Returns the schedule of a key with the state of its job, or `None` if it has no schedule.
pub(crate) fn schedule_json(job: JobState) -> Option<Value> {
    let schedule = job.schedule()?;
    let success = job.finished_success().map(|Success { end, occurrence }| {
        let mut object = json!({ "scheduled": time(occurrence.time), "at": time(end.at) });
        add(&mut object, &info(&end.info));
        object
    });
    Some(json!({
        "expression": schedule.expression,
        "time_zone": schedule.zone,
        "next": job.due().map(time),
        "last_success": success,
        "last_attempt": LastAttempt::of(job).as_ref().map(attempt_json),
        "last_failure": job.last_failure().or_else(|| job.late_failure()).map(|end| attempt_json(&LastAttempt::ended(end))),
        "dismissed_until": job.dismissed_until().map(time),
        "tried": job.is_tried(),
        "attempts": job.attempts(),
        "max_attempts": schedule.limits.attempts,
        "start_within_ms": schedule.limits.start_within_ms,
    }))
}

pub(crate) fn dismissal_json(dismissal: &Dismissal) -> Value {
    let mut object = json!({ "at": time(dismissal.at) });
    add(&mut object, &operator(&dismissal.by));
    object
}

fn attempt_json(attempt: &LastAttempt) -> Value {
    let (exit, signal) = attempt.ending.map_or_default(|ending| (ending.exit, ending.signal));
    let mut object = json!({ "at": time(attempt.at), "result": attempt.result, "exit": exit, "signal": signal });
    add_ran_on(&mut object, attempt.ending);
    add(&mut object, &info(attempt.info));
    object
}

/// Marks an object whose exit code 0 only means that the command has run on.
pub(crate) fn add_ran_on(object: &mut Value, ending: Option<&CommandExit>) {
    if ending.is_some_and(|ending| ending.has_run_on) {
        object["ran_on"] = true.into();
    }
}

pub(crate) fn hold_json(hold: &Holder, now: Timestamp) -> Value {
    let mut object = json!({
        "lease": hold.lease.short(),
        "mode": mode(hold.mode),
        "fence": hold.fence.0,
        "depth": hold.levels.len(),
        "since": time(hold.granted_at),
        "held_ms": millis(now.since(hold.granted_at)),
        "waited_ms": millis(hold.granted_at.since(hold.asked_at)),
        "until": hold.ends_at().map(time),
        "hold_until": hold.hold_until.map(time),
        "cooling": hold.is_cooling(),
        "revoked": hold.revoked,
        "attended": hold.attended,
    });
    add(&mut object, &info(&hold.info));
    if let Mode::Slots(size) = hold.mode {
        add(&mut object, &json!({ "slots": size }));
    }
    if let Some(pattern) = &hold.pause {
        add(&mut object, &json!({ "pause": pattern }));
    }
    if hold.info.is_unfinished_pause {
        object["unfinished"] = true.into();
    }
    if hold.info.runs_on.is_some() {
        object["runs_on"] = true.into();
    }
    object
}

fn waiter_json(waiter: &Waiter, now: Timestamp) -> Value {
    let mut object = json!({
        "lease": waiter.lease.short(),
        "mode": mode(waiter.mode),
        "since": time(waiter.asked_at),
        "waiting_ms": millis(now.since(waiter.asked_at)),
    });
    add(&mut object, &info(&waiter.info));
    object
}

/// Returns an event. All kinds of events have the same fields, except for `stopped`.
pub(crate) fn event_json(event: &Event) -> Value {
    let span = millis(Duration::from_micros(event.micros));
    let (waited, held) = match event.kind {
        EventKind::Granted => (Some(span), None),
        // The kind comes from a newer version, so the meaning of its duration is unknown.
        EventKind::Other(_) => (None, None),
        _ => (None, Some(span)),
    };
    let ending = event.ending.clone().unwrap_or_default();
    let mut object = json!({
        "event": event.kind.name(),
        "at": time(event.at),
        "lease": event.lease,
        "fence": event.fence.0,
        "waited_ms": waited,
        "held_ms": held,
        "exit": ending.exit,
        "signal": ending.signal,
        "by": event.by.as_deref().map(operator),
    });
    if ending.stopped {
        object["stopped"] = true.into();
    }
    add_ran_on(&mut object, Some(&ending));
    add(&mut object, &info(&event.info));
    object
}

pub(crate) fn info(info: &OwnerInfo) -> Value {
    let mut object =
        json!({ "host": info.host, "pid": info.pid, "user": info.user, "program": info.program, "note": info.note });
    let Terms { sequence, owner, first, ignore_pause, replace, .. } = info.terms.clone();
    let terms = [
        ("sequence", sequence.map(Value::from)),
        ("owner", owner.map(Value::from)),
        ("first", first.then_some(true.into())),
        ("ignore_pause", ignore_pause.then_some(true.into())),
        ("replace", replace.then_some(true.into())),
    ];
    for (name, value) in terms.into_iter().filter_map(|(name, value)| Some((name, value?))) {
        object[name] = value;
    }
    object
}

/// Returns a run that did not get the key.
pub(crate) fn refusal_json(run: &RefusedRun) -> Value {
    let mut object = info(&run.info);
    add(&mut object, &json!({ "at": time(run.at), "reason": run.reason, "by": run.by.as_deref().map(operator) }));
    object
}

/// Returns who has unlocked, paused or dismissed a key.
fn operator(by: &OwnerInfo) -> Value {
    let mut object = info(by);
    if let Some(person) = &by.sudo_user {
        add(&mut object, &json!({ "sudo_user": person }));
    }
    object
}

/// Returns a pause, with the pattern of its keys.
pub(crate) fn pause_json(pause: &Holder) -> Value {
    let mut object = operator(&pause.info);
    let (since, until) = (time(pause.granted_at), pause.hold_until.map(time));
    add(&mut object, &json!({ "keys": pause.pause, "since": since, "until": until }));
    if pause.info.is_unfinished_pause {
        object["unfinished"] = true.into();
    }
    object
}

pub(crate) fn add(object: &mut Value, more: &Value) {
    if let (Some(object), Some(more)) = (object.as_object_mut(), more.as_object()) {
        object.extend(more.clone());
    }
}

pub(crate) fn mode(mode: Mode) -> &'static str {
    match mode {
        Mode::Exclusive => "exclusive",
        Mode::Shared => "shared",
        Mode::Slots(_) => "slots",
    }
}

/// Formats a timestamp as RFC 3339 in UTC.
pub(crate) fn time(stamp: Timestamp) -> String {
    rfc3339(system_time(stamp))
}

pub(crate) fn rfc3339(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
