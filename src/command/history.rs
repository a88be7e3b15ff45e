//! `dlock history`: shows who held a key, for how long, and how each hold ended.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::view::json::{SCHEMA, add, event_json, refusal_json};
use super::view::messages;
use crate::cli;
use crate::config::{self, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::model::{self, Event, EventKind, Fence, Holder, OwnerInfo, Record, RefusedRun, Timestamp};
use crate::output::{self, Column, Narrowing, Stream, Table, Terminal};
use crate::store::OpenMode;

/// The columns of the table, which has a row for each hold.
const COLUMNS: [Column; 9] = [
    Column::fixed("SINCE"),
    Column::fixed("HELD"),
    Column::elastic("HOW"),
    Column::elastic("WHO"),
    Column::fixed("WAITED"),
    Column::elastic("PROGRAM"),
    Column::elastic("NOTE"),
    Column::fixed("LEASE"),
    Column::fixed("FENCE"),
];

/// The steps that fit the table to a narrow terminal. The start of a hold and the way it ended stay.
const NARROWING: [Narrowing; 10] = [
    Narrowing::Cut("NOTE", 30),
    Narrowing::Drop("LEASE"),
    Narrowing::Drop("FENCE"),
    Narrowing::Drop("WAITED"),
    Narrowing::Drop("PROGRAM"),
    Narrowing::Cut("WHO", 12),
    Narrowing::Cut("NOTE", 12),
    Narrowing::Drop("NOTE"),
    Narrowing::Drop("WHO"),
    Narrowing::Drop("HELD"),
];

/// Prints the holds of a key that the store still remembers.
pub(super) fn history(history: &cli::History, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let key = config::key(&history.key)?;
    let store = super::open(settings, OpenMode::Look)?;
    let record = super::retry(settings, &*store, || store.inspect(&key))?.unwrap_or_else(|| Record::new(key));
    if history.json {
        let events: Vec<Value> = record.known_events().into_iter().map(event_json).collect();
        let (key, fence) = (record.key.as_str(), record.fence);
        let mut report =
            json!({ "schema": SCHEMA, "store": store.identity(), "key": key, "fence": fence, "events": events });
        let refused: Vec<Value> = record.refused_runs().iter().map(refusal_json).collect();
        if !refused.is_empty() {
            add(&mut report, &json!({ "refused": refused, "refusals": record.refusals() }));
        }
        super::print(&format!("{}\n", output::escape_json(&format!("{report:#}"))))?;
        return Ok(ExitStatus::OK);
    }
    let holds = holds(&record);
    if holds.is_empty() && record.refused_runs().is_empty() {
        let is_pattern = record.key.as_str().contains('*');
        let hint = if is_pattern { "; history takes no pattern, so name a key of 'dlock status --all'" } else { "" };
        messages::report_nothing(&format!(
            "'{}' was never held in {}, or so long ago that its history is gone{hint}",
            record.key,
            store.describe()
        ));
        return Ok(ExitStatus::OK);
    }
    let mut table = Table::new(&COLUMNS).narrowed_by(&NARROWING);
    let mut refused = record.refused_runs().iter().peekable();
    for ((fence, lease), hold) in &holds {
        let Some(info) = hold.info() else { continue };
        while let Some(run) = refused.next_if(|run| hold.since().is_some_and(|since| since > run.at)) {
            table.push(refusal_row(run));
        }
        let since = hold.since().map(messages::local_time);
        let (waited, held) = (hold.waited().map(messages::span), hold.held(store.now()).map(messages::span));
        let (program, note) = (info.program.clone(), messages::note(info));
        let (lease, fence) = (Some(lease.clone()), Some(fence.to_string()));
        let cells = [since, held, Some(hold.outcome()), Some(info.to_string()), waited, program, note, lease, fence];
        table.push(cells.map(|cell| cell.unwrap_or_else(|| "-".into())));
    }
    refused.for_each(|run| table.push(refusal_row(run)));
    super::print(&table.render(Terminal::of(Stream::Stdout)))?;
    Ok(ExitStatus::OK)
}

/// Returns the row of a run that did not get the key.
fn refusal_row(run: &RefusedRun) -> [String; 9] {
    let (program, note) = (run.info.program.clone(), messages::note(&run.info));
    let (at, who) = (Some(messages::local_time(run.at)), Some(run.info.to_string()));
    let cells = [at, None, Some(messages::refusal(run)), who, None, program, note, None, None];
    cells.map(|cell| cell.unwrap_or_else(|| "-".into()))
}

/// Groups the events and the current holders of a record by hold, oldest first.
///
/// The order follows from the fencing tokens, because each grant has a higher one.
fn holds(record: &Record) -> BTreeMap<(Fence, String), HoldHistory<'_>> {
    let mut holds: BTreeMap<_, HoldHistory<'_>> = BTreeMap::new();
    for event in record.known_events() {
        holds.entry((event.fence, event.lease.clone())).or_default().events.push(event);
    }
    for hold in &record.holders {
        holds.entry((hold.fence, hold.lease.short())).or_default().hold = Some(hold);
    }
    holds
}

