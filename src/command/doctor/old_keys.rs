//! Finds out whether a store has so many old keys that they slow down its lists.

use crate::codes::FindingId;
use crate::command::prune::rule::Rule;
use crate::config::MAX_PERIOD;
use crate::model::Key;
use crate::store::diagnosis::Finding;
use crate::store::{Scope, Store, StoreError};
use crate::view::scan::{Reader, Scan};

/// The number of old keys that needs no note.
const MAX_OLD_KEYS: usize = 10_000;

/// Returns a note if there are too many old keys. Reads records only while the answer is open.
pub(super) fn finding(store: &dyn Store) -> Result<Option<Finding>, StoreError> {
    let rule = Rule { unused_for: MAX_PERIOD, deletes_build_numbers: true, deletes_successes: false };
    let is_wanted = |key: &Key| !key.is_hidden() && *key != Key::pauses();
    let mut scan = Scan::new(Reader::without_retry(store), Scope::All, &is_wanted);
    let mut old = 0;
    while old <= MAX_OLD_KEYS {
        if scan.keys_left().is_some_and(|left| old + left <= MAX_OLD_KEYS) {
            return Ok(None);
        }
        let batch = scan.next_batch()?.unwrap_or_default();
        let records = batch.iter().flat_map(|(_, record)| record).flatten();
        old += records.filter(|record| rule.reason_to_spare(record, store.now()).is_none()).count();
    }
    let advice = match store.admin().check_deletion(None) {
        Ok(_) => {
            "see \"dlock prune '*' --unused-for 30d --dry-run\", and let a job run 'dlock prune' each week; keys with a build \
             number need --build-numbers"
        }
        Err(_) => "'dlock prune' cannot delete them in this store; a key expires 30 days after 'dlock forget'",
    };
    Ok(Some(Finding::note(
        FindingId::OldKeys,
        "the store has more than 10,000 keys that no run has asked for in 30 days",
        "each of them takes space, slows down all lists, and has a row in 'dlock jobs' and series in 'dlock metrics'",
        advice,
    )))
}
