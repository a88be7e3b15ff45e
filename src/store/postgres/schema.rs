//! The tables, and the statements that use them.
//!
//! Each key has one row. Its record is JSON text. The type `json` keeps the text unchanged, and users can query it.
//!
//! An update writes a new version of the row into the same page if the page has room and no indexed column has changed
//! (a "heap-only tuple"). The next access to the page removes versions that no transaction can see any more. So the
//! table does not grow, however often its keys are locked. For this purpose pages are filled only in part. A large
//! record is compressed before PostgreSQL moves it to a TOAST table, where each update would leave a complete old copy
//! behind.
//!
//! The liveness of waiters has a table of its own. Otherwise each renewal would rewrite the record of a long queue. This table
//! also has the overflow queues, see [`crate::store::engine::overflow`].

use super::error::in_other_schema;
use crate::model::WAITER_TTL;
use crate::store::Scope;
use crate::store::engine::notify::WATCHERS;
use crate::store::engine::overflow::{BATCH_SIZE, HELPERS};
use crate::store::sql::rows::{READ_BATCH, is_listed};
use crate::store::sql::table::Table;

/// Begins a transaction that sees all earlier commits, whatever the defaults of the session are.
pub(super) const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED, READ WRITE";

/// Sets the limits of a transaction in milliseconds: for the wait for a row, for a statement, and for the time between
/// statements. The last one limits how long a frozen client blocks others. Only a warning tells of a commit that no standby has.
pub(super) const LIMITS: &str = "SELECT set_config('lock_timeout', $1, true), set_config('statement_timeout', $2, true), \
     set_config('idle_in_transaction_session_timeout', $3, true), set_config('client_min_messages', 'warning', true)";

/// Takes an advisory lock, so that only one client at a time creates tables. The number is dlock's own.
pub(super) const CREATION_LOCK: &str = "SELECT pg_advisory_xact_lock(431350379371)";

/// Reads the server's clock in microseconds since the Unix epoch. `now()` would return the start of the transaction.
pub(super) const CLOCK: &str = "SELECT (floor(extract(epoch FROM clock_timestamp()) * 1000000))::bigint";

/// Whether transactions are read-only unless they ask for more, as [`BEGIN`] does. A reload can change that in any session.
const IS_READ_ONLY: &str = "current_setting('default_transaction_read_only')::bool";

/// Sends notifications. The parameter is a JSON object with a message for each channel.
pub(super) const NOTIFY: &str =
    "SELECT count(pg_notify(channel, payload)) FROM json_each_text($1::json) AS messages (channel, payload)";

/// The longest entry of an overflow queue. It is part of an index, which has a limit of 2,704 bytes.
pub(super) const MAX_ENTRY: usize = 2000;

