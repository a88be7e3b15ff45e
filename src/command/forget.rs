//! `dlock forget`: removes the successes, the schedule, the build number and the history of free keys.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::ops::Range;

use crate::cli::args;
use crate::codes::{MessageCode, log_error, log_warn};
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::JobState;
use crate::model::{Forgotten, Holder, Key, Record, Timestamp};
use crate::output::{self, Level};
use crate::store::{Cx, Edit, OpenMode, Store, StoreError};
use crate::view::job_state::CATCH_UP;
use crate::view::messages;

/// Why a key is not forgotten. With several keys, the greatest value decides the exit status.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Unknown,
    Held,
}

/// One run of the subcommand.
struct Forgetting<'a> {
    settings: &'a Settings,
    store: &'a dyn Store,
    obstacle: Option<Obstacle>,
}

/// Removes the past of each key that is not held.
pub(super) fn forget(forget: &args::Forget, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let mut keys = config::keys(&forget.keys)?;
    let mut seen = BTreeSet::new();
    keys.retain(|key| seen.insert(key.clone()));
    if !forget.yes && !io::stdin().is_terminal() {
        return Err(ExitError::usage("no terminal to confirm on; use '--yes' to forget without confirmation"));
    }
    let store = &*connect::open(settings, OpenMode::Look)?;
    let mut forgetting = Forgetting { settings, store, obstacle: None };
    if !forget.yes {
        let mut free = Vec::new();
        for key in keys {
            if let Some(record) = forgetting.read(&key)? {
                warn_if_overdue(&record, store.now());
                free.push(key);
            }
        }
        if !free.is_empty() && !confirm(&free)? {
            return Ok(Code::Busy.into());
        }
        keys = free;
    }
    // A key may have changed while the user answered.
    for key in &keys {
        let Some(record) = forgetting.read(key)? else { continue };
        if forget.yes {
            warn_if_overdue(&record, store.now());
        }
        forgetting.write(&record)?;
    }
    Ok(match forgetting.obstacle {
        None => ExitStatus::OK,
        Some(Obstacle::Unknown) => ExitStatus::Code(1),
        Some(Obstacle::Held) => Code::Busy.into(),
    })
}

fn confirm(keys: &[Key]) -> Result<bool, ExitError> {
    let names: Vec<&str> = keys.iter().map(Key::as_str).collect();
    let question = format!("forget the last success, the schedule and the history of '{}'?", names.join("', '"));
    output::confirm(&question)
}

impl Forgetting<'_> {
    /// Returns the record of a free key that has a past. Tells the user of any other key, and returns `None`.
    fn read(&mut self, key: &Key) -> Result<Option<Record>, StoreError> {
        let Self { settings, store, .. } = *self;
        let mut record =
            connect::retry(settings, store, || store.inspect(key))?.unwrap_or_else(|| Record::new(key.clone()));
        self.side_record(&record)?.inspect(|side| record.join(side));
        let leases: Vec<Holder> = record.holders.iter().filter(|holder| holder.pause.is_none()).cloned().collect();
        if !leases.is_empty() {
            let taken = messages::taken(key, &leases, 0, store.now());
            log_error!(Busy, "{taken}; only a free key can be forgotten: use 'dlock wait' or 'dlock unlock' first");
            self.note(Obstacle::Held);
            return Ok(None);
        }
        if !record.has_past() {
            let place = messages::place(settings, store);
            let hint = if key.is_pattern() { "; 'dlock forget' takes no patterns, so name each key" } else { "" };
            log_warn!(NothingToShow, "'{key}' has no success, schedule or history{place}{hint}");
            self.note(Obstacle::Unknown);
            return Ok(None);
        }
        Ok(Some(record))
    }

    /// Removes the past of a key, unless it was granted before the request arrives.
    fn write(&mut self, record: &Record) -> Result<(), StoreError> {
        let Self { settings, store, .. } = *self;
        let key = &record.key;
        let state = Forgotten { fence: record.fence, at: store.now() };
        if connect::retry(settings, store, || store.edit(Cx::default(), key, &Edit::Forget(state)))?.has_effect {
            if let Some(side) = self.side_record(record)? {
                let edit = Edit::Forget(Forgotten { fence: side.fence, ..state });
                connect::retry(settings, store, || store.edit(Cx::default(), &side.key, &edit))?;
            }
            messages::report(MessageCode::Forgotten, &format!("'{key}' is forgotten"));
        } else {
            log_error!(Busy, "'{key}' was acquired just now; only a free key can be forgotten: try again");
            self.note(Obstacle::Held);
        }
        Ok(())
    }

    /// Returns the record with the results of the commands that have run on.
    fn side_record(&self, job: &Record) -> Result<Option<Record>, StoreError> {
        if !job.may_have_side_leases() {
            return Ok(None);
        }
        connect::retry(self.settings, self.store, || self.store.inspect(&Key::of_side_leases(&job.key)))
    }

    fn note(&mut self, obstacle: Obstacle) {
        self.obstacle = self.obstacle.max(Some(obstacle));
    }
}

/// Tells the user what becomes of the time that a job has missed.
fn warn_if_overdue(record: &Record, now: Timestamp) {
    let key = &record.key;
    let job = JobState::of(record, now);
    if let Some(missed) = job.missed_window() {
        warn_of_missed_window(key, missed);
    } else if job.is_overdue() && io::stderr().is_terminal() {
        log_warn!(Advice, "'{key}' is overdue; to run it again and keep its history, {CATCH_UP}");
    }
}

/// Tells the user, even with `-q`, that the job does not run again for a time that it has missed.
fn warn_of_missed_window(key: &Key, missed: Range<Timestamp>) {
    let due = messages::local_time(missed.start);
    let next = messages::local_time(missed.end);
    let message = format!(
        "'{key}' has had no success since it was due at {due}, and its window has closed: 'dlock forget' ends the alarm, \
         but the job does not run before {next}; to make up for it, {CATCH_UP}"
    );
    output::print_always(Level::Warn, MessageCode::WindowClosed, &message);
}
