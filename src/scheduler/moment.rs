//! The present by both clocks of this host, which the loop gets with each event.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::holder::host_time;
use crate::model::HostTime;
use crate::os::clock::BootInstant;

/// A moment by the wall clock, which may be set, and by the clock since boot, which may stand still in a frozen virtual machine.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Moment {
    pub(super) wall: HostTime,
    pub(super) boot: BootInstant,
}

impl Moment {
    pub(super) fn now() -> Self {
        Self { wall: host_time(), boot: BootInstant::now() }
    }

    pub(super) fn after(self, span: Duration) -> Self {
        Self { wall: self.wall.after(span), boot: self.boot.after(span) }
    }

    /// Returns whether one of the clocks has reached a `deadline`.
    pub(super) fn has_reached(self, deadline: Self) -> bool {
        self.wall >= deadline.wall || self.boot >= deadline.boot
    }
}
