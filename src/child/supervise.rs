//! Decides what to do about each event while a command runs.
//!
//! [`RunState::next`] takes an event and returns actions. It does no I/O, so tests can check every sequence of events.

use std::time::Duration;

use nix::sys::signal::Signal::{self, SIGINT, SIGQUIT, SIGTERM};

use super::relay::SAME_SENDER;
use crate::events::event::{ChildEvent, Event, NOT_IN_TIME};
use crate::events::joint_deadline::{JointDeadline, LeaseNumber};
use crate::os::clock::{BootInstant, Deadline};
use crate::os::enclosing_runs::Awaited;
use crate::os::sys::Status;

/// How long the guardian may take to report a stop after the command's own time to end.
///
/// It only has to kill processes then. A guardian that takes longer is frozen, and dlock takes over.
const GUARDIAN_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason for an expiry after [`RunState::forget_leases`].
const NOT_CONFIRMED: &str = "the store did not confirm in time that the command may run on";

/// The limits of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    /// Whether a lost lease stops the command.
    pub(crate) stop_when_lost: bool,
    /// How long the command has between SIGTERM and SIGKILL.
    pub(crate) kill_after: Duration,
    /// The maximum time that the command may run.
    pub(crate) max_run: Option<Duration>,
    /// What has to end before the run ends.
    pub(crate) awaited: Awaited,
}

impl Policy {
    /// Returns how long before the deadline of the lease the guardian kills the remaining processes.
    ///
    /// An overloaded kernel may need this time to end a process tree.
    pub(crate) fn margin(&self) -> Duration {
        (self.kill_after / 4).clamp(Duration::from_millis(25), Duration::from_millis(250))
    }
}

/// The reason why dlock stops a command. It takes precedence over the exit status of the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// A lease was lost.
    ///
    /// All leases also count as lost if the kernel refuses a call that dlock needs to guard the command.
    Lost {
        /// This is `None` if it is not known which lease was lost.
        lease: Option<LeaseNumber>,
        /// The reason, for a message.
        why: String,
    },
    /// The holder was asked to release a lease.
    Revoked {
        /// The lease to release. This is `None` for a side lease.
        lease: Option<LeaseNumber>,
        /// The user who has asked, if known.
        by: Option<String>,
    },
    /// The command ran longer than allowed.
    MaxRun,
}

/// An action that the caller of [`RunState`] has to take.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// Tell the user why the command is stopped.
    Announce(StopReason),
    /// Forward a signal to the command.
    Forward(Signal),
    /// Change the deadline of the guardian.
    SetDeadline(Option<Deadline>),
    /// Ask the process tree to end, and kill the remaining processes after this time.
    Stop(Duration),
    /// Kill the process tree.
    Kill,
    /// Kill the guardian, which does not respond.
    KillGuardian,
    /// Tell the user that this process cannot be stopped.
    WarnOfProtected(i32),
    /// Kill the process tree without the guardian, which is dead.
    KillOrphans,
    /// End the run.
    Finish,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// The process tree is being stopped. The guardian must report its end before this time.
    Stopping(BootInstant),
    /// A process cannot be stopped, and the guardian waits for its end.
    Waiting,
}

/// The state of a run.
#[derive(Debug)]
pub(super) struct RunState {
    policy: Policy,
    phase: Phase,
    max_run_at: Option<BootInstant>,
    deadlines: JointDeadline,
    /// When a process tree that is being stopped must be gone, because a lease ends soon afterwards.
    tree_deadline: Option<BootInstant>,
    /// The last signal by which the user has asked the command to end, and its time.
    end_request: Option<(Signal, BootInstant)>,
    /// The signal that stops the command. All others are forwarded.
    pub(super) stop_signal: Option<Signal>,
    pub(super) stop_reason: Option<StopReason>,
    pub(super) status: Option<Status>,
    /// Whether the command has exited, and no process is left that the run waits for.
    is_finished: bool,
    /// The `errno` of a command that could not be started.
    pub(super) failed: Option<i32>,
    /// Whether a process was killed because its time to end was over.
    pub(super) has_killed_overdue: bool,
}

