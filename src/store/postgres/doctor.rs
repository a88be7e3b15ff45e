//! Checks whether a server and its settings are safe for locks.

use std::collections::HashMap;

use super::PostgresBackend;
use super::error::{RequestError, in_other_schema, published};
use super::wire::connection::{Connection, plain, with};
use crate::codes::FindingId;
use crate::store::Cx;
use crate::store::api::error::shown;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::engine::{Backend as _, Server as _};
use crate::store::sql::table::foreign_tables;

/// The oldest version that dlock supports, and the newest that it was tested with.
const VERSIONS: (u32, u32) = (12, 18);

/// Reads the settings that matter, and the version as a number.
const SETTINGS: &str = "SELECT name, setting FROM pg_settings WHERE name IN \
     ('server_version', 'server_version_num', 'synchronous_commit', 'synchronous_standby_names', 'fsync', \
     'full_page_writes', 'max_connections', 'superuser_reserved_connections', 'server_encoding')";

/// Reads the role of the server, and the numbers of its standbys and clients.
///
/// `pg_stat_activity` would hide the clients of other users from most users.
const STATE: &str = "SELECT pg_is_in_recovery(), (SELECT count(*) FROM pg_stat_replication), \
     (SELECT sum(numbackends) FROM pg_stat_database)";

/// Reads whether the tables exist, whether the user may use them, and whether the user may create them in the schema `$3`. Reads
/// as well their schema, and the persistence of the records: `u` for unlogged, or `t` for temporary.
const TABLES: &str = "SELECT records IS NOT NULL AND life IS NOT NULL, \
         has_table_privilege(records, 'SELECT') AND has_table_privilege(records, 'INSERT') AND \
         has_table_privilege(records, 'UPDATE') AND has_table_privilege(life, 'SELECT') AND \
         has_table_privilege(life, 'INSERT') AND has_table_privilege(life, 'UPDATE') AND \
         has_table_privilege(life, 'DELETE'), \
         (SELECT has_schema_privilege(oid, 'CREATE') FROM pg_namespace WHERE nspname = $3), \
         coalesce((SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = records), nullif($3, '')), \
         (SELECT relpersistence FROM pg_class WHERE oid = records) \
     FROM (SELECT to_regclass($1) AS records, to_regclass($2) AS life) AS tables";

/// Lists the tables of the schema `$1`.
const NEIGHBOURS: &str = "SELECT tablename FROM pg_tables WHERE schemaname = $1";

/// The properties of a server that the checks use.
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent of each other")]
struct Facts {
    settings: HashMap<String, String>,
    is_standby: bool,
    is_subscribed: bool,
    standbys: u64,
    clients: u64,
    /// Whether notifications do not arrive.
    must_poll: bool,
    /// Whether others on the network could read the connection.
    is_exposed: bool,
    has_tables: bool,
    may_use: bool,
    /// Whether the user may create the tables, or `None` if there is no schema for them.
    may_create: Option<bool>,
    /// The schema that has the tables, or would get them.
    schema: Option<String>,
    /// The other schemas that have such a table.
    elsewhere: Vec<String>,
    /// A publication that would include new tables.
    publication: Option<String>,
    /// The tables of other programs in the schema of the locks.
    foreign_tables: Option<String>,
    is_unlogged: bool,
    is_temporary: bool,
    user: String,
    prefix: String,
}

type Check = fn(&Facts) -> Option<Finding>;

const CHECKS: [Check; 15] = [
    is_old,
    is_new,
    is_a_standby,
    is_a_subscriber,
    trusts_its_disk,
    fails_over_without_locks,
    has_no_room,
    has_no_tables,
    has_other_tables,
    shares_its_schema,
    is_unlogged,
    is_temporary,
    lacks_characters,
    is_behind_a_pooler,
    is_not_encrypted,
];

