//! Recognises a wait for a key that only an enclosing run holds.
//!
//! A nested run usually finds the lease in its environment and enters it again. `sudo` and `env -i` remove that.

use std::env;

use super::own_script::OwnScript;
use super::wait_progress;
use crate::codes::log_warn;
use crate::config::EnclosingLeases;
use crate::config::settings::Settings;
use crate::holder::WaitProgress;
use crate::keeper::kept;
use crate::model::{Holder, Key, LeaseId};
use crate::os::enclosing_runs::{EnclosingRun, enclosing_runs};
use crate::store::Store;

/// Starts to show the progress of a wait. Returns `None` if the holder waits for this process, so that it would never end.
pub(crate) fn start_wait(
    settings: &Settings,
    store: &dyn Store,
    key: &Key,
    lease: Option<LeaseId>,
    own_script: Option<OwnScript>,
) -> Option<Box<dyn WaitProgress>> {
    // Only a process inside a run needs the request.
    let holders = || store.inspect_head(key).ok().flatten().map(|record| record.holders);
    if let Some(run) = enclosing_runs().first().and_then(|_| holding_run(&holders()?)) {
        if !run.may_end_first() {
            return None;
        }
        let pid = run.dlock.pid();
        log_warn!(
            Waiting,
            "'{key}' is held by the dlock run that started this job (pid {pid}); waiting for that run to end"
        );
    } else if let Some(script) = own_script {
        if !script.allows_wait() {
            return None;
        }
        script.announce_wait();
    }
    Some(wait_progress::show(settings, std::slice::from_ref(key), lease))
}

/// Returns the enclosing run that holds the key, if it is the only holder.
fn holding_run(holders: &[Holder]) -> Option<EnclosingRun> {
    let runs = enclosing_runs();
    let run_of = |holder: &Holder| runs.iter().find(|run| is_inside(run, holder)).cloned();
    holders.iter().filter(|holder| holder.pause.is_none()).map(run_of).collect::<Option<Vec<_>>>()?.pop()
}

/// Returns whether a run has acquired a lease, or has entered it.
fn is_inside(run: &EnclosingRun, holder: &Holder) -> bool {
    let of_steps = holder.steps().flat_map(|step| &step.process);
    let of_inner_runs = holder.levels.iter().filter_map(|level| level.run.as_ref()?.info.process.as_ref());
    holder.info.process.iter().chain(of_steps).chain(of_inner_runs).any(|process| run.dlock.is_named_by(process))
}

/// Returns whether a stop of this holder would stop this process, too.
pub(crate) fn surrounds_this_process(holder: &Holder) -> bool {
    enclosing_runs().iter().any(|run| is_inside(run, holder)) || holder.has_keeper() && !kept::is_for_stranger(holder)
}

/// Returns whether one of the holders is an enclosing run that ends only after this process.
pub(crate) fn outlasts_this_process(holders: &[Holder]) -> bool {
    holders.chunks(1).filter_map(holding_run).any(|run| !run.may_end_first())
}

/// Returns how to get a key that only an enclosing run holds, as the end of a message.
pub(crate) fn way_out(holders: &[Holder]) -> Option<&'static str> {
    holding_run(holders).filter(|run| !run.may_end_first()).map(|_| {
        if env::var_os(EnclosingLeases::VARIABLE).is_some_and(|held| !held.is_empty()) {
            return "; that run waits for this command: to enter the lock again, use the same URL and pass on its DLOCK_HELD";
        }
        "; that run waits for this command, which has lost DLOCK_HELD: pass it on to enter the lock again, say with \
         'sudo --preserve-env=DLOCK_HELD'"
    })
}
