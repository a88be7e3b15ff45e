//! The keeper of `dlock acquire --while`: a process that holds a lease for as long as another process runs.
//!
//! The store treats its lease like that of a `dlock run`. So `dlock unlock` revokes the lease, and the key stays taken
//! until the keeper has stopped the process.

mod background_process;
pub(crate) mod kept;
mod orphans;
mod relations;
pub(crate) mod release_notice;
mod watched;
mod work;

use std::os::fd::AsFd as _;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use nix::poll::PollFlags;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use self::background_process::BackgroundProcess;
pub(crate) use self::background_process::Forked;
use self::release_notice::{Listener, Notice};
use self::watched::WatchedProcess;
use self::work::Work;
use crate::child::{Awaited, Policy};
use crate::codes::{MessageCode, log_error, log_warn};
use crate::config::RequestOptions;
use crate::config::settings::Settings;
use crate::events::event::{Event, NOT_IN_TIME};
use crate::events::event_loop::{EventLoop, Woken};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::{Lease, LeaseSet};
use crate::model::{self, AcquireRequest, CommandExit, EventKind, Holder, Key};
use crate::os::clock::{BootInstant, Deadline};
use crate::os::process::{self, KEEPER_NAME, Stat};

/// How often the keeper looks whether the process has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long the store may take to tell why a lease has ended.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the keeper.
pub(crate) struct Keeper {
    own: BackgroundProcess,
    process: WatchedProcess,
    policy: Policy,
    notices: Option<Listener>,
}

/// Why the keeper gives up its lease.
enum End {
    ProcessEnded,
    /// The script releases the lease, until this notice is readable.
    Releasing(Notice),
    /// The lease was lost, for this reason.
    Lost(String),
    /// The lease was revoked, by this user if known.
    Revoked(Option<String>),
}

impl Keeper {
    /// Forks the keeper for the process `pid`. The keeper goes on to acquire the key, and dlock waits for the result.
    ///
    /// `ttl` is the argument of `--ttl`. This must happen before dlock starts a thread or opens a store.
    pub(crate) fn fork(pid: i32, ttl: Option<&str>, settings: &Settings) -> Result<Forked<Self>, ExitError> {
        let process = find_process(Pid::from_raw(pid))?;
        let kill_after = settings.lease_times(ttl, None)?.kill_after.value;
        let policy = Policy { stop_when_lost: true, kill_after, max_run: None, awaited: Awaited::Command };
        let forked = BackgroundProcess::fork(KEEPER_NAME);
        Ok(match forked.map_err(|error| ExitError::os("cannot start the keeper", &error))? {
            Forked::Parent(status) => Forked::Parent(status),
            Forked::Child(own) => Forked::Child(Self { own, process, policy, notices: None }),
        })
    }

    /// Makes a request one of this keeper. From now on, the end of the process arrives at `events` as a SIGHUP.
    pub(crate) fn prepare(&self, request: &mut AcquireRequest, events: &mut EventLoop) {
        let process = self.process;
        let sender = events.sender();
        request.attended = true;
        request.info.program = process::program(process.pid().as_raw());
        request.info.has_keeper = true;
        request.info.keeper_processes = kept::processes(process.pid().as_raw()).map(Box::new);
        events.postpone(BootInstant::now(), move || {
            if process.has_ended() {
                sender.send(Event::Signal(Signal::SIGHUP));
                return None;
            }
            Some(BootInstant::now().after(CHECK_INTERVAL))
        });
    }

    /// Tells the user if the key is held for the process already, and returns whether it is.
    ///
    /// The wait goes on, because a subshell may release the key.
    pub(crate) fn warn_of_own_lease(&self, key: &Key, holders: &[Holder]) -> bool {
        let pid = self.process.pid();
        let is_held = holders.iter().any(|holder| kept::is_for(holder, pid.as_raw()));
        if is_held {
            log_error!(Waiting, "'{key}' is held for process {pid} already; waiting until that process releases it");
        }
        is_held
    }

    /// Listens for the notice that the script releases this lease. Without the socket, the keeper learns that from the store.
    pub(crate) fn listen(&mut self, lease: &Lease) {
        self.notices = Listener::bind(lease.key(), lease.id()).ok();
    }

    /// Reports that the process has ended during the wait, and returns the exit status. Returns `None` if it still runs.
    pub(crate) fn report_early_end(&self, options: &RequestOptions) -> Option<ExitStatus> {
        if !self.process.has_ended() {
            return None;
        }
        log_warn!(Busy, "process {} has ended while dlock waited for '{}'", self.process.pid(), options.key);
        Some(ExitStatus::Code(options.conflict))
    }

    /// Lets dlock exit, and holds `lease` until the script releases it, or the process and its commands have ended.
    ///
    /// Stops the process if the lease is lost or revoked. Adds the lease to the empty set `held`, and returns the exit with which
    /// the caller releases it.
    pub(crate) fn keep(&mut self, lease: Lease, held: &mut LeaseSet, events: &mut EventLoop) -> CommandExit {
        let mut work = Work::of(self.process);
        work.look();
        self.own.detach();
        let key = lease.key().clone();
        held.add(lease);
        held.keep_later(self.policy.kill_after, events);
        let end = self.await_end(&mut work, held, events);
        // A release that comes now need not wait for an answer.
        self.notices = None;
        match end {
            End::ProcessEnded => CommandExit::default(),
            End::Releasing(notice) => {
                // If the keeper ended the lease first, `dlock release` would report a loss.
                let release = [(notice.as_fd(), PollFlags::POLLIN)];
                while !self.process.has_ended() && !matches!(events.wait(&release, None), Woken::Ready(_)) {}
                CommandExit::default()
            }
            End::Lost(_) if self.was_released(held, &key) => CommandExit::default(),
            End::Lost(why) => self.stop(&work, held, MessageCode::Lost, &format!("lost '{key}': {why}")),
            End::Revoked(by) => {
                let by = by.as_deref().unwrap_or("an unknown user");
                self.stop(&work, held, MessageCode::Revoked, &format!("'{key}' was unlocked by {by}"))
            }
        }
    }