impl PostgresBackend {
    pub(super) fn examine_server(&self) -> Result<Diagnosis, RequestError> {
        let until = self.until();
        let mut connection = self.client.idle.take(None, 0).map_or_else(|| self.connect(Cx::until(until)), Ok)?;
        let facts = self.collect(&mut connection).map_err(|failure| failure.at_server(&connection.server))?;
        self.client.idle.keep(Cx::default(), connection);
        let mut diagnosis = Diagnosis::default();
        facts.report(&mut diagnosis);
        diagnosis.findings.extend(CHECKS.iter().filter_map(|check| check(&facts)));
        Ok(diagnosis)
    }

    fn collect(&self, connection: &mut Connection) -> Result<Facts, RequestError> {
        let table = &self.address.table;
        let found = self.find_tables(connection, self.until())?;
        let schema = found.target.or_else(|| table.container().map(Into::into)).unwrap_or_default();
        let tables = with(TABLES, [table.records(), table.liveness(), schema]);
        let results = connection.execute(&[plain(SETTINGS), plain(STATE), tables], self.until())?;
        let [settings, state, tables] = &results[..] else { return Err(RequestError::Protocol) };
        let neighbours = with(NEIGHBOURS, [tables.value(3).unwrap_or_default().trim_matches('"').into()]);
        let neighbours = connection.execute(&[neighbours], self.until())?.pop().unwrap_or_default().rows;
        let pair = |row: &Vec<Option<String>>| Some((row.first()?.clone()?, row.get(1)?.clone()?));
        let is_standby = state.is_true(0);
        if !is_standby {
            // This tests whether notifications arrive.
            self.with_connection(self.context(), |connection, until| {
                self.listen(connection, &self.channels.changes, until)
            })?;
        }
        Ok(Facts {
            settings: settings.rows.iter().filter_map(pair).collect(),
            is_standby,
            is_subscribed: self.is_subscribed(connection, self.until())?,
            standbys: state.number(1).unwrap_or(0),
            clients: state.number(2).unwrap_or(0),
            must_poll: self.must_poll(),
            is_exposed: connection.stream.can_be_read(),
            has_tables: tables.is_true(0),
            may_use: tables.is_true(1),
            may_create: tables.value(2).map(|may| may == "t"),
            schema: tables.value(3).map(shown),
            elsewhere: found.elsewhere,
            publication: self.publication(connection, self.until())?,
            foreign_tables: foreign_tables(&neighbours.into_iter().flatten().flatten().collect()),
            is_unlogged: tables.value(4) == Some("u"),
            is_temporary: tables.value(4) == Some("t"),
            user: self.address.access.user.clone(),
            prefix: table.prefix().to_owned(),
        })
    }
}

impl Facts {
    fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", |value| value)
    }

    fn number(&self, name: &str) -> u64 {
        self.setting(name).parse().unwrap_or(0)
    }

    fn version(&self) -> u32 {
        u32::try_from(self.number("server_version_num") / 10_000).unwrap_or(u32::MAX)
    }

    fn report(&self, diagnosis: &mut Diagnosis) {
        diagnosis.know("version", format!("PostgreSQL {}", self.setting("server_version")));
        diagnosis.know("role", if self.is_standby { "standby" } else { "primary" });
        diagnosis.know("standbys", self.standbys.to_string());
        let connections = format!("{} of {}", self.clients, self.setting("max_connections"));
        diagnosis.know("connections", connections);
        diagnosis.know("synchronous_commit", self.setting("synchronous_commit"));
        diagnosis.know("changes", if self.must_poll { "looked for" } else { "told" });
        diagnosis.know("schema", self.schema.as_deref().unwrap_or("none"));
        diagnosis.know("table", format!("{}{}", self.prefix, if self.has_tables { "" } else { ", not there yet" }));
    }
}

fn is_old(facts: &Facts) -> Option<Finding> {
    let (oldest, _) = VERSIONS;
    (facts.version() < oldest).then(|| Finding::old_version("PostgreSQL", facts.setting("server_version"), oldest))
}

fn is_new(facts: &Facts) -> Option<Finding> {
    let (_, newest) = VERSIONS;
    (facts.version() > newest).then(|| Finding::untested_version("PostgreSQL", facts.setting("server_version"), newest))
}

