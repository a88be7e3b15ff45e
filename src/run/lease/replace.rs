//! Prepares a request with `--replace`. The store sees one key at a time, and does not know where a run comes from.

use std::time::Duration;

use super::prepare::Preparation;
use super::stop::Stop;
use super::{acquire, enclosing};
use crate::config::RequestOptions;
use crate::exit::ExitError;
use crate::holder::pauses;
use crate::job;
use crate::model::{Key, Obstacle, Record, Timestamp};
use crate::store::{Cx, Query, Store};

/// What a request may replace.
enum Replaceable {
    Nothing,
    /// Only the earlier waiters with `--replace`.
    Waiters,
    /// Also the holders, unless they are for this time or a later one.
    Holders(Option<Timestamp>),
}

/// Adds `--replace` to the options of a request.
pub(crate) fn demand(options: &mut RequestOptions) -> Result<(), ExitError> {
    if options.limits.wait == Some(Duration::ZERO) {
        return Err(ExitError::usage("'--replace' has to wait until the holders have ended; leave out '-w 0'"));
    }
    options.requester.terms.replace = true;
    options.requester.terms.first = true;
    Ok(())
}

/// Lets a request with `--replace` spare the holders that it must not stop.
///
/// It spares all if one of its `keys` is held around this process, or if it could not get all keys anyway. With a
/// schedule, it spares the holders for `time` and later.
pub(crate) fn restrict(
    options: &mut RequestOptions,
    keys: Vec<Key>,
    time: Option<Timestamp>,
    preparation: &mut Preparation,
) -> Result<(), Stop> {
    let main = options.key.clone();
    let terms = options.requester.terms.clone();
    let request = acquire::new_request(options, &*preparation.store)?;
    let reach = move |store: &dyn Store, cx: Cx| {
        let mut records = Vec::new();
        for key in &keys {
            // The key may have had only holders that ignore pauses.
            pauses::apply(store, cx, key, None)?;
            records.extend(store.read_one(cx, Query::Head(key))?);
        }
        let is_nested = records.iter().flat_map(|record| &record.holders).any(enclosing::surrounds_this_process);
        let obstacle = records.iter().find(|record| record.key == main).and_then(|record| record.obstacle(&request));
        let is_superseded = keys.len() > 1 && matches!(obstacle, Some(Obstacle::Superseded { .. }));
        if is_nested || is_superseded {
            return Ok(Replaceable::Nothing);
        }
        let is_paused = !terms.ignore_pause && has_pause_behind_holder(&records);
        let is_reserved = terms.sequence.is_some() && has_owner_of_further_key(&records, &main);
        if is_paused || is_reserved {
            return Ok(Replaceable::Waiters);
        }
        if keys.first() == Some(&main) {
            return Ok(Replaceable::Holders(time));
        }
        Ok(Replaceable::Holders(time.map(|time| job::spares_since_at_further_key(&records, &main, time))))
    };
    match preparation.read(reach)? {
        Some(Replaceable::Holders(since)) => options.requester.terms.spares_since = since,
        Some(Replaceable::Nothing) => withdraw(options),
        Some(Replaceable::Waiters) | None => options.requester.terms.spares_since = Some(Timestamp::default()),
    }
    Ok(())
}

/// Turns `--replace` into `--first`, so that the request neither stops a holder nor supersedes a waiter.
pub(crate) fn withdraw(options: &mut RequestOptions) {
    options.requester.terms.replace = false;
    options.requester.terms.replaces_own_job = false;
}

/// Returns whether a run that takes these keys in their order would meet a pause only after it has stopped a holder.
fn has_pause_behind_holder(records: &[Record]) -> bool {
    let is_held = |record: &Record| record.holders.iter().any(|holder| holder.pause.is_none());
    let Some(held) = records.iter().position(is_held) else { return false };
    let (ahead, behind) = records.split_at(held + 1);
    behind.iter().flat_map(Record::pauses).any(|pause| ahead.iter().all(|record| record.hold(pause.lease).is_none()))
}

/// Returns whether the owner of the `main` key has acquired a further key, too. No build number counts for that lease.
fn has_owner_of_further_key(records: &[Record], main: &Key) -> bool {
    let (main, further): (Vec<_>, Vec<_>) = records.iter().partition(|record| record.key == *main);
    let mut owners = main.iter().flat_map(|record| &record.holders).filter_map(|holder| holder.terms().owner.as_ref());
    owners.any(|owner| further.iter().flat_map(|record| &record.holders).any(|holder| holder.belongs_to(owner)))
}
