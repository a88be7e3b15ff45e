//! Finds out whether a server has replicas, or is one, and whether they have a commit, with the rights of an ordinary user.
//!
//! MariaDB has counters for both. MySQL shows its replicas only to users with further rights.

use std::collections::HashMap;
use std::thread;
use std::time::Duration;

use super::error::RequestError;
use super::wire::connection::Connection;
use crate::os::clock::BootInstant;
use crate::store::sql::rows::QueryResult;

/// The counters that matter. Each server knows some of them.
const COUNTERS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Slaves_connected', 'Slave_running', \
     'Com_replica_start', 'Com_replica_stop', 'Rpl_semi_sync_master_status', 'Rpl_semi_sync_master_clients', \
     'Rpl_semi_sync_source_status', 'Rpl_semi_sync_source_clients')";

/// Reads how many commits no replica has confirmed, and whether MariaDB still waits for one.
const UNCONFIRMED: &str =
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('Rpl_semi_sync_master_no_tx', 'Rpl_semi_sync_master_status')";

/// The number of samples to find a moment in which no hidden session is at work, and the time between two of them.
const MAX_SAMPLES: u32 = 20;
const PAUSE: Duration = Duration::from_millis(20);

/// The part of a server in replication.
pub(super) struct Replication {
    /// Whether it repeats the changes of another server.
    pub(super) follows: bool,
    pub(super) replicas: Replicas,
}

/// The replicas that are connected to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replicas {
    None,
    /// The server waits for a replica before it confirms a commit.
    Awaited,
    Asynchronous,
    /// Sessions that the user cannot see are at work all the time, as those of replicas are.
    Hidden,
}

impl Replication {
    /// Asks the server.
    pub(super) fn of(connection: &mut Connection, until: BootInstant) -> Result<Self, RequestError> {
        let results = connection.execute(&[COUNTERS.into()], until)?;
        let counters: HashMap<String, String> = results.into_iter().flat_map(QueryResult::into_pairs).collect();
        let is_on = |name: &str| counters.get(name).is_some_and(|value| value == "ON");
        let number = |name: &str| counters.get(name).and_then(|value| value.parse::<u64>().ok());
        // A server that has waited in vain goes on without its replicas, and turns the status off.
        let waits = |role| {
            is_on(&format!("Rpl_semi_sync_{role}_status")) && number(&format!("Rpl_semi_sync_{role}_clients")) > Some(0)
        };
        let replicas = match number("Slaves_connected") {
            _ if waits("master") || waits("source") => Replicas::Awaited,
            Some(0) => Replicas::None,
            Some(_) => Replicas::Asynchronous,
            None => replicas_among_sessions(connection, until)?,
        };
        let follows = match if_allowed(connection, "SHOW REPLICA STATUS", until)? {
            // The columns `Replica_IO_Running` and `Replica_SQL_Running`.
            Some(sources) => sources.rows.iter().any(|row| {
                row.iter().skip(10).take(2).flatten().any(|state| ["Yes", "Connecting"].contains(&state.as_str()))
            }),
            None if counters.contains_key("Slave_running") => is_on("Slave_running"),
            None => number("Com_replica_start") > number("Com_replica_stop"),
        };
        Ok(Self { follows, replicas })
    }
}

/// Executes statements that commit, like [`Connection::execute_some`]. Fails if no replica may have the change.
///
/// If `KILL QUERY` ends the wait for a replica, MariaDB reports a success. Only a counter of the whole server shows it.
pub(super) fn execute_commit(
    connection: &mut Connection,
    statements: &[String],
    until: BootInstant,
) -> Result<(Vec<QueryResult>, Option<RequestError>), RequestError> {
    if !connection.is_semi_sync {
        return connection.execute_some(statements, until);
    }
    let counted = [&[UNCONFIRMED.into()], statements, &[UNCONFIRMED.into()]].concat();
    let (mut results, failure) = connection.execute_some(&counted, until)?;
    if results.is_empty() {
        return Ok((results, failure));
    }
    let before = results.remove(0);
    if failure.is_none()
        && let Some(after) = results.pop()
        // A server that has waited in vain goes on without its replicas, as its administrator has allowed.
        && after.rows.iter().flatten().flatten().any(|value| value == "ON")
        && after.rows != before.rows
    {
        return Err(RequestError::Timeout);
    }
    Ok((results, failure))
}

/// Looks for the sessions that send the binary log to replicas. Each of them counts as running, even while it is idle.
fn replicas_among_sessions(connection: &mut Connection, until: BootInstant) -> Result<Replicas, RequestError> {
    // This table needs the right PROCESS.
    let sees_all = if_allowed(connection, "SELECT COUNT(*) FROM information_schema.INNODB_TRX", until)?.is_some();
    let sample = ["SHOW PROCESSLIST", "SHOW GLOBAL STATUS LIKE 'Threads_running'", "SELECT @@event_scheduler"];
    for _ in 0..MAX_SAMPLES {
        let results = connection.execute(&sample.map(Into::into), until)?;
        let [sessions, running, scheduler] = &results[..] else { return Err(RequestError::Protocol) };
        let commands: Vec<&str> = sessions.rows.iter().filter_map(|row| row.get(4)?.as_deref()).collect();
        if commands.iter().any(|command| command.starts_with("Binlog Dump")) {
            return Ok(Replicas::Asynchronous);
        }
        // Only a session that waits for a lock is sure to run during both statements. So does this one.
        let is_waiting = |row: &&Vec<Option<String>>| row.get(6).and_then(Option::as_deref) == Some("User lock");
        let known = sessions.rows.iter().filter(is_waiting).count() + 1 + usize::from(scheduler.value(0) == Some("ON"));
        if sees_all || running.number(1).is_some_and(|running| running <= known as u64) {
            return Ok(Replicas::None);
        }
        thread::sleep(PAUSE.min(until.left() / MAX_SAMPLES));
    }
    Ok(Replicas::Hidden)
}

/// Executes a statement. Returns `None` if the server refuses it, say because the user lacks a right.
pub(super) fn if_allowed(
    connection: &mut Connection,
    statement: &str,
    until: BootInstant,
) -> Result<Option<QueryResult>, RequestError> {
    Ok(connection.execute_some(&[statement.into()], until)?.0.pop())
}
