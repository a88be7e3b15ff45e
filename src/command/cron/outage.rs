//! Logs each outage of the store once, and its end, however many jobs and minutes it has.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::codes::MessageCode;
use crate::command::view::messages;
use crate::exit::{Code, ExitError};
use crate::model::Timestamp;
use crate::output::{self, Level};

/// The first delay after a refused login, and the longest one. A server may lock an account after a few refusals.
const FIRST_LOGIN_DELAY: Duration = Duration::from_secs(60);
const MAX_LOGIN_DELAY: Duration = Duration::from_secs(32 * 60);

/// An error that has kept a child of the loop from its work.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Trouble {
    /// The exit code that a run would have. Troubles with the same code belong to one outage.
    pub(super) code: u8,
    message: String,
}

/// The outages that go on.
#[derive(Default)]
pub(super) struct Outages {
    /// When each has begun, by the code of its troubles.
    began: BTreeMap<u8, Timestamp>,
    /// When the store has last refused a login, and the delay after that.
    refusal: Option<(Timestamp, Duration)>,
}

impl Trouble {
    pub(super) fn new(code: Code, message: String) -> Self {
        Self { code: code.number(), message }
    }

    pub(super) fn of(error: &ExitError) -> Self {
        // Only the child knows the secrets that it has read.
        Self::new(error.code, output::redact(&format!("{:#}", error.error)))
    }

    pub(super) fn is(&self, code: Code) -> bool {
        self.code == code.number()
    }

    /// Prints the error, followed by a `consequence`.
    pub(super) fn report(&self, consequence: &str) {
        let code = Code::ALL.into_iter().find(|code| self.is(*code)).unwrap_or(Code::Bug);
        output::print_always(Level::Error, code.into(), &format!("{}{consequence}", self.message));
    }
}

impl Outages {
    pub(super) fn is_empty(&self) -> bool {
        self.began.is_empty()
    }

    /// Logs a trouble, unless its outage is known.
    pub(super) fn note(&mut self, trouble: &Trouble, now: Timestamp) {
        self.began.entry(trouble.code).or_insert_with(|| {
            trouble.report("; dlock keeps trying, and says when this has ended");
            now
        });
    }

    /// Logs the end of the outages whose codes no job `has` any more. The store must have answered the last probe.
    pub(super) fn end_unless(&mut self, has: impl Fn(u8) -> bool, now: Timestamp) {
        let first = self.began.iter().filter(|(code, _)| !has(**code)).map(|(_, began)| *began).min();
        self.began.retain(|code, _| has(*code));
        if let Some(began) = first {
            let message = format!("the store works again, after {}", messages::span(now.since(began)));
            output::print_always(Level::Info, MessageCode::StoreBack, &message);
        }
    }

    /// Doubles the delay before the next probe.
    pub(super) fn note_refused_login(&mut self, now: Timestamp) {
        let delay = self.refusal.map_or(FIRST_LOGIN_DELAY, |(_, last)| (last * 2).min(MAX_LOGIN_DELAY));
        self.refusal = Some((now, delay));
    }

    /// Ends that delay, because the login has worked or the user may have corrected it.
    pub(super) const fn allow_login(&mut self) {
        self.refusal = None;
    }

    pub(super) fn may_log_in(&self, now: Timestamp) -> bool {
        // The clock may have been set back.
        self.refusal.is_none_or(|(refused, delay)| now.distance(refused) >= delay)
    }
}
