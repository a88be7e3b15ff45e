//! The tables, their creation, and the statements that use them.
//!
//! Each key has one row with its record as JSON text. The type JSON of MySQL would change the text. A second table has a
//! row for each waiter that has renewed its sign of life. It also has the overflow queues, see [`crate::store::engine::overflow`].
//!
//! Users' text is written in hexadecimal, which means the same in every character set and SQL mode.

use super::MysqlBackend;
use super::error::{RequestError, ServerError};
use super::wire::connection::Connection;
use super::wire::session;
use crate::model::{Key, LevelId, Record, Timestamp, WAITER_TTL, hex};
use crate::os::clock::BootInstant;
use crate::store::api::error::shown;
use crate::store::engine::Server as _;
use crate::store::engine::overflow::BATCH_SIZE;
use crate::store::net::into_text;
use crate::store::sql::rows::{READ_BATCH, is_listed, overflow_name};
use crate::store::sql::table::Table;
use crate::store::{Cx, Scope};

/// The server's clock in microseconds since the Unix epoch, when a statement begins. No time zone has an effect on it.
pub(super) const CLOCK: &str = "CAST(@@timestamp * 1000000 AS UNSIGNED)";

/// Reads two columns that are both off if the server takes writes. The readers of Aurora have only the second one on.
pub(super) const READ_ONLY: &str = "@@global.read_only, @@global.innodb_read_only";

/// The condition of each write. A privileged user may write despite `read_only`, and the role may change in a transaction.
///
/// The server evaluates it after it has got the lock of the table. MariaDB 12 reports `read_only` as a word.
const IS_PRIMARY: &str = "CONCAT(@@global.read_only) IN ('0', 'OFF')";

/// The longest entry of an overflow queue, in bytes. An index has a limit of 3,072 bytes, and the name takes 804.
pub(super) const MAX_ENTRY: usize = 2200;

/// Restores the usual time limit after a transaction.
pub(super) const USUAL_TIMEOUT: &str = "SET SESSION wait_timeout = DEFAULT";

/// Returns the statement that lets the next client at a turnstile pass; see [`Statements::lock`].
pub(super) fn leave_turnstile(turnstile: &str) -> String {
    format!("DO RELEASE_LOCK('{turnstile}')")
}

/// Returns a text as a literal.
pub(super) fn literal(text: &str) -> String {
    format!("_utf8mb4 X'{}'", hex(text.as_bytes()))
}

/// The statements on the tables of a store.
#[derive(Debug)]
pub(super) struct Statements {
    pub(super) records: String,
    pub(super) liveness: String,
}

impl Statements {
    pub(super) fn on(table: &Table) -> Self {
        Self { records: table.records(), liveness: table.liveness() }
    }

    /// Waits until no other session has locked the records against writes. The error of a locked row would be the same.
    pub(super) fn await_table(&self) -> String {
        format!("SELECT 1 FROM {} WHERE FALSE FOR UPDATE", self.records)
    }

    /// Begins a transaction, locks the row of a key, and reads its record. Waits for the row if `lock_wait` is not `None`,
    /// for so many seconds. The server ends the session if the next statement does not follow in `idle` seconds.
    ///
    /// Hundreds of clients that ask for the same row would keep all processors of the server busy. So they first queue for a
    /// lock of the server with the name `turnstile`, which costs it nothing. A client that does not get it must not go on, so its
    /// statement fails: the number is too large. Only the row decides who changes the record.
    ///
    /// The clock and the liveness are read after the row is locked.
    pub(super) fn lock(&self, key: &Key, turnstile: Option<&str>, lock_wait: Option<u64>, idle: u128) -> Vec<String> {
        let (seconds, wait) = lock_wait.map_or((0, " NOWAIT"), |seconds| (seconds.max(1), ""));
        let limits = format!("SET SESSION wait_timeout = {idle}, innodb_lock_wait_timeout = {}", seconds.max(1));
        let pass = turnstile.map(|turnstile| {
            format!("SELECT 9223372036854775807 + IF(GET_LOCK('{turnstile}', {seconds}) <=> 1, 0, 1)")
        });
        // A proxy may have chosen a session with other settings.
        let begin = ["SET TRANSACTION ISOLATION LEVEL READ COMMITTED".into(), "START TRANSACTION READ WRITE".into()];
        [limits]
            .into_iter()
            .chain(pass)
            .chain(begin)
            .chain(self.read_with(key, &format!(" FOR UPDATE{wait}")))
            .collect()
    }

    /// Reads the same as [`Self::lock`], without a lock or a transaction.
    pub(super) fn read_to_change(&self, key: &Key) -> Vec<String> {
        self.read_with(key, "").into()
    }

