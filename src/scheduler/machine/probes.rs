//! The probes that the loop has started, and their delays after a refused login.
//!
//! Only one probe reads at a time. Earlier ones may still wait to read their due jobs again.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use super::outages::Backoff;
use super::protocol::{Action, ChildId, Effects};
use crate::model::{HostTime, Key};
use crate::os::clock::BootInstant;
use crate::scheduler::inspection::ProbeRequest;
use crate::scheduler::jobs::Jobs;

/// For how much longer than `--store-timeout` a probe may be silent. Only a file system that hangs has no limit of its own.
const MAX_SILENCE: Duration = Duration::from_secs(60);

/// How many keys fit into one message.
const KEYS_IN_REQUEST: usize = 200;

#[derive(Default)]
pub(super) struct Probes(BTreeMap<ChildId, Probe>);

pub(super) struct Probe {
    pub(super) began: BootInstant,
    /// When it counts as stuck.
    pub(super) until: BootInstant,
    /// The jobs that have no answer yet.
    pub(super) unanswered: BTreeMap<Key, Read>,
    /// Whether it has read all records once.
    pub(super) has_finished: bool,
    /// Whether a second read has taken too long, so that it gets no further one.
    pub(super) is_slow: bool,
    is_told_to_end: bool,
}

/// Why a probe reads the record of a job.
#[derive(Clone, Copy)]
pub(super) struct Read {
    /// Whether it is only a poll, and no first alarm depends on it.
    pub(super) is_idle: bool,
    /// Whether the answer shows that an earlier error is over.
    pub(super) ends_fault: bool,
}

/// Returns by when a probe has to send its next message.
pub(super) fn deadline(jobs: &Jobs, now: BootInstant) -> BootInstant {
    now.after(jobs.settings.store_timeout.value.saturating_add(MAX_SILENCE))
}

impl Probes {
    pub(super) fn add(&mut self, id: ChildId, unanswered: BTreeMap<Key, Read>, jobs: &Jobs, began: BootInstant) {
        let until = deadline(jobs, began);
        self.0
            .insert(id, Probe { began, until, unanswered, has_finished: false, is_slow: false, is_told_to_end: false });
    }

    pub(super) fn get(&mut self, id: ChildId) -> Option<&mut Probe> {
        self.0.get_mut(&id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the probe for which a further one has to wait.
    pub(super) fn reading(&self) -> Option<(ChildId, &Probe)> {
        self.0.iter().find(|(_, probe)| !probe.has_finished).map(|(id, probe)| (*id, probe))
    }

    /// Returns whether a probe is there to read a record again.
    pub(super) fn can_confirm(&self, id: ChildId) -> bool {
        self.0.get(&id).is_some_and(|probe| !probe.is_slow)
    }

    /// Drops the answer that is still to come for a job.
    pub(super) fn forget(&mut self, key: &Key) {
        for probe in self.0.values_mut() {
            probe.unanswered.remove(key);
        }
    }

    /// Ends the probes that have finished, unless a job has `needed` them. Returns those that are stuck.
    pub(super) fn tidy(&mut self, needed: &BTreeSet<ChildId>, jobs: &Jobs, effects: &mut Effects) -> Vec<ChildId> {
        let now = effects.now.boot;
        let mut stuck = Vec::new();
        for (id, probe) in &mut self.0 {
            if probe.has_finished && !probe.is_slow && !probe.is_told_to_end {
                probe.until = deadline(jobs, now);
                if !needed.contains(id) {
                    probe.is_told_to_end = true;
                    effects.push(Action::Ask(*id, ProbeRequest::End));
                }
            } else if now >= probe.until || probe.has_finished && probe.is_slow {
                effects.push(Action::Kill(*id));
                stuck.push(*id);
            }
        }
        stuck
    }

    /// Forgets a probe that has ended. Returns the jobs for which it has not answered.
    pub(super) fn remove(&mut self, id: ChildId) -> Option<BTreeMap<Key, Read>> {
        Some(self.0.remove(&id)?.unanswered)
    }

    pub(super) fn kill(&mut self, effects: &mut Effects) {
        effects.actions.extend(mem::take(&mut self.0).into_keys().map(Action::Kill));
    }
}

/// Asks a probe whether these jobs are still due.
pub(super) fn read_again(probe: ChildId, keys: &[Key], effects: &mut Effects) {
    for part in keys.chunks(KEYS_IN_REQUEST) {
        effects.push(Action::Ask(probe, ProbeRequest::ReadAgain(part.into())));
    }
}

// Delays the probes after a refused login, because a server may lock an account after a few refusals.

/// The first delay, and the longest one.
const DELAYS: [Duration; 2] = [Duration::from_secs(60), Duration::from_mins(32)];

/// The longest delay of a loop that reports. After a repair, all hosts must be back before the first one misses the others.
const LONGEST_IN_GROUP: Duration = Duration::from_mins(16);

/// The delays since the store has last accepted the login. By default there is none.
#[derive(Default)]
pub(super) struct Login {
    /// The delay of all probes.
    pub(super) all: Backoff,
    /// The same delay if only idle polls were refused. It holds back no job that is due.
    pub(super) idle: Backoff,
}

impl Login {
    pub(super) const fn was_refused(&self) -> bool {
        self.all.has_begun() || self.idle.has_begun()
    }

    /// Notes a refusal. `is_idle` tells that no job has needed the store.
    pub(super) fn refuse(&mut self, is_idle: bool, jobs: &Jobs, now: HostTime) {
        let backoff = if is_idle { &mut self.idle } else { &mut self.all };
        let reports = jobs.hosts.is_some() || jobs.all.iter().any(|job| job.checksum_in_report().is_some());
        backoff.double(if reports { [DELAYS[0], LONGEST_IN_GROUP] } else { DELAYS }, now);
    }
}