impl RunState {
    pub(super) fn new(policy: Policy, deadlines: JointDeadline, now: BootInstant) -> Self {
        let max_run_at = policy.max_run.map(|span| now.after(span));
        let (phase, tree_deadline) = (Phase::Running, None);
        let mut state = Self {
            policy,
            phase,
            max_run_at,
            deadlines,
            tree_deadline,
            end_request: None,
            stop_signal: None,
            stop_reason: None,
            status: None,
            is_finished: false,
            failed: None,
            has_killed_overdue: false,
        };
        state.apply_deadline();
        state
    }

    /// Applies the earliest deadline of all leases, and returns it.
    pub(super) fn apply_deadline(&mut self) -> Option<Deadline> {
        let earliest = self.deadlines.earliest().map(|(deadline, _)| deadline);
        // The guardian kills the tree one margin before the deadline. If it fails, dlock takes over half a margin
        // later.
        let deadline = earliest.filter(|_| self.policy.stop_when_lost);
        self.tree_deadline = deadline.map(|deadline| deadline.moment().before(self.policy.margin() / 2));
        earliest
    }

    /// Returns when [`RunState::tick`] must be called.
    pub(super) fn due(&self) -> Option<BootInstant> {
        match self.phase {
            Phase::Running => self.max_run_at,
            Phase::Waiting => None,
            Phase::Stopping(timeout) => Some(self.tree_deadline.map_or(timeout, |deadline| deadline.min(timeout))),
        }
    }

    /// Returns the actions that are due at the time `now`.
    pub(super) fn tick(&mut self, now: BootInstant) -> Vec<Action> {
        match self.phase {
            Phase::Running if self.max_run_at.is_some_and(|at| at <= now) => self.stop_for(now, StopReason::MaxRun),
            Phase::Stopping(_) if self.due().is_some_and(|due| due <= now) => {
                self.phase = Phase::Stopping(now.after(GUARDIAN_TIMEOUT));
                self.tree_deadline = None;
                vec![Action::KillGuardian]
            }
            _ => Vec::new(),
        }
    }

    /// Returns the actions that `event` requires.
    pub(super) fn next(&mut self, now: BootInstant, event: Event) -> Vec<Action> {
        match event {
            Event::Signal(signal) => self.signal(now, signal),
            // The heartbeat of a lease that dlock gave up before this run may still send events.
            Event::Lost(lease, _) | Event::Revoked(lease, _) if !self.deadlines.includes(lease) => Vec::new(),
            Event::Lost(lease, why) => self.stop_for(now, StopReason::Lost { lease: Some(lease), why }),
            Event::Revoked(lease, by) => self.stop_for(now, StopReason::Revoked { lease: Some(lease), by }),
            Event::Renewed(lease, deadline) if matches!(self.stop_reason, None | Some(StopReason::MaxRun)) => {
                self.deadlines.extend(lease, deadline);
                vec![Action::SetDeadline(self.apply_deadline())]
            }
            Event::Renewed(..) | Event::Waited => Vec::new(),
            Event::Child(event) => self.child(now, event),
        }
    }

    /// Returns the actions after a failed system call, for the reason `why`. The command is stopped whatever the policy.
    pub(super) fn fail(&mut self, now: BootInstant, why: String) -> Vec<Action> {
        let stop_reason = StopReason::Lost { lease: None, why };
        self.stop_reason = Some(stop_reason.clone());
        let stop = (!self.is_stopping()).then(|| self.stop(now));
        // The stop comes first: without `poll`, writing a message has no time limit.
        stop.into_iter().chain([Action::Announce(stop_reason)]).collect()
    }

    /// Forwards a signal to the command, which decides itself whether to end.
    ///
    /// If the command is already being stopped and the user has asked more than once for its end, it is killed at once.
    /// timeout(1) signals dlock and then its group, and that is one request.
    fn signal(&mut self, now: BootInstant, signal: Signal) -> Vec<Action> {
        let is_copy = self.end_request.is_some_and(|(last, at)| last == signal && now.since(at) < SAME_SENDER);
        if matches!(signal, SIGINT | SIGTERM | SIGQUIT) && !is_copy {
            let is_repeated = self.end_request.replace((signal, now)).is_some();
            if is_repeated && matches!(self.phase, Phase::Stopping(_)) {
                self.phase = Phase::Stopping(now.after(GUARDIAN_TIMEOUT));
                return vec![Action::Kill];
            }
        }
        if self.stop_signal != Some(signal) {
            return vec![Action::Forward(signal)];
        }
        if self.is_stopping() { Vec::new() } else { vec![self.stop(now)] }
    }

