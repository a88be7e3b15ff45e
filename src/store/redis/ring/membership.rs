//! What a node of a ring stores about its membership, and the requests that read and change it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use md5::{Digest, Md5};

use crate::codes::FindingId;
use crate::model::{Fence, Key, Timestamp};
use crate::store::diagnosis::Finding;
use crate::store::{ErrorKind, Store, StoreError};

/// The names of the nodes of a ring, sorted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeList(BTreeSet<String>);

/// The membership data of a node, as names and values.
///
/// `membership.lua` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership(pub BTreeMap<String, String>);

/// A request that reads or changes the membership of a node.
///
/// The text in most variants identifies the client that installs a list. It is random and unique.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// Returns the membership and changes nothing.
    Look,
    /// Closes the node for a new list: it grants no keys until it is opened.
    ///
    /// Fails with [`Outcome::Busy`] if another client closed the node and was heard from within `timeout`.
    Close {
        /// The client.
        by: &'a str,
        /// The new list.
        list: &'a NodeList,
        /// How long the other client counts as alive.
        timeout: Duration,
    },
    /// Tells the node that the client that closed it is still alive.
    Keep(&'a str),
    /// Opens the node for the list that it was closed for: it grants keys again.
    Open(&'a str),
    /// Removes the node from all lists.
    Leave(&'a str),
    /// Restores the state from before the node was closed.
    Undo(&'a str),
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The step was taken, now or by an earlier request.
    Done,
    /// Another client is installing a list.
    Busy,
    /// Another client has closed the node since.
    Taken,
}

/// A node's reply to a step.
#[derive(Clone, Debug)]
pub struct StepReply {
    /// The result of the step.
    pub outcome: Outcome,
    /// The time by the node's clock.
    pub now: Timestamp,
    /// The membership before the step.
    pub membership: Membership,
}

/// The fence, the counters and the events of a key that is not held.
///
/// Nodes pass this on when a key moves from one to another, in the format in which they store it.
#[derive(Clone, Debug)]
pub struct KeyHistory {
    /// The key.
    pub key: Key,
    /// Its fence.
    pub fence: Fence,
    /// Alternating names and values.
    pub fields: Vec<String>,
    /// The events, newest first.
    pub events: Vec<String>,
}

/// A store that can be a node of a ring.
///
/// It grants keys only while it is open for the list that it was created for. Tests wrap a server in it to interrupt steps.
pub trait Node: Store {
    /// Takes a step atomically.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the step was taken.
    fn step(&self, step: Step) -> Result<StepReply, StoreError>;

    /// Returns the history of keys that are not held. Keys without a history are left out.
    ///
    /// # Errors
    /// [`StoreError`] if the history cannot be read.
    fn past(&self, keys: &[Key]) -> Result<Vec<KeyHistory>, StoreError>;

    /// Stores the history of keys, except for keys with a newer history on this node.
    ///
    /// The client `by` must have closed the node.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown which histories were stored.
    fn adopt(&self, by: &str, past: &[KeyHistory]) -> Result<Outcome, StoreError>;

    /// Lets the records of keys expire that other nodes have adopted. A record with a schedule would stay for ever.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown which records expire.
    fn retire(&self, keys: &[Key]) -> Result<(), StoreError>;
}

impl NodeList {
    /// Creates a list of these names.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        Self(names.into_iter().map(str::to_owned).collect())
    }

    /// Returns the names in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Returns whether the list contains a node.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    /// Returns a fingerprint of the list.
    #[must_use]
    pub fn stamp(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(Md5::digest(self.to_string()).into()))
    }
}

/// Writes the names, separated by commas. Nodes store the list in this format.
impl fmt::Display for NodeList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().collect::<Vec<_>>().join(","))
    }
}

impl Membership {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns whether the node has never belonged to a list, or has lost its data.
    pub(super) fn is_blank(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the stamp of the list that the node is open for.
    #[must_use]
    pub fn open(&self) -> Option<&str> {
        self.get("open")
    }

    /// Returns the client that last closed or opened the node.
    pub(super) fn by(&self) -> Option<&str> {
        self.get("by")
    }

    /// Returns whether the node is closed and waits to be opened for its list.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.get("for").is_some()
    }

