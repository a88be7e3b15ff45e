//! Puts the events of a key together to its holds, and selects those of the time that the user has asked for.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::job::JobState;
use crate::model::{Dismissal, Event, EventKind, Fence, Holder, OwnerInfo, Record, RefusedRun, RunResult, Timestamp};
use crate::view::lease_end::LeaseEnd;

/// Groups the events and the current holders of a record by hold, oldest first.
///
/// The order follows from the fencing tokens, because each grant has a higher one.
pub(super) fn holds(record: &Record) -> BTreeMap<(Fence, String), HoldHistory<'_>> {
    let mut holds: BTreeMap<_, HoldHistory<'_>> = BTreeMap::new();
    for event in record.known_events() {
        holds.entry((event.fence, event.lease.clone())).or_default().events.push(event);
    }
    for hold in &record.holders {
        holds.entry((hold.fence, hold.lease.short())).or_default().hold = Some(hold);
    }
    holds
}

/// Returns how the hold with this `end` has ended, in the words of the history. The record may have no other event of it.
pub(crate) fn outcome_of(record: &Record, end: &Event) -> String {
    let events = record.events.iter().filter(|event| event.fence == end.fence && event.lease == end.lease);
    HoldHistory { events: [end].into_iter().chain(events).collect(), hold: None }.outcome()
}

/// The known events of one hold. The first ones may be forgotten, and the hold may not have ended yet.
#[derive(Default)]
pub(super) struct HoldHistory<'a> {
    pub(super) events: Vec<&'a Event>,
    pub(super) hold: Option<&'a Holder>,
}

