//! Lets a client find out whether its write has taken effect, although the server has refused it or has not answered.
//!
//! A proxy may send a write twice. The client then gets the refusal of the second one.

use std::io;

use serde::{Deserialize, Serialize};

/// How many writes a record names. A client finds its own among them, even if others have written since.
const REMEMBERED: usize = 16;

/// A random id for each of the last writes of a record, the newest first.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(in crate::store) struct RecentWrites(Vec<String>);

impl RecentWrites {
    /// Adds the id of another write, and returns it.
    pub(in crate::store) fn add(&mut self) -> io::Result<String> {
        let id = format!("{:016x}", getrandom::u64().map_err(io::Error::other)?);
        self.0.insert(0, id.clone());
        self.0.truncate(REMEMBERED);
        Ok(id)
    }

    /// Returns whether a record still names a write after this number of later ones.
    #[cfg(feature = "nfs")]
    pub(in crate::store) const fn outlasts(later_writes: u64) -> bool {
        later_writes < REMEMBERED as u64
    }

    pub(in crate::store) fn contains(&self, id: &str) -> bool {
        self.0.iter().any(|other| other == id)
    }
}
