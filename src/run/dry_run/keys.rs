//! Predicts whether a run would get its keys.

use std::time::Duration;

use crate::exit::ExitError;
use crate::holder::wait::TakenKey;
use crate::model::{AcquireRequest, Decision, Key, Obstacle, Record, Refusal};
use crate::run::Plan;
use crate::run::lease::own_script::OwnScript;
use crate::run::lease::turn::Turn;
use crate::run::lease::{acquire, obstacle};
use crate::run::requests::Requests;
use crate::store::Store;
use crate::view::messages;

/// What the store would answer, from the best to the worst.
pub(super) enum Outlook {
    /// The run would get this key.
    Free(Key),
    /// A wait may help. The text says who has the key.
    Taken(String),
    /// No wait would help, for this reason.
    Refused(String),
}

impl Outlook {
    const fn rank(&self) -> i8 {
        match self {
            Self::Free(_) => 0,
            Self::Taken(_) => 1,
            Self::Refused(_) => 2,
        }
    }

    pub(super) fn describe(&self, plan: &Plan) -> String {
        let request = &plan.options.request;
        let waits = request.limits.wait != Some(Duration::ZERO) && request.if_fence.is_none();
        match self {
            Self::Free(key) if plan.pool.is_some() => format!("would start, with '{key}'"),
            Self::Free(_) => "would start".into(),
            Self::Taken(why) if request.requester.terms.replace => {
                format!("would wait, and stop the holders that it may replace: {why}")
            }
            Self::Taken(why) if waits => format!("would wait: {why}"),
            Self::Taken(why) | Self::Refused(why) => format!("would not start: {why}"),
        }
    }
}

/// Returns the best outlook among the keys of a pool, and otherwise the worst.
pub(super) fn outlook(plan: &Plan, store: &dyn Store, records: &[Record]) -> Result<Outlook, ExitError> {
    let terms = &plan.options.request.requester.terms;
    // A pool offers no other key to an owner that has lost its lease.
    if plan.enclosing_leases(store).is_empty()
        && !records.iter().any(|record| record.is_held_for(terms))
        && let Some(ended) = records.iter().find(|record| record.has_ended_for(terms))
    {
        return of_key(plan, store, ended);
    }
    let all: Vec<Outlook> = records.iter().map(|record| of_key(plan, store, record)).collect::<Result<_, _>>()?;
    let order = |outlook: &Outlook| if plan.pool.is_some() { outlook.rank() } else { -outlook.rank() };
    Ok(all.into_iter().min_by_key(order).expect("a run has a key"))
}

fn of_key(plan: &Plan, store: &dyn Store, record: &Record) -> Result<Outlook, ExitError> {
    let requests = Requests { plan: &plan.options, enclosing: &plan.enclosing, store };
    let options = requests.options_for(&record.key);
    let request = requests.request(&options)?;
    let job_option = plan.job_option().filter(|_| record.key == plan.options.request.key);
    let decision = match record.dry_run(&request) {
        // A run enters the lease of its owner as soon as no other run is inside.
        Decision::Obstructed(Obstacle::Owned(holder)) if job_option.is_none() => {
            record.dry_run(&AcquireRequest { lease: holder.lease, max_reentry: 1, ..request.clone() })
        }
        Decision::Obstructed(Obstacle::Ended) => Decision::Refused(Refusal::Lost),
        decision => decision,
    };
    Ok(match decision {
        Decision::Granted { .. } => Outlook::Free(record.key.clone()),
        Decision::Queued { .. } => unreachable!("the request does not wait"),
        Decision::Busy { mut holders, waiting } => {
            holders.retain(|holder| holder.pause.is_none() || !options.requester.terms.ignore_pause);
            let taken = TakenKey { holders, ..TakenKey::of(record, store.now()) };
            let description = messages::taken(&record.key, &taken.holders, waiting, taken.now);
            match (Turn::find(&record.key, &taken.holders, &request), OwnScript::of_run(&taken, &options)) {
                (Some(turn), _) => Outlook::Taken(turn.refusal("")),
                (_, Some(script)) if script.shared_lease().is_some() => Outlook::Free(record.key.clone()),
                (_, Some(script)) => Outlook::Taken(description + &script.refusal()),
                _ => Outlook::Taken(description + &acquire::other_slots(options.mode, &taken.holders)),
            }
        }
        Decision::Refused(refusal) => Outlook::Refused(acquire::describe_refusal(&options, refusal)),
        Decision::Obstructed(obstacle) => match obstacle::skip(&obstacle, &options) {
            Some(skip) => Outlook::Refused(skip.message),
            None => return Err(obstacle::job_inside_lease(&record.key, job_option.unwrap_or_default())),
        },
    })
}
