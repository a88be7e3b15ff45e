//! A default acquire request for tests that call a store directly.

use std::time::Duration;

use dlock::model::{AcquireRequest, LeaseId, Mode, OwnerInfo, WaitMode};

/// Returns a request for an exclusive lease that does not wait. Tests change the fields that they need.
pub(crate) fn ask(lease: LeaseId, ttl: Duration) -> AcquireRequest {
    AcquireRequest {
        lease,
        level: lease,
        mode: Mode::Exclusive,
        ttl: Some(ttl),
        wait_mode: WaitMode::None,
        if_fence: None,
        proposal: None,
        min_hold: Duration::ZERO,
        max_reentry: 0,
        attended: true,
        info: OwnerInfo::default(),
    }
}
