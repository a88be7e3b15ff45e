//! What the loop knows about each job, and what it keeps of that when the file changes.

use std::collections::BTreeMap;

use super::jobs::Jobs;
use super::outage::Kind;
use crate::clock::BootInstant;
use crate::codes::log_warn;
use crate::job::{Agenda, Finding};
use crate::model::{Key, Timestamp};

/// What the loop knows about a job.
pub(super) struct State {
    /// Its place among the jobs.
    pub(super) index: usize,
    pub(super) agenda: Agenda,
    /// Whether the probe has yet to answer for it.
    pub(super) is_probed: bool,
    /// Whether its next look is due at once. A run that is on its way may still have found the old obstacle.
    pub(super) is_hurried: bool,
    /// When to start a run, if the probe has found it due.
    pub(super) start_at: Option<BootInstant>,
    /// What its last look has found.
    pub(super) look: Option<Finding>,
    /// The kind of error of its last look or run.
    pub(super) trouble: Option<Kind>,
    /// When the store has last done all that the job needed.
    pub(super) worked_at: Option<BootInstant>,
}

impl State {
    pub(super) const fn new(index: usize, now: Timestamp) -> Self {
        Self {
            index,
            agenda: Agenda::new(now),
            is_probed: false,
            is_hurried: false,
            start_at: None,
            look: None,
            trouble: None,
            worked_at: None,
        }
    }
}

/// Returns the states of the `new` jobs. A job keeps its state if its schedule is the same as among the `old` ones.
pub(super) fn carry_over(
    mut states: BTreeMap<Key, State>,
    old: &Jobs,
    new: &Jobs,
    now: Timestamp,
) -> BTreeMap<Key, State> {
    let mut kept = BTreeMap::new();
    for (index, job) in new.all.iter().enumerate() {
        let timetable = job.timetable();
        let before = states.remove(&job.key).map(|state| (old.all[state.index].timetable(), state));
        let mut state = State::new(index, now);
        if let Some((before, known)) =
            before.filter(|(before, _)| before.calendar.is_identical(&timetable.calendar, now))
        {
            state = State { index, ..known };
            if before.limits != timetable.limits {
                state.is_probed = false;
                state.agenda.look_at(now);
            }
        }
        kept.insert(job.key.clone(), state);
    }
    for key in states.keys() {
        log_warn!(
            JobRemoved,
            "'{key}' is no longer in the crontab; once no host has it, run 'dlock forget' for it, or it will be overdue"
        );
    }
    kept
}
