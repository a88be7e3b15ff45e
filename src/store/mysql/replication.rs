//! Finds out with the rights of an ordinary user whether a server has replicas or is one, whether they have a commit, and
//! whether a filter leaves out the tables of a store.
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

/// The filters of the binary log, in the order of their columns in `SHOW BINARY LOG STATUS`, from the third on.
const OF_LOG: [&str; 2] = ["binlog_do_db", "binlog_ignore_db"];

/// The filters of a replica, in the order of their columns in `SHOW REPLICA STATUS`, from the thirteenth on.
const OF_REPLICA: [&str; 6] = [
    "replicate_do_db",
    "replicate_ignore_db",
    "replicate_do_table",
    "replicate_ignore_table",
    "replicate_wild_do_table",
    "replicate_wild_ignore_table",
];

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

/// The filters of a server that the user can see: a list with commas for each name.
pub(super) struct Filters(HashMap<String, String>);

impl Filters {
    /// Reads the filters of the server's binary log.
    pub(super) fn of_log(connection: &mut Connection, until: BootInstant) -> Result<Self, RequestError> {
        Self::read(connection, &["SHOW BINARY LOG STATUS", "SHOW MASTER STATUS"], 2, &OF_LOG, until)
    }

    /// Reads the filters that the server applies as a replica.
    pub(super) fn of_replica(connection: &mut Connection, until: BootInstant) -> Result<Self, RequestError> {
        Self::read(connection, &["SHOW REPLICA STATUS"], 12, &OF_REPLICA, until)
    }

    /// Reads the filters with these `names` from the variables of MariaDB, and from those `statements` that the user may run.
    fn read(
        connection: &mut Connection,
        statements: &[&str],
        first_column: usize,
        names: &[&str],
        until: BootInstant,
    ) -> Result<Self, RequestError> {
        let variables = format!("SHOW GLOBAL VARIABLES WHERE Variable_name IN ('{}')", names.join("', '"));
        let mut filters: HashMap<_, _> =
            connection.execute(&[variables], until)?.into_iter().flat_map(QueryResult::into_pairs).collect();
        for statement in statements {
            let status = if_allowed(connection, statement, until)?.unwrap_or_default();
            let filter = |(at, name): (usize, &&str)| Some(((*name).into(), status.value(first_column + at)?.into()));
            filters.extend(names.iter().enumerate().filter_map(filter));
        }
        Ok(Self(filters))
    }

    fn list(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.get(name).into_iter().flat_map(|list| list.split(',')).filter(|item| !item.is_empty())
    }

    /// Returns the name of the filter that leaves out this table, if there is one.
    ///
    /// The rules are those for row-based logging (MySQL reference manual, "How Servers Evaluate Replication Filtering Rules").
    pub(super) fn leaving_out(&self, database: &str, table: &str) -> Option<&'static str> {
        let is_set = |name| self.list(name).next().is_some();
        let has = |name, wanted: &str| self.list(name).any(|item| item == wanted);
        for (only, ignored) in [(OF_LOG[0], OF_LOG[1]), (OF_REPLICA[0], OF_REPLICA[1])] {
            if is_set(only) && !has(only, database) {
                return Some(only);
            }
            if !is_set(only) && has(ignored, database) {
                return Some(ignored);
            }
        }
        let [.., only, ignored, wild_only, wild_ignored] = OF_REPLICA;
        let table = format!("{database}.{table}");
        let matches = |name| self.list(name).any(|pattern| is_like(table.as_bytes(), pattern.as_bytes()));
        // The first rule that names the table decides.
        match (has(only, &table), has(ignored, &table), matches(wild_only), matches(wild_ignored)) {
            (true, ..) | (_, false, true, _) => None,
            (_, true, ..) => Some(ignored),
            (.., true) => Some(wild_ignored),
            _ => [only, wild_only].into_iter().find(|name| is_set(name)),
        }
    }
}

/// Returns whether a text matches a pattern of `LIKE`.
fn is_like(text: &[u8], pattern: &[u8]) -> bool {
    match (pattern, text) {
        ([], _) => text.is_empty(),
        ([b'%', rest @ ..], _) => (0..=text.len()).any(|skipped| is_like(&text[skipped..], rest)),
        (_, []) => false,
        ([b'_', rest @ ..], [_, text @ ..]) => is_like(text, rest),
        ([b'\\', wanted, rest @ ..] | [wanted, rest @ ..], [first, text @ ..]) => {
            wanted == first && is_like(text, rest)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Filters;

    #[test]
    fn filters_apply_in_the_order_of_the_server() {
        for (filters, expected) in [
            ("", None),
            ("binlog_do_db=shop", Some("binlog_do_db")),
            ("binlog_do_db=shop,locks binlog_ignore_db=locks", None),
            ("replicate_ignore_db=locks", Some("replicate_ignore_db")),
            ("replicate_do_db=locks replicate_do_table=locks.other", Some("replicate_do_table")),
            ("replicate_do_table=locks.dlock replicate_wild_ignore_table=%.%", None),
            ("replicate_ignore_table=locks.dlock replicate_wild_do_table=%.%", Some("replicate_ignore_table")),
            ("replicate_wild_do_table=lock_.d%", None),
            (r"replicate_wild_do_table=lock\_.d%", Some("replicate_wild_do_table")),
            ("replicate_wild_ignore_table=shop.%,%.dlock%", Some("replicate_wild_ignore_table")),
        ] {
            let pairs = filters.split(' ').filter_map(|filter| filter.split_once('='));
            let read = Filters(pairs.map(|(name, list)| (name.into(), list.into())).collect());
            assert_eq!(read.leaving_out("locks", "dlock"), expected, "{filters}");
        }
    }
}
