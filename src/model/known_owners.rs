//! The owners that have acquired a key. A run of such an owner needs its lease, and never takes a new one.
//!
//! An owner is noted when its lease begins. So it does not matter how that lease ends, or which version of dlock ends it.

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::record::Record;
use super::{Fence, LevelId, Terms};

/// How many owners a record keeps besides those that held the key at the last grant to an owner.
const MAX_FORMER_OWNERS: usize = 64;

/// How many bytes the names of those owners may have together.
const MAX_FORMER_BYTES: usize = 4096;

/// An owner that has acquired a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct KnownOwner {
    pub(crate) name: String,
    /// The fencing token of its lease.
    pub(crate) fence: Fence,
    #[serde(flatten)]
    unknown: Unknown,
}

impl Record {
    /// Returns whether these terms are those of a run whose owner has acquired the key, and no longer has that lease.
    pub(crate) fn has_ended_for(&self, terms: &Terms) -> bool {
        let Some(name) = terms.owner.as_deref().filter(|_| terms.is_step()) else { return false };
        let is_known = self.owners.iter().any(|owner| owner.name == name && !self.has_forgotten(owner.fence));
        is_known && !self.is_held_for(terms)
    }

    /// Returns whether the owner in these terms has a lease of `dlock acquire`.
    pub(crate) fn is_held_for(&self, terms: &Terms) -> bool {
        terms.owner.as_deref().is_some_and(|owner| self.holders.iter().any(|holder| holder.belongs_to(owner)))
    }

    /// Notes that the lease with this fencing token belongs to the owner `name`.
    ///
    /// An earlier lease of that owner stays in the list until the next call, because this one may be taken back.
    pub(super) fn note_owner(&mut self, name: &str, fence: Fence) {
        if self.owners.iter().any(|owner| owner.fence == fence) {
            return;
        }
        let (mut former, mut holding) = (Vec::new(), Vec::new());
        for (index, owner) in self.owners.iter().enumerate() {
            if self.holders.iter().any(|holder| holder.fence == owner.fence) {
                holding.push(owner.clone());
            } else if self.owners[index + 1..].iter().all(|later| later.name != owner.name) {
                former.push(owner.clone());
            }
        }
        let mut bytes: usize = former.iter().map(|owner| owner.name.len()).sum();
        while former.len() > MAX_FORMER_OWNERS || bytes > MAX_FORMER_BYTES {
            bytes -= former.remove(0).name.len();
        }
        let new = KnownOwner { name: name.into(), fence, unknown: Unknown::new() };
        self.owners = [former, holding, vec![new]].concat();
    }

    /// Undoes what the grant of a level has noted about its build and its owner, because its client has not used it.
    pub(super) fn take_back(&mut self, id: LevelId) {
        self.take_back_sequence(id);
        if let Some(fence) = self.hold(id).filter(|holder| holder.is_unentered()).map(|holder| holder.fence) {
            self.owners.retain(|owner| owner.fence != fence);
        }
    }

    /// Takes over the owners that any node of a quorum knows. The holders must be merged already.
    pub(crate) fn merge_owners(&mut self, records: &[Self]) {
        let holds = |record: &Self, owner: &KnownOwner| record.holders.iter().any(|holder| holder.fence == owner.fence);
        let mut owners: Vec<&KnownOwner> = Vec::new();
        for record in records {
            // A lease that only a minority has granted is about to be taken back.
            owners.extend(record.owners.iter().filter(|owner| !holds(record, owner) || holds(self, owner)));
        }
        owners.sort_by_key(|owner| owner.fence);
        owners.dedup_by_key(|owner| owner.fence);
        self.owners = owners.into_iter().cloned().collect();
    }
}
