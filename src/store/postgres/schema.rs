//! The tables, their creation, and the statements that use them.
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
//!
//! A name without a schema depends on `search_path`, which differs between users and may change. A second table would be a
//! second store.

use super::PostgresBackend;
use super::address::Target;
use super::error::{RequestError, ServerError, in_other_schema};
use super::wire::connection::{Connection, Statement, plain, with};
use crate::codes::log_warn;
use crate::model::WAITER_TTL;
use crate::os::clock::BootInstant;
use crate::store::api::error::shown;
use crate::store::engine::Server as _;
use crate::store::engine::notify::WATCHERS;
use crate::store::engine::overflow::{BATCH_SIZE, HELPERS};
use crate::store::sql::rows::{QueryResult, READ_BATCH, is_listed};
use crate::store::sql::table::Table;
use crate::store::{Cx, Scope};

/// Begins a transaction that sees all earlier commits, whatever the defaults of the session are.
pub(super) const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED, READ WRITE";

/// Sets the limits of a transaction in milliseconds: for the wait for a row, for a statement, and for the time between
/// statements. The last one limits how long a frozen client blocks others. Only a warning tells of a commit that no standby has.
///
/// A lock must survive a crash, so the commit waits for the disk also on a server where others do not.
pub(super) const LIMITS: &str = "SELECT set_config('lock_timeout', $1, true), set_config('statement_timeout', $2, true), \
     set_config('idle_in_transaction_session_timeout', $3, true), set_config('client_min_messages', 'warning', true), \
     CASE current_setting('synchronous_commit') WHEN 'off' THEN set_config('synchronous_commit', 'local', true) END";

/// Takes an advisory lock, so that only one client at a time creates tables. The number is dlock's own.
const CREATION_LOCK: &str = "SELECT pg_advisory_xact_lock(431350379371)";

/// Reads the server's clock in microseconds since the Unix epoch. `now()` would return the start of the transaction.
pub(super) const CLOCK: &str = "SELECT (floor(extract(epoch FROM clock_timestamp()) * 1000000))::bigint";

/// Whether transactions are read-only unless they ask for more, as [`BEGIN`] does. A reload can change that in any session.
const IS_READ_ONLY: &str = "current_setting('default_transaction_read_only')::bool";

/// Sends notifications. The parameter is a JSON object with a message for each channel.
pub(super) const NOTIFY: &str =
    "SELECT count(pg_notify(channel, payload)) FROM json_each_text($1::json) AS messages (channel, payload)";

/// The longest entry of an overflow queue. It is part of an index, which has a limit of 2,704 bytes.
pub(super) const MAX_ENTRY: usize = 2000;

/// Lists the publications that include each new table of the database, and of the schema `$1` or the default one.
const PUBLICATIONS: &str = "SELECT pubname FROM pg_publication WHERE puballtables";
const SCHEMA_PUBLICATIONS: &str = "SELECT pubname FROM pg_publication_namespace \
     JOIN pg_publication AS publication ON publication.oid = pnpubid \
     JOIN pg_namespace AS namespace ON namespace.oid = pnnspid \
     WHERE nspname = coalesce(nullif($1, ''), current_schema())";

/// Reads whether the policies of the table `$1` for the command `$2` let this user see each row.
const SEES_ALL_ROWS: &str = "SELECT bool_or(polpermissive AND is_open) AND bool_and(polpermissive OR is_open) FROM \
     (SELECT polpermissive, coalesce(pg_get_expr(polqual, polrelid) = 'true', NOT polpermissive) AS is_open FROM pg_policy \
      WHERE polrelid = $1::regclass AND polcmd::text IN ('*', $2) AND EXISTS \
      (SELECT FROM unnest(polroles) AS role WHERE CASE role WHEN 0 THEN true ELSE pg_has_role(role, 'USAGE') END)) AS policies";

/// The commands of policies, as `pg_policy.polcmd` has them. Both apply to the lock of a row.
pub(super) const FOR_SELECT: &str = "r";
pub(super) const FOR_UPDATE: &str = "w";

/// Reads whether logical replication fills the table `$1` from another server.
const IS_SUBSCRIBED: &str = "SELECT EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = to_regclass($1))";