    pub(super) fn stop_for(&mut self, now: BootInstant, stop_reason: StopReason) -> Vec<Action> {
        let stop = self.policy.stop_when_lost || !matches!(stop_reason, StopReason::Lost { .. });
        let mut actions = Vec::new();
        if matches!(self.stop_reason, None | Some(StopReason::MaxRun)) && stop_reason != StopReason::MaxRun
            || self.stop_reason.is_none()
        {
            self.stop_reason = Some(stop_reason.clone());
            actions.push(Action::Announce(stop_reason));
        }
        if !stop {
            actions.push(Action::SetDeadline(None));
        } else if !self.is_stopping() {
            actions.push(self.stop(now));
        }
        actions
    }

    fn stop(&mut self, now: BootInstant) -> Action {
        self.phase = Phase::Stopping(now.after(self.policy.kill_after + GUARDIAN_TIMEOUT));
        Action::Stop(self.policy.kill_after)
    }

    fn child(&mut self, now: BootInstant, event: ChildEvent) -> Vec<Action> {
        match event {
            ChildEvent::Failed(errno) => {
                self.failed = Some(errno);
                vec![Action::Finish]
            }
            ChildEvent::Ended(status) => {
                self.status = Some(status);
                match status {
                    _ if self.is_stopping() => Vec::new(),
                    Status::Exited(_) => Vec::new(),
                    // A command that was killed could not clean up. The processes that it started must not run beside
                    // the next holder.
                    Status::Killed(_) => vec![self.stop(now)],
                }
            }
            ChildEvent::Finished(status) => {
                self.status = Some(status);
                self.is_finished = true;
                // The guardian has ended without seeing the stop, so dlock kills the daemons.
                if self.is_stopping() { Vec::new() } else { vec![Action::Finish] }
            }
            ChildEvent::Expired => {
                let lease = self.deadlines.earliest().map(|(_, lease)| lease);
                let why = if self.deadlines.is_empty() { NOT_CONFIRMED } else { NOT_IN_TIME };
                let mut actions = self.stop_for(now, StopReason::Lost { lease, why: why.into() });
                // The guardian has already begun to kill the process tree.
                actions.retain(|action| !matches!(action, Action::Stop(_)));
                actions
            }
            ChildEvent::Protected(pid) => {
                self.phase = Phase::Waiting;
                vec![Action::WarnOfProtected(pid)]
            }
            ChildEvent::Gone => vec![Action::Finish],
            ChildEvent::Orphaned => vec![Action::KillOrphans, Action::Finish],
        }
    }

    /// Returns whether the command may still run, or background work for which the run waits.
    pub(super) fn has_work_left(&self) -> bool {
        !self.is_finished && !matches!(self.status, Some(Status::Killed(_)))
    }

    /// Returns when dlock stops to wait for processes that it kills `now`. With its lease, it keeps the key until they have ended.
    pub(super) fn give_up_at(&self, now: BootInstant) -> Option<BootInstant> {
        matches!(self.stop_reason, Some(StopReason::Lost { lease: Some(_), .. })).then(|| now.after(GUARDIAN_TIMEOUT))
    }

    /// Returns whether neither dlock nor the user has asked the command to end, and no lease is lost.
    pub(super) fn is_undisturbed(&self) -> bool {
        !self.is_stopping() && self.stop_reason.is_none() && self.end_request.is_none()
    }

    /// Ignores all further events of the leases.
    pub(super) fn forget_leases(&mut self) {
        self.deadlines = JointDeadline::default();
    }

    fn is_stopping(&self) -> bool {
        self.phase != Phase::Running
    }
}

