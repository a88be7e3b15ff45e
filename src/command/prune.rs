//! `dlock prune`: deletes the keys that no run has asked for in a long time.
//!
//! It first finds all old keys, so that the user can confirm their number. Then it reads each of them again, and deletes that
//! version of its record if nothing has happened to the key.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::sync::OnceLock;
use std::time::Duration;

use serde_json::json;

use crate::cli::args;
use crate::codes::{MessageCode, warn_even_if_quiet};
use crate::config::settings::Settings;
use crate::config::{self, MAX_PERIOD};
use crate::connect::{self, change_each};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::{gave_up_on, pauses};
use crate::model::{Fence, Holder, Key, Record, Timestamp, matches};
use crate::os::clock;
use crate::output::{self, Level};
use crate::store::{Cx, ErrorKind, OpenMode, Scope, Store, StoreError};
use crate::view::json::{Item, SCHEMA, report_with};
use crate::view::key_filter::{KeyFilter, ReadResult};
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
            store.delete_if(Cx::default(), key, &is_unused).map_err(|error| match error.kind {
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

// Decides which keys are old, and why the others stay.

/// The reason why a key stays. The first one that applies counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    Held,
    Cooling,
    Awaited,
    Paused,
    /// A pause still includes its name, so a new record would be paused.
    Resumed,
    Schedule,
    Used,
    /// A run has used `--once-per`, which may still need its success.
    OncePer,
    /// A run that begins to use `--once-per` could need its success.
    Success,
    BuildNumber,
    Unreadable,
}

/// What makes a key old.
#[derive(Clone, Copy)]
pub(super) struct Rule {
    pub(super) unused_for: Duration,
    pub(super) deletes_build_numbers: bool,
    pub(super) deletes_successes: bool,
}

impl Rule {
    /// Returns why a key stays, as far as its record tells. Returns `None` if it is old.
    pub(super) fn reason_to_spare(self, record: &Record, now: Timestamp) -> Option<Reason> {
        let has_lease = |is_wanted: fn(&Holder) -> bool| {
            record.holders.iter().any(|holder| holder.pause.is_none() && is_wanted(holder))
        };
        let last_success = record.last_success().map(|success| success.at).max(record.secondary_success);
        let has_success = last_success.is_some_and(|at| at.after(MAX_PERIOD) >= now);
        let reasons = [
            (has_lease(|holder| !holder.is_cooling()), Reason::Held),
            (has_lease(Holder::is_cooling), Reason::Cooling),
            (!record.queue.is_empty(), Reason::Awaited),
            (record.pauses().next().is_some(), Reason::Paused),
            (record.schedule.is_some(), Reason::Schedule),
            (record.last_use().after(self.unused_for) >= now, Reason::Used),
            (has_success && record.has_used_once_per(), Reason::OncePer),
            (has_success && !self.deletes_successes, Reason::Success),
            (record.sequence.is_some() && !self.deletes_build_numbers, Reason::BuildNumber),
        ];
        reasons.into_iter().find(|(applies, _)| *applies).map(|(_, reason)| reason)
    }
}

// Tells what `dlock prune` deletes and spares, as text or as JSON.

/// The number of keys that stay for each reason.
#[derive(Default)]
pub(super) struct Spared(BTreeMap<Reason, u64>);

impl Reason {
    /// Returns the name in JSON.
    const fn name(self) -> &'static str {
        match self {
            Self::Held => "held",
            Self::Cooling => "cooling",
            Self::Awaited => "waited_for",
            Self::Paused => "paused",
            Self::Resumed => "resumed",
            Self::Schedule => "schedule",
            Self::Used => "used",
            Self::OncePer | Self::Success => "success",
            Self::BuildNumber => "build_number",
            Self::Unreadable => "unreadable",
        }
    }

    /// Returns the words for people: the reason, and its way out.
    fn words(self, unused_for: Duration) -> String {
        let words = match self {
            Self::Held => "held; 'dlock wait' waits for the end",
            Self::Cooling => "cooling after --min-hold; 'dlock unlock' ends that",
            Self::Awaited => "waited for; 'dlock status' shows the waiters",
            Self::Paused => "paused; 'dlock resume' ends a pause",
            Self::Resumed => "resumed out of a pause that still lasts; 'dlock resume PATTERN' ends that pause",
            Self::Schedule => "with a schedule; 'dlock forget' retires a job",
            Self::Used => {
                return format!(
                    "used in the last {}; a shorter --unused-for deletes such keys",
                    days_or_less(unused_for)
                );
            }
            Self::OncePer => "with a success that --once-per may need; 'dlock forget' removes a success",
            Self::Success => "with a success in the last 30 days; --successes deletes such keys",
            Self::BuildNumber => "with a build number; --build-numbers deletes such keys",
            Self::Unreadable => "with a record that cannot be read; see the warnings, and 'dlock doctor'",
        };
        words.into()
    }
}

impl Spared {
    pub(super) fn add(&mut self, reason: Reason) {
        *self.0.entry(reason).or_default() += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a line with both numbers, and one for each reason. The `verbs` are forms of "delete" and "spare".
    pub(super) fn lines(&self, verbs: [&str; 2], deleted: usize, unused_for: Duration) -> Vec<String> {
        let [delete, spare] = verbs;
        let total = self.0.values().sum::<u64>().to_string();
        let colon = if self.is_empty() { "" } else { ":" };
        let mut lines =
            vec![format!("{delete} {}, and {spare} {total}{colon}", messages::count(deleted as u64, "key"))];
        for (reason, count) in &self.0 {
            lines.push(format!("  {count:>0$} {1}", total.len(), reason.words(unused_for)));
        }
        lines
    }

    /// Returns the parts of the report for programs.
    pub(super) fn json(&self, store: &str, is_dry_run: bool, deleted: &[Key]) -> impl Iterator<Item = String> {
        let mut report = json!({ "schema": SCHEMA, "store": store, "dry_run": is_dry_run, "spared": {} });
        for (reason, count) in &self.0 {
            let spared = &mut report["spared"][reason.name()];
            *spared = json!(spared.as_u64().unwrap_or_default() + count);
        }
        report_with(report, "deleted", deleted.iter().map(|key| Item::new(&json!(key.as_str()))))
    }
}

/// Formats whole days as such, since the months of [`messages::span`] have 30.44 days.
fn days_or_less(span: Duration) -> String {
    match span.as_secs() {
        seconds @ 1.. if seconds.is_multiple_of(86_400) => messages::count(seconds / 86_400, "day"),
        _ => messages::span(span),
    }
}
