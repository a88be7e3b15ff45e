//! The states of a job on its way to a start, and all changes between them.
//!
//! ```text
//!                            +----------------------+
//!                            |                      v
//! Resting --> Looking --> Waiting --> Confirming --> Starting --> Resting
//!                |                        |
//!                +--> Resting             +--> Overtaken --> Resting
//! ```
//!
//! Each state but the first has a deadline, so no lost message and no frozen child can keep a job in it. A command that runs is no
//! state of its job: the job rests, and may get a look for its next time meanwhile. Polls and alarms go on in all states.
//!
//! | state      | its deadline                                                          | then                         |
//! |------------|-----------------------------------------------------------------------|------------------------------|
//! | Looking    | the probe has been silent for `--store-timeout` and a minute          | Resting, as after an error   |
//! | Waiting    | a fifth of the window is over                                         | Starting                     |
//! | Confirming | a second                                                              | Starting                     |
//! | Overtaken  | ten seconds                                                           | Resting, with a look at once |
//! | Starting   | a minute, twice `--store-timeout`, and the wait of `--replace`        | Resting, with a look at once |
//!
//! A *place* is the permission to start. A loop has only a few, so that the jobs of one minute spread over the hosts. An edit of the
//! line, or the end of the loop, takes a job from each state before Starting back to Resting. `runs.rs` follows a run after its start.

use std::time::Duration;

use super::protocol::{Action, ChildId, Effects, Task};
use crate::codes::MessageCode;
use crate::job::Finding;
use crate::os::clock::BootInstant;
use crate::output::Level;
use crate::scheduler::jobs::Job;
use crate::scheduler::moment::Moment;
use crate::view::messages;

/// The longest random delay of a start. It spreads the jobs over the hosts, and gives each host another order.
const MAX_DELAY: Duration = Duration::from_millis(900);

/// A job waits for a place only during the first of this many parts of its window.
const PARTS_OF_WINDOW: u32 = 5;

/// How long a job keeps its place. A run may wait for its key, or for a slow store.
const MAX_STAY: Duration = Duration::from_secs(1);

/// How long a job that another host has started waits for the other jobs of its probe.
const MAX_COMPANY: Duration = Duration::from_secs(10);

/// Where a job is. `until` is the deadline of a state.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stage {
    /// Its agenda plans the next look.
    Resting,
    /// A probe reads its record, and makes the writes of the look.
    Looking { probe: ChildId, until: BootInstant },
    /// The `look` has found it due. It waits for a random delay, and from `earliest` on for one of the few places.
    Waiting { probe: ChildId, look: Finding, earliest: BootInstant, until: BootInstant },
    /// It has a place, and its probe reads the record again. That only saves a run if another host was faster.
    Confirming { probe: ChildId, look: Finding, until: BootInstant },
    /// Another host was faster. A further look leaves the marks of this host, together with those for the other jobs of the probe.
    Overtaken { probe: ChildId, until: BootInstant },
    /// A run asks for the key. It has a place for a moment, and knows its deadline.
    Starting { run: ChildId, place_until: BootInstant, until: Moment },
}

/// What may change the state of a job.
#[derive(Clone, Copy)]
pub(super) enum Trigger {
    /// A probe has the job for a look. It has to answer for a job, this or another one, by this moment.
    Asked {
        probe: ChildId,
        until: BootInstant,
    },
    /// The look wants a run, whose window has this much `left`. Its probe `began` then.
    FoundDue {
        probe: ChildId,
        look: Finding,
        began: BootInstant,
        left: Duration,
    },
    /// The look wants no run, or has failed.
    FoundIdle {
        probe: ChildId,
    },
    /// The job gets a place. Its probe may be too slow for a second read, or gone.
    Placed {
        can_confirm: bool,
    },
    Confirmed {
        probe: ChildId,
        is_due: bool,
    },
    /// No other job waits for this probe.
    ProbeDone {
        probe: ChildId,
    },
    /// The command of this run has started.
    CommandStarted {
        run: ChildId,
    },
    /// This run has ended. It may be an earlier run of the job.
    RunEnded {
        run: ChildId,
    },
    /// The line of the job has changed, or the loop is ending. A run goes by its own line, and the end of the loop halts it.
    Cancelled,
    /// Time has passed.
    Time,
}

/// What the caller has to do after a change.
pub(super) enum Duty {
    /// Plan a look for now, unless the job is settled.
    LookAgain,
    /// Note that the probe has not answered in time.
    GiveUpProbe(ChildId),
    /// Note that the process of the run counts for nothing any more, and plan a look for now.
    GiveUpRun(ChildId),
}