/// The statements on the tables.
#[derive(Debug)]
pub(super) struct Statements {
    /// Reads the clock, whether the server is a standby, whether row-level security applies, and [`IS_READ_ONLY`].
    ///
    /// It also sets how long the next statement waits for a locked table.
    pub(super) session: String,
    /// Locks the row of a key until the end of the transaction, and reads its record.
    pub(super) lock: String,
    /// Reads the clock, the liveness of a key's waiters, the ID of the server process, whether row-level security applies, and
    /// [`IS_READ_ONLY`].
    ///
    /// It must follow the lock: a statement sees the data from when it began, and other clients may change the row
    /// before it is locked. It also sets how long the rest of the transaction waits for a lock.
    pub(super) clock_and_liveness: String,
    /// Reads the version of a key's row.
    pub(super) version: String,
    /// Reads the record of a key, the clock, the liveness of the waiters, and the version of the row.
    pub(super) read: String,
    /// Reads what shows a polling client that the record matters to it: a digest of the holders, the version of the
    /// row, and whether the waiter is near the head of the queue or was offered the key.
    pub(super) read_version: String,
    /// Reads which transactions last changed and last locked the row of a key.
    pub(super) last_transactions: String,
    /// Reads the same as `read` for a list of keys, with the name of each key.
    pub(super) read_many: String,
    /// Updates the record of a key.
    pub(super) update: String,
    /// Does the same for a grant. It fails on a table without its primary key, as during a restore.
    pub(super) grant: String,
    /// Inserts the row of a key, if it has none. It needs the primary key, too.
    pub(super) insert: String,
    /// Replaces the record of a key, if it has not changed since. A read-only session has to lock the row instead.
    pub(super) replace: String,
    /// Stores until when a waiter counts as alive.
    pub(super) renew_liveness: String,
    /// Deletes the liveness of the waiters in a list.
    pub(super) delete_liveness: String,
    /// Lists the oldest entries of an overflow queue that come after a given one.
    pub(super) oldest: String,
    /// Lists all entries of an overflow queue.
    pub(super) all_overflow: String,
    /// Reads whether an entry of an overflow queue is one of the oldest, if it is there.
    pub(super) find_overflow: String,
    /// Extends its life as well.
    pub(super) renew_overflow: String,
    /// Reads the versions of a page of rows after a key, and the lengths of the overflow queues.
    pub(super) versions: [String; 2],
    /// Reads the same for one key and its queue.
    pub(super) versions_of_key: [String; 2],
}

impl Statements {
    pub(super) fn on(table: &Table) -> Self {
        let (records, liveness) = (table.records(), table.liveness());
        let expiries = |key: &str| format!("(SELECT json_object_agg(lease, until) FROM {liveness} WHERE key = {key})");
        let clock = CLOCK.trim_start_matches("SELECT ");
        let is_oldest = format!(
            "(SELECT count(*) FROM (SELECT FROM {liveness} AS older WHERE older.key = $1 AND older.lease < $2 \
             AND older.until > {clock} LIMIT {HELPERS}) AS alive) < {HELPERS}"
        );
        let has_policies = format!("row_security_active('{records}'::regclass)");
        Self {
            session: format!(
                "SELECT {clock}, pg_is_in_recovery(), {has_policies}, {IS_READ_ONLY}, set_config('lock_timeout', $1, true)"
            ),
            lock: format!("SELECT record FROM {records} WHERE key = $1 FOR UPDATE"),
            clock_and_liveness: format!(
                "SELECT {clock}, {}, pg_backend_pid(), {has_policies}, {IS_READ_ONLY}, set_config('lock_timeout', $2, true)",
                expiries("$1")
            ),
            version: format!("SELECT xmin FROM {records} WHERE key = $1"),
            read: format!("SELECT record, {clock}, {}, xmin FROM {records} WHERE key = $1", expiries("$1")),
            read_version: format!(
                "SELECT md5(record->>'holders'), xmin, \
                     EXISTS (SELECT FROM json_array_elements(record->'queue') WITH ORDINALITY AS queue (waiter, place) \
                             WHERE waiter->>'lease' = $2 AND (place <= {WATCHERS} OR waiter->>'offered_at' IS NOT NULL)) \
                 FROM {records} WHERE key = $1"
            ),
            last_transactions: format!("SELECT concat(xmin, ' ', xmax) FROM {records} WHERE key = $1"),
            read_many: format!(
                "SELECT record, {clock}, {}, key FROM {records} AS kept \
                 WHERE key IN (SELECT json_array_elements_text($1::json))",
                expiries("kept.key")
            ),
            update: format!("UPDATE {records} SET record = $2::json WHERE key = $1"),
            insert: format!("INSERT INTO {records} (key, record) VALUES ($1, $2::json) ON CONFLICT (key) DO NOTHING"),
            grant: format!(
                "INSERT INTO {records} (key, record) VALUES ($1, $2::json) ON CONFLICT (key) DO UPDATE SET record = excluded.record"
            ),
            replace: format!(
                "UPDATE {records} SET record = $3::json WHERE key = $1 AND record::text = $2 AND NOT {IS_READ_ONLY}"
            ),
            renew_liveness: format!(
                "INSERT INTO {liveness} (key, lease, until) VALUES ($1, $2, $3::bigint) \
                 ON CONFLICT (key, lease) DO UPDATE SET until = excluded.until"
            ),
            delete_liveness: format!(
                "DELETE FROM {liveness} WHERE key = $1 AND lease IN (SELECT json_array_elements_text($2::json))"
            ),
            oldest: format!(
                "SELECT lease, until FROM {liveness} WHERE key = $1 AND lease > $2 ORDER BY lease LIMIT {BATCH_SIZE}"
            ),
            all_overflow: format!("SELECT lease, until FROM {liveness} WHERE key = $1 ORDER BY lease"),
            find_overflow: format!("SELECT {is_oldest} FROM {liveness} WHERE key = $1 AND lease = $2"),
            renew_overflow: format!(
                "UPDATE {liveness} SET until = {clock} + {} WHERE key = $1 AND lease = $2 RETURNING {is_oldest}",
                WAITER_TTL.as_micros()
            ),
            versions: [
                format!("SELECT key, xmin FROM {records} WHERE key > $1 ORDER BY key LIMIT {READ_BATCH}"),
                format!("SELECT key, count(*) FROM {liveness} WHERE key < $1 GROUP BY key"),
            ],
            versions_of_key: [
                format!("SELECT key, xmin FROM {records} WHERE key = $1"),
                format!("SELECT key, count(*) FROM {liveness} WHERE key = $1 GROUP BY key"),
            ],
        }
    }
}