fn is_a_standby(facts: &Facts) -> Option<Finding> {
    facts.is_standby.then(|| {
        Finding::warning(
            FindingId::Replica,
            "the server is a standby",
            "a standby grants no locks, and may not know all locks that its primary has granted",
            "name the primary in the URL, or all servers with 'target_session_attrs=read-write'",
        )
    })
}

fn is_a_subscriber(facts: &Facts) -> Option<Finding> {
    facts.is_subscribed.then(|| {
        Finding::warning(
            FindingId::Replica,
            format!("a subscription copies table '{}' from another server", facts.prefix),
            "clients of that server do not see the locks that are taken here, and such a lock can stop the replication",
            "name the publisher in the URL, or drop the subscription if this server has replaced it",
        )
    })
}

fn trusts_its_disk(facts: &Facts) -> Option<Finding> {
    let off: Vec<&str> =
        ["fsync", "full_page_writes"].into_iter().filter(|name| facts.setting(name) == "off").collect();
    (!off.is_empty()).then(|| {
        Finding::warning(
            FindingId::UnsafeWrites,
            format!("{} is 'off'", off.join(" is 'off', and ")),
            "a crash of the server's machine can corrupt the data, including the locks",
            "set 'fsync' and 'full_page_writes' to 'on'; 'off' is only for data that you can afford to lose",
        )
    })
}

fn fails_over_without_locks(facts: &Facts) -> Option<Finding> {
    let (names, commit) = (facts.setting("synchronous_standby_names"), facts.setting("synchronous_commit"));
    let waits = !names.is_empty() && !["off", "local"].contains(&commit);
    (facts.standbys > 0 && !waits && !facts.is_standby).then(|| {
        let why = if names.is_empty() {
            "synchronous_standby_names is empty".to_owned()
        } else {
            format!("synchronous_commit is '{commit}'")
        };
        let many = if facts.standbys == 1 { "standby".into() } else { format!("{} standbys", facts.standbys) };
        Finding::warning(
            FindingId::UnconfirmedReplicas,
            format!("the server does not wait for its {many}: {why}"),
            "a failover can lose the most recent locks: other clients can then acquire these keys while the old \
             holders still run",
            "set 'synchronous_standby_names' and 'synchronous_commit = on', and compare DLOCK_FENCE where the command \
             writes",
        )
    })
}

fn has_no_room(facts: &Facts) -> Option<Finding> {
    let limit = facts.number("max_connections").saturating_sub(facts.number("superuser_reserved_connections"));
    (limit > 0 && facts.clients * 10 >= limit * 9).then(|| {
        Finding::warning(
            FindingId::FewConnections,
            format!("{} of {limit} connections are in use", facts.clients),
            "each holder and each waiter needs one or two connections: without one, dlock can neither acquire nor \
             renew a lock",
            "increase 'max_connections', or use a pooler for clients with many connections",
        )
    })
}

fn has_no_tables(facts: &Facts) -> Option<Finding> {
    let Facts { user, prefix, .. } = facts;
    let obstacle = facts.elsewhere.first().map(|schema| in_other_schema(prefix, schema));
    let obstacle = obstacle.or_else(|| facts.publication.as_ref().map(|name| published(prefix, name)));
    if let Some((what, remedy)) =
        obstacle.as_ref().filter(|_| !facts.has_tables).and_then(|text| text.rsplit_once("; "))
    {
        return Some(Finding::warning(FindingId::CannotMakeTable, what, "dlock cannot acquire locks", remedy));
    }
    match (facts.has_tables, facts.may_use, facts.may_create) {
        (true, true, _) => None,
        (true, false, _) => Some(Finding::warning(
            FindingId::TableRights,
            format!("user '{user}' lacks rights that dlock needs on table '{prefix}'"),
            "dlock cannot acquire, renew or release locks",
            "run the GRANT statements that 'dlock setup --print' ends with",
        )),
        (false, _, Some(true)) => Some(Finding::note(
            FindingId::NoTable,
            format!("there is no table '{prefix}' yet"),
            "the first lock creates it",
            "run 'dlock setup' to create it now",
        )),
        (false, _, None) => Some(Finding::warning(
            FindingId::NoSchema,
            format!("there is no table '{prefix}', and no schema for user '{user}' to create it in"),
            "dlock cannot acquire locks",
            "name an existing schema with '?prefix=SCHEMA.TABLE', or let an administrator create one, or set the \
             user's search_path and grant USAGE",
        )),
        (false, _, Some(false)) => Some(Finding::warning(
            FindingId::CannotMakeTable,
            format!("there is no table '{prefix}', and user '{user}' may not create it"),
            "dlock cannot acquire locks",
            "let an administrator run 'dlock setup', or the SQL that 'dlock setup --print' prints",
        )),
    }
}

