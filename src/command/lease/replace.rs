//! Prepares a request with `--replace`. The store sees one key at a time, and does not know where a run comes from.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::{acquire, enclosing_run};
use crate::config::AcquireOptions;
use crate::event_loop::EventLoop;
use crate::exit::ExitError;
use crate::holder::pauses;
use crate::holder::wait::{self, Answer, WaitLimit};
use crate::model::{Key, Obstacle, Request, Timestamp};
use crate::store::Store;

/// Adds `--replace` to the options of a request.
pub(in crate::command) fn demand(options: &mut AcquireOptions) -> Result<(), ExitError> {
    if options.limits.wait == Some(Duration::ZERO) {
        return Err(ExitError::usage("'--replace' has to wait until the holders have ended; leave out '-w 0'"));
    }
    options.info.change_terms(|terms| (terms.replace, terms.first) = (true, true));
    Ok(())
}

/// Lets a request with `--replace` spare the holders that it must not stop, unless a signal arrives first.
///
/// It spares all if one of its `keys` is held around this process, or if it could not get all keys anyway. With a schedule, it
/// spares a run for its own scheduled `time`.
pub(in crate::command) fn restrict(
    options: &mut AcquireOptions,
    keys: Vec<Key>,
    time: Option<Timestamp>,
    store: &Arc<dyn Store>,
    limit: &mut WaitLimit,
    events: &mut EventLoop,
) -> Result<ControlFlow<Signal>, ExitError> {
    let (main, request) = (options.key.clone(), acquire::new_request(options, &**store)?);
    let may_stop = move |store: &dyn Store| {
        let request = Request::of(&request);
        for key in &keys {
            // The key may have had only holders that ignore pauses.
            pauses::apply(store, key, None)?;
            let Some(record) = store.inspect_head(key)? else { continue };
            let is_superseded = *key == main && matches!(record.obstacle(&request), Some(Obstacle::Superseded(..)));
            let is_hopeless = keys.len() > 1 && (is_superseded || record.is_kept_out(&request.info.parse_terms()));
            if is_hopeless || record.holders.iter().any(enclosing_run::surrounds_this_process) {
                return Ok(false);
            }
        }
        Ok(true)
    };
    let since = match wait::look(store, limit, events, may_stop)? {
        Answer::Found(true) => time,
        Answer::Signal(signal) => return Ok(ControlFlow::Break(signal)),
        _ => Some(Timestamp::default()),
    };
    options.info.change_terms(|terms| terms.spares_since = since);
    Ok(ControlFlow::Continue(()))
}