    fn read_with(&self, key: &Key, lock: &str) -> [String; 3] {
        [
            format!("SELECT record, version FROM {} WHERE name = {}{lock}", self.records, literal(key.as_str())),
            format!("SELECT {CLOCK}, CONNECTION_ID(), {READ_ONLY}"),
            self.liveness(key),
        ]
    }

    /// Reads the liveness of the waiters, and then the record of a key with the clock.
    pub(super) fn read(&self, key: &Key) -> [String; 2] {
        let Self { records, .. } = self;
        let record = format!("SELECT record, version, {CLOCK} FROM {records} WHERE name = {}", literal(key.as_str()));
        [self.liveness(key), record]
    }

    fn liveness(&self, key: &Key) -> String {
        let Self { liveness, .. } = self;
        format!("SELECT lease, until FROM {liveness} WHERE name = {}", literal(key.as_str()))
    }

    /// Reads the version of a key's record.
    pub(super) fn version(&self, key: &Key) -> String {
        format!("SELECT version FROM {} WHERE name = {}", self.records, literal(key.as_str()))
    }

    /// Reads the records of many keys in one statement, with the name of each.
    pub(super) fn read_many(&self, keys: &[Key]) -> [String; 2] {
        let names = keys.iter().map(|key| literal(key.as_str())).collect::<Vec<_>>().join(", ");
        let Self { records, liveness } = self;
        [
            format!("SELECT lease, until, name FROM {liveness} WHERE name IN ({names})"),
            format!("SELECT record, version, {CLOCK}, name FROM {records} WHERE name IN ({names})"),
        ]
    }

    /// Replaces this `version` of a record, unless the server executes this after `limit`. The client has given up then.
    ///
    /// The version also keeps two clients apart where a row cannot be locked.
    pub(super) fn update(&self, record: &Record, version: u64, limit: Timestamp) -> String {
        let (Self { records, .. }, name) = (self, literal(record.key.as_str()));
        let (text, limit) = (literal(&text(record)), limit.micros());
        format!(
            "UPDATE {records} SET record = {text}, version = version + 1 \
             WHERE name = {name} AND version = {version} AND {CLOCK} < {limit} AND {IS_PRIMARY}"
        )
    }

    /// Creates the row of a key, unless the server executes this after `limit`.
    pub(super) fn insert(&self, record: &Record, version: u64, limit: Timestamp) -> String {
        let (Self { records, .. }, name, text) = (self, literal(record.key.as_str()), literal(&text(record)));
        let limit = limit.micros();
        format!(
            "INSERT INTO {records} (name, version, record) SELECT {name}, {version}, {text} FROM DUAL \
             WHERE {CLOCK} < {limit} AND {IS_PRIMARY}"
        )
    }

    /// Deletes this `version` of a record.
    pub(super) fn delete(&self, key: &Key, version: u64) -> String {
        let (Self { records, .. }, name) = (self, literal(key.as_str()));
        format!("DELETE FROM {records} WHERE name = {name} AND version = {version} AND {IS_PRIMARY}")
    }

    /// Deletes what the dead waiters of a key have left.
    pub(super) fn delete_dead_waiters(&self, key: &Key) -> String {
        let (Self { liveness, .. }, name, queue) = (self, literal(key.as_str()), literal(&overflow_name(key)));
        format!("DELETE FROM {liveness} WHERE name IN ({name}, {queue}) AND until < {CLOCK} AND {IS_PRIMARY}")
    }

    /// Stores until when a waiter counts as alive.
    pub(super) fn renew_liveness(&self, key: &Key, level: LevelId, until: Timestamp) -> String {
        self.put_liveness(key.as_str(), &level.secret(), until)
    }

    fn put_liveness(&self, name: &str, lease: &str, until: Timestamp) -> String {
        let (Self { liveness, .. }, name, lease, until) = (self, literal(name), literal(lease), until.micros());
        format!(
            "INSERT INTO {liveness} (name, lease, until) SELECT {name}, {lease}, {until} FROM DUAL WHERE {IS_PRIMARY} \
             ON DUPLICATE KEY UPDATE until = {until}"
        )
    }

    /// Deletes the liveness of these levels.
    pub(super) fn delete_liveness(&self, key: &Key, levels: &[LevelId]) -> String {
        let Self { liveness, .. } = self;
        let levels = levels.iter().map(|level| format!("'{}'", level.secret())).collect::<Vec<_>>().join(", ");
        format!(
            "DELETE FROM {liveness} WHERE name = {} AND lease IN ({levels}) AND {IS_PRIMARY}",
            literal(key.as_str())
        )
    }