/// The known events of one hold. The first ones may be forgotten, and the hold may not have ended yet.
#[derive(Default)]
struct HoldHistory<'a> {
    events: Vec<&'a Event>,
    hold: Option<&'a Holder>,
}

impl<'a> HoldHistory<'a> {
    fn find(&self, kind: &EventKind) -> Option<&'a Event> {
        self.events.iter().copied().find(|event| event.kind == *kind)
    }

    fn info(&self) -> Option<&'a OwnerInfo> {
        self.events.last().map(|event| &event.info).or(self.hold.map(|hold| &hold.info))
    }

    /// Returns the event that ended the hold for its holder. The key may stay taken for the rest of `--min-hold`.
    fn end(&self) -> Option<&'a Event> {
        let ends = [EventKind::Released, EventKind::Expired, EventKind::Evicted, EventKind::Cooled, EventKind::Resumed];
        self.events.iter().copied().find(|event| ends.contains(&event.kind))
    }

    /// Returns when the key was granted.
    fn since(&self) -> Option<Timestamp> {
        let granted = self.find(&EventKind::Granted).or(self.find(&EventKind::Paused)).map(|event| event.at);
        // The other events record how long the key had been held.
        let later = self.events.iter().find(|event| !matches!(event.kind, EventKind::Granted | EventKind::Other(_)));
        let computed = later.map(|event| Timestamp::from_micros(event.at.micros().saturating_sub(event.micros)));
        granted.or(self.hold.map(|hold| hold.granted_at)).or(computed)
    }

    /// Returns how long the holder waited for the key.
    fn waited(&self) -> Option<Duration> {
        let granted = self.find(&EventKind::Granted).map(|event| Duration::from_micros(event.micros));
        granted.or(self.hold.filter(|hold| hold.pause.is_none()).map(|hold| hold.granted_at.since(hold.asked_at)))
    }

    /// Returns how long the holder held the key. `now` is the time of the store.
    fn held(&self, now: Timestamp) -> Option<Duration> {
        match (self.end(), self.hold) {
            // This duration includes the time after the holder released the key.
            (Some(Event { kind: EventKind::Cooled, .. }), _) => None,
            (Some(end), _) => Some(Duration::from_micros(end.micros)),
            (None, None) => self
                .find(&EventKind::Paused)
                .or(self.find(&EventKind::Revoked))
                .map(|event| Duration::from_micros(event.micros)),
            (None, hold) => hold.filter(|hold| !hold.is_cooling()).map(|hold| now.since(hold.granted_at)),
        }
    }

    /// Returns how the hold ended, or its current state.
    fn outcome(&self) -> String {
        let by = |event: &Event| event.by.as_ref().map_or_else(|| "an unknown user".into(), OwnerInfo::with_note);
        let revoked_by = self.find(&EventKind::Revoked).map(by);
        if self.hold.is_some_and(|hold| hold.pause.is_some()) {
            return "paused".into();
        }
        let cooling = self.hold.is_some_and(Holder::is_cooling);
        let Some(end) = self.end() else {
            return match (self.hold, revoked_by) {
                (Some(_), _) if cooling => "cooling".into(),
                (Some(_), Some(by)) => format!("being unlocked by {by}"),
                (Some(_), None) => "held".into(),
                (None, Some(by)) => format!("unlocked by {by}"),
                // A newer version of dlock wrote an event of an unknown kind.
                (None, None) => self.events.last().map_or("ended", |event| event.kind.name()).into(),
            };
        };
        let outcome = match (&end.kind, &end.ending, revoked_by) {
            // The lease of a script is taken at once even without `--force`.
            (EventKind::Evicted, ..) => format!("unlocked at once by {}", by(end)),
            (EventKind::Resumed, ..) => format!("paused, resumed by {}", by(end)),
            (_, _, Some(by)) => format!("unlocked by {by}"),
            (EventKind::Released, Some(model::CommandExit { exit: Some(code), .. }), _) => format!("exit {code}"),
            (EventKind::Released, Some(model::CommandExit { signal: Some(number), .. }), _) => {
                format!("signal {number}")
            }
            (kind, ..) => kind.name().into(),
        };
        if cooling { format!("{outcome}, cooling") } else { outcome }
    }
}

