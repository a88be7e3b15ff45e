//! The events that the loop gets, and the actions with which it answers.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::codes::MessageCode;
use crate::job::Finding;
use crate::os::clock::BootInstant;
use crate::output::Level;
use crate::scheduler::alarm_process::Receipt;
use crate::scheduler::fault::Fault;
use crate::scheduler::inspection::{Answer, Health, ProbeRequest, Question};
use crate::scheduler::job_process::News;
use crate::scheduler::moment::Moment;
use crate::scheduler::notification::Notification;
use crate::scheduler::reload::{Refusal, Reloaded};
use crate::scheduler::report_process::{ReportAnswer, ReportTask};

/// The number of a child. No two children of a loop have the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::scheduler) struct ChildId(u64);

/// Something that has happened.
pub(in crate::scheduler) enum Event {
    /// The caller has no further event for now. It sends this at least once a second.
    Tick,
    /// A signal asks for the end.
    EndRequest(Signal),
    /// The file was read again.
    Reload(Box<Result<Reloaded, Refusal>>),
    /// `DLOCK_STORE_FILE` has got a new text since the store has refused the login.
    NewLogin,
    Probe(ChildId, Answer),
    Run(ChildId, News),
    Alarm(ChildId, Receipt),
    Report(ChildId, ReportAnswer),
    /// A child has ended, after all its messages.
    Gone(ChildId, End),
}

/// How a child has ended.
pub(in crate::scheduler) enum End {
    /// It has ended with these words, say `signal 9`.
    Exited(String),
    NotStarted(Fault),
}

/// Something that the caller has to do.
pub(in crate::scheduler) enum Action {
    Start(ChildId, Box<Task>),
    Ask(ChildId, ProbeRequest),
    Kill(ChildId),
    /// End a run unless it is starting its command.
    Halt(ChildId),
    /// Stop the command of a run.
    Stop(ChildId),
    /// Print a message, even with `-q`.
    Log(Level, MessageCode, String),
    /// Print a message unless the user has given `-q`.
    Tell(Level, MessageCode, String),
    /// Send the next [`Event::Tick`] by this moment.
    Sleep(BootInstant),
    Exit,
}

/// The work of a new child. It has the jobs that the loop has after this step.
pub(in crate::scheduler) enum Task {
    Probe(Vec<Question>, Health),
    /// A run for the job with this `index`, which a `look` has found due.
    Run {
        index: usize,
        look: Finding,
        start_by: Moment,
    },
    Alarm {
        notification: Notification,
        is_retry: bool,
        may_log_in: bool,
    },
    Report(ReportTask),
}

/// The moment of the present step, and its actions so far.
pub(super) struct Effects {
    pub(super) now: Moment,
    pub(super) actions: Vec<Action>,
    last_child: ChildId,
    /// The source of the random delays.
    dice: DefaultHasher,
}

impl Effects {
    pub(super) fn new(now: Moment, seed: u64) -> Self {
        let mut dice = DefaultHasher::new();
        seed.hash(&mut dice);
        Self { now, actions: Vec::new(), last_child: ChildId::default(), dice }
    }

    pub(super) fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    pub(super) fn start(&mut self, task: Task) -> ChildId {
        self.last_child.0 += 1;
        self.push(Action::Start(self.last_child, Box::new(task)));
        self.last_child
    }

    pub(super) fn log(&mut self, level: Level, code: MessageCode, message: String) {
        self.push(Action::Log(level, code, message));
    }

    pub(super) fn tell(&mut self, level: Level, code: MessageCode, message: String) {
        self.push(Action::Tell(level, code, message));
    }

    /// Returns a random duration up to `span`.
    pub(super) fn jitter(&mut self, span: Duration) -> Duration {
        self.dice.write_u8(0);
        span * u32::from(self.dice.finish().to_le_bytes()[0]) / u32::from(u8::MAX)
    }
}
