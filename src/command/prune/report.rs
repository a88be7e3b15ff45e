//! Tells what `dlock prune` deletes and spares, as text or as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use super::rule::Reason;
use crate::model::Key;
use crate::view::json::{Item, SCHEMA, report_with};
use crate::view::messages;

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
