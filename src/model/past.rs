//! What a record remembers of its runs: the events, the last success, the refused runs and the tally. A user can forget it.

use std::borrow::Cow;
use std::ops::Range;

use super::tally::UNKNOWN;
use super::{
    Clock, CommandExit, Counts, Event, EventKind, EventLog, Fence, Forgotten, Holder, LeaseId, LevelId, MAX_EVENTS,
    MAX_INTERVENTIONS, Mode, OwnerInfo, Periods, Record, RefusedRun, SkipReason, Tally, Timestamp, Unit,
};

/// The number of hosts whose last refused run is kept.
const MAX_HOSTS: usize = 8;

impl Record {
    pub(super) fn push_event(&mut self, event: Event) {
        // A user may unlock a key that is cooling after the end of its run.
        if event.ends_attempt() && self.attempt.as_ref().is_none_or(|last| last.fence != event.fence) {
            self.attempt = Some(Box::new(event.clone()));
        }
        let limit = event.limit_of_history();
        self.events.push(event, limit);
    }

    pub(super) fn push_intervention(&mut self, event: Event) {
        self.interventions.push(event);
        self.interventions.drain(..self.interventions.len().saturating_sub(MAX_INTERVENTIONS));
    }

    /// Returns all events that are known, oldest first.
    pub(crate) fn known_events(&self) -> Vec<&Event> {
        let is_extra = |extra: &&Event| !self.events.iter().any(|event| event.tells_the_same_as(extra));
        let withdrawn: Vec<&Event> = self.events.iter().filter(|event| event.withdrawn).collect();
        let has_counted = |event: &&Event| {
            withdrawn.iter().all(|other| (&other.lease, other.fence) != (&event.lease, event.fence))
                && !self.is_amended(event)
        };
        let mut known: Vec<&Event> =
            self.interventions.iter().filter(is_extra).chain(self.events.iter().filter(has_counted)).collect();
        known.sort_by_key(|event| event.at);
        known
    }

    /// Returns whether an event is the expiry of a lease whose success has arrived later. An unlock stays in the history.
    fn is_amended(&self, event: &Event) -> bool {
        event.kind == EventKind::Expired && self.events.iter().any(|other| event.is_amended_by(other))
    }