impl Stage {
    /// Applies a `trigger` to the `job` with this `index`.
    pub(super) fn on(&mut self, trigger: Trigger, index: usize, job: &Job, effects: &mut Effects) -> Option<Duty> {
        use Stage::{Confirming, Looking, Overtaken, Resting, Starting, Waiting};
        use Trigger::{
            Asked, Cancelled, CommandStarted, Confirmed, FoundDue, FoundIdle, Placed, ProbeDone, RunEnded, Time,
        };

        let moment = effects.now;
        let now = moment.boot;
        let mut start = |look, place_until| {
            let until = moment.after(job.time_to_start());
            Starting { run: effects.start(Task::Run { index, look, start_by: until }), place_until, until }
        };
        let (next, duty) = match (*self, trigger) {
            (Resting | Looking { .. }, Asked { probe, until }) => (Looking { probe, until }, None),

            (Looking { probe: own, .. }, FoundDue { probe, look, began, left }) if probe == own => {
                let earliest = began.after(effects.jitter(MAX_DELAY));
                (Waiting { probe, look, earliest, until: earliest.max(now.after(left / PARTS_OF_WINDOW)) }, None)
            }
            (Looking { probe: own, .. }, FoundIdle { probe }) if probe == own => (Resting, None),
            // The caller kills a silent probe at this moment, and plans the next look as after any error.
            (Looking { until, .. }, Time) if now >= until => (Resting, None),

            (Waiting { probe, look, .. }, Placed { can_confirm: true }) => {
                (Confirming { probe, look, until: now.after(MAX_STAY) }, None)
            }
            (Waiting { look, .. }, Placed { can_confirm: false }) => (start(look, now.after(MAX_STAY)), None),
            (Waiting { look, until, .. }, Time) if now >= until => (start(look, now.after(MAX_STAY)), None),

            (Confirming { probe: own, look, until }, Confirmed { probe, is_due: true }) if probe == own => {
                (start(look, until), None)
            }
            (Confirming { probe: own, .. }, Confirmed { probe, is_due: false }) if probe == own => {
                (Overtaken { probe, until: now.after(MAX_COMPANY) }, None)
            }
            (Confirming { probe, look, until }, Time) if now >= until => {
                (start(look, until), Some(Duty::GiveUpProbe(probe)))
            }

            (Overtaken { probe: own, .. }, ProbeDone { probe }) if probe == own => (Resting, Some(Duty::LookAgain)),
            (Overtaken { until, .. }, Time) if now >= until => (Resting, Some(Duty::LookAgain)),

            (Starting { run: own, .. }, CommandStarted { run }) if run == own => (Resting, None),
            // The run may have noticed its deadline before the loop has.
            (Starting { run, until, .. }, Time | RunEnded { .. }) if moment.has_reached(until) => {
                let span = messages::span(job.time_to_start());
                let message =
                    format!("'{}' has not started within {span}; dlock gives that run up, and looks again", job.key);
                effects.log(Level::Warn, MessageCode::StartGivenUp, message);
                effects.push(Action::Halt(run));
                (Resting, Some(Duty::GiveUpRun(run)))
            }
            (Starting { run: own, .. }, RunEnded { run }) if run == own => (Resting, None),

            (Looking { .. } | Waiting { .. } | Confirming { .. } | Overtaken { .. }, Cancelled) => (Resting, None),
            _ => return None,
        };
        *self = next;
        duty
    }

    /// Returns the deadline of the state, by the clock since boot.
    pub(super) const fn deadline(self) -> Option<BootInstant> {
        match self {
            Self::Resting => None,
            Self::Looking { until, .. }
            | Self::Waiting { until, .. }
            | Self::Confirming { until, .. }
            | Self::Overtaken { until, .. } => Some(until),
            Self::Starting { until, .. } => Some(until.boot),
        }
    }

    /// Returns until when the job has a place. That moment may have passed.
    pub(super) const fn place_until(self) -> Option<BootInstant> {
        match self {
            Self::Confirming { until, .. } | Self::Starting { place_until: until, .. } => Some(until),
            _ => None,
        }
    }

    /// Returns the probe that has to stay for a second read.
    pub(super) const fn needed_probe(self) -> Option<ChildId> {
        match self {
            Self::Waiting { probe, .. } | Self::Confirming { probe, .. } => Some(probe),
            _ => None,
        }
    }

    pub(super) const fn is_resting(self) -> bool {
        matches!(self, Self::Resting)
    }
}
