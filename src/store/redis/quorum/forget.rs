//! Removes the past of a key from all nodes, also from those that were away at the time.

use super::node::Round;
use super::{Quorum, SEND_TIMEOUT};
use crate::model::{Key, Record};
use crate::os::clock::BootInstant;
use crate::store::{Cx, Edit};

impl Quorum {
    /// Removes the past of a key from the nodes that have missed that, and know nothing newer.
    ///
    /// Such a node would keep a schedule for ever, and the other nodes keep the note that it is outdated only for a time.
    /// `seen` has the records of the nodes that answered. Errors are ignored: the next reader tries again.
    pub(super) fn repeat_forget(&self, key: &Key, seen: &[(usize, Option<Record>)]) {
        let records = || seen.iter().filter_map(|(index, record)| Some((*index, record.as_ref()?)));
        let Some(state) = records().filter_map(|(_, record)| record.forgotten).max() else { return };
        let is_outdated = |record: &Record| {
            let mut current = record.clone();
            current.catch_up_with(state);
            record.is_kept() && current.is_free() && !current.has_past()
        };
        let outdated: Vec<usize> =
            records().filter(|(_, record)| is_outdated(record)).map(|(index, _)| index).collect();
        let (key, until) = (key.clone(), BootInstant::now().after(SEND_TIMEOUT));
        let mut round = Round::begin(&self.nodes, outdated, until, move |node, _| {
            node.edit(Cx::default(), &key, &Edit::Forget(state))
        });
        while round.next(until).is_some() {}
    }
}
