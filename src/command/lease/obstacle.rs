//! Reports a request that is skipped whether or not the key is free.

use super::acquire;
use super::reason::Reason;
use crate::codes::MessageCode;
use crate::config::RequestOptions;
use crate::exit::{ExitError, ExitStatus};
use crate::model::{BuildState, Obstacle};
use crate::store::Store;

/// Reports why a request is skipped. Returns the exit status, the reason and the message.
///
/// # Errors
/// An [`ExitError`] with code 64 if the owner has a lease that a request with `option` cannot join.
pub(in crate::command) fn report(
    obstacle: &Obstacle,
    options: &RequestOptions,
    option: &str,
    store: &dyn Store,
) -> Result<(ExitStatus, Reason, String), ExitError> {
    let message = describe(obstacle, options, option)?;
    let (code, reason, by) = match obstacle {
        Obstacle::Removed(by) if by.details().terms.replace => {
            (MessageCode::Superseded, Reason::Superseded, Some(&**by))
        }
        Obstacle::Removed(by) => (MessageCode::Removed, Reason::Removed, Some(&**by)),
        _ => (MessageCode::Superseded, Reason::Superseded, None),
    };
    reason.log(code, &message);
    acquire::note_refusal(options, store, reason.name(), by);
    Ok((ExitStatus::Code(options.conflict), reason, message))
}

/// Returns the message of [`report`], or its error.
pub(in crate::command) fn describe(
    obstacle: &Obstacle,
    options: &RequestOptions,
    option: &str,
) -> Result<String, ExitError> {
    let key = &options.key;
    match obstacle {
        Obstacle::Superseded(number, state) => {
            let own = options.details.terms.sequence.unwrap_or_default();
            let state = match state {
                BuildState::Waits => "waits for it",
                BuildState::Holds => "holds it",
                BuildState::HasHeld => "has held it",
            };
            Ok(format!("'{key}': build {own} is superseded by build {number}, which {state}"))
        }
        Obstacle::Removed(by) if by.details().terms.replace => {
            Ok(format!("'{key}': superseded by a later run with '--replace', started by {}", by.with_note()))
        }
        Obstacle::Removed(by) => Ok(format!("'{key}': removed from the queue by {}", by.with_note())),
        Obstacle::Owned(_) if option == "--while" => {
            let remedy = "leave out '--while', or release that lease first";
            Err(ExitError::usage(format!("the owner of '{key}' has a lease without '--while' already; {remedy}")))
        }
        Obstacle::Owned(_) => {
            let problem = format!("'{option}' has no effect inside the lease of the owner of '{key}'");
            Err(ExitError::usage(format!("{problem}; leave out that option or the owner")))
        }
    }
}
