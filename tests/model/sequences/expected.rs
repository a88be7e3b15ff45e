//! What the reference expects of a step, and the driver has to cause or to observe.

use std::collections::{BTreeMap, BTreeSet};

use super::steps::{Ending, Mode, Name};

/// The number of a run, or of a script that has called `dlock acquire`.
pub(super) type Client = usize;

/// An event that the driver has to cause or to observe.
#[derive(Clone, Debug)]
pub(super) enum Expected {
    /// The driver calls the subcommand of the step, which exits with this code.
    Exit(i32),
    /// The driver calls `dlock forget` for a free key, which may or may not have a past.
    Forgets,
    /// The driver starts the run of the step.
    Launch { client: Client, parent: Option<Client>, waits: bool },
    /// The driver tries the run of the step without waiting, and all keys of its pool are taken.
    FindsNoKey,
    /// The driver calls `dlock acquire`. It prints the id that the client `same_as` has got, or else a new one.
    Acquire { client: Client, code: i32, same_as: Option<Client> },
    /// The driver removes the waiter of this key.
    Remove(Name),
    /// The driver calls `dlock release`.
    Release { client: Client, code: i32 },
    /// The driver ends the command of a run.
    End(Client, Ending),
    /// The driver sends SIGTERM to a run that waits.
    Cancel(Client),
    /// The command of a run starts, with this `DLOCK_KEY`.
    Starts(Client, Name),
    /// The process of a keeper ends. Either the keeper has stopped it, or it has run until the driver ends it.
    ProcessEnds { client: Client, is_stopped: bool },
    /// A run exits.
    Exits(Client, Exit),
    /// `dlock status` shows this.
    Shows(View),
    /// `dlock status` shows this after a while.
    Reaches(View),
    /// The list of pauses has these patterns.
    Lists(BTreeSet<String>),
    /// The list of pauses has these patterns after a while.
    ComesToList(BTreeSet<String>),
}

/// How a run exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    /// An exit code, or 128 and the number of a signal.
    Code(i32),
    /// `--once-per` or `--schedule` has left the command out.
    LeftOut,
    /// `--attempts` has left it out.
    NoAttempt,
    /// `--start-within` has left it out.
    TooLate,
    /// Any code but 0.
    Failure,
}

/// The state of each key.
pub(super) type View = BTreeMap<Name, KeyView>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyView {
    /// The mode and the depth of each lease, sorted. A lease that only `--min-hold` keeps has the depth 0.
    pub(super) leases: Vec<(Mode, usize)>,
    pub(super) pauses: BTreeSet<String>,
    pub(super) waiters: usize,
    pub(super) sequence: Option<u64>,
    pub(super) owners: BTreeSet<String>,
}