/// Returns the statement that reads the page of rows after a key, and for each whether the list needs it.
pub(super) fn list(table: &Table, scope: Scope) -> String {
    let (records, is_listed) = (table.records(), is_listed(scope, "record::text"));
    format!("SELECT key, {is_listed} FROM {records} WHERE key > $1 ORDER BY key LIMIT {READ_BATCH}")
}

/// Returns expressions for the OIDs of the session's tables for records and for liveness. That of a missing table is NULL.
///
/// They read the catalog. `to_regclass` reads a cache of the session, which may lack a table that another client has just created.
pub(super) fn oids(table: &Table) -> [String; 2] {
    let (path, name) = match table.prefix().split_once('.') {
        Some((schema, name)) => (format!("ARRAY['{schema}'::name]"), name),
        None => ("current_schemas(true)".into(), table.prefix()),
    };
    ["", "_life"].map(|suffix| {
        format!(
            "(SELECT pg_class.oid FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
             WHERE relname = '{name}{suffix}' AND nspname = ANY ({path}) ORDER BY array_position({path}, nspname) LIMIT 1)"
        )
    })
}

/// Returns an expression for the schema that gets the session's new tables. It is NULL if there is none.
///
/// The session's temporary schema does not count, because no other session sees a table there. The server chooses that
/// schema if `search_path` is `app, pg_temp`, and the user has no access to `app`.
pub(super) fn target_schema(table: &Table) -> String {
    let name = table.container().map_or_else(|| "current_schema()".into(), |schema| format!("'{schema}'"));
    format!("(SELECT nspname FROM pg_namespace WHERE nspname = {name} AND nspname !~ '^pg_temp_')")
}

/// Returns the query for the other schemas that have a table of dlock with this name, unless the name includes its schema.
pub(super) fn other_schemas(table: &Table) -> String {
    let [own, _] = oids(table);
    format!(
        "SELECT nspname FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
         WHERE {} AND relname = '{}' AND relkind IN ('r', 'p') AND relpersistence <> 't' \
         AND pg_class.oid IS DISTINCT FROM {own} \
         AND (SELECT count(*) FROM pg_attribute WHERE attrelid = pg_class.oid AND attname IN ('key', 'record')) = 2 ORDER BY 1",
        table.container().is_none(),
        table.prefix()
    )
}

