//! Renews the lease of an owner, which another process has acquired.
//!
//! A run inside it has a level of its own, which alone protects its command. It renews that of the owner for the next step.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use super::{Lease, MAX_BACKOFF, RELEASE_TIMEOUT, send_briefly};
use crate::codes::{log_info, log_warn};
use crate::events::joint_deadline::LeaseNumber;
use crate::model::{Grant, Holder, Key, LevelId, Renewed};
use crate::os::clock::{BootInstant, Deadline};
use crate::os::signal;
use crate::store::{Cx, Store, StoreError};

/// The renewal of an owner's level. It ends when this is dropped.
pub(super) struct OwnerRenewal {
    ttl: Duration,
    _stop: mpsc::Sender<()>,
}

impl Lease {
    /// Renews the lease of an owner by `ttl`, and returns it as one of this process. Returns `None` if it has ended.
    pub(super) fn take_over(
        store: &Arc<dyn Store>,
        key: &Key,
        holder: &Holder,
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Option<Self>, StoreError> {
        let (id, sent) = (holder.lease, BootInstant::now());
        let Renewed::Until(_) = store.renew(Cx::within(timeout), key, id, ttl)?.result else { return Ok(None) };
        Ok(Some(Self {
            store: Arc::clone(store),
            key: key.clone(),
            id,
            level: id,
            number: LeaseNumber::unique(),
            ttl,
            grant: Grant { fence: holder.fence, depth: 1, waited: Duration::ZERO, may_be_paused: true },
            slot: holder.slot,
            deadline: Some(Deadline::of_lease(sent, ttl)),
            state: Arc::default(),
            owner_renewal: None,
        }))
    }

    /// Renews the level of the owner by `ttl` from now on, until this level is released.
    pub(crate) fn keep_owner_alive(&mut self, ttl: Duration) -> io::Result<()> {
        let (store, key, id) = (Arc::clone(&self.store), self.key.clone(), self.id);
        let (stop, stopped) = mpsc::channel();
        let keep = move || loop {
            let pause = match renew(&store, &key, id, ttl, ttl) {
                Ok(Renewed::Until(_)) => ttl / 4,
                // The owner has released the lease, or the heartbeat of the run reports its loss.
                Ok(Renewed::Revoked | Renewed::NotYours) => return,
                Err(error) => {
                    log_info!(Retry, "cannot renew '{key}' for its owner: {error}; trying again");
                    (ttl / 8).min(store.connections().retry_after().max(MAX_BACKOFF * 10))
                }
            };
            if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        };
        signal::spawn("owner", keep)?;
        self.owner_renewal = Some(OwnerRenewal { ttl, _stop: stop });
        Ok(())
    }

    /// Gives the owner its whole ttl for the next step, if this level is inside its lease.
    ///
    /// The request has the time limits of a lease with `own_ttl`.
    pub(super) fn renew_for_owner(&self, own_ttl: Duration) {
        let Some(OwnerRenewal { ttl, .. }) = self.owner_renewal else { return };
        if let Err(error) = renew(&self.store, &self.key, self.id, ttl, own_ttl) {
            log_warn!(NotReleased, "cannot renew '{}' for its owner: {error}", self.key);
        }
    }
}

/// Renews the level of an owner by `ttl`, with the time limits of a lease with `own_ttl`.
fn renew(
    store: &Arc<dyn Store>,
    key: &Key,
    level: LevelId,
    ttl: Duration,
    own_ttl: Duration,
) -> Result<Renewed, StoreError> {
    let key = key.clone();
    send_briefly(store, own_ttl, RELEASE_TIMEOUT, move |store, cx| Ok(store.renew(cx, &key, level, ttl)?.result))
}