#[cfg(test)]
mod tests {
    use super::{Action, Awaited, Policy, RunState, StopReason};
    use crate::events::event::{ChildEvent, Event};
    use crate::events::joint_deadline::{JointDeadline, LeaseNumber};
    use crate::os::clock::{BootInstant, Deadline};
    use crate::os::sys::Status;
    use nix::sys::signal::Signal::{SIGINT, SIGTERM, SIGWINCH};
    use std::sync::LazyLock;
    use std::time::Duration;

    /// The lease of the run.
    static LEASE: LazyLock<LeaseNumber> = LazyLock::new(LeaseNumber::unique);
    const KILL_AFTER: Duration = Duration::from_secs(5);
    const START: BootInstant = BootInstant::since_boot(Duration::from_secs(1000));

    fn after(seconds: u64) -> BootInstant {
        START.after(Duration::from_secs(seconds))
    }

    fn state(stop_when_lost: bool, max_run: Option<u64>) -> RunState {
        let max_run = max_run.map(Duration::from_secs);
        let policy = Policy { stop_when_lost, kill_after: KILL_AFTER, max_run, awaited: Awaited::Work };
        let mut deadlines = JointDeadline::default();
        deadlines.add(*LEASE, None);
        RunState::new(policy, deadlines, START)
    }

    fn lost() -> Event {
        Event::Lost(*LEASE, "gone".into())
    }

    fn child(event: ChildEvent) -> Event {
        Event::Child(event)
    }

    #[test]
    fn a_copy_of_a_signal_is_no_second_request() {
        let mut state = state(true, None);
        state.next(START, Event::Signal(SIGTERM));
        assert_eq!(state.next(START, child(ChildEvent::Ended(Status::Killed(15)))), [Action::Stop(KILL_AFTER)]);
        assert_eq!(state.next(START, Event::Signal(SIGTERM)), [Action::Forward(SIGTERM)]);
        assert_eq!(state.next(after(1), Event::Signal(SIGTERM)), [Action::Kill]);
    }

    #[test]
    fn forwarded_signals_alone_never_stop_the_command() {
        let mut state = state(true, None);
        for signal in [SIGTERM, SIGINT, SIGTERM, SIGWINCH] {
            assert_eq!(state.next(START, Event::Signal(signal)), [Action::Forward(signal)]);
        }
        assert_eq!(state.due(), None);
        assert_eq!(state.next(START, child(ChildEvent::Finished(Status::Exited(3)))), [Action::Finish]);
        assert_eq!((state.status, state.stop_reason), (Some(Status::Exited(3)), None));
    }

    #[test]
    fn the_remaining_processes_of_a_killed_command_are_stopped() {
        let mut state = state(true, None);
        assert_eq!(state.next(START, child(ChildEvent::Ended(Status::Killed(15)))), [Action::Stop(KILL_AFTER)]);
        assert_eq!(state.next(START, child(ChildEvent::Gone)), [Action::Finish]);
        assert_eq!((state.status, state.stop_reason), (Some(Status::Killed(15)), None));
    }

    #[test]
    fn a_lost_lease_stops_the_command_and_all_its_processes() {
        let mut state = state(true, None);
        let stop_reason = StopReason::Lost { lease: Some(*LEASE), why: "gone".into() };
        assert_eq!(state.next(START, lost()), [Action::Announce(stop_reason.clone()), Action::Stop(KILL_AFTER)]);
        assert_eq!(state.next(START, lost()), [], "it is announced once");
        assert_eq!(
            state.next(START, child(ChildEvent::Ended(Status::Exited(0)))),
            [],
            "its other processes may still run"
        );
        assert_eq!(state.next(START, child(ChildEvent::Gone)), [Action::Finish]);
        assert_eq!((state.status, state.stop_reason), (Some(Status::Exited(0)), Some(stop_reason)));
    }

    #[test]
    fn an_ignored_loss_removes_the_deadline_but_a_revocation_still_stops_the_command() {
        let mut state = state(false, None);
        assert_eq!(state.next(START, lost()).last(), Some(&Action::SetDeadline(None)));
        let late = Event::Renewed(*LEASE, Deadline::of_lease(START, KILL_AFTER));
        assert_eq!(state.next(START, late), [], "a late renewal does not restore the deadline");
        assert_eq!(state.next(START, Event::Revoked(*LEASE, None)), [Action::Stop(KILL_AFTER)]);
    }

