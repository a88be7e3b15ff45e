//! The keeper of `dlock acquire --while`: a process that holds a lease for as long as another process runs.
//!
//! The store treats its lease like that of a `dlock run`. So `dlock unlock` revokes the lease, and the key stays taken
//! until the keeper has stopped the process.

use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use nix::poll::PollFlags;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::acquire;
use super::background_process::{BackgroundProcess, Forked};
use super::release_notice::Listener;
use crate::child::{Policy, WatchedProcess};
use crate::clock::{BootInstant, Deadline};
use crate::config::{AcquireOptions, Settings};
use crate::event::{Event, NOT_IN_TIME};
use crate::event_loop::{EventLoop, Woken};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::{Lease, LeaseSet};
use crate::message_code::{MessageCode, log_warn};
use crate::model::{self, AcquireRequest, CommandExit, EventKind, Holder, Key};
use crate::process::{self, KEEPER_NAME};

/// How often the keeper looks whether the process has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long the store may take to tell why a lease has ended.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the keeper.
pub(in crate::command) struct Keeper {
    own: BackgroundProcess,
    process: WatchedProcess,
    policy: Policy,
    notices: Option<Listener>,
}

/// Why the keeper gives up its lease.
enum End {
    ProcessEnded,
    /// The script releases the lease, until this notice is readable.
    Releasing(UnixStream),
    /// The lease was lost, for this reason.
    Lost(String),
    /// The lease was revoked, by this user if known.
    Revoked(Option<String>),
}

impl Keeper {
    /// Forks the keeper for the process `pid`. The keeper goes on to acquire the key, and dlock waits for the result.
    ///
    /// `ttl` is the argument of `--ttl`. This must happen before dlock starts a thread or opens a store.
    pub(in crate::command) fn fork(
        pid: i32,
        ttl: Option<&str>,
        settings: &Settings,
    ) -> Result<Forked<Self>, ExitError> {
        let process = find_process(Pid::from_raw(pid))?;
        let kill_after = settings.kill_after(None, &settings.ttl(ttl)?)?.value;
        let policy = Policy { stop_when_lost: true, kill_after, max_run: None, wait_for_background: false };
        let forked = BackgroundProcess::fork(KEEPER_NAME);
        Ok(match forked.map_err(|error| ExitError::os("cannot start the keeper", &error))? {
            Forked::Parent(status) => Forked::Parent(status),
            Forked::Child(own) => Forked::Child(Self { own, process, policy, notices: None }),
        })
    }

    /// Makes `request` one of this keeper. From now on, the end of the process arrives at `events` as a SIGHUP.
    pub(in crate::command) fn prepare(&self, request: &mut AcquireRequest, events: &mut EventLoop) {
        let (process, sender) = (self.process, events.sender());
        request.attended = true;
        request.info.pid = process.pid().as_raw().unsigned_abs();
        request.info.program = process::program(process.pid().as_raw());
        request.info.set_keeper();
        events.postpone(BootInstant::now(), move || {
            if process.has_ended() {
                sender.send(Event::Signal(Signal::SIGHUP));
                return None;
            }
            Some(BootInstant::now().after(CHECK_INTERVAL))
        });
    }

    /// Listens for the notice that the script releases this lease. Without the socket, the keeper learns that from the store.
    pub(in crate::command) fn listen(&mut self, lease: &Lease) {
        self.notices = Listener::bind(lease.key(), lease.id()).ok();
    }

    /// Reports that the process has ended during the wait, and returns the exit status. Returns `None` if it still runs.
    pub(in crate::command) fn report_early_end(&self, options: &AcquireOptions) -> Option<ExitStatus> {
        self.process.has_ended().then(|| {
            log_warn!(Busy, "process {} has ended while dlock waited for '{}'", self.process.pid(), options.key);
            ExitStatus::Code(options.conflict)
        })
    }