    /// Reads the first entries of an overflow queue that come after a given one.
    pub(super) fn oldest(&self, key: &Key, after: &str) -> String {
        format!("{} AND lease > {} ORDER BY lease LIMIT {BATCH_SIZE}", self.overflow(key), literal(after))
    }

    /// Reads the entries of an overflow queue.
    pub(super) fn overflow(&self, key: &Key) -> String {
        let Self { liveness, .. } = self;
        format!("SELECT lease, until FROM {liveness} WHERE name = {}", literal(&overflow_name(key)))
    }

    /// Reads the numbers of an overflow queue's entries that are the same as this one, and that are older and alive.
    pub(super) fn place_in_overflow(&self, key: &Key, entry: &str) -> String {
        let (Self { liveness, .. }, name, entry) = (self, literal(&overflow_name(key)), literal(entry));
        format!(
            "SELECT COALESCE(SUM(lease = {entry}), 0), COALESCE(SUM(lease < {entry} AND until > {CLOCK}), 0) FROM {liveness} \
             WHERE name = {name} AND lease <= {entry}"
        )
    }

    /// Reads some of the entries that are older than this one, from the place `offset` ahead of it on.
    pub(super) fn ahead_in_overflow(&self, key: &Key, entry: &str, offset: u64) -> String {
        let older = format!("{} AND lease < {} AND until > {CLOCK}", self.overflow(key), literal(entry));
        format!("{older} ORDER BY lease DESC LIMIT {BATCH_SIZE} OFFSET {offset}")
    }

    /// Extends the life of an entry, if it is there.
    pub(super) fn renew_overflow(&self, key: &Key, entry: &str) -> String {
        let (Self { liveness, .. }, name, entry) = (self, literal(&overflow_name(key)), literal(entry));
        let span = WAITER_TTL.as_micros();
        format!(
            "UPDATE {liveness} SET until = {CLOCK} + {span} WHERE name = {name} AND lease = {entry} AND {IS_PRIMARY}"
        )
    }

    /// Adds an entry to an overflow queue, unless it is there. A table without room for it refuses it.
    pub(super) fn join_overflow(&self, key: &Key, entry: &str, until: Timestamp) -> String {
        self.put_liveness(&overflow_name(key), entry, until)
    }

    /// Deletes entries of an overflow queue.
    pub(super) fn delete_overflow(&self, key: &Key, entries: &[String]) -> String {
        let (Self { liveness, .. }, name) = (self, literal(&overflow_name(key)));
        let entries = entries.iter().map(|entry| literal(entry)).collect::<Vec<_>>().join(", ");
        format!("DELETE FROM {liveness} WHERE name = {name} AND lease IN ({entries}) AND {IS_PRIMARY}")
    }

    /// Counts the runs that hold a key now, in up to `limit` keys.
    pub(super) fn count_holders(&self, limit: u64) -> String {
        let first = |field: &str| format!("JSON_UNQUOTE(JSON_EXTRACT(record, '$.holders[0].{field}'))");
        let is_live = format!("{} = 'true' AND {} + 0 > {CLOCK}", first("attended"), first("levels[0].until"));
        format!(
            "SELECT COALESCE(SUM(holders), 0) FROM (SELECT JSON_LENGTH(record, '$.holders') AS holders FROM {} \
             WHERE IF(record NOT LIKE '%\"holders\":[]%' AND JSON_VALID(record), {is_live}, FALSE) LIMIT {limit}) AS held",
            self.records
        )
    }

    /// Reads the page of rows after a name, and for each whether the list needs it.
    pub(super) fn list(&self, scope: Scope, after: &str) -> String {
        self.page(&is_listed(scope, "record"), &format!("name > {}", literal(after)))
    }

    /// Reads the versions of the records and the lengths of the overflow queues: of one key, or of the page after a name.
    pub(super) fn versions(&self, key: Option<&Key>, after: &str) -> [String; 2] {
        let is = |name: &str| format!("name = {}", literal(name));
        let (records, queues) = match key {
            Some(key) => (is(key.as_str()), is(&overflow_name(key))),
            None => (format!("name > {}", literal(after)), "name < ' '".into()),
        };
        let lengths = format!("SELECT name, COUNT(*) FROM {} WHERE {queues} GROUP BY name", self.liveness);
        [self.page("version", &records), lengths]
    }

    fn page(&self, column: &str, condition: &str) -> String {
        format!("SELECT name, {column} FROM {} WHERE {condition} ORDER BY name LIMIT {READ_BATCH}", self.records)
    }
}

