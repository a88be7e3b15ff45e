//! Limits the memory for an input that grows when it is parsed: a file of settings, or the answer of a database.

use std::fmt;

/// The memory for the settings of a file, in mebibytes. An AWS config with 10,000 profiles needs half of it.
const SETTINGS_MIB: usize = 64;

/// The memory for the answer of a database, in mebibytes. A record with 10,000 waiters has some 4 MiB.
const ANSWER_MIB: usize = 128;

/// The bytes that a setting takes besides its text, for its place in a map and for its origin.
const SETTING_OVERHEAD: usize = 256;

/// The bytes that a row or a cell takes besides its text.
const CELL_OVERHEAD: usize = 48;

/// The memory that is left for an input.
pub(in crate::store) struct Budget {
    mib: usize,
    /// The bytes that have been counted.
    used: usize,
}

/// The error for an input that needs more than this many mebibytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) struct TooLarge(usize);

impl Budget {
    /// Returns the budget for a file of settings, with all that it includes or repeats.
    pub(in crate::store) const fn for_settings() -> Self {
        Self { mib: SETTINGS_MIB, used: 0 }
    }

    /// Returns the budget for all results of one round trip to a database.
    pub(in crate::store) const fn for_answer() -> Self {
        Self { mib: ANSWER_MIB, used: 0 }
    }

    /// Returns the bytes that have been counted so far.
    pub(in crate::store) const fn used(&self) -> usize {
        self.used
    }

    /// Counts bytes. Call it before they are allocated.
    pub(in crate::store) const fn spend(&mut self, bytes: usize) -> Result<(), TooLarge> {
        self.used = self.used.saturating_add(bytes);
        if self.used > self.mib << 20 { Err(TooLarge(self.mib)) } else { Ok(()) }
    }

    /// Counts this many settings, whose texts have `bytes` in all.
    pub(in crate::store) const fn spend_on_settings(&mut self, count: usize, bytes: usize) -> Result<(), TooLarge> {
        self.spend(count * SETTING_OVERHEAD + bytes)
    }

    /// Counts a row with this many cells, whose texts have `bytes` in all.
    pub(in crate::store) const fn spend_on_row(&mut self, cells: usize, bytes: usize) -> Result<(), TooLarge> {
        self.spend(cells.saturating_add(1).saturating_mul(CELL_OVERHEAD).saturating_add(bytes))
    }
}

/// Shows the end of a message about the input.
impl fmt::Display for TooLarge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "needs more than {} MiB of memory", self.0)
    }
}
