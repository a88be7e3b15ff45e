//! Keeps the overflow queue of a key in the table of the liveness; see [`crate::store::engine::overflow`].

use std::time::Duration;

use serde_json::json;

use super::error::RequestError;
use super::read::query;
use super::schema::{BEGIN, MAX_ENTRY};
use super::wire::connection::{Connection, Statement, plain, with};
use super::{PostgresBackend, Version};
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::store::engine::{Entry, Overflow, POLL, Place, QueueLimits, Wait, Write};
use crate::store::sql::rows::{entries, overflow_name};

/// How often the oldest waiters ask for the key, in case no other client moves it to the record.
const HELP_INTERVAL: Duration = Duration::from_secs(1);

impl Overflow for PostgresBackend {
    type Queued = ();

    const READS_OFFER: bool = true;

    fn queue_limits(&self) -> Option<QueueLimits> {
        Some(QueueLimits { longest_entry: MAX_ENTRY, ..QueueLimits::USUAL })
    }

    fn read_entries(
        &self,
        connection: &mut Connection,
        key: &Key,
        after: Option<&str>,
        until: BootInstant,
    ) -> Result<Vec<Entry>, RequestError> {
        let statement = match after {
            Some(last) => with(&self.statements.oldest, [overflow_name(key), last.into()]),
            None => with(&self.statements.all_overflow, [overflow_name(key)]),
        };
        Ok(entries(&query(connection, statement, until)?))
    }

    fn add_entry(&self, write: &Write<'_, Version>) -> Result<bool, RequestError> {
        let statements = [plain(BEGIN)].into_iter().chain(self.overflow_statements(write)).chain([plain("COMMIT")]);
        self.execute(&statements.collect::<Vec<_>>(), write.call.cx).map(|_| true)
    }

    fn find_entry(
        &self,
        connection: &mut Connection,
        wait: &Wait<'_>,
        entry: &str,
        renews: bool,
        (): &mut (),
    ) -> Result<Place, RequestError> {
        let find = if renews { &self.statements.renew_overflow } else { &self.statements.find_overflow };
        let find = with(find, [overflow_name(wait.key), entry.into()]);
        let results = connection.execute(&[plain(BEGIN), find, plain("COMMIT")], wait.deadline())?;
        let Some(is_oldest) = results.get(1).and_then(|result| result.value(0)).map(|value| value == "t") else {
            return Ok(Place::Moved);
        };
        let pause = if self.must_poll() { Some(POLL) } else { is_oldest.then_some(HELP_INTERVAL) };
        Ok(Place::Waiting { ahead: 0, may_help: is_oldest, pause })
    }

    fn sleep_in_overflow(
        &self,
        connection: &mut Connection,
        _: &Wait<'_>,
        _: &str,
        _: u64,
        wake: BootInstant,
        (): &mut (),
    ) -> Result<bool, RequestError> {
        if self.must_poll() {
            std::thread::sleep(wake.left());
            return Ok(true);
        }
        connection.next_notification(wake).map(|_| true)
    }
}

impl PostgresBackend {
    /// Returns the statements that store what a change does to the overflow queue.
    pub(super) fn overflow_statements(&self, write: &Write<'_, Version>) -> Vec<Statement<'_>> {
        let (name, change) = (overflow_name(write.call.key), &write.overflow);
        let add = change.own.as_ref().map(|(entry, until)| self.renewal(name.clone(), entry.clone(), *until));
        let delete = || with(&self.statements.delete_liveness, [name, json!(change.gone).to_string()]);
        add.into_iter().chain((!change.gone.is_empty()).then(delete)).collect()
    }
}