/// Returns the statement that lists the indexes by which no two records have the same name.
///
/// Without one, two clients could each insert the row of a key.
pub(super) fn unique_keys(table: &Table) -> String {
    let database = table.container().map_or("DATABASE()".into(), |database| format!("'{database}'"));
    let name = table.prefix().rsplit('.').next().unwrap_or_default();
    format!(
        "SELECT index_name FROM information_schema.statistics \
         WHERE table_schema = {database} AND table_name = '{name}' AND non_unique = 0 \
         GROUP BY index_name HAVING COUNT(*) = 1 AND MAX(column_name) = 'name'"
    )
}

/// Returns the statements that create the tables, if they do not exist.
fn creation(table: &Table) -> [String; 2] {
    let text = "CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL";
    let name = |length| format!("name VARCHAR({length}) {text}");
    [
        format!(
            "CREATE TABLE IF NOT EXISTS {} ({} PRIMARY KEY, version BIGINT UNSIGNED NOT NULL, record LONGTEXT {text}) \
             ENGINE = InnoDB",
            table.records(),
            name(Key::MAX_BYTES)
        ),
        format!(
            "CREATE TABLE IF NOT EXISTS {} ({}, lease VARBINARY({}) NOT NULL, until BIGINT UNSIGNED NOT NULL, \
             PRIMARY KEY (name, lease)) ENGINE = InnoDB",
            table.liveness(),
            name(Key::MAX_BYTES + 1),
            MAX_ENTRY
        ),
    ]
}

/// Returns a script for an administrator. It creates the tables, and grants a user the rights to take locks.
pub(super) fn script(table: &Table, database: &str, user: &str) -> String {
    let user = user.replace('`', "``");
    let database = table.container().unwrap_or(database).replace('`', "``");
    let [records, liveness] = creation(table);
    let name = |table: String| table.rsplit('.').next().unwrap_or_default().to_owned();
    format!(
        "CREATE DATABASE IF NOT EXISTS `{database}`;\nUSE `{database}`;\n{records};\n{liveness};\n-- All rights that a user of dlock needs. Replace '%' by the host of the \
         user, if it has one:\n\
         GRANT SELECT, INSERT, UPDATE ON `{database}`.{} TO `{user}`@`%`;\n\
         GRANT SELECT, INSERT, UPDATE, DELETE ON `{database}`.{} TO `{user}`@`%`;\n",
        name(table.records()),
        name(table.liveness())
    )
}

fn text(record: &Record) -> String {
    into_text(record.encode())
}

impl MysqlBackend {
    /// Creates the tables if they do not exist.
    pub(super) fn create_tables(&self, until: BootInstant) -> Result<(), RequestError> {
        if RequestError::unless_missing(self.execute(&[self.look_at_tables()], Cx::until(until)))?.is_some() {
            return Ok(());
        }
        self.with_connection(Cx::until(until), |connection, until| {
            create(connection, &creation(&self.address.table), until)
        })
    }

    /// Returns whether the first lock would create the tables. Fails as that lock would if it could not.
    pub(super) fn would_create_tables(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        if RequestError::unless_missing(connection.execute(&[self.look_at_tables()], until))?.is_some() {
            return Ok(false);
        }
        // The server checks the rights for a statement when it prepares it. The names of tables have no quotes.
        let prepare = |statement: String| {
            [format!("PREPARE dlock_creation FROM '{statement}'"), "DEALLOCATE PREPARE dlock_creation".into()]
        };
        create(connection, creation(&self.address.table).map(prepare).as_flattened(), until)?;
        Ok(true)
    }

    /// Returns a statement that fails if a table is missing.
    fn look_at_tables(&self) -> String {
        let table = &self.address.table;
        format!("SELECT 1 FROM {}, {} LIMIT 0", table.records(), table.liveness())
    }
}

/// Executes statements that need the right to create the tables, unless the server is a replica.
fn create(connection: &mut Connection, statements: &[String], until: BootInstant) -> Result<(), RequestError> {
    if !session::takes_writes(&connection.execute(&[format!("SELECT {READ_ONLY}")], until)?[0], 0) {
        return Err(RequestError::Server(ServerError::Replica).unchanged());
    }
    match connection.execute(statements, until) {
        Err(failure) if failure.is_denied() => {
            let RequestError::Server(ServerError::Refused(error)) = failure.cause() else { return Err(failure) };
            Err(RequestError::Server(ServerError::Unprepared(shown(&error.message))).unchanged())
        }
        created => created.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::literal;

    #[test]
    fn no_text_can_end_its_literal() {
        assert_eq!(literal("a'\\ü"), "_utf8mb4 X'61275cc3bc'");
        assert_eq!(literal(""), "_utf8mb4 X''");
    }
}
