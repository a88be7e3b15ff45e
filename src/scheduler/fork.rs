//! What all children of the loop share: each is a fork that works with the data of the loop, opens the store anew, and sends its
//! results over a channel.

use std::collections::BTreeMap;
use std::ffi::{CStr, OsString};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::process::Command;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal::{self, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use nix::unistd::{ForkResult, Pid};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::jobs::Job;
use crate::codes::log_info;
use crate::config::settings::Settings;
use crate::connect::open;
use crate::exit::{Code, ExitError, ExitStatus, catch_bugs};
use crate::holder::host_time;
use crate::job::Clocks;
use crate::model::{Key, Record};
use crate::os::{channel, signal, sys};
use crate::store::{Cx, ErrorKind, OpenMode, Store, StoreError};

/// The signals that the loop handles.
pub(super) const SIGNALS: [Signal; 7] = [SIGTERM, SIGINT, SIGQUIT, SIGHUP, SIGUSR1, SIGUSR2, SIGCHLD];

/// A child, as the loop sees it.
pub(super) struct Child {
    pub(super) pid: Pid,
    /// The channel, until the child has closed it.
    pub(super) channel: Option<OwnedFd>,
}

/// The loop, as a child sees it.
pub(super) struct Parent(OwnedFd);

/// Forks a child with this `name`, which begins with `lock-`.
pub(super) fn start(name: &CStr, work: impl FnOnce(&Parent)) -> io::Result<Child> {
    let (channel, other_end) = channel::pair()?;
    let forked = signal::with_signals_blocked(|| {
        let forked = sys::fork()?;
        if forked.is_child() {
            // The handlers would wake the loop.
            for signal in SIGNALS {
                sys::restore_default(signal as i32);
            }
        }
        Ok(forked)
    })?;
    if let ForkResult::Parent { child: pid } = forked {
        return Ok(Child { pid, channel: Some(channel) });
    }
    drop(channel);
    // These only change how the process is shown.
    let _ = prctl::set_name(name);
    sys::replace_arguments(&name.to_bytes()["lock-".len()..]);
    catch_bugs(|| {
        work(&Parent(other_end));
        ExitStatus::OK
    });
    #[cfg(feature = "nfs")]
    crate::store::nfs::end_helper();
    sys::end_fork();
}

impl Parent {
    pub(super) fn send(&self, message: &impl Serialize) {
        // An error means that the loop no longer listens.
        let _ = poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLOUT)], PollTimeout::NONE);
        let _ = channel::send(&self.0, message, &[]);
    }

    /// Waits for a message. Returns `None` if the loop has gone.
    pub(super) fn receive<T: DeserializeOwned>(&self) -> Option<T> {
        channel::receive(&self.0).ok().flatten().map(|(message, _)| message)
    }

    /// Lets the kernel kill this process if the loop dies. If that fails, the process only ends later.
    pub(super) fn share_fate() {
        let _ = prctl::set_pdeathsig(Signal::SIGKILL);
    }
}

impl Child {
    /// Sends a message. If that fails, the child has died or is stuck, which the caller finds out anyway.
    pub(super) fn send(&self, message: &impl Serialize) {
        let _ = self.channel.as_ref().map(|channel| channel::send(channel, message, &[]));
    }

    pub(super) fn channel(&self) -> Option<BorrowedFd<'_>> {
        self.channel.as_ref().map(OwnedFd::as_fd)
    }

    /// Returns the next message that has arrived.
    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        let channel = self.channel.as_ref().filter(|channel| channel::is_ready(*channel))?;
        let message = channel::receive(channel).ok().flatten().map(|(message, _)| message);
        self.channel.take_if(|_| message.is_none());
        message
    }

    /// Sends a signal. The loop has not waited for this child yet, so the id is still its own.
    pub(super) fn signal(&self, signal: Signal) {
        let _ = sys::kill(self.pid, signal as i32);
    }
}

