//! The real children of the loop: carries out the actions that concern them, and turns their messages and their ends into events.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::BorrowedFd;

use nix::sys::signal::Signal;
use nix::sys::wait::WaitPidFlag;

use super::alarm_process::{self, SendOptions};
use super::alarm_text::Sender;
use super::fault::Fault;
use super::inspection::ProbeRequest;
use super::job_process::{self, Halt, News, Order, STOP_SIGNAL};
use super::jobs::Jobs;
use super::machine::{ChildId, End, Event, Task};
use super::{fork, probe, report_process};
use crate::cli::args;
use crate::exit::ExitError;
use crate::os::sys::{self, Status, WaitStatus};

/// The children that the loop has not waited for yet.
pub(super) struct Children<'a> {
    all: BTreeMap<ChildId, Child>,
    /// The events that the loop has yet to get.
    pub(super) events: VecDeque<Event>,
    global: &'a args::Global,
    sender: Sender,
    has_prefix: bool,
}

struct Child {
    process: fork::Child,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Probe,
    /// A run that has not sent [`News::Starting`].
    AskingRun,
    Run,
    Alarm,
    Report,
}

impl<'a> Children<'a> {
    pub(super) const fn new(global: &'a args::Global, sender: Sender, has_prefix: bool) -> Self {
        Self { all: BTreeMap::new(), events: VecDeque::new(), global, sender, has_prefix }
    }

    pub(super) fn channels(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.all.values().filter_map(|child| child.process.channel())
    }

    pub(super) fn start(&mut self, id: ChildId, task: &Task, jobs: &Jobs) {
        match self.spawn(task, jobs) {
            Ok(child) => drop(self.all.insert(id, child)),
            Err(error) => {
                let of_job = if let Task::Run { index, .. } = task {
                    format!(" for '{}'", jobs.all[*index].key)
                } else {
                    String::new()
                };
                let fault = Fault::of(&ExitError::os(&format!("cannot start a process{of_job}"), &error));
                self.events.push_back(Event::Gone(id, End::NotStarted(fault)));
            }
        }
    }

    fn spawn(&self, task: &Task, jobs: &Jobs) -> io::Result<Child> {
        let Self { global, ref sender, has_prefix, .. } = *self;
        let (kind, process) = match *task {
            Task::Probe(ref questions, health) => (Kind::Probe, probe::start(jobs, questions, health)),
            Task::Run { index, look, start_by } => {
                let job = &jobs.all[index];
                let order = Order {
                    look: Some(look),
                    start_by: Some(start_by),
                    has_prefix,
                    is_quiet: global.quiet,
                    ..Order::new(jobs, job)
                };
                (Kind::AskingRun, job_process::start(jobs, job, &order, global))
            }
            Task::Alarm { ref notification, is_retry, may_log_in } => {
                let jobs = jobs.for_alarms();
                let (job, _) = notification.receiver(jobs).expect("the loop sends no notification without a command");
                let options = SendOptions { sender, has_prefix, may_log_in };
                (Kind::Alarm, alarm_process::start(jobs, job, notification, is_retry, options))
            }
            Task::Report(ref task) => (Kind::Report, report_process::start(jobs, task)),
        };
        Ok(Child { process: process?, kind })
    }

    pub(super) fn ask(&self, id: ChildId, request: &ProbeRequest) {
        self.all.get(&id).inspect(|child| child.process.send(request));
    }

    pub(super) fn kill(&self, id: ChildId) {
        self.all.get(&id).inspect(|child| child.process.signal(Signal::SIGKILL));
    }

    /// Ends a run unless it is starting its command.
    ///
    /// The run sends [`News::Starting`] before it looks for [`Halt`]. So a run that has not sent it by now starts no command.
    pub(super) fn halt(&mut self, id: ChildId) {
        let Some(child) = self.all.get_mut(&id).filter(|child| child.kind == Kind::AskingRun) else { return };
        child.process.send(&Halt);
        child.listen(id, &mut self.events);
        if child.kind == Kind::AskingRun {
            child.wake_with(Signal::SIGTERM);
        }
    }

    /// Stops the command of a run. It gets SIGTERM, and SIGKILL after its `--kill-after`.
    pub(super) fn stop(&self, id: ChildId) {
        self.all.get(&id).inspect(|child| child.wake_with(STOP_SIGNAL));
    }

    /// Collects the messages that have arrived, and waits for the children that have ended. Process 1 also gets all orphans.
    pub(super) fn listen(&mut self) {
        for (id, child) in &mut self.all {
            child.listen(*id, &mut self.events);
        }
        while let Ok(Some((pid, WaitStatus::Ended(status)))) = sys::wait(None, WaitPidFlag::WNOHANG) {
            let Some((id, mut child)) = self.all.extract_if(.., |_, child| child.process.pid == pid).next() else {
                continue;
            };
            // Its last messages may have arrived only just now.
            child.listen(id, &mut self.events);
            let how = match status {
                Status::Exited(code) => format!("exit {code}"),
                Status::Killed(number) => format!("signal {number}"),
            };
            self.events.push_back(Event::Gone(id, End::Exited(how)));
        }
    }
}

impl Child {
    fn listen(&mut self, id: ChildId, events: &mut VecDeque<Event>) {
        loop {
            let event = match self.kind {
                Kind::Probe => self.process.receive().map(|answer| Event::Probe(id, answer)),
                Kind::AskingRun | Kind::Run => self.process.receive().map(|news| Event::Run(id, news)),
                Kind::Alarm => self.process.receive().map(|receipt| Event::Alarm(id, receipt)),
                Kind::Report => self.process.receive().map(|answer| Event::Report(id, answer)),
            };
            let Some(event) = event else { return };
            if matches!(event, Event::Run(_, News::Starting)) {
                self.kind = Kind::Run;
            }
            events.push_back(event);
        }
    }

    fn wake_with(&self, signal: Signal) {
        self.process.signal(signal);
        // A stopped process would never end.
        self.process.signal(Signal::SIGCONT);
    }
}