    /// Returns the events since the state `before`, without those that are older than `since`.
    pub fn events_after<'a>(&'a self, before: Option<&Self>, since: Timestamp) -> impl Iterator<Item = &'a Event> {
        let position = |known: &Event| self.events.iter().rposition(|event| event.tells_the_same_as(known));
        // The last events of `before` may be missing here. A reader adds the expiry that it notices, but does not store
        // it.
        let last_known = before.and_then(|before| before.events.iter().rev().find_map(position));
        self.events.iter().skip(last_known.map_or(0, |index| index + 1)).filter(move |event| event.at >= since)
    }

    /// Returns the user who unlocked this lease, or `None` if the record has no such event.
    pub(crate) fn unlocked_by(&self, lease: LeaseId) -> Option<&OwnerInfo> {
        let is_unlock = |event: &&Event| event.lease == lease.short() && event.by.is_some();
        self.interventions.iter().chain(&self.events).rev().find(is_unlock).and_then(|event| event.by.as_deref())
    }

    /// Returns the time of the oldest event, if newer ones have pushed others out.
    pub(crate) fn history_is_cut_at(&self) -> Option<Timestamp> {
        let grants = self.events.iter().filter(|event| event.kind == EventKind::Granted).count();
        if self.events.len() < MAX_EVENTS || grants as u64 >= self.counters.grants {
            return None;
        }
        self.events.iter().map(|event| event.at).min()
    }

    /// Returns whether nothing has happened to the key since the grant to this holder.
    pub(crate) fn is_last_event(&self, holder: &Holder) -> bool {
        let is_alone = self.holders.iter().all(|other| other.lease == holder.lease || other.pause.is_some());
        is_alone && holder.fence == self.fence && !holder.revoked && holder.pause.is_none()
    }

    /// Returns whether a run that the record still knows has depended on an earlier success, as with `--once-per`.
    pub(crate) fn has_used_once_per(&self) -> bool {
        let kept = [self.attempt.as_deref(), self.success.as_deref()].into_iter().flatten();
        let mut endings = self.events.iter().chain(kept).filter_map(|event| event.ending.as_ref());
        // The success that a run is skipped for may be that of a run without the option.
        endings.any(|ending| ending.once_per) || self.refused.iter().any(|run| run.skip_reason() == SkipReason::Done)
    }

    /// Returns how the command of a released lease has ended.
    ///
    /// Returns `None` if the lease has expired or was unlocked, or if the record no longer has its release.
    pub(crate) fn exit_at_release(&self, lease: LeaseId) -> Option<&CommandExit> {
        if self.unlocked_by(lease).is_some() {
            return None;
        }
        let short = lease.short();
        let is_end =
            |event: &&Event| event.lease == short && matches!(event.kind, EventKind::Released | EventKind::Expired);
        let kept = [self.attempt.as_deref(), self.success.as_deref()].into_iter().flatten();
        self.events.iter().chain(kept).filter(is_end).find_map(|end| end.ending.as_ref())
    }

    /// Notes how a level of the holder at `index` has ended. Returns the event for the end of its lease.
    ///
    /// The job of a key is the outermost run of an exclusive lease. Its result counts from its own end, whenever nested runs end.
    pub(super) fn note_ending(
        &mut self,
        now: Timestamp,
        index: usize,
        level: LevelId,
        ending: Option<CommandExit>,
    ) -> Event {
        let holder = &mut self.holders[index];
        let is_outermost = level == holder.lease;
        let (has_succeeded, is_known) = (ending.as_ref().is_some_and(CommandExit::is_success), holder.ending.is_some());
        let ending = holder.ending.clone().or(ending);
        if is_outermost && !holder.levels.is_empty() {
            holder.ending.clone_from(&ending);
        }
        let mut event = holder.event(EventKind::Released, now, now.since(holder.granted_at), ending);
        let is_job = holder.mode == Mode::Exclusive && (is_outermost || is_known);
        event.secondary = !is_job && event.ending.as_ref().is_some_and(CommandExit::is_success);
        if has_succeeded && is_outermost && is_job {
            self.success = Some(Box::new(event.clone()));
            if event.occurrence().is_some() {
                self.scheduled_success = Some(Box::new(event.clone()));
            }
        } else if event.secondary && holder.levels.is_empty() {
            self.secondary_success = Some(now);
        }
        event
    }

    /// Records the `release` of a job that has succeeded, after its lease has expired or was lost. Returns whether it counts.
    pub(super) fn note_late_success(&mut self, release: Event) -> bool {
        if self.has_forgotten(release.fence) {
            return false;
        }
        let amended = self.valid_tally().and_then(|tally| tally.amended_by(&release));
        let mut is_news = amended.is_some();
        self.tally = amended.map(Into::into).or(self.tally.take());
        let mut replace_earlier = |kept: &mut Option<Box<Event>>| {
            // The end of this very lease may be its expiry.
            if kept.as_ref().is_none_or(|end| end.fence < release.fence || end.is_amended_by(&release)) {
                *kept = Some(Box::new(release.clone()));
                is_news = true;
            }
        };
        replace_earlier(&mut self.success);
        if release.occurrence().is_some() {
            replace_earlier(&mut self.scheduled_success);
        }
        if release.ends_attempt() {
            replace_earlier(&mut self.attempt);
        }
        // Some stores can only add events. So the expiry stays, and readers leave it out.
        if is_news {
            self.events.push(release, MAX_EVENTS);
        }
        true
    }

    /// Returns whether a release repeats one that has recorded a success for `--once-per`.
    pub(super) fn has_recorded(&self, level: LevelId, ending: Option<&CommandExit>) -> bool {
        ending.is_some_and(CommandExit::must_be_recorded)
            && self.success.as_ref().is_some_and(|success| success.lease == level.short())
    }

    /// Notes that a run did not get the key. It replaces the last one of the same host.
    ///
    /// Does nothing if the key was never held, and has neither a schedule nor a mark. A run that a further key has kept out is
    /// always noted, or a new job would be missing from all lists.
    pub(crate) fn note_refusal(&mut self, clock: &dyn Clock, run: &RefusedRun) {
        let is_unused =
            self.fence.is_none() && self.holders.is_empty() && self.schedule.is_none() && self.marks.is_empty();
        if is_unused && !run.is_at_further_key() {
            return;
        }
        let (at, count, grants) = (clock.now(), self.refusals() + 1, self.counters.grants);
        self.refused.retain(|last| last.info.host != run.info.host);
        self.refused.push(RefusedRun { at, count, grants, ..run.clone() });
        self.refused.drain(..self.refused.len().saturating_sub(MAX_HOSTS));
    }

    /// Returns the last run of each host that did not get the key, oldest first.
    pub(crate) fn refused_runs(&self) -> &[RefusedRun] {
        &self.refused
    }

    /// Returns how many runs were refused since the last grant, as far as they were noted.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.refused.last().filter(|last| last.grants == self.counters.grants).map_or(0, |last| last.count)
    }

    pub(super) fn ended_leases(&self) -> u64 {
        let held = self.holders.iter().filter(|holder| !holder.is_cooling()).count();
        self.counters.grants.saturating_sub(held as u64)
    }

    /// Returns the stored tally, unless it is damaged or forgotten.
    fn valid_tally(&self) -> Option<&Tally> {
        self.tally.as_deref().filter(|tally| !tally.fence.is_none() && !self.has_forgotten(tally.fence))
    }

    /// Returns the tally, in which the time since its last change is partly known if leases have ended without it.
    pub(crate) fn tally(&self) -> Option<Cow<'_, Tally>> {
        let mut tally = Cow::Borrowed(self.valid_tally()?);
        if tally.ended != self.ended_leases() {
            let newest = tally.periods.newest(Unit::Hour).start();
            tally.to_mut().mark_gap(self.last_change().max(newest));
        }
        Some(tally)
    }

    /// Replaces the tally by an empty one, which knows that it has missed no lease since the key was `forgotten`.
    pub(super) fn restart_tally(&mut self, forgotten: Forgotten) {
        let fence = Fence(forgotten.fence.0.saturating_add(1));
        let periods = Periods::new(forgotten.at, "");
        self.tally = Some(Tally { fence, ended: self.ended_leases(), periods, ..Tally::default() }.into());
    }

    /// Returns the leases that have ended in a span, as far as the record still has their events.
    pub(crate) fn counts_in_events(&self, span: &Range<Timestamp>) -> Counts {
        let mut counts = Counts::default();
        for (index, end) in self.events.iter().enumerate().filter(|(_, end)| span.contains(&end.at)) {
            // An unlock of a key that is cooling ends no run.
            let has_ended = |earlier: &Event| {
                earlier.fence == end.fence && earlier.result().is_some() && !earlier.is_amended_by(end)
            };
            if !self.events.range(..index).any(has_ended) && !self.is_amended(end) {
                counts.add(end);
            }
        }
        counts
    }

    /// Counts a lease whose last level has just been removed.
    pub(super) fn count_end(&mut self, end: &Event) {
        let ended = self.ended_leases();
        let before = ended.saturating_sub(1);
        let mut tally = self.valid_tally().cloned().unwrap_or_else(|| {
            let periods = Periods::new(end.at, if before == 0 { "" } else { UNKNOWN });
            Tally { fence: end.fence, ended: before, periods, ..Tally::default() }
        });
        if tally.ended != before {
            tally.mark_gap(end.at);
        }
        tally.add(end);
        self.tally = Some(Tally { ended, ..tally }.into());
    }

    /// Removes the successes, the schedule, the attempts, the build number, the owners and the history of the key.
    ///
    /// Returns `false`, and removes nothing, if the key is held. The fence, the counters and the pauses stay. So does the note
    /// that the key was taken out of a pause.
    pub fn forget(&mut self, clock: &dyn Clock, state: Forgotten) -> bool {
        self.prune(clock, None);
        let is_free = self.holders.iter().all(|holder| holder.pause.is_some());
        if is_free {
            self.events = EventLog::default();
            self.interventions.retain(Event::is_of_pause);
            self.refused.clear();
            (self.success, self.secondary_success) = (None, None);
            (self.schedule, self.scheduled_success, self.attempt) = (None, None, None);
            self.starts = None;
            self.dismissed = None;
            self.restart_tally(state);
            self.marks.clear();
            self.owners.clear();
            (self.sequence, self.forgotten) = (None, Some(state));
            self.count_change();
        }
        self.offer(clock.now());
        is_free
    }

    /// Returns only the present state of the key, which takes little memory.
    pub(crate) fn without_history(self) -> Self {
        let Self { key, fence, holders, queue, sequence, .. } = self;
        Self { fence, holders, sequence, queue, ..Self::new(key) }
    }

    /// Returns whether the record has anything that [`Record::forget`] removes.
    pub(crate) fn has_past(&self) -> bool {
        self.is_kept()
            || self.last_success().is_some()
            || self.secondary_success.is_some()
            || !self.events.is_empty()
            || !self.refused.is_empty()
            || !self.owners.is_empty()
            || !self.interventions.iter().all(Event::is_of_pause)
    }
}
