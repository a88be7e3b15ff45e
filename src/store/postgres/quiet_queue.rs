//! How the first waiters of a very long queue learn that the key is free.
//!
//! The server wakes all sessions that listen on any channel of the database, so a notification costs as much as there are
//! waiters. So if hand-overs follow each other quickly, the holders of a key with an overflow queue send none, and the waiters
//! in the record read it when their turn may come. If the key was held for longer, its release notifies all of them, and
//! they begin to read it.

use std::time::Duration;

use super::error::RequestError;
use super::wire::connection::{Connection, with};
use super::{PostgresBackend, Version};
use crate::model::{LevelState, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::WaitFor;
use crate::store::engine::Sleep;

/// For how long after a grant or a release no notification tells the waiters of the next one.
const QUIET: Duration = Duration::from_millis(100);

/// For how long they read it. A change may have begun while it was quiet, and take effect later.
const READING: Duration = Duration::from_millis(200);

/// How often the first waiters read it after that. The commit of a change that has begun while it was quiet may take long.
const SLOW_INTERVAL: Duration = Duration::from_millis(500);

/// The number of waiters that read it as soon as the record has changed.
const FIRST: usize = 2;

/// How often these ask at least whether it has. The longer the key is held, the less often they do.
const INTERVAL: Duration = Duration::from_micros(700);

/// How soon after each other hand-overs can follow.
const MIN_PACE: Duration = Duration::from_millis(2);

/// The number of last hand-overs of which the fastest shows how soon the next one may come. Each has two events.
const PACE_HANDOVERS: usize = 4;

/// Returns whether the waiters of a key read its record, so that a change needs no notification.
pub(super) fn is_quiet(before: &Record, now: Timestamp) -> bool {
    before.has_overflow && time_since_change(before, now).is_some_and(|since| since < QUIET)
}

/// Returns how long ago the holders have changed, unless the server's clock was set back since.
fn time_since_change(record: &Record, now: Timestamp) -> Option<Duration> {
    let change = record.last_change();
    (change <= now).then(|| now.since(change))
}

/// Returns how long the fastest of the last hand-overs took, or `None` if all took long. The next ones may then be fast.
fn pace(record: &Record) -> Option<Duration> {
    let times: Vec<_> = (0..=PACE_HANDOVERS).map_while(|index| record.events.time_of_last(2 * index)).collect();
    times.array_windows().map(|[later, earlier]| later.since(*earlier)).min().filter(|pace| *pace < QUIET)
}

/// When a waiter reads the record again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextRead {
    /// After this time.
    After(Duration),
    /// As soon as the record has changed, or after this time.
    Changed(Duration),
}

impl NextRead {
    /// Returns the next read of a waiting client, or `None` if a notification tells it of the next change.
    pub(super) fn of(record: &Record, watch: &WaitFor, now: Timestamp) -> Option<Self> {
        let me = match watch {
            WaitFor::Turn(me) => *me,
            WaitFor::Hold(_) => return None,
            WaitFor::Ends(_) => return record.has_overflow.then_some(Self::After(READING)),
        };
        let LevelState::Waiting(index) = record.standing(me) else { return None };
        if !record.has_overflow {
            return None;
        }
        let Some(since) = time_since_change(record, now).filter(|since| *since < READING) else {
            return (index < FIRST).then_some(Self::After(SLOW_INTERVAL));
        };
        if index < FIRST {
            return Some(Self::Changed(READING.saturating_sub(since)));
        }
        let pace = pace(record).map_or(MIN_PACE, |pace| MIN_PACE.max(pace * 2 / 3));
        Some(Self::After((pace * u32::try_from(index).unwrap_or(u32::MAX)).min(READING)))
    }
}

impl PostgresBackend {
    /// Sleeps until a waiter has to read the record again.
    pub(super) fn await_read(
        &self,
        connection: &mut Connection,
        sleep: &Sleep<'_, Version>,
        next: NextRead,
    ) -> Result<(), RequestError> {
        let begun_at = BootInstant::now();
        let (NextRead::After(pause) | NextRead::Changed(pause)) = next;
        let wake = sleep.wake.min(begun_at.after(pause));
        match next {
            // A notification wakes it, too. The timeout of a socket is several milliseconds late.
            NextRead::After(_) if pause > READING => drop(connection.next_notification(wake)?),
            NextRead::After(_) => std::thread::sleep(wake.left()),
            NextRead::Changed(_) => {
                while !wake.left().is_zero() {
                    std::thread::sleep(wake.left().min(INTERVAL.max(BootInstant::now().since(begun_at) / 8)));
                    let ask = with(&self.statements.version, [sleep.wait.key.as_str().into()]);
                    let results = connection.execute(&[ask], sleep.wait.deadline())?;
                    if results.first().and_then(|result| result.value(0)) != sleep.snapshot.version.as_deref() {
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}
