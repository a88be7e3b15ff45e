//! Logs each outage of the store once, and its end, however many jobs and minutes it has.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::codes::MessageCode;
use crate::command::view::messages;
use crate::exit::{Code, ExitError};
use crate::model::{Key, Timestamp};
use crate::output::{self, Level};
use crate::store::{ErrorKind, StoreError};

/// The first delay after a refused login, and the longest one. A server may lock an account after a few refusals.
const FIRST_LOGIN_DELAY: Duration = Duration::from_secs(60);
const MAX_LOGIN_DELAY: Duration = Duration::from_secs(32 * 60);

/// An error that has kept a child of the loop from its work.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Trouble {
    pub(super) kind: Kind,
    message: String,
}

/// What the troubles of one outage have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Kind {
    /// The exit code that a run would have.
    code: u8,
    /// The key, if only its record is damaged.
    record: Option<Key>,
}

/// The outages that go on.
#[derive(Default)]
pub(super) struct Outages {
    kinds: BTreeSet<Kind>,
    /// Since when the store itself has had an outage.
    since: Option<Timestamp>,
    refusal: Option<Refusal>,
}

/// The last probe whose reads the store has refused.
#[derive(Clone, Copy)]
struct Refusal {
    at: Timestamp,
    delay: Duration,
    what: Refused,
}

/// What a store has refused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Refused {
    /// All of a probe. That is probably its login.
    All,
    /// Some keys, or the login at one server of a group.
    Keys,
}

impl Kind {
    pub(super) fn is(&self, code: Code) -> bool {
        self.code == code.number()
    }
}

/// Returns an error about the record of a job, with its key.
pub(super) fn about_record(key: &Key, mut error: StoreError) -> ExitError {
    if !error.is_temporary() && !error.words.contains(&format!("'{key}'")) {
        error.words = format!("'{key}': {}", error.words);
    }
    error.into()
}

impl Trouble {
    pub(super) const fn new(code: Code, message: String) -> Self {
        Self { kind: Kind { code: code.number(), record: None }, message }
    }

    pub(super) fn of(error: &ExitError) -> Self {
        // Only the child knows the secrets that it has read.
        Self::new(error.code, output::redact(&format!("{:#}", error.error)))
    }

    /// Returns the trouble of a read of one record.
    pub(super) fn of_record(key: &Key, error: StoreError) -> Self {
        let is_damaged = !error.is_temporary() && matches!(error.kind(), ErrorKind::Unfit | ErrorKind::Untrusted);
        let mut trouble = Self::of(&about_record(key, error));
        trouble.kind.record = is_damaged.then(|| key.clone());
        trouble
    }

    /// Prints the error, followed by a `consequence`.
    pub(super) fn report(&self, consequence: &str) {
        let code = Code::ALL.into_iter().find(|code| self.kind.is(*code)).unwrap_or(Code::Bug);
        output::print_always(Level::Error, code.into(), &format!("{}{consequence}", self.message));
    }
}

impl Outages {
    /// Returns whether the store itself is known to fail.
    pub(super) const fn has_any(&self) -> bool {
        self.since.is_some()
    }

    /// Logs a trouble, unless its outage is known.
    pub(super) fn note(&mut self, trouble: &Trouble, now: Timestamp) {
        if trouble.kind.record.is_none() {
            self.since.get_or_insert(now);
        }
        if self.kinds.insert(trouble.kind.clone()) {
            trouble.report("; dlock keeps trying");
        }
    }

    /// Forgets the outages that no job `has` any more, and logs the end of the last one. The store must have answered.
    pub(super) fn end_unless(&mut self, has: impl Fn(&Kind) -> bool, now: Timestamp) {
        self.kinds.retain(has);
        if self.kinds.iter().all(|kind| !kind.is(Code::Refused)) {
            self.refusal = None;
        }
        if let Some(since) = self.since.take_if(|_| self.kinds.iter().all(|kind| kind.record.is_some())) {
            let message = format!("the store works again, after {}", messages::span(now.since(since)));
            output::print_always(Level::Info, MessageCode::StoreBack, &message);
        }
    }

    /// Doubles the delay before the next look at any job.
    pub(super) fn note_refused_login(&mut self, now: Timestamp) {
        self.note_refusal(Refused::All, now);
    }

    /// Doubles the delay before the next look at the refused jobs. Call this before [`Self::note`].
    pub(super) fn note_refusal_of_key(&mut self, now: Timestamp) {
        // What seemed to be a refused login has been logged without the name of the job.
        if self.refused() == Some(Refused::All) {
            self.kinds.retain(|kind| !kind.is(Code::Refused));
        }
        self.note_refusal(Refused::Keys, now);
    }

    fn note_refusal(&mut self, what: Refused, now: Timestamp) {
        let delay = self.refusal.map_or(FIRST_LOGIN_DELAY, |last| (last.delay * 2).min(MAX_LOGIN_DELAY));
        self.refusal = Some(Refusal { at: now, delay, what });
    }

    pub(super) fn refused(&self) -> Option<Refused> {
        self.refusal.map(|last| last.what)
    }

    /// Ends that delay, because the user may have corrected the login.
    pub(super) fn allow_login(&mut self) {
        self.refusal =
            self.refusal.map(|last| Refusal { at: Timestamp::default(), delay: FIRST_LOGIN_DELAY / 2, ..last });
    }

    /// Returns whether a job whose last look had this `trouble` may have another one.
    pub(super) fn allows_look(&self, trouble: Option<&Kind>, now: Timestamp) -> bool {
        let Some(Refusal { at, delay, what }) = self.refusal else { return true };
        let is_refused = what == Refused::All || trouble.is_some_and(|kind| kind.is(Code::Refused));
        // The clock may have been set back.
        !is_refused || now.distance(at) >= delay
    }
}