    /// Returns the list that the node was removed for, or `None` if it belongs to a list.
    pub(super) fn left_for(&self) -> Option<NodeList> {
        let left = self.open().is_none() && !self.is_closed();
        self.get("left").filter(|_| left).map(|names| NodeList::new(names.split(',')))
    }

    /// Returns the list that the node belongs to, or was closed for.
    #[must_use]
    pub fn list(&self) -> Option<NodeList> {
        self.get("list").map(|names| NodeList::new(names.split(',')))
    }

    /// Returns all lists for which keys may still be granted or held on any node, as far as this node knows.
    pub(super) fn lists(&self) -> Vec<NodeList> {
        let old = self.0.iter().filter(|(name, _)| name.starts_with("old:"));
        let old = old.map(|(_, names)| NodeList::new(names.split(',')));
        old.chain(self.list()).collect()
    }

    /// Returns whether keys may still be held for the list with this stamp.
    pub(super) fn remembers(&self, stamp: &str) -> bool {
        self.open() == Some(stamp) || self.0.contains_key(&format!("old:{stamp}"))
    }

    /// Returns the finding of `dlock doctor` for a node with this name.
    pub(super) fn finding(&self, name: &str) -> Finding {
        let (_, message) = self.kind_and_message();
        if self.is_blank() {
            return Finding::note(
                FindingId::NotInRing,
                format!("{name}: it does not belong to the ring yet"),
                "this is normal before the first lock; otherwise, the node has lost its data",
                "run 'dlock setup', or wait: the next dlock that acquires a lock adds the node, if it can reach all \
                 nodes",
            );
        }
        let why = "the node grants no keys to clients that use this list of nodes";
        Finding::warning(
            FindingId::OtherRing,
            format!("{name}: {message}"),
            why,
            "use the same list of nodes on all machines, and run 'dlock setup'",
        )
    }

    /// Returns the error for a request to this node.
    pub(super) fn error(&self, node: &dyn Node) -> StoreError {
        let (kind, message) = self.kind_and_message();
        StoreError::new(kind, format_args!("{}: {message}", node.info().name)).before_anything()
    }

    /// Returns why the node cannot be used with the list of this client.
    pub(in crate::store) fn kind_and_message(&self) -> (ErrorKind, String) {
        if let Some(list) = self.left_for() {
            let message = format!(
                "it was removed from its ring, whose nodes are now '{list}'; name these in the URL, or run 'dlock \
                 setup' to add it again"
            );
            return (ErrorKind::Unfit, message);
        }
        match self.list() {
            None => (ErrorKind::Unprepared, "it is not set up for the ring; run 'dlock setup'".into()),
            Some(_) if self.is_closed() => (
                ErrorKind::Unreachable,
                "it is being set up; if no 'dlock setup' is running any more, run it again".into(),
            ),
            Some(list) => (
                ErrorKind::Unfit,
                format!(
                    "its ring has other nodes, '{list}'; name these in the URL, or run 'dlock setup' to change the \
                     ring to the nodes of the URL"
                ),
            ),
        }
    }

    /// Returns how long a closed node has not heard from the client that closed it.
    ///
    /// `now` is the time by the node's clock. Returns `None` if the node is not closed.
    pub(super) fn silence(&self, now: Timestamp) -> Option<Duration> {
        let since = self.get("since")?.parse().map(Timestamp::from_micros).ok()?;
        // The difference means nothing if the clock was set back.
        (self.is_closed() && since <= now).then(|| now.since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::NodeList;

    #[test]
    fn the_stamp_does_not_depend_on_the_order_of_the_names() {
        // printf a:1,b:2 | md5sum
        assert_eq!(NodeList::new(["b:2", "a:1"]).stamp(), "5ef6f5e369927a8ee94a37430c04b278");
        assert_ne!(NodeList::new(["b:2"]).stamp(), NodeList::new(["b:2", "a:1"]).stamp());
    }
}