/// Gives a command these variables, and removes those without a value.
pub(super) fn set_variables(command: &mut Command, variables: impl Iterator<Item = (String, Option<OsString>)>) {
    for (name, value) in variables {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
}

// Opens the store for a child of the loop, and reads the records of jobs.

/// How many records are in memory at once.
pub(super) const KEYS_AT_ONCE: usize = 500;

/// Opens the store of the loop with its present password, passes it to `work`, and closes it.
pub(super) fn with_store<T>(
    settings: &Settings,
    work: impl FnOnce(&dyn Store) -> Result<T, ExitError>,
) -> Result<T, ExitError> {
    let mut settings = settings.clone();
    let address = settings.read_store_again()?;
    check_store(&settings.store.value.identity(), &address.identity())?;
    settings.store.value = address;
    let store = open(&settings, OpenMode::Lock)?;
    let result = work(&*store);
    store.connections().close();
    result
}

/// Fails if a file with the URL names another store than at the start of the loop. Both stores would run each job.
pub(super) fn check_store(wanted: &str, found: &str) -> Result<(), ExitError> {
    if wanted == found {
        return Ok(());
    }
    let message = format!(
        "the configuration names {found} in place of {wanted} now; change it back, or stop dlock on all hosts first"
    );
    Err(ExitError::new(Code::Config, message))
}

/// Returns the records of these keys, and the time. A key that was never used has an empty record.
pub(super) fn read_records(
    store: &dyn Store,
    keys: &[Key],
) -> Result<(Vec<Result<Record, StoreError>>, Clocks), StoreError> {
    let is_refusal = |error: &StoreError| error.kind == ErrorKind::Refused;
    let records = store.inspect_all(keys);
    if records.as_ref().map_or_else(is_refusal, |all| all.iter().all(|one| one.as_ref().is_err_and(is_refusal))) {
        // This needs no key, so it fails if it is the login that the store refuses.
        store.clock(Cx::default())?;
    }
    let records = match records {
        // Some stores refuse all keys for the sake of one.
        Err(error) if is_refusal(&error) => keys.iter().map(|key| store.inspect_head(key)).collect(),
        records => records?,
    };
    let is_down = records.iter().all(|record| record.as_ref().is_err_and(StoreError::is_temporary));
    if is_down && let Some(Err(error)) = records.first() {
        return Err(error.clone());
    }
    // A store may tell its time only together with a record.
    let has_record = records.iter().any(|record| matches!(record, Ok(Some(_))));
    let now = if has_record || records.iter().all(Result::is_err) { store.now() } else { store.clock(Cx::default())? };
    let or_new =
        |(key, record): (&Key, Result<Option<Record>, _>)| Ok(record?.unwrap_or_else(|| Record::new(key.clone())));
    let clocks = Clocks { host: host_time(), store: now, grain: store.connections().clock_grain() };
    Ok((keys.iter().zip(records).map(or_new).collect(), clocks))
}

/// Returns the records of the side leases of those `jobs` that may have any, by the keys of the jobs.
///
/// A record that cannot be read only delays an alarm until the next poll.
pub(super) fn read_side_leases<'a>(
    store: &dyn Store,
    jobs: impl Iterator<Item = (&'a Job, &'a Result<Record, StoreError>)>,
) -> BTreeMap<Key, Record> {
    let may_have_any =
        |job: &Job, record: &Record| job.alarm.is_some() && (job.overlaps() || record.may_have_side_leases());
    let jobs = jobs.filter(|(job, record)| record.as_ref().is_ok_and(|record| may_have_any(job, record)));
    let (names, keys): (Vec<Key>, Vec<Key>) =
        jobs.map(|(job, _)| (job.key.clone(), Key::of_side_leases(&job.key))).unzip();
    let mut sides = BTreeMap::new();
    if keys.is_empty() {
        return sides;
    }
    for (name, side) in names.into_iter().zip(store.inspect_all(&keys).unwrap_or_else(|error| vec![Err(error)])) {
        match side {
            Ok(side) => sides.extend(side.map(|side| (name, side))),
            Err(error) => log_info!(Retry, "cannot read the commands of '{name}' that have run on: {error}"),
        }
    }
    sides
}
