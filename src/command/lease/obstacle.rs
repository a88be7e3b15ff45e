//! Reports a request that is left out whether or not the key is free, and relates the further keys of a build to its main key.

use super::acquire;
use super::report::Reason;
use crate::config::AcquireOptions;
use crate::exit::{ExitError, ExitStatus};
use crate::message_code::MessageCode;
use crate::model::{BuildState, Key, Obstacle, OwnerInfo};
use crate::store::Store;

/// The field of [`OwnerInfo`] for [`set_build_of`].
const BUILD_OF: &str = "build_of";

/// Marks a request for a further key of `--also` as one of a build that needs the key `main`.
///
/// The build number does not count for the further key, which other pipelines may use, too.
pub(super) fn set_build_of(info: &mut OwnerInfo, main: &Key) {
    if let Some(number) = info.parse_terms().sequence {
        info.change_terms(|terms| terms.sequence = None);
        info.unknown.insert(BUILD_OF.into(), serde_json::json!([main, number]));
    }
}

/// Returns the main key and the number of a build, if this is its request for a further key.
pub(super) fn build_of(info: &OwnerInfo) -> Option<(&str, u64)> {
    let build = info.unknown.get(BUILD_OF)?;
    Some((build[0].as_str()?, build[1].as_u64()?))
}

/// Reports why a request is left out. Returns the exit status, the reason and the message.
///
/// # Errors
/// An [`ExitError`] with code 64 if the owner has a lease that a request with `option` cannot join.
pub(in crate::command) fn report(
    obstacle: &Obstacle,
    options: &AcquireOptions,
    option: &str,
    store: &dyn Store,
) -> Result<(ExitStatus, Reason, String), ExitError> {
    let key = &options.key;
    let (code, reason, by, message) = match obstacle {
        Obstacle::Superseded(number, state) => {
            let own = options.info.parse_terms().sequence.unwrap_or_default();
            let state = match state {
                BuildState::Waits => "waits for it",
                BuildState::Holds => "holds it",
                BuildState::HasHeld => "has held it",
            };
            let message = format!("'{key}': build {own} is superseded by build {number}, which {state}");
            (MessageCode::Superseded, Reason::Superseded, None, message)
        }
        Obstacle::Removed(by) => {
            let message = format!("'{key}': removed from the queue by {}", by.with_note());
            (MessageCode::Removed, Reason::Removed, Some(&**by), message)
        }
        Obstacle::Owned(_) if option == "--while" => {
            let remedy = "leave out that option, or release it first";
            return Err(ExitError::usage(format!(
                "the owner of '{key}' has a lease without '--while' already; {remedy}"
            )));
        }
        Obstacle::Owned(_) => {
            let problem = format!("'{option}' has no effect inside the lease of the owner of '{key}'");
            return Err(ExitError::usage(format!("{problem}; leave out one of them")));
        }
    };
    reason.log(code, &message);
    acquire::note_refusal(options, store, reason.name(), by);
    Ok((ExitStatus::Code(options.conflict), reason, message))
}
