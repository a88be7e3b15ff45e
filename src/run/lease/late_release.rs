//! Releases the keys that a run could not release, because dlock was killed or the store was down.

use std::fs::File;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::SigSet;
use nix::unistd::{ForkResult, close, dup2_stderr, dup2_stdin, dup2_stdout, setsid};

use crate::config::settings::Settings;
use crate::connect::{self, StoredId};
use crate::holder::{self, Ledger, RequestLimits};
use crate::os::clock::{self, BootInstant};
use crate::os::process::{RELEASER_NAME, open_descriptors};
use crate::os::sys;
use crate::store::{OpenMode, StoreError};

/// The first pause after the store has refused a release. It doubles each time, because servers lock an account after a few
/// wrong passwords.
const REFUSAL_PAUSE: Duration = Duration::from_secs(8);

/// Leaves a process behind for the releases that dlock owes. The guardian calls this once dlock and all work have ended.
///
/// Errors are ignored: nobody could read them, and the leases end by themselves.
pub(crate) fn stay_behind(settings: &Settings, ledger: &Arc<Ledger>) {
    ledger.inherit();
    // The guardian may be the parent of the command's daemons, and dlock may wait for its end.
    if ledger.is_empty() || matches!(sys::fork(), Ok(ForkResult::Parent { .. })) {
        return;
    }
    let _ = setsid();
    let _ = prctl::set_name(RELEASER_NAME);
    // The guardian's arguments have no room for the whole name.
    sys::replace_arguments(b"release");
    close_descriptors(ledger.descriptor());
    let _ = SigSet::empty().thread_set_mask();
    persist(settings, ledger);
}

/// Closes all descriptors but the one to `keep`. The caller of dlock may wait for the end of a pipe.
fn close_descriptors(keep: RawFd) {
    for descriptor in open_descriptors().unwrap_or_default().into_iter().filter(|descriptor| *descriptor != keep) {
        let _ = close(descriptor);
    }
    if let Ok(null) = File::options().read(true).write(true).open("/dev/null") {
        let _ = [dup2_stdin(&null), dup2_stdout(&null), dup2_stderr(&null)];
    }
}

/// Tries to release each level until that succeeds, or is of no use any more.
pub(crate) fn persist(settings: &Settings, ledger: &Arc<Ledger>) {
    let began = BootInstant::now();
    let mut refusal_pause = REFUSAL_PAUSE;
    while !ledger.is_empty() {
        match release(settings, ledger) {
            Err(error) if !error.is_temporary() && !ledger.is_empty() => {
                clock::sleep(refusal_pause);
                refusal_pause = refusal_pause.saturating_mul(2);
            }
            Err(_) => holder::backoff(holder::late_release_interval(ledger.ttl())),
            Ok(()) => {}
        }
        ledger.forget_outdated(BootInstant::now().since(began));
    }
}

fn release(settings: &Settings, ledger: &Arc<Ledger>) -> Result<(), StoreError> {
    let mut settings = settings.clone();
    // The password may have changed since the start of the run.
    if let Some(url) = connect::renewed_url(&settings) {
        settings.store.value = url;
    }
    let store = connect::open_store(&settings, OpenMode::Look)?;
    store.connections().log_in()?;
    if let Some(wanted) = &settings.store_id {
        let limits = RequestLimits::of_late_release(ledger.ttl());
        holder::send_within(&store, limits, |store, cx| StoredId::read(store, cx, None))?.check(&*store, wanted)?;
    }
    let result = ledger.release_all(Arc::clone(&store));
    store.connections().close();
    result
}