fn has_other_tables(facts: &Facts) -> Option<Finding> {
    let Facts { prefix, elsewhere, .. } = facts;
    (facts.has_tables && !elsewhere.is_empty()).then(|| {
        Finding::warning(
            FindingId::HiddenStore,
            format!("there is another table '{prefix}' in schema '{}'", elsewhere.join("', and in '")),
            "each table is a store of its own, and the search_path of a session chooses one: two clients can hold the same key",
            format!("name the schema in the URL of each client, with '?prefix=SCHEMA.{prefix}'"),
        )
    })
}

fn shares_its_schema(facts: &Facts) -> Option<Finding> {
    Some(Finding::note(
        FindingId::HeldUp,
        format!("the locks share their schema with {}", facts.foreign_tables.as_ref()?),
        "a restore or a VACUUM FULL locks the tables of dlock, which stops running commands, including a restore or \
         VACUUM that runs under dlock; a migration tool may propose to drop these tables",
        "give dlock a database of its own",
    ))
}

fn is_unlogged(facts: &Facts) -> Option<Finding> {
    let prefix = &facts.prefix;
    facts.is_unlogged.then(|| {
        Finding::warning(
            FindingId::NotPersistent,
            format!("table '{prefix}' is UNLOGGED"),
            "a crash empties it, and no standby gets it: other clients can then acquire keys while the old holders still \
             run, and finished jobs run again",
            format!("run 'ALTER TABLE {prefix} SET LOGGED'"),
        )
    })
}

/// Finds a table that dlock 0.4.0 or older has left in a session of a pooler.
fn is_temporary(facts: &Facts) -> Option<Finding> {
    let prefix = &facts.prefix;
    facts.is_temporary.then(|| {
        Finding::warning(
            FindingId::NotPersistent,
            format!("table '{prefix}' is temporary"),
            "each session of the server has a table of its own: two clients can hold the same key",
            "name a schema other than pg_temp in the URL of each client, with '?prefix=SCHEMA.TABLE'",
        )
    })
}

fn lacks_characters(facts: &Facts) -> Option<Finding> {
    let encoding = facts.setting("server_encoding");
    (!["UTF8", "SQL_ASCII"].contains(&encoding)).then(|| {
        Finding::warning(
            FindingId::Unfit,
            format!("the encoding of the database is {encoding}"),
            "a run fails if its key or its owner has a character that this encoding lacks",
            "use a database in UTF8, or accept this finding if all keys and owners fit the encoding",
        )
    })
}

fn is_behind_a_pooler(facts: &Facts) -> Option<Finding> {
    facts.must_poll.then(|| {
        Finding::note(
            FindingId::Pooler,
            "the server is behind a pooler that assigns each transaction to another session",
            "dlock gets no notifications: waiters poll several times a second, which delays each handover by up to one \
             interval",
            "name the server itself in the URL, or use a pooler in session mode, if this delay matters",
        )
    })
}

fn is_not_encrypted(facts: &Facts) -> Option<Finding> {
    facts.is_exposed.then(|| Finding::not_encrypted("use 'sslmode=verify-full'"))
}
