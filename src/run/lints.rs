//! Reports the lints for a line: always to a user who watches, and otherwise once for a key, so that cron sends one mail.

use std::io::{self, IsTerminal};

use super::lease::prepare::Preparation;
use super::lease::stop::Stop;
use crate::codes::log_info;
use crate::config::lints::Lint;
use crate::holder::REQUEST_TIMEOUT;
use crate::model::{Key, MarkName};
use crate::output::{self, Level};
use crate::store::{Cx, Edit, Query, Store, StoreError};

/// Prints the lints, even with `-q`, if stderr is a terminal or the line `is_check`. Returns those that are not printed.
pub(crate) fn show(lints: Vec<Lint>, is_check: bool) -> Vec<Lint> {
    if lints.is_empty() || !is_check && !io::stderr().is_terminal() {
        return lints;
    }
    lints.iter().for_each(print);
    Vec::new()
}

/// Prints each lint that the record of `key` has no mark for.
pub(crate) fn show_once(lints: Vec<Lint>, key: &Key, preparation: &mut Preparation) -> Result<(), Stop> {
    if lints.is_empty() {
        return Ok(());
    }
    let key = key.clone();
    // If the time is over, the next run warns.
    if let Some(new) = preparation.read(move |store, cx| raise_marks(&lints, &key, store, cx))? {
        new.iter().for_each(print);
    }
    Ok(())
}

/// Returns the lints whose marks this run is the first to raise. A store that takes no write does not end the run here.
fn raise_marks(lints: &[Lint], key: &Key, store: &dyn Store, cx: Cx) -> Result<Vec<Lint>, StoreError> {
    let record = store.read_one(cx, Query::Head(key))?;
    let is_new = |lint: &&Lint| {
        let mark = MarkName::Lint(crc32fast::hash(lint.subject.as_bytes())).at(1);
        if record.as_ref().is_some_and(|record| record.has_reached(&mark)) {
            return false;
        }
        match store.edit(cx.with_timeout(REQUEST_TIMEOUT), key, &Edit::mark(mark)) {
            Ok(edited) => edited.has_effect,
            Err(error) => {
                log_info!(NotNotified, "cannot leave a note for the next run of '{key}': {error}");
                // In doubt, the user rather gets a warning twice.
                true
            }
        }
    };
    Ok(lints.iter().filter(is_new).cloned().collect())
}

fn print(lint: &Lint) {
    output::print_always(Level::Warn, lint.code, &lint.message);
}
