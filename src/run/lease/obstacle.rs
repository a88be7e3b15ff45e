//! Describes a request that is skipped whether or not the key is free.

use super::skip::Skip;
use crate::codes::MessageCode;
use crate::config::RequestOptions;
use crate::exit::ExitError;
use crate::model::{BuildState, Key, Obstacle, SkipReason};

/// Returns the skip of a request that meets this obstacle.
///
/// Returns `None` if the owner has a lease that the request cannot join, or has lost its lease. Both are errors.
pub(crate) fn skip(obstacle: &Obstacle, options: &RequestOptions) -> Option<Skip> {
    let key = &options.key;
    Some(match obstacle {
        Obstacle::Superseded { number, state } => {
            let own = options.requester.terms.sequence.unwrap_or_default();
            let state = match state {
                BuildState::Waits => "waits for it",
                BuildState::Holds => "holds it",
                BuildState::HasHeld => "has held it",
            };
            let message = format!("'{key}': build {own} is superseded by build {number}, which {state}");
            Skip::new(options, SkipReason::Superseded, None, MessageCode::Superseded, message)
        }
        Obstacle::Removed(by) if by.terms.replace => {
            let message = format!("'{key}': superseded by a later run with '--replace', started by {}", by.with_note());
            Skip::new(options, SkipReason::Superseded, Some(by), MessageCode::Superseded, message)
        }
        Obstacle::Removed(by) => {
            let message = format!("'{key}': removed from the queue by {}", by.with_note());
            Skip::new(options, SkipReason::Removed, Some(by), MessageCode::Removed, message)
        }
        Obstacle::Owned(_) | Obstacle::Ended => return None,
    })
}

/// Returns the error of a run that `option` makes a job, if its owner holds the key.
pub(crate) fn job_inside_lease(key: &Key, option: &str) -> ExitError {
    let problem = format!("'{option}' has no effect inside the lease of the owner of '{key}'");
    ExitError::usage(format!("{problem}; leave out that option or the owner"))
}

/// Returns the error of a run that `option` makes a job, if it would enter the lease of its script.
pub(crate) fn job_inside_script(key: &Key, option: &str) -> ExitError {
    let problem = format!("'{option}' has no effect inside the lease that this script holds on '{key}'");
    ExitError::usage(format!("{problem}; leave out that option, or release the key first"))
}

/// Returns the error of `dlock acquire --while`, if its owner holds the key without a keeper.
pub(crate) fn lease_without_keeper(key: &Key) -> ExitError {
    let remedy = "leave out '--while', or release that lease first";
    ExitError::usage(format!("the owner of '{key}' has a lease without '--while' already; {remedy}"))
}