    /// Lets dlock exit, and holds `lease` until the script releases it or the process has ended. `held` is an empty set.
    ///
    /// Stops the process if the lease is lost or revoked.
    pub(in crate::command) fn keep(mut self, lease: Lease, mut held: LeaseSet, events: &mut EventLoop) {
        self.own.detach();
        let key = lease.key().clone();
        held.add(lease);
        held.keep_later(self.policy.kill_after, events);
        let stop = |held: &LeaseSet, code: MessageCode, why: String| {
            let pid = self.process.pid();
            self.own.reopen_stderr(pid);
            self.process.stop(
                self.policy,
                deadline(held),
                || log::error!(code = code; "{why}; stopping process {pid}"),
            );
            Some(Code::Lost.number().into())
        };
        let exit = match self.await_end(&mut held, events) {
            End::ProcessEnded => None,
            End::Releasing(notice) => {
                // If the keeper ended the lease first, `dlock release` would report a loss.
                let release = [(notice.as_fd(), PollFlags::POLLIN)];
                while !self.process.has_ended() && !matches!(events.wait(&release, None), Woken::Ready(_)) {}
                None
            }
            End::Lost(_) if self.was_released(&held, &key) => None,
            End::Lost(why) => stop(&held, MessageCode::Lost, format!("lost '{key}': {why}")),
            End::Revoked(by) => {
                let by = by.as_deref().unwrap_or("an unknown user");
                stop(&held, MessageCode::Revoked, format!("'{key}' was unlocked by {by}"))
            }
        };
        acquire::release_all(held, &|_| Some(CommandExit { exit, ..CommandExit::default() }), true);
    }

    /// Waits for a reason to give up the lease.
    ///
    /// Signals are none: a service manager sends them to all processes, and the script needs the key while it cleans up.
    fn await_end(&self, held: &mut LeaseSet, events: &mut EventLoop) -> End {
        let notices: Vec<_> = self.notices.iter().map(|socket| (socket.as_fd(), PollFlags::POLLIN)).collect();
        loop {
            let stop_at = deadline(held).map(|deadline| WatchedProcess::stop_time(self.policy, deadline));
            let woken = events.wait(&notices, stop_at);
            // A release looks like a loss, but its notice comes first.
            if let Some(notice) = self.notices.as_ref().and_then(Listener::receive) {
                return End::Releasing(notice);
            }
            match woken {
                _ if self.process.has_ended() => return End::ProcessEnded,
                Woken::Event(Event::Lost(_, why)) => return End::Lost(why),
                Woken::Event(Event::Revoked(_, by)) => return End::Revoked(by),
                Woken::Event(event) => held.apply(&event),
                Woken::Due => return End::Lost(NOT_IN_TIME.into()),
                Woken::Ready(_) => {}
            }
        }
    }

    /// Returns whether the history of the key shows a release of the lease. Its notice may come from another host or user.
    ///
    /// The request never delays a stop that is due.
    fn was_released(&self, held: &LeaseSet, key: &Key) -> bool {
        let spare = deadline(held).map(|deadline| deadline.moment().before(self.policy.kill_after).left());
        let (store, lease, key) = (Arc::clone(held.store()), held[key].id().short(), key.clone());
        let (sender, answer) = mpsc::channel();
        // Without the thread there is no answer, and the lease counts as lost.
        let _ = thread::Builder::new().name("history".into()).spawn(move || drop(sender.send(store.inspect(&key))));
        let answer = answer.recv_timeout(spare.map_or(HISTORY_TIMEOUT, |spare| spare.min(HISTORY_TIMEOUT)));
        let is_release = |event: &model::Event| event.kind == EventKind::Released && event.lease == lease;
        // The release has no event yet while a run of the owner is inside.
        let is_left = |holder: &Holder| holder.lease.short() == lease && holder.was_released();
        matches!(answer, Ok(Ok(Some(record))) if record.events.iter().any(is_release) || record.holders.iter().any(is_left))
    }
}

/// Returns the end of the lease, or `None` if the store itself sees that the keeper is alive.
fn deadline(held: &LeaseSet) -> Option<Deadline> {
    held.deadlines().earliest().map(|(deadline, _)| deadline)
}

/// Returns the process of `--while`, if a keeper can watch and stop it.
fn find_process(pid: Pid) -> Result<WatchedProcess, ExitError> {
    if !WatchedProcess::is_supported() {
        return Err(ExitError::new(Code::Os, "'--while' needs the /proc of this pid namespace"));
    }
    let problem = match WatchedProcess::find(pid) {
        None => format!("there is no process {pid}"),
        Some(_) if pid == Pid::this() => format!("process {pid} is this dlock itself; call dlock without 'exec'"),
        Some(process) if process.is_protected() => {
            format!("dlock could not stop process {pid} if the lease were lost; run dlock as the user of that process")
        }
        Some(process) => return Ok(process),
    };
    Err(ExitError::usage(format!("--while: {problem}")))
}
