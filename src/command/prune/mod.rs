//! `dlock prune`: deletes the keys that no run has asked for in a long time.
//!
//! It first finds all old keys, so that the user can confirm their number. Then it reads each of them again, and deletes that
//! version of its record if nothing has happened to the key.

mod report;
pub(super) mod rule;

use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use self::report::Spared;
use self::rule::{Reason, Rule};
use crate::cli::args;
use crate::codes::{MessageCode, warn_even_if_quiet};
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::{gave_up_on, pauses};
use crate::model::{Fence, Key, Record, Timestamp, matches};
use crate::os::clock;
use crate::output::{self, Level};
use crate::store::{Cx, ErrorKind, OpenMode, Scope, Store, StoreError};
use crate::view::key_filter::{KeyFilter, ReadResult};
use crate::view::many_keys::change_each;
use crate::view::messages;
use crate::view::scan::Reader;

/// What changes in the record of an old key if a run asks for it, or if a user pauses or resumes it.
#[derive(PartialEq, Eq)]
struct LastActivity {
    fence: Fence,
    last_use: Timestamp,
    last_intervention: Option<Timestamp>,
}

impl LastActivity {
    fn of(record: &Record) -> Self {
        let last_intervention = record.interventions.last().map(|event| event.at);
        Self { fence: record.fence, last_use: record.last_use(), last_intervention }
    }
}

/// One run of the subcommand.
struct Pruning<'a> {
    settings: &'a Settings,
    store: &'a dyn Store,
    rule: Rule,
    spared: Spared,
    /// The first error that has kept a key from being found or deleted.
    error: Option<StoreError>,
}

/// Deletes the old keys of these patterns.
pub(super) fn prune(prune: &args::Prune, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let patterns = config::patterns(&prune.keys)?;
    let unused_for = config::parse_duration("--unused-for", &prune.unused_for)?;
    warn_of_unit(prune.unused_for.trim());
    let must_ask = !prune.yes && !prune.dry_run;
    if must_ask && !io::stdin().is_terminal() {
        let advice = "use '--yes' to delete without confirmation, or '--dry-run' to see what would be deleted";
        return Err(ExitError::usage(format!("no terminal to confirm on; {advice}")));
    }
    let store = connect::open(settings, OpenMode::Look)?;
    let timeout = settings.store_timeout.value;
    let checked = store.admin().check_deletion((!prune.dry_run).then_some(timeout));
    let least_age = checked.map_err(|error| gave_up_on(error, timeout))?;
    let rule = Rule { unused_for, deletes_build_numbers: prune.build_numbers, deletes_successes: prune.successes };
    let mut pruning = Pruning { settings, store: &*store, rule, spared: Spared::default(), error: None };
    let old = pruning.find(&patterns)?;
    if must_ask && !old.is_empty() && !pruning.confirm(old.len())? {
        return Ok(Code::Busy.into());
    }
    let deleted = if prune.dry_run {
        old.into_iter().map(|(key, _)| key).collect()
    } else {
        let last_use = old.iter().map(|(_, activity)| activity.last_use).max();
        clock::sleep(last_use.map_or_default(|at| at.after(least_age).since(store.now())).min(least_age));
        pruning.delete(old)
    };
    pruning.report(prune, &deleted)?;
    pruning.error.map_or(Ok(ExitStatus::OK), |error| Err(error.into()))
}

/// Warns of a value of `--unused-for` that was probably meant in days or in months.
fn warn_of_unit(text: &str) {
    let meaning = if let Ok(1..) = text.parse::<u64>() {
        format!("seconds; add a unit, such as '{text}d'")
    } else if let Some(Ok(months @ 1..=12)) = text.strip_suffix('m').map(str::parse::<u64>) {
        format!("minutes; for months, use days: '{}d'", months * 30)
    } else {
        return;
    };
    warn_even_if_quiet(MessageCode::AmbiguousDuration, &format!("--unused-for '{text}' is in {meaning}"));
}