    #[test]
    fn the_time_limit_stops_the_command_and_a_revocation_takes_precedence() {
        let mut state = state(true, Some(10));
        assert_eq!(state.due(), Some(after(10)));
        assert_eq!(state.tick(after(9)), []);
        assert_eq!(state.tick(after(10)), [Action::Announce(StopReason::MaxRun), Action::Stop(KILL_AFTER)]);
        assert_eq!(
            state.next(after(11), Event::Revoked(*LEASE, None)),
            [Action::Announce(StopReason::Revoked { lease: Some(*LEASE), by: None })]
        );
        assert_eq!(state.stop_reason, Some(StopReason::Revoked { lease: Some(*LEASE), by: None }));
    }

    #[test]
    fn a_second_interrupt_kills_a_command_that_is_being_stopped() {
        let mut state = state(true, None);
        assert_eq!(state.next(START, Event::Signal(SIGINT)), [Action::Forward(SIGINT)]);
        let _ = state.next(START, Event::Revoked(*LEASE, None));
        assert_eq!(state.next(START, Event::Signal(SIGWINCH)), [Action::Forward(SIGWINCH)]);
        assert_eq!(state.next(after(1), Event::Signal(SIGINT)), [Action::Kill]);
    }

    #[test]
    fn a_guardian_that_is_frozen_or_dead_is_replaced() {
        let mut state = state(true, None);
        let _ = state.next(START, Event::Revoked(*LEASE, None));
        assert_eq!(state.tick(after(5)), [], "the command's own time is not over before that");
        assert_eq!(state.tick(after(6)), [Action::KillGuardian]);
        let orphaned = state.next(after(6), child(ChildEvent::Orphaned));
        assert_eq!(orphaned, [Action::KillOrphans, Action::Finish]);
    }

    #[test]
    fn a_guardian_that_waits_for_a_process_of_another_user_is_not_replaced() {
        let mut state = state(true, None);
        let _ = state.next(START, Event::Revoked(*LEASE, None));
        assert_eq!(state.next(after(5), child(ChildEvent::Protected(7))), [Action::WarnOfProtected(7)]);
        assert_eq!(state.due(), None);
        for _ in 0..2 {
            assert_eq!(state.next(after(9), Event::Signal(SIGINT)), [Action::Forward(SIGINT)]);
        }
        assert_eq!(state.next(after(9), child(ChildEvent::Gone)), [Action::Finish]);
    }

    #[test]
    fn a_missed_deadline_is_a_lost_lease_that_the_guardian_handles() {
        let mut state = state(true, None);
        let actions = state.next(START, child(ChildEvent::Expired));
        assert!(matches!(actions[..], [Action::Announce(StopReason::Lost { .. })]), "{actions:?}");
        let _ = state.next(START, child(ChildEvent::Ended(Status::Killed(9))));
        assert_eq!(state.next(START, child(ChildEvent::Gone)), [Action::Finish]);
    }
    #[test]
    fn the_guardian_gets_the_earliest_deadline_and_the_first_loss_of_any_lease_counts() {
        let (policy, other) = (state(true, None).policy, LeaseNumber::unique());
        let at = |seconds| Deadline::of_lease(after(seconds), KILL_AFTER);
        let mut deadlines = JointDeadline::default();
        deadlines.add(*LEASE, Some(at(0)));
        deadlines.add(other, Some(at(1)));
        let mut state = RunState::new(policy, deadlines, START);
        assert_eq!(state.next(START, Event::Renewed(other, at(9))), [Action::SetDeadline(Some(at(0)))]);
        assert_eq!(state.next(START, Event::Renewed(*LEASE, at(10))), [Action::SetDeadline(Some(at(9)))]);
        assert_eq!(state.next(START, Event::Lost(LeaseNumber::unique(), "released".into())), []);
        let stop_reason = StopReason::Revoked { lease: Some(other), by: None };
        let actions = state.next(START, Event::Revoked(other, None));
        assert_eq!(actions, [Action::Announce(stop_reason), Action::Stop(KILL_AFTER)]);
        assert_eq!(state.next(START, lost()), []);
    }
}