    /// Stops the processes that need the key, and tells the script `why`. Returns the exit for the history of the key.
    fn stop(&self, work: &Work, held: &LeaseSet, code: MessageCode, why: &str) -> CommandExit {
        let processes = work.processes();
        let Some(pid) = processes.first().map(|process| process.pid()) else { return CommandExit::default() };
        let reopen_stderr = self.own.stderr_opener(self.process.pid());
        let message = format!("{why}; stopping process {pid}");
        let announce = move || {
            reopen_stderr();
            log::error!(code = code; "{message}");
        };
        WatchedProcess::stop(processes, self.policy, deadline(held), announce);
        CommandExit { exit: Some(Code::Lost.number().into()), ..CommandExit::default() }
    }

    /// Waits for a reason to give up the lease.
    ///
    /// Signals are none: a service manager sends them to all processes, and the script needs the key while it cleans up.
    fn await_end(&self, work: &mut Work, held: &mut LeaseSet, events: &mut EventLoop) -> End {
        let mut loss = None;
        loop {
            let stop_at = deadline(held).map(|deadline| WatchedProcess::stop_time(self.policy, deadline));
            let descriptors = self.notices.iter().map(Listener::as_fd).chain(work.ends());
            let descriptors: Vec<_> = descriptors.map(|descriptor| (descriptor, PollFlags::POLLIN)).collect();
            let woken = events.wait(&descriptors, stop_at.into_iter().chain([work.next_look()]).min());
            // A release looks like a loss, but its notice comes first.
            if let Some(mut notice) = self.notices.as_ref().and_then(Listener::receive) {
                let abandoned = work.abandoned_before(notice.sender);
                if !notice.answer(abandoned.last().map(|command| command.pid())) || abandoned.is_empty() {
                    return End::Releasing(notice);
                }
                work.narrow_to(abandoned, notice.sender);
            }
            match woken {
                _ if work.has_ended() => return End::ProcessEnded,
                Woken::Event(Event::Lost(_, why)) => loss = Some(End::Lost(why)),
                Woken::Event(Event::Revoked(_, by)) => loss = Some(End::Revoked(by)),
                Woken::Event(event) => held.apply(&event),
                Woken::Due if stop_at.is_some_and(|at| at.left().is_zero()) => {
                    return loss.unwrap_or_else(|| End::Lost(NOT_IN_TIME.into()));
                }
                Woken::Due => work.look(),
                Woken::Ready(_) => work.note_end(),
            }
            // A revoked key stays taken until the keeper knows what to stop, or until the lease leaves no more time.
            if let Some(end) = loss.take_if(|_| !work.is_in_doubt()) {
                return end;
            }
        }
    }

    /// Returns whether the record shows a release of the lease. Its notice does not come from another host, container or user.
    ///
    /// The request never delays a stop that is due.
    fn was_released(&self, held: &LeaseSet, key: &Key) -> bool {
        let spare = deadline(held).map(|deadline| deadline.moment().before(self.policy.kill_after).left());
        let store = Arc::clone(held.store());
        let lease = held[key].id();
        let key = key.clone();
        let (sender, answer) = mpsc::channel();
        // Without the thread there is no answer, and the lease counts as lost.
        let _ = thread::Builder::new().name("history".into()).spawn(move || drop(sender.send(store.inspect(&key))));
        let answer = answer.recv_timeout(spare.map_or(HISTORY_TIMEOUT, |spare| spare.min(HISTORY_TIMEOUT)));
        let Ok(Ok(Some(record))) = answer else { return false };
        let is_release = |event: &model::Event| event.kind == EventKind::Released && event.lease == lease.short();
        // The release has no event yet while a run of the owner is inside.
        record.removal(lease).is_some()
            || record.events.iter().any(is_release)
            || record.hold(lease).is_some_and(Holder::was_released)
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
        None if Stat::read(pid.as_raw()).is_none() && process::exists(pid.as_raw()) => {
            format!("/proc hides process {pid}; run dlock as the user of that process")
        }
        None => format!("there is no process {pid}"),
        Some(_) if pid == Pid::this() => format!("process {pid} is this dlock itself; call dlock without 'exec'"),
        Some(process) if process.is_protected() => {
            format!("if the lease were lost, dlock could not stop process {pid}; run dlock as the user of that process")
        }
        Some(_) if pid.as_raw() == 1 => {
            "if the lease were lost, dlock could not stop process 1; use 'dlock run', or start \
             the container with an init process ('docker run --init')"
                .into()
        }
        Some(_) if Stat::read(pid.as_raw()).is_some_and(|stat| stat.is_of_kernel()) => {
            format!("process {pid} is a part of the kernel; give the id of your script, '$$'")
        }
        Some(process) => return Ok(process),
    };
    Err(ExitError::usage(format!("--while: {problem}")))
}