impl<'a> HoldHistory<'a> {
    fn find(&self, kind: &EventKind) -> Option<&'a Event> {
        self.events.iter().copied().find(|event| event.kind == *kind)
    }

    pub(super) fn info(&self) -> Option<&'a OwnerInfo> {
        self.events.last().map(|event| &event.info).or(self.hold.map(|hold| &hold.info))
    }

    /// Returns the event that ended the hold for its holder. The key may stay taken for the rest of `--min-hold`.
    pub(super) fn end(&self) -> Option<&'a Event> {
        let ends = [EventKind::Released, EventKind::Expired, EventKind::Evicted, EventKind::Cooled, EventKind::Resumed];
        self.events.iter().copied().find(|event| ends.contains(&event.kind))
    }

    /// Returns when the key was granted.
    pub(super) fn since(&self) -> Option<Timestamp> {
        let granted = self.find(&EventKind::Granted).or(self.find(&EventKind::Paused)).map(|event| event.at);
        // The other events record how long the key had been held.
        let later = self.events.iter().find(|event| !matches!(event.kind, EventKind::Granted | EventKind::Other(_)));
        let computed = later.map(|event| Timestamp::from_micros(event.at.micros().saturating_sub(event.micros)));
        granted.or(self.hold.map(|hold| hold.granted_at)).or(computed)
    }

    /// Returns when the hold ended for its holder, or `now` if it goes on.
    pub(super) fn until(&self, now: Timestamp) -> Timestamp {
        if let Some(end) = self.end() {
            return end.at;
        }
        match (self.hold, self.events.last()) {
            (Some(hold), _) if hold.pause.is_some() || !hold.is_cooling() => now,
            (_, Some(pause)) if pause.kind == EventKind::Paused => {
                now.min(pause.at.after(Duration::from_micros(pause.micros)))
            }
            (_, Some(last)) => last.at,
            (hold, None) => hold.map_or(now, |hold| hold.granted_at),
        }
    }

    /// Returns until when the key stayed taken after the release because of `--min-hold`, or `now` if it still is.
    pub(super) fn cooled_at(&self, now: Timestamp) -> Option<Timestamp> {
        if self.hold.is_some_and(Holder::is_cooling) {
            return Some(now);
        }
        self.find(&EventKind::Cooled).or(self.find(&EventKind::Evicted)).map(|event| event.at)
    }

    /// Returns whether this is no lease but a pause.
    pub(super) fn is_pause(&self) -> bool {
        self.hold.is_some_and(|hold| hold.pause.is_some())
            || self.find(&EventKind::Paused).or(self.find(&EventKind::Resumed)).is_some()
    }

    /// Returns whether a user or a newer run has told the holder to stop.
    pub(super) fn was_revoked(&self) -> bool {
        self.find(&EventKind::Revoked).is_some()
    }

    /// Returns how long the holder waited for the key.
    pub(super) fn waited(&self) -> Option<Duration> {
        let granted = self.find(&EventKind::Granted).map(|event| Duration::from_micros(event.micros));
        granted.or(self.hold.filter(|hold| hold.pause.is_none()).map(|hold| hold.granted_at.since(hold.asked_at)))
    }

    /// Returns how long the holder held the key. `now` is the time of the store.
    pub(super) fn held(&self, now: Timestamp) -> Option<Duration> {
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
    pub(super) fn outcome(&self) -> String {
        let by = |event: &Event| event.by.as_deref().map_or_else(|| "an unknown user".into(), OwnerInfo::with_note);
        let is_replacement = |event: &Event| event.by.as_deref().is_some_and(|by| by.terms.replace);
        let stop =
            |event: &Event| format!("{} by {}", if is_replacement(event) { "replaced" } else { "unlocked" }, by(event));
        let revoked_by = self.find(&EventKind::Revoked).map(stop);
        if self.hold.is_some_and(|hold| hold.pause.is_some()) {
            return "paused".into();
        }
        let cooling = self.hold.is_some_and(Holder::is_cooling);
        let Some(end) = self.end() else {
            return match (self.hold, revoked_by) {
                (Some(_), _) if cooling => "cooling".into(),
                (Some(_), Some(stop)) => format!("being {stop}"),
                (Some(hold), None) if hold.info.runs_on.is_some() => "runs on".into(),
                (Some(_), None) => "held".into(),
                (None, Some(stop)) => stop,
                // A newer version of dlock wrote an event of an unknown kind.
                (None, None) => self.events.last().map_or("ended", |event| event.kind.name()).into(),
            };
        };
        let outcome = match (&end.kind, revoked_by) {
            (EventKind::Evicted, _) if is_replacement(end) => stop(end),
            // The lease of a script is taken at once even without `--force`.
            (EventKind::Evicted, _) => format!("unlocked at once by {}", by(end)),
            (EventKind::Resumed, _) => format!("paused, resumed by {}", by(end)),
            // The command may have succeeded before its holder learned of the unlock.
            (_, Some(stop)) if end.result() != Some(RunResult::Ok) => stop,
            (kind, _) => LeaseEnd::of(end).exit_words().unwrap_or_else(|| kind.name().into()),
        };
        if cooling { format!("{outcome}, cooling") } else { outcome }
    }
}

/// What has happened to a key in the time that the user has asked for.
pub(super) struct Past<'a> {
    pub(super) record: &'a Record,
    pub(super) job: JobState<'a>,
    /// When that time begins.
    pub(super) start: Timestamp,
    /// The holds that reach into that time, by their fences and leases.
    pub(super) holds: BTreeMap<(Fence, String), HoldHistory<'a>>,
    pub(super) refused: Vec<&'a RefusedRun>,
    pub(super) dismissals: Vec<&'a Dismissal>,
    /// The time of the oldest event, if the store has dropped others of that time.
    pub(super) cut_at: Option<Timestamp>,
}

impl<'a> Past<'a> {
    pub(super) fn of(job: JobState<'a>, start: Timestamp) -> Self {
        let JobState { record, now, .. } = job;
        let mut holds = holds(record);
        holds.retain(|_, hold| hold.cooled_at(now).unwrap_or_else(|| hold.until(now)) >= start);
        let refused = record.refused_runs().iter().filter(|run| run.at >= start).collect();
        let dismissals = record.dismissals().into_iter().flat_map(|dismissed| &dismissed.history);
        let dismissals = dismissals.filter(|dismissal| dismissal.at >= start).collect();
        let cut_at = record.history_is_cut_at().filter(|oldest| *oldest > start);
        Self { record, job, start, holds, refused, dismissals, cut_at }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.holds.is_empty() && self.refused.is_empty() && self.dismissals.is_empty()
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
