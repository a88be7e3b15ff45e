//! `dlock status`: shows who holds each key, since when, and who waits for it.

use std::collections::BTreeSet;

use super::mix_ups;
use crate::cli::args;
use crate::codes::log_warn;
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::JobState;
use crate::model::{Key, Record};
use crate::output::{self, Stream, Terminal};
use crate::store::{ErrorKind, OpenMode, Scope, Store, StoreError};
use crate::view::json::{Item, report_with};
use crate::view::key_filter::{KeyFilter, ReadResult};
use crate::view::messages;
use crate::view::scan::{Reader, Scan};
use crate::view::status::{WaitingHolders, overdue_line, report, state_json, text};
use crate::view::watch::watch;

/// Shows the selected keys. Returns code 0 if any of them is held, and 1 if none is.
pub(super) fn status(status: &args::Status, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let named = config::keys(&status.keys)?;
    let prefix = status.prefix.clone().unwrap_or_default();
    let filter = if named.is_empty() {
        KeyFilter::Every { prefix, free: status.all }
    } else if named.iter().any(Key::is_pattern) {
        KeyFilter::NamedOrMatching { names: named.clone(), free: status.all }
    } else {
        KeyFilter::Named(named.clone())
    };
    if status.watch {
        return watch(filter, status.json, settings);
    }
    let store = connect::open(settings, OpenMode::Look)?;
    let reader = Reader::new(settings, &*store).with_side_leases();
    let terminal = Terminal::of(Stream::Stdout).filter(|_| !status.json);
    let mut late = BTreeSet::new();
    let mut note_if_overdue = |record: &Record| {
        if terminal.is_some() && JobState::of(record, store.now()).is_overdue() {
            late.insert(record.key.clone());
        }
    };
    let ReadResult { mut records, gaps } = filter.fold(reader, filter.scope(), |record| {
        note_if_overdue(&record);
        filter.shows(&record).then(|| {
            messages::report_ignored_success(&record, store.now());
            if record.schedule.is_some() { record } else { record.without_history() }
        })
    })?;
    filter.retain_shown(&mut records);
    // The wait of a holder is only a detail, so ignore errors.
    let waiting = WaitingHolders::find(&records, |key| store.inspect(key).ok().flatten());
    if status.json {
        let keys = records.iter().filter(|record| record.key != Key::pauses());
        let keys = keys.map(|record| Item::new(&state_json(record, &waiting, store.now())));
        output::print_parts(report_with(report(store.identity(), &records), "keys", keys))?;
    } else if records.is_empty() && gaps.unreadable.is_empty() {
        messages::report_nothing(&format!("no key is held in {}", store.describe()));
    } else if !records.is_empty() {
        output::print(&text(&records, &waiting, store.now(), Terminal::of(Stream::Stdout)))?;
    }
    mix_ups::warn_of_typos(&*store, &named);
    let held = records.iter().flat_map(|record| &record.holders).any(|hold| hold.pause.is_none());
    // A newer dlock may hold these keys. Other unreadable records may be files of other programs.
    let may_be_held = gaps.unreadable.values().any(|kind| *kind == ErrorKind::Unfit);
    if let Some(terminal) = terminal {
        let searched = if gaps.lacks_jobs { visit_jobs(&*store, &filter, note_if_overdue) } else { Ok(()) };
        match searched {
            Ok(()) => output::print(&overdue_line(&late, terminal))?,
            Err(error) => log_warn!(Unreachable, "cannot look for overdue jobs: {error}"),
        }
    }
    gaps.missing().map_or(Ok(()), Err)?;
    Ok(match (held, may_be_held) {
        (true, _) => ExitStatus::OK,
        (false, true) => Code::Config.into(),
        (false, false) => ExitStatus::Code(1),
    })
}

/// Passes the records of the filter's keys to `visit`, at least those with a schedule. Leaves out what cannot be read.
fn visit_jobs(store: &dyn Store, filter: &KeyFilter, mut visit: impl FnMut(&Record)) -> Result<(), StoreError> {
    let is_wanted = |key: &Key| filter.includes(key);
    let mut scan = Scan::new(Reader::without_retry(store), Scope::Jobs, &is_wanted);
    while let Some(batch) = scan.next_batch()? {
        batch.iter().flat_map(|(_, record)| record).flatten().for_each(&mut visit);
    }
    Ok(())
}
