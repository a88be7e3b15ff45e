//! The processes that the loop has started for its jobs, until their commands have ended.

use std::collections::{BTreeMap, BTreeSet};

use super::protocol::ChildId;
use crate::job::Finding;
use crate::model::{Fence, Key};

pub(super) type Runs = BTreeMap<ChildId, Run>;

pub(super) struct Run {
    pub(super) key: Key,
    pub(super) phase: Phase,
}

/// How far a process has got.
#[derive(Clone, Copy)]
pub(super) enum Phase {
    Asking,
    /// It has been told to start no command, so its end is no news.
    Halted,
    /// It no longer listens to the loop, and records its attempt.
    Starting,
    /// Its command runs as the attempt with this fence.
    Holding(Finding, Fence),
    /// Its command runs without the key. The job may have a later run.
    RunningOn(Fence),
}

impl Run {
    /// Notes that the process is told to start no command.
    pub(super) const fn halt(&mut self) {
        if matches!(self.phase, Phase::Asking) {
            self.phase = Phase::Halted;
        }
    }
}

/// Returns the names of the jobs whose commands run, or `None` if there is none.
pub(super) fn running_jobs(runs: &Runs) -> Option<String> {
    let running = runs.values().filter(|run| !matches!(run.phase, Phase::Asking | Phase::Halted));
    let names: BTreeSet<String> = running.map(|run| format!("'{}'", run.key)).collect();
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}
