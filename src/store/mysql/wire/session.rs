//! Sets all state of a new session that dlock relies on, and finds out what kind of server it has reached.
//!
//! An administrator can change each default of a session, globally or with `init_connect`.

use std::collections::HashMap;

use super::connection::Connection;
use crate::os::clock::BootInstant;
use crate::store::mysql::error::RequestError;
use crate::store::mysql::schema::READ_ONLY;
use crate::store::sql::rows::QueryResult;

/// The settings that all supported servers have.
const SETTINGS: [&str; 3] = [
    "SET NAMES utf8mb4",
    "SET SESSION autocommit = 1, completion_type = 0, sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', \
     sql_select_limit = 18446744073709551615, sql_big_selects = 1, sql_safe_updates = 0, lock_wait_timeout = 1",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE",
];

/// Makes a member of Group Replication apply all that others have committed before it answers. It has no effect on other
/// servers of MySQL, and MariaDB skips the comment.
const GROUP_SETTINGS: &str = "SET SESSION autocommit = 1 /*!80014 , group_replication_consistency = 'BEFORE' */";

/// Does the same for a node of Galera: before reads, updates, deletes and inserts.
const GALERA_SETTINGS: &str = "SET SESSION wsrep_sync_wait = 7, wsrep_dirty_reads = 0";

/// Reads whether MariaDB lets commits wait for a replica. MySQL skips the comment.
const SEMI_SYNC: &str = "0 /*M!100303 + @@global.rpl_semi_sync_master_enabled */";

/// Reads the name of a server's group, if it has one.
const GROUP_NAME: &str = "SHOW GLOBAL VARIABLES LIKE 'group_replication_group_name'";

/// Reads the id of a Galera cluster, and whether the node is ready.
const GALERA_STATE: &str = "SHOW STATUS WHERE Variable_name IN ('wsrep_cluster_state_uuid', 'wsrep_ready')";

/// Prepares a session after its login. If the URL `has_others`, it finds out to which cluster the server belongs.
pub(in crate::store) fn prepare(
    connection: &mut Connection,
    has_others: bool,
    until: BootInstant,
) -> Result<(), RequestError> {
    let mut statements: Vec<String> = SETTINGS.map(Into::into).into();
    statements.push(format!("SELECT {READ_ONLY}, {SEMI_SYNC}"));
    statements.extend(has_others.then(|| GROUP_NAME.into()));
    // These two fail on a server that does not know their variables.
    statements.extend([GROUP_SETTINGS.into(), "SELECT @@wsrep_on".into()]);
    let (results, failure) = connection.execute_some(&statements, until)?;
    if let Some(failure) = failure.filter(|failure| results.len() <= SETTINGS.len() || !failure.is_unknown_variable()) {
        return Err(failure);
    }
    let state = results.get(SETTINGS.len()).ok_or(RequestError::Protocol)?;
    connection.took_writes = takes_writes(state, 0);
    connection.is_semi_sync = !is_off(state.value(2));
    let group = results.get(SETTINGS.len() + 1).filter(|_| has_others).and_then(|group| group.value(1));
    connection.cluster = group.filter(|name| !name.is_empty()).map(Into::into);
    if results.get(statements.len() - 1).is_some_and(|galera| !is_off(galera.value(0))) {
        let results = connection.execute(&[GALERA_STATE.into(), GALERA_SETTINGS.into()], until)?;
        let mut state: HashMap<String, String> = results.into_iter().flat_map(QueryResult::into_pairs).collect();
        // A node that has lost the majority is not ready.
        connection.took_writes &= state.get("wsrep_ready").is_some_and(|ready| !is_off(Some(ready)));
        connection.cluster = state.remove("wsrep_cluster_state_uuid").filter(|_| has_others);
        connection.is_galera = true;
    }
    Ok(())
}

/// Returns whether the server takes writes. `column` is the first one of [`READ_ONLY`].
pub(in crate::store) fn takes_writes(result: &QueryResult, column: usize) -> bool {
    is_off(result.value(column)) && is_off(result.value(column + 1))
}

fn is_off(value: Option<&str>) -> bool {
    // MariaDB 12 reports `read_only` as a word.
    matches!(value, Some("0" | "OFF"))
}