#[cfg(test)]
mod tests {
    use super::holds;
    use crate::model::{Key, Record, Timestamp};
    use serde_json::{Value, json};
    use std::time::Duration;

    /// Returns a record with these events of one hold, which was granted 100 s after the epoch.
    fn record(events: &[(&str, u64)], holders: &Value) -> Record {
        let info = json!({ "host": "h", "pid": 1, "user": "u" });
        let event = |(kind, seconds): &(&str, u64)| {
            let by = (*kind == "revoked").then_some(&info);
            let (at, micros) = ((100 + seconds) * 1_000_000, seconds * 1_000_000);
            json!({ "at": at, "kind": kind, "lease": "00010203", "fence": 7, "info": info, "micros": micros, "by": by })
        };
        let events: Vec<Value> = events.iter().map(event).collect();
        let record = json!({
            "layout": 1, "key": "k", "fence": 8, "last_ticket": 1, "holders": holders, "queue": [], "events": events,
            "counters": { "grants": 1, "expiries": 0, "evictions": 0 },
        });
        let key = Key::parse("k").expect("a key");
        Record::decode(&key, record.to_string().as_bytes()).expect("a record")
    }

    /// Returns how the only hold ended, how many seconds it lasted, and when it began.
    fn summary(events: &[(&str, u64)]) -> (String, Option<u64>, Option<u64>) {
        let record = record(events, &json!([]));
        let holds = holds(&record);
        let (_, hold) = holds.first_key_value().expect("a story");
        assert_eq!(holds.len(), 1);
        let now = Timestamp::default().after(Duration::from_secs(1000));
        let since = hold.since().map(|since| since.micros() / 1_000_000);
        (hold.outcome(), hold.held(now).map(|held| held.as_secs()), since)
    }

    #[test]
    fn a_history_that_begins_in_the_middle_of_a_hold_is_told_as_far_as_it_is_known() {
        assert_eq!(summary(&[("released", 5)]), ("released".into(), Some(5), Some(100)));
        assert_eq!(summary(&[("cooled", 60)]), ("cooled".into(), None, Some(100)));
        assert_eq!(summary(&[("revoked", 4), ("released", 5)]), ("unlocked by h pid 1 (u)".into(), Some(5), Some(100)));
        assert_eq!(summary(&[("revoked", 4)]), ("unlocked by h pid 1 (u)".into(), Some(4), Some(100)));
    }

    #[test]
    fn what_ended_it_first_counts() {
        assert_eq!(summary(&[("expired", 5), ("cooled", 60)]).0, "expired");
        assert_eq!(summary(&[("released", 5), ("evicted", 6)]), ("released".into(), Some(5), Some(100)));
        assert_eq!(summary(&[("revoked", 4), ("expired", 5)]).0, "unlocked by h pid 1 (u)");
    }

    #[test]
    fn what_only_a_newer_version_knows_has_its_name_there_unless_something_else_is_known() {
        assert_eq!(summary(&[("stolen", 5)]), ("stolen".into(), None, None));
        assert_eq!(summary(&[("warned", 3), ("released", 5)]), ("released".into(), Some(5), Some(100)));
    }
}
