//! Keeps a verb from reporting a success in the default directory while the jobs use another store.

use crate::config::settings::Settings;
use crate::exit::ExitError;
use crate::model::Record;
use crate::run::lease::enclosing_run::surrounds_this_process;
use crate::store::{OpenMode, Scope};
use crate::view::key_filter::{KeyFilter, ReadResult};
use crate::view::scan::Reader;

/// Checks that a store is named, or that one of the `patterns` matches a key that `counts` in the default directory.
///
/// `noun` is the word for such a key. The key of an enclosing run proves nothing, because that run has made it.
///
/// # Errors
/// An [`ExitError`] with code 78 if there is no such key.
pub(crate) fn demand_key(
    settings: &Settings,
    patterns: &[String],
    noun: &str,
    counts: impl Fn(&Record) -> bool,
) -> Result<(), ExitError> {
    if !settings.has_default_store() {
        return Ok(());
    }
    let store = crate::connect::open(settings, OpenMode::Look)?;
    let keep = |record: Record| (counts(&record) && !record.holders.iter().any(surrounds_this_process)).then_some(());
    let ReadResult { records, gaps } =
        KeyFilter::Matching(patterns.into()).fold(Reader::new(settings, &*store), Scope::All, keep)?;
    // The verb itself reports a record that cannot be read.
    if records.is_empty() && gaps.unreadable.is_empty() {
        let patterns = patterns.join("' or '");
        return Err(settings.unnamed_store_error(&format!("the default directory has no {noun} '{patterns}'")));
    }
    Ok(())
}
