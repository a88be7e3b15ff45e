//! Makes one error of the answers of nodes that are no majority.

use std::time::Duration;

use super::Quorum;
use super::tally::Tally;
use crate::store::{ErrorKind, Rejection, StoreError};

impl Quorum {
    /// Returns the error for a missing majority.
    ///
    /// It can be retried unless so many nodes have a lasting error that no majority is left.
    pub(super) fn majority_error(&self, mut errors: Vec<(usize, StoreError)>) -> StoreError {
        errors.sort_by_key(|(index, _)| *index);
        let others = self.nodes.len() - self.majority();
        let is_lasting = |(_, error): &&(usize, StoreError)| !error.is_temporary() || error.is_unknown();
        let is_down = |(_, error): &&(usize, StoreError)| error.kind() != ErrorKind::Crowded;
        let down = errors.iter().filter(is_down).count();
        let kind = match errors.iter().find(is_lasting) {
            Some((_, error)) if errors.iter().filter(is_lasting).count() > others => error.kind(),
            // With the nodes that only have too many clients, there would be a majority.
            _ if down <= others && down < errors.len() => ErrorKind::Crowded,
            _ => ErrorKind::Unreachable,
        };
        let messages: Vec<&str> = errors.iter().map(|(_, error)| error.message()).collect();
        let messages = if messages.is_empty() { "its nodes do not answer".into() } else { messages.join("; ") };
        let mut error = StoreError::new(kind, format_args!("redis quorum: {messages}"));
        // With new credentials, this node and those that answered may be a majority.
        let is_rejected = errors.iter().any(|(_, error)| error.rejection.is_some());
        error.rejection =
            is_rejected.then_some(if kind == ErrorKind::Unfit { Rejection::Unknown } else { Rejection::Access });
        if errors.iter().all(|(_, error)| !error.maybe_done) { error.before_anything() } else { error }
    }

    /// Returns the error for votes that have collided with those of other clients each time. The caller tries again.
    pub(super) fn split_error() -> StoreError {
        StoreError::new(
            ErrorKind::Contended,
            "redis quorum: every vote failed, because other clients asked at the same time",
        )
    }

    pub(super) fn other_list_error(&self, index: usize) -> StoreError {
        let node = &self.nodes[index].store.info().name;
        let message = "it votes for another list of nodes until the leases of that list have ended; use the same URL \
                       on all machines";
        StoreError::new(ErrorKind::Unfit, format_args!("redis quorum: {node}: {message}"))
    }

    /// Returns the error for a vote without a majority.
    ///
    /// It lists the nodes that did not answer, and those that may have forgotten a lease.
    pub(super) fn vote_error(&self, tally: &Tally) -> StoreError {
        let longest = tally.longest();
        let forgetful = tally.votes.iter().filter(|(_, vote)| !vote.tenure.is_trusted(longest)).map(|(index, vote)| {
            let [age, longest] = [vote.tenure.age, longest].map(|span| Duration::from_secs(span.as_secs()));
            let [age, longest] = [age, longest].map(humantime::format_duration);
            let message = format!(
                "{}: its vote does not count yet: it was started {age} ago, and may have lost a lease of {longest}",
                self.nodes[*index].store.info().name
            );
            (*index, StoreError::new(ErrorKind::Unreachable, message))
        });
        self.majority_error(tally.errors.iter().cloned().chain(forgetful).collect())
    }
}