/// Reads whether statements find the tables `$1` and `$2`. They may miss a new table until its creator gives up [`CREATION_LOCK`].
const CAN_USE_TABLES: &str = "SELECT to_regclass($1) IS NOT NULL AND to_regclass($2) IS NOT NULL";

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
fn oids(table: &Table) -> [String; 2] {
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
fn target_schema(table: &Table) -> String {
    let name = table.container().map_or_else(|| "current_schema()".into(), |schema| format!("'{schema}'"));
    format!("(SELECT nspname FROM pg_namespace WHERE nspname = {name} AND nspname !~ '^pg_temp_')")
}

/// Returns the query for the other schemas that have a table of dlock with this name, unless the name includes its schema.
fn other_schemas(table: &Table) -> String {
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
fn create_records(table: &Table) -> [String; 2] {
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
fn create_liveness(table: &Table) -> String {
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

/// What a session sees of the tables.
pub(super) struct Tables {
    is_standby: bool,
    has_records: bool,
    has_liveness: bool,
    /// The schema that would get new tables.
    pub(super) target: Option<String>,
    /// The other schemas with such a table of dlock. It is empty if the URL names the schema.
    pub(super) elsewhere: Vec<String>,
}

impl PostgresBackend {
    pub(super) fn find_tables(&self, connection: &mut Connection, until: BootInstant) -> Result<Tables, RequestError> {
        let table = &self.address.table;
        let ([records, liveness], target) = (oids(table), target_schema(table));
        let found = format!("SELECT pg_is_in_recovery(), {records} IS NOT NULL, {liveness} IS NOT NULL, {target}");
        let results = connection.execute(&[plain(&found), plain(&other_schemas(table))], until)?;
        let [found, elsewhere] = &results[..] else { return Err(RequestError::Protocol) };
        Ok(Tables {
            is_standby: found.is_true(0),
            has_records: found.is_true(1),
            has_liveness: found.is_true(2),
            target: found.value(3).map(Into::into),
            elsewhere: names(elsewhere),
        })
    }

    /// Executes statements on the tables. If those are missing, the error says so only if the store is really empty.
    pub(super) fn execute_on_tables(
        &self,
        connection: &mut Connection,
        statements: &[Statement],
        until: BootInstant,
    ) -> Result<Vec<QueryResult>, RequestError> {
        let results = connection.execute(statements, until);
        if results.as_ref().is_err_and(RequestError::is_missing_store) {
            if !connection.roll_back(until) {
                return Err(RequestError::Timeout);
            }
            self.find_tables(connection, until)?.check()?;
        }
        results
    }

    /// Fails if row-level security, which applies to this user, may hide rows from this `command`.
    pub(super) fn check_policies(
        &self,
        connection: &mut Connection,
        command: &str,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        if ask(connection, with(SEES_ALL_ROWS, [self.address.table.records(), command.into()]), until)? {
            return Ok(());
        }
        let results = connection.execute(&[plain("SELECT current_user")], until)?;
        let role = results.first().and_then(|result| result.value(0)).ok_or(RequestError::Protocol)?;
        Err(RequestError::Server(ServerError::HiddenRows(role.into())))
    }

    /// Fails if a session that is read-only by default shows that the locks are on another server.
    ///
    /// That default alone shows nothing: administrators also set it to guard a primary against mistakes.
    pub(super) fn check_read_only(&self, connection: &mut Connection, until: BootInstant) -> Result<(), RequestError> {
        if self.address.target == Target::ReadWrite {
            return Err(RequestError::Server(ServerError::ReadOnly));
        }
        if self.is_subscribed(connection, until)? {
            return Err(RequestError::Server(ServerError::Subscriber));
        }
        Ok(())
    }

    /// Returns whether a subscription fills the table, as far as the user may know.
    pub(super) fn is_subscribed(&self, connection: &mut Connection, until: BootInstant) -> Result<bool, RequestError> {
        let may_ask = ask(connection, plain("SELECT has_table_privilege('pg_subscription_rel', 'SELECT')"), until)?;
        Ok(may_ask && ask(connection, with(IS_SUBSCRIBED, [self.address.table.records()]), until)?)
    }

    /// Returns a publication that would send new tables to its subscribers. They stop at a table that they do not have.
    pub(super) fn publication(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<Option<String>, RequestError> {
        let mut results = connection.execute(&[plain(PUBLICATIONS)], until)?;
        // Servers before version 15 have no publications of schemas.
        let of_schema = with(SCHEMA_PUBLICATIONS, [self.address.table.container().unwrap_or_default().into()]);
        results.extend(RequestError::unless_missing(connection.execute(&[of_schema], until))?.into_iter().flatten());
        Ok(results.iter().flat_map(names).next())
    }

    /// Returns whether the first lock would create the tables. Fails as that lock would if it could not.
    pub(super) fn would_create_tables(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let found = self.find_tables(connection, until)?;
        if found.has_records && found.has_liveness {
            return Ok(false);
        }
        found.check()?;
        if let Some(publication) = self.publication(connection, until)? {
            return Err(RequestError::Server(ServerError::Published(publication)));
        }
        let schema = found.target.ok_or(RequestError::Server(ServerError::NoSchema))?;
        if !ask(connection, with("SELECT has_schema_privilege($1::text, 'CREATE')", [schema.clone()]), until)? {
            let reason = format!("the user lacks CREATE on schema '{}'", shown(&schema));
            return Err(RequestError::Server(ServerError::Unprepared(reason)));
        }
        Ok(true)
    }

    /// Creates the tables if they do not exist.
    pub(super) fn create_tables(&self, until: BootInstant) -> Result<(), RequestError> {
        match self.with_connection(Cx::until(until), |connection, until| self.create_on(connection, until)) {
            // insufficient_privilege
            Err(failure) if failure.code() == "42501" => {
                let RequestError::Server(ServerError::Refused(error)) = failure.cause() else { return Err(failure) };
                Err(RequestError::Server(ServerError::Unprepared(shown(&error.message))).unchanged())
            }
            created => created.map_err(RequestError::unchanged),
        }
    }

    fn create_on(&self, connection: &mut Connection, until: BootInstant) -> Result<(), RequestError> {
        let table = &self.address.table;
        if ask(connection, with(CAN_USE_TABLES, [table.records(), table.liveness()]), until)? {
            return Ok(());
        }
        let publication = self.publication(connection, until)?;
        // The client that had the lock before may have used another schema.
        connection.execute(&[plain(BEGIN), plain(CREATION_LOCK)], until)?;
        let found = self.find_tables(connection, until)?;
        found.check()?;
        let mut creation = if found.has_records { Vec::new() } else { create_records(table).into() };
        creation.extend((!found.has_liveness).then(|| create_liveness(table)));
        if !creation.is_empty() && found.target.is_none() {
            return Err(RequestError::Server(ServerError::NoSchema));
        }
        let statements: Vec<_> = creation.iter().map(|text| plain(text)).chain([plain("COMMIT")]).collect();
        connection.execute(&statements, until)?;
        if let Some(publication) = publication {
            let prefix = table.prefix();
            log_warn!(
                Config,
                "publication '{publication}' includes the new tables '{prefix}' and '{prefix}_life'; create them on each \
                 subscriber now, with 'dlock setup --print', or its replication stops"
            );
        }
        Ok(())
    }
}

impl Tables {
    /// Fails if the table is missing here, but the store may have it.
    fn check(&self) -> Result<(), RequestError> {
        match self.elsewhere.first() {
            _ if self.is_standby => Err(RequestError::Server(ServerError::Standby)),
            Some(schema) if !self.has_records => Err(RequestError::Server(ServerError::InOtherSchema(schema.clone()))),
            _ => Ok(()),
        }
    }
}

/// Executes a query whose answer is true or false.
fn ask(connection: &mut Connection, query: Statement, until: BootInstant) -> Result<bool, RequestError> {
    Ok(connection.execute(&[query], until)?.first().is_some_and(|result| result.is_true(0)))
}

/// Returns the first column of a result, as it can stand in a message.
fn names(result: &QueryResult) -> Vec<String> {
    result.rows.iter().filter_map(|row| row.first()?.as_deref()).map(shown).collect()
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
