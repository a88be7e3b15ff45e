//! Encodes the arguments of the lock script.

use std::time::Duration;

use serde_json::{Value, json};

use super::record::{JOB_FIELDS, as_stored};
use crate::model::{AcquireRequest, Event, LevelId, Pause, Record, WAITER_TTL, WaitMode};

/// Returns the arguments of `acquire`. In a quorum, the stamp of the server list belongs to them.
pub(super) fn acquire(request: &AcquireRequest, voter_stamp: Option<&str>) -> String {
    let mut args = json!({
        "lease": request.lease,
        "level": request.level,
        "mode": request.mode,
        "ttl": micros(request.ttl.unwrap_or_default()),
        "good_for": micros(sign_of_life_ttl(request)),
        "min_hold": micros(request.min_hold),
        "max_reentry": request.max_reentry,
        "attended": request.attended,
        "info": json!(request.info).to_string(),
    });
    if let Some(fence) = request.if_fence {
        args["if_fence"] = fence.to_string().into();
    }
    if let Some(proposal) = request.proposal {
        args["fence"] = proposal.fence.to_string().into();
        args["again"] = proposal.again.into();
        args["list"] = voter_stamp.into();
    }
    args.to_string()
}

/// Returns the arguments of `pause`.
pub(super) fn pause(pause: &Pause, instead_of: Option<LevelId>) -> String {
    let mut args = json!({
        "lease": pause.lease,
        "fence": pause.since.micros().to_string(),
        "left": micros(pause.left),
        "pattern": pause.pattern,
        "info": json!(pause.info).to_string(),
    });
    if let Some(level) = instead_of {
        args["instead_of"] = level.secret().into();
    }
    args.to_string()
}

/// Returns the names of the fields of a job, which `forget` removes.
pub(super) fn job_fields() -> String {
    JOB_FIELDS.map(|(name, _)| name).join(" ")
}

/// Returns the argument of `restore`: the fields of the record with its past, as the script stores them.
pub(super) fn past(record: &Record) -> String {
    let event = |event: &Event| as_stored(json!(event));
    let fields = [
        ("success", record.last_success().map(event)),
        ("scheduled_success", record.scheduled_success.as_deref().map(event)),
        ("attempt", record.attempt.as_deref().map(event)),
        ("starts", record.starts.as_ref().map(|starts| json!(starts))),
        ("dismissed", record.dismissals().map(|dismissed| json!(dismissed))),
        ("schedule", record.schedule.as_ref().map(|schedule| json!(schedule))),
        // A holder may have been counted on other nodes already.
        ("tally", record.tally().filter(|_| record.holders.is_empty()).map(|tally| as_stored(json!(tally)))),
        ("owners", (!record.owners.is_empty() && record.holders.is_empty()).then(|| as_stored(json!(record.owners)))),
        ("sequence", record.sequence.map(Value::from)),
        ("fence", Some(record.fence.0.into())),
        ("forgotten", record.forgotten.map(|forgotten| json!(forgotten))),
    ];
    let known = fields.into_iter().filter_map(|(name, value)| Some((name, value?.to_string())));
    known.collect::<Value>().to_string()
}

/// Returns for how long an acquire request counts as a sign of life of the waiter.
pub(super) fn sign_of_life_ttl(request: &AcquireRequest) -> Duration {
    match request.wait_mode {
        WaitMode::None => Duration::ZERO,
        // This store notices a dead waiter only by its silence.
        WaitMode::Attended => WAITER_TTL,
        WaitMode::SignOfLife(span) => span,
    }
}

/// Returns a duration in microseconds as text, since Lua would round the number.
pub(super) fn micros(span: Duration) -> String {
    span.as_micros().to_string()
}
