//! Tells which process the keeper of a lease guards. Containers repeat host names and process ids, so these are not enough.

use nix::unistd::gethostname;

use crate::model::{Holder, KeeperProcesses};
use crate::os::process::{self, ProcessIdentity};

/// Returns the names under which this process, as a keeper, and the one that it guards are noted with their lease.
pub(super) fn processes(guarded: i32) -> Option<KeeperProcesses> {
    Some(KeeperProcesses {
        keeper: process::unique_name(std::process::id().cast_signed())?,
        guarded: process::unique_name(guarded)?,
        unknown: serde_json::Map::new(),
    })
}

/// Returns whether a keeper has acquired the lease for the process `pid` of this pid namespace.
pub(crate) fn is_for(holder: &Holder, pid: i32) -> bool {
    if !holder.has_keeper() || holder.info.pid != pid.unsigned_abs() {
        return false;
    }
    match &holder.info.keeper_processes {
        Some(processes) => ProcessIdentity::of(pid).is_some_and(|process| process.is_named_by(&processes.guarded)),
        None => gethostname().is_ok_and(|host| host.to_string_lossy() == holder.info.host),
    }
}

/// Returns whether a keeper has acquired the lease for a process that this one does not descend from.
pub(crate) fn is_for_stranger(holder: &Holder) -> bool {
    holder.has_keeper() && !process::lineage().any(|pid| is_for(holder, pid))
}

/// Returns whether a keeper that still runs holds the lease for the process `pid`.
pub(crate) fn guards(holder: &Holder, pid: i32) -> bool {
    let Some(KeeperProcesses { keeper, .. }) = holder.info.keeper_processes.as_deref() else { return false };
    let keeper_pid = keeper.split('.').next().and_then(|pid| pid.parse().ok());
    is_for(holder, pid) && keeper_pid.and_then(process::unique_name).as_ref() == Some(keeper)
}
