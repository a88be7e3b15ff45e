//! The rule for a server that has few connections left.
//!
//! Holders that are many connect only for their heartbeats, and a queue accepts no further waiters before it takes what those
//! heartbeats need. Each backend counts the connections in its own way.

use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::engine::{Admission, Begun, Call, Failure, Read, Server};

/// So many connections of dlock are never many, however low a limit is.
pub(in crate::store) const FEW_CONNECTIONS: u64 = 8;

/// A server with row locks and a limited number of connections.
pub(in crate::store) trait Crowd: Server {
    /// The error for a client that has to try again later.
    const CROWDED: Self::Reported;

    /// Returns whether too few connections are left for another waiter.
    fn is_crowded(connection: &mut Self::Connection, until: BootInstant) -> Result<bool, Failure<Self>>;

    /// Locks the row of a key, and reads its record. Returns `None` if a newcomer has not got the row soon.
    ///
    /// `busy` is how often that has happened before.
    fn try_lock_row(&self, call: &Call<'_>, busy: u32) -> Result<Option<Begun<Self>>, Failure<Self>>;

    /// Returns an error if a newcomer that has found the row busy for the first time has to leave.
    fn check_newcomer(&self, call: &Call<'_>) -> Result<(), Failure<Self>> {
        self.leave_if_crowded(call.cx)
    }

    /// Reads the record in a row that another client has locked.
    fn read_busy_row(&self, connection: &mut Self::Connection, key: &Key, until: BootInstant) -> Read<Self> {
        self.read(connection, key, until)
    }

    /// Locks the row of a key, and reads its record.
    ///
    /// If hundreds of clients request a key at once, each waits until the others have changed its row. So a newcomer that
    /// does not get the row soon leaves if too few connections are left. Holders and waiters stay.
    fn lock_row_unless_crowded(&self, call: &Call<'_>, busy: u32) -> Result<Begun<Self>, Failure<Self>> {
        if let Some(locked) = self.try_lock_row(call, busy)? {
            return Ok(locked);
        }
        if busy == 0 {
            self.check_newcomer(call)?;
        }
        self.with_connection(call.cx, |connection, until| self.read_busy_row(connection, call.key, until))
            .map(Begun::Busy)
    }

    /// Returns an error, and closes the connections, if further waiters have to try again later.
    fn leave_if_crowded(&self, cx: Cx) -> Result<(), Failure<Self>> {
        if self.with_connection(cx, Self::is_crowded)? {
            self.client().make_room();
            return Err(Failure::<Self>::Server(Self::CROWDED));
        }
        Ok(())
    }

    /// Refuses another waiter if too few connections are left.
    fn admit_unless_crowded(
        connection: &mut Self::Connection,
        until: BootInstant,
    ) -> Result<Admission<Self>, Failure<Self>> {
        if Self::is_crowded(connection, until)? {
            return Ok(Admission::Refused(Failure::<Self>::Server(Self::CROWDED)));
        }
        Ok(Admission::Granted)
    }
}
