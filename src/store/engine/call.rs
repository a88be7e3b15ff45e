//! What a caller wants of the engine: a change of a record, or a wait.

use std::time::Duration;

use crate::model::{Key, LevelId};
use crate::os::clock::BootInstant;
use crate::store::{Cx, WaitFor};

/// How often a client reads the record if nothing notifies it. An offered key passes to the next waiter after a second.
pub(in crate::store) const POLL: Duration = Duration::from_millis(600);

/// How often the waiters at the head of a queue do so. There are few of them.
pub(in crate::store) const POLL_AT_HEAD: Duration = Duration::from_millis(100);

/// One wait of a caller.
#[derive(Clone, Copy)]
pub(in crate::store) struct Wait<'a> {
    pub(in crate::store) key: &'a Key,
    pub(in crate::store) watch: &'a WaitFor,
    /// The end of the wait.
    pub(in crate::store) until: Option<BootInstant>,
    /// How long each request may take.
    pub(in crate::store) limit: Duration,
}

impl<'a> Wait<'a> {
    pub(super) fn new(key: &'a Key, watch: &'a WaitFor, timeout: Option<Duration>, request_timeout: Duration) -> Self {
        // A holder has to send heartbeats, so its requests must not outlast the wait.
        let limit = timeout.filter(|_| matches!(watch, WaitFor::Hold(_))).unwrap_or(request_timeout);
        Self { key, watch, until: timeout.map(|timeout| BootInstant::now().after(timeout)), limit }
    }

    /// Returns the end of a request that begins now.
    pub(in crate::store) fn deadline(&self) -> BootInstant {
        let end = BootInstant::now().after(self.limit);
        match self.until {
            // A read that begins at the end of the wait needs some time, too.
            Some(until) if self.is_of_holder() => end.min(until.after(self.limit / 8)),
            _ => end,
        }
    }

    pub(in crate::store) fn is_over(&self) -> bool {
        self.until.is_some_and(|until| until.left().is_zero())
    }

    /// Returns `wake`, or the end of the wait if that is earlier.
    pub(in crate::store) fn at_most(&self, wake: BootInstant) -> BootInstant {
        self.until.map_or(wake, |until| until.min(wake))
    }

    pub(in crate::store) const fn is_of_holder(&self) -> bool {
        matches!(self.watch, WaitFor::Hold(_))
    }
}

/// What a client does after a sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Woken {
    /// It reads the record again.
    Read,
    /// It returns to its caller.
    Act,
}

/// One change of a record, and what has happened to it so far.
#[derive(Clone, Copy)]
pub(in crate::store) struct Call<'a> {
    pub(in crate::store) key: &'a Key,
    /// The caller's level, if it has one. It gets no notification.
    pub(in crate::store) me: Option<LevelId>,
    pub(in crate::store) until: BootInstant,
    /// The context of the caller, with that end.
    pub(in crate::store) cx: Cx<'a>,
    /// A time before which the server has not read its clock for the result; see [`Renewal`](crate::store::Renewal).
    pub(super) counts_from: BootInstant,
    /// Whether the caller requests a new lease, and the server has not taken any change of its process yet.
    pub(in crate::store) is_newcomer: bool,
    /// Whether the caller replaces holders. It needs no room among the waiters.
    pub(in crate::store) replaces: bool,
    /// Whether the write notifies other clients.
    pub(in crate::store) notifies: bool,
    /// How often other clients have written first.
    pub(in crate::store) lost_races: u32,
    /// How often the caller has backed off.
    pub(in crate::store) backoffs: u32,
}

impl<'a> Call<'a> {
    /// Returns a change that begins now. It is made on behalf of the level `me`, if there is one.
    pub(super) fn new(cx: Cx<'a>, key: &'a Key, me: Option<LevelId>) -> Self {
        let (counts_from, until) = (BootInstant::now(), cx.end());
        let own_level = me.map(|level| (key, level)).or(cx.own_level);
        Self {
            key,
            me,
            until,
            cx: Cx { own_level, ..cx.with_end(until) },
            counts_from,
            is_newcomer: false,
            replaces: false,
            notifies: true,
            lost_races: 0,
            backoffs: 0,
        }
    }
}