/// Returns the statements that create the table of the records.
///
/// With the low `fillfactor`, the server reuses the page of each row, so the table does not grow with the number of runs.
pub(super) fn create_records(table: &Table) -> [String; 2] {
    let records = table.records();
    [
        format!(
            "CREATE TABLE IF NOT EXISTS {records} (key text COLLATE \"C\" PRIMARY KEY, record json NOT NULL)\n      \
             WITH (fillfactor = 30, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500,\n            \
             toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 500)"
        ),
        format!("ALTER TABLE {records} ALTER COLUMN record SET STORAGE MAIN"),
    ]
}

/// Returns the statement that creates the table of the waiters.
pub(super) fn create_liveness(table: &Table) -> String {
    format!(
        "CREATE TABLE IF NOT EXISTS {} (key text COLLATE \"C\", lease text COLLATE \"C\", until bigint NOT NULL, \
         PRIMARY KEY (key, lease))\n      \
         WITH (fillfactor = 30, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500)",
        table.liveness()
    )
}

/// Returns a script for an administrator. It creates the tables, and grants a user the rights to take locks.
///
/// It locks no table that exists. Such a lock would wait for a backup, and all renewals would wait behind it.
pub(super) fn script(table: &Table, user: &str) -> String {
    let (records, liveness) = (table.records(), table.liveness());
    let user = user.replace('"', "\"\"");
    let usage = table.container().map(|schema| format!("GRANT USAGE ON SCHEMA \"{schema}\" TO \"{user}\";\n"));
    let problem = in_other_schema(table.prefix(), "%").replace('\'', "''").replacen("its ", "", 1);
    let (lock, elsewhere) = (CREATION_LOCK.replace("SELECT", "PERFORM"), other_schemas(table));
    let ([create, alter], create_liveness) = (create_records(table), create_liveness(table));
    let [records_oid, liveness_oid] = oids(table);
    format!(
        "BEGIN;
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
DO $$
DECLARE other name;
BEGIN
  {lock};
  IF {records_oid} IS NULL THEN
    FOR other IN {elsewhere} LOOP
      RAISE '{problem}', other, other;
    END LOOP;
    {create};
    {alter};
  END IF;
  IF {liveness_oid} IS NULL THEN
    {create_liveness};
  END IF;
  IF EXISTS (SELECT FROM pg_class WHERE relpersistence = 't' AND oid IN (
      {records_oid},
      {liveness_oid})) THEN
    RAISE 'the tables of dlock would be temporary; name a schema other than pg_temp with ''?prefix=SCHEMA.TABLE''';
  END IF;
END $$;
-- All rights that a user of dlock needs:
{}GRANT SELECT, INSERT, UPDATE ON {records} TO \"{user}\";
GRANT SELECT, INSERT, UPDATE, DELETE ON {liveness} TO \"{user}\";
COMMIT;
",
        usage.unwrap_or_default()
    )
}

/// Parses the prefix of the table names, which may begin with a schema.
pub(super) fn parse_table(prefix: &str) -> Result<Table, String> {
    let is_name = |part: &str| {
        let mut bytes = part.bytes();
        bytes.next().is_some_and(|first| first.is_ascii_lowercase() || first == b'_')
            && bytes.all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_')
            && part.len() <= 40
    };
    let rule = "TABLE or SCHEMA.TABLE, each with at most 40 lowercase letters, digits and '_', and no digit first";
    Table::parse(prefix, '"', is_name, rule)
}

#[cfg(test)]
mod tests {
    use super::parse_table;

    #[test]
    fn a_prefix_is_a_plain_name() {
        assert_eq!(parse_table("a.b_1").map(|table| (table.records(), table.liveness())), {
            Ok(("\"a\".\"b_1\"".into(), "\"a\".\"b_1_life\"".into()))
        });
        for bad in ["", "a.b.c", "a.", "1a", "a\"b", "A", "a-b", &"a".repeat(41)] {
            assert!(parse_table(bad).is_err(), "{bad}");
        }
    }
}