impl Pruning<'_> {
    /// Returns the old keys, and counts the others.
    fn find(&mut self, patterns: &[String]) -> Result<Vec<(Key, LastActivity)>, StoreError> {
        let Self { settings, store, rule, .. } = *self;
        let keep_if_old = |record: Record| match rule.reason_to_spare(&record, store.now()) {
            _ if record.key == Key::pauses() => None,
            None => Some((record.key.clone(), LastActivity::of(&record))),
            Some(reason) => {
                self.spared.add(reason);
                None
            }
        };
        let ReadResult { records: mut old, gaps } =
            KeyFilter::Matching(patterns.into()).fold(Reader::new(settings, store), Scope::All, keep_if_old)?;
        for _ in &gaps.unreadable {
            self.spared.add(Reason::Unreadable);
        }
        // The list comes after the records, so it has each pause that one of them was taken out of.
        let pauses = connect::retry(settings, store, || pauses::list(store))?;
        for (_, activity) in old.extract_if(.., |(key, _)| pauses.iter().any(|pause| matches(&pause.pattern, key))) {
            self.spared.add(if activity.last_intervention.is_some() { Reason::Resumed } else { Reason::Paused });
        }
        self.error = gaps.missing();
        if old.is_empty() && self.spared.is_empty() && self.error.is_none() {
            messages::report_nothing(&format!("no key matches '{}' in {}", patterns.join("' or '"), store.describe()));
        }
        Ok(old)
    }

    fn confirm(&self, count: usize) -> Result<bool, ExitError> {
        for line in self.spared.lines(["this deletes", "spares"], count, self.rule.unused_for) {
            output::print_always(Level::Info, MessageCode::Question, &line);
        }
        let keys = messages::count(count as u64, "key");
        output::confirm(&format!("delete {keys} with all history in {}?", self.store.describe()))
    }

    /// Deletes the keys that are still unused, and returns them.
    fn delete(&mut self, old: Vec<(Key, LastActivity)>) -> Vec<Key> {
        let Self { settings, store, rule, .. } = *self;
        let refusal: OnceLock<StoreError> = OnceLock::new();
        let delete = |key: &Key, activity: &LastActivity| {
            if let Some(refusal) = refusal.get() {
                return Err(refusal.clone());
            }
            let is_unused = |record: &Record| {
                LastActivity::of(record) == *activity && rule.reason_to_spare(record, store.now()).is_none()
            };
            store.delete_if(Cx::default(), key, &is_unused).map_err(|error| match error.kind() {
                // The server would refuse all other keys, too.
                ErrorKind::Refused => refusal.get_or_init(|| error).clone(),
                _ => error,
            })
        };
        let results = change_each(settings, store, &old, &delete);
        let (mut deleted, mut errors) = (Vec::new(), Vec::new());
        for ((key, _), result) in old.into_iter().zip(results) {
            match result {
                Ok(true) => deleted.push(key),
                Ok(false) => self.spared.add(Reason::Used),
                Err(error) => errors.push(error),
            }
        }
        if let Some(error) = errors.first() {
            let message = format!("{error}; {} could not be deleted", messages::count(errors.len() as u64, "old key"));
            self.error = Some(StoreError { message, ..error.clone() });
        }
        deleted
    }

    fn report(&self, prune: &args::Prune, deleted: &[Key]) -> Result<(), ExitError> {
        if prune.json {
            return output::print_parts(self.spared.json(self.store.identity(), prune.dry_run, deleted));
        }
        let mut lines = Vec::new();
        if prune.dry_run {
            lines.extend(deleted.iter().map(|key| output::escape(key.as_str())));
        }
        // With `-q`, a job of a crontab sends no mail.
        if log::log_enabled!(log::Level::Warn) {
            let verbs = if prune.dry_run { ["would delete", "spare"] } else { ["deleted", "spared"] };
            lines.extend(self.spared.lines(verbs, deleted.len(), self.rule.unused_for));
        }
        output::print_parts(lines.into_iter().map(|line| line + "\n"))
    }
}
