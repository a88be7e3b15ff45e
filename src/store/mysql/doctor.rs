//! Checks whether a server and its settings are safe for locks.

use std::collections::{BTreeMap, HashMap};

use super::MysqlBackend;
use super::error::RequestError;
use super::replication::{Filters, Replicas, Replication};
use super::schema::literal;
use super::wire::auth;
use super::wire::connection::Connection;
use crate::codes::FindingId;
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::engine::{Backend as _, Server as _};
use crate::store::net::socket::Endpoint;
use crate::store::sql::rows::QueryResult;
use crate::store::sql::table::foreign_tables;

/// The oldest versions of MySQL and of MariaDB that dlock supports, and the newest that it was tested with.
const MYSQL: [(u32, u32); 2] = [(8, 0), (9, 7)];
const MARIADB: [(u32, u32); 2] = [(10, 6), (10, 11)];

/// The settings and counters that matter. Each server knows some of them.
const SETTINGS: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('version', 'read_only', 'innodb_read_only', \
     'log_bin', 'binlog_format', 'sync_binlog', 'innodb_flush_log_at_trx_commit', 'max_connections', 'wsrep_on', \
     'group_replication_group_name')";
const COUNTERS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_connected', 'wsrep_cluster_size')";

/// The state of the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tables {
    Ready,
    /// The user may create them.
    Missing,
    /// They are missing, and the user may not create them.
    Unprepared,
    /// The user lacks a right to use them.
    Denied,
}

/// The properties of a server that the checks use.
struct Facts {
    /// Settings and counters, by their names.
    values: HashMap<String, String>,
    /// The servers of the URL that take writes, if it names several.
    writable: Vec<String>,
    /// The filters that keep the locks from replicas, each with its server.
    filters: Vec<String>,
    /// Whether others on the network could read the connection.
    is_exposed: bool,
    replication: Replication,
    tables: Tables,
    /// The tables that have another engine than InnoDB, each with that engine.
    other_engines: Vec<(String, String)>,
    /// The tables of other programs in the database of the locks.
    foreign_tables: Option<String>,
    user: String,
    prefix: String,
}

type Check = fn(&Facts) -> Option<Finding>;

const CHECKS: [Check; 13] = [
    is_old_or_new,
    is_a_replica,
    has_several_primaries,
    loses_commits,
    logs_statements,
    fails_over_without_locks,
    filters_the_locks,
    has_no_room,
    has_no_tables,
    has_another_engine,
    shares_its_database,
    stops_for_schema_changes,
    is_not_encrypted,
];

impl MysqlBackend {
    pub(super) fn examine_server(&self) -> Result<Diagnosis, RequestError> {
        let until = self.until();
        let mut connection = self.client.idle.take(None, 0).map_or_else(|| self.connect(Cx::until(until)), Ok)?;
        let facts = self.collect(&mut connection, until).map_err(|failure| failure.at_server(&connection.server))?;
        if connection.roll_back(self.until()) {
            self.client.idle.keep(Cx::default(), connection);
        }
        let mut diagnosis = Diagnosis::default();
        facts.report(&mut diagnosis);
        diagnosis.findings.extend(CHECKS.iter().filter_map(|check| check(&facts)));
        Ok(diagnosis)
    }

    fn collect(&self, connection: &mut Connection, until: BootInstant) -> Result<Facts, RequestError> {
        let results = connection.execute(&[SETTINGS.into(), COUNTERS.into()], until)?;
        let tables = self.tables(connection, until)?;
        let (engines, own) = (self.engines(connection, until)?, self.table_names());
        let is_other = |(table, engine): &(String, String)| own.contains(table) && engine != "InnoDB";
        let replication = Replication::of(connection, until)?;
        let has_copies = replication.replicas != Replicas::None || self.address.hosts.len() > 1;
        let log = Filters::of_log(connection, until)?;
        let mut filters: Vec<_> = self.filter(&log, &connection.server).filter(|_| has_copies).into_iter().collect();
        let mut writable = Vec::new();
        for (server, takes_writes, replica) in self.each_server() {
            writable.extend(takes_writes.then(|| server.to_string()));
            filters.extend(self.filter(&replica, &server).filter(|_| server != connection.server));
        }
        Ok(Facts {
            values: results.into_iter().flat_map(QueryResult::into_pairs).collect(),
            writable,
            filters,
            is_exposed: connection.buffered.stream.can_be_read(),
            replication,
            tables,
            other_engines: engines.clone().into_iter().filter(is_other).collect(),
            foreign_tables: foreign_tables(&engines.into_keys().collect()),
            user: self.address.access.user.clone(),
            prefix: self.address.table.prefix().to_owned(),
        })
    }

    /// Returns each server of the URL if it names several, whether it takes writes, and its filters as a replica.
    ///
    /// Each has a time of its own. Those that do not answer are left out.
    fn each_server(&self) -> Vec<(Endpoint, bool, Filters)> {
        let credentials = self.credentials.get();
        let (address, tls) = (&credentials.access, &credentials.tls);
        let ask = |server: &Endpoint| {
            let until = BootInstant::now().after(self.until().left() / 2);
            let mut connection = auth::connect(server, address, tls, until).ok()?;
            Some((server.clone(), connection.took_writes, Filters::of_replica(&mut connection, until).ok()?))
        };
        address.hosts.iter().filter(|_| address.hosts.len() > 1).filter_map(ask).collect()
    }

    /// Describes the filter of a server that leaves out a table of the store, if there is one.
    fn filter(&self, filters: &Filters, server: &Endpoint) -> Option<String> {
        let name = self.table_names().iter().find_map(|table| filters.leaving_out(self.database(), table))?;
        Some(format!("{name} on {server}"))
    }

    fn database(&self) -> &str {
        self.address.table.container().unwrap_or(&self.address.access.database)
    }

    /// Returns the names of the two tables, without their database.
    fn table_names(&self) -> [String; 2] {
        let name = self.address.table.prefix().rsplit('.').next().unwrap_or_default();
        [name.to_owned(), format!("{name}_life")]
    }

    /// Returns the engine of each table that the user sees in the database of the locks.
    fn engines(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<BTreeMap<String, String>, RequestError> {
        let database = literal(self.database());
        let statement =
            format!("SELECT TABLE_NAME, ENGINE FROM information_schema.TABLES WHERE TABLE_SCHEMA = {database}");
        Ok(connection.execute(&[statement], until)?.into_iter().flat_map(QueryResult::into_pairs).collect())
    }

    /// Finds out what the user may do with the tables, by statements that change nothing.
    fn tables(&self, connection: &mut Connection, until: BootInstant) -> Result<Tables, RequestError> {
        let table = &self.address.table;
        let (records, liveness) = (table.records(), table.liveness());
        let tests = [
            format!("SELECT 1 FROM {records}, {liveness} LIMIT 0"),
            format!("UPDATE {records} SET version = version WHERE FALSE"),
            format!("INSERT INTO {records} SELECT * FROM {records} WHERE FALSE"),
            format!("UPDATE {liveness} SET until = until WHERE FALSE"),
            format!("INSERT INTO {liveness} SELECT * FROM {liveness} WHERE FALSE"),
            format!("DELETE FROM {liveness} WHERE FALSE"),
        ];
        match connection.execute(&tests, until) {
            Err(failure) if failure.is_missing_store() => {
                // The server checks the right first. No table of dlock has the second name, so this creates nothing.
                let create = format!("CREATE TABLE {records} LIKE `{}_life_life`", table.prefix().replace('.', "`.`"));
                let may_not_create = connection.execute(&[create], until).is_err_and(|failure| failure.is_denied());
                Ok(if may_not_create { Tables::Unprepared } else { Tables::Missing })
            }
            Err(failure) if failure.is_denied() => Ok(Tables::Denied),
            // A replica refuses the changes.
            Err(failure) if failure.is_read_only() => Ok(Tables::Ready),
            tested => tested.map(|_| Tables::Ready),
        }
    }
}

impl Facts {
    fn value(&self, name: &str) -> &str {
        self.values.get(name).map_or("", |value| value)
    }

    fn number(&self, name: &str) -> u64 {
        self.value(name).parse().unwrap_or(0)
    }

    fn is_on(&self, name: &str) -> bool {
        !["", "OFF", "0"].contains(&self.value(name))
    }

    fn is_read_only(&self) -> bool {
        self.is_on("read_only") || self.is_on("innodb_read_only")
    }

    /// Returns whether the server belongs to a cluster, which keeps the changes of several servers in one order.
    fn is_clustered(&self) -> bool {
        self.is_on("wsrep_on") || !self.value("group_replication_group_name").is_empty()
    }

    /// Returns the name of the program, and the first two numbers of its version.
    fn program(&self) -> (&'static str, (u32, u32)) {
        let text = self.value("version");
        let mut numbers = text.split(['.', '-']).map(|part| part.parse().unwrap_or(0));
        let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        (if text.contains("MariaDB") { "MariaDB" } else { "MySQL" }, version)
    }

    fn report(&self, diagnosis: &mut Diagnosis) {
        let (program, _) = self.program();
        diagnosis.know("version", format!("{program} {}", self.value("version")));
        diagnosis.know("role", if self.is_read_only() || self.replication.follows { "replica" } else { "primary" });
        if self.is_on("wsrep_on") {
            diagnosis.know("cluster", format!("Galera, {} nodes", self.value("wsrep_cluster_size")));
        }
        diagnosis
            .know("connections", format!("{} of {}", self.value("Threads_connected"), self.value("max_connections")));
        let state = if [Tables::Missing, Tables::Unprepared].contains(&self.tables) { ", not there yet" } else { "" };
        diagnosis.know("table", format!("{}{state}", self.prefix));
    }
}

fn is_old_or_new(facts: &Facts) -> Option<Finding> {
    let (program, version) = facts.program();
    let [oldest, newest] = if program == "MariaDB" { MARIADB } else { MYSQL };
    let text = facts.value("version");
    let shown = |(major, minor): (u32, u32)| format!("{major}.{minor}");
    if version < oldest {
        Some(Finding::old_version(program, text, shown(oldest)))
    } else {
        (version > newest).then(|| Finding::untested_version(program, text, shown(newest)))
    }
}

fn is_a_replica(facts: &Facts) -> Option<Finding> {
    let remedy = "name the primary in the URL, or all servers: dlock uses the first one that takes writes";
    if facts.is_read_only() {
        let why = "a replica grants no locks, and may not know all locks that its primary has granted";
        return Some(Finding::warning(FindingId::Replica, "the server is read-only, like a replica", why, remedy));
    }
    (facts.replication.follows && !facts.is_clustered()).then(|| {
        Finding::warning(
            FindingId::Replica,
            "the server is a replica that takes writes",
            "it grants keys that its primary has granted, too",
            format!("set 'read_only = 1' on it, and {remedy}"),
        )
    })
}

fn has_several_primaries(facts: &Facts) -> Option<Finding> {
    (facts.writable.len() > 1 && !facts.is_clustered()).then(|| {
        Finding::warning(
            FindingId::SeveralPrimaries,
            format!("several servers take writes: {}", facts.writable.join(", ")),
            "dlock uses the first one that answers, so two clients can get the same key on different servers",
            "set 'read_only = 1' on the replicas",
        )
    })
}

fn logs_statements(facts: &Facts) -> Option<Finding> {
    (facts.is_on("log_bin") && facts.value("binlog_format") == "STATEMENT").then(|| {
        Finding::warning(
            FindingId::StatementLog,
            "binlog_format is 'STATEMENT'",
            "the server then refuses the transactions of dlock",
            "set 'binlog_format = ROW'",
        )
    })
}

fn loses_commits(facts: &Facts) -> Option<Finding> {
    let flush = facts.value("innodb_flush_log_at_trx_commit");
    let binlog = facts.is_on("log_bin") && facts.value("sync_binlog") == "0";
    let why = match (flush != "1", binlog) {
        (false, false) => return None,
        (true, _) => {
            format!("innodb_flush_log_at_trx_commit is '{flush}': commits reach the disk up to a second later")
        }
        (false, true) => "sync_binlog is '0': commits reach the binary log on disk later".to_owned(),
    };
    Some(Finding::warning(
        FindingId::LateCommit,
        why,
        "a crash of the server's machine can lose the most recent locks: other clients can then acquire these keys while \
         the old holders still run",
        "set 'innodb_flush_log_at_trx_commit = 1' and 'sync_binlog = 1'",
    ))
}

fn fails_over_without_locks(facts: &Facts) -> Option<Finding> {
    let (what, remedy) = match facts.replication.replicas {
        Replicas::Asynchronous => (
            "the server does not wait for its replicas",
            "use semi-synchronous replication, and compare DLOCK_FENCE where the command writes",
        ),
        Replicas::Hidden if facts.is_on("log_bin") && !facts.is_clustered() => (
            "the server may have replicas that it does not wait for: this user cannot see the sessions of others",
            "run 'dlock doctor' as a user with the right PROCESS; if there are replicas, use semi-synchronous replication",
        ),
        _ => return None,
    };
    let why = "a failover can lose the most recent locks: other clients can then acquire these keys while the old holders \
               still run";
    Some(Finding::warning(FindingId::UnconfirmedReplicas, what, why, remedy))
}

fn filters_the_locks(facts: &Facts) -> Option<Finding> {
    (!facts.filters.is_empty()).then(|| {
        Finding::warning(
            FindingId::NoReplica,
            format!("the replication leaves out the locks: {}", facts.filters.join(", ")),
            "a failover loses all locks and successes: other clients can then acquire held keys, and finished jobs run again",
            "add the database of the locks to the replication, and copy its tables to the replicas again",
        )
    })
}

fn has_another_engine(facts: &Facts) -> Option<Finding> {
    let each = |text: fn(&(String, String)) -> String| facts.other_engines.iter().map(text).collect::<Vec<_>>();
    (!facts.other_engines.is_empty()).then(|| {
        Finding::warning(
            FindingId::TableEngine,
            each(|(table, engine)| format!("table '{table}' uses {engine}, not InnoDB")).join("; "),
            "a crash can lose or damage its locks, and a cluster does not keep them the same on all nodes",
            format!("run '{}'", each(|(table, _)| format!("ALTER TABLE {table} ENGINE = InnoDB")).join("; ")),
        )
    })
}

fn shares_its_database(facts: &Facts) -> Option<Finding> {
    Some(Finding::note(
        FindingId::HeldUp,
        format!("the locks share their database with {}", facts.foreign_tables.as_ref()?),
        "a dump of that database locks the tables of dlock, which stops running commands, including a dump that runs \
         under dlock; a migration tool may propose to drop these tables",
        "give dlock a database of its own, and run mysqldump with '--single-transaction'",
    ))
}

fn stops_for_schema_changes(facts: &Facts) -> Option<Finding> {
    facts.is_on("wsrep_on").then(|| {
        Finding::note(
            FindingId::HeldUp,
            "the server is a node of a Galera cluster",
            "an ALTER TABLE in any database holds up all writes of the cluster, so a long schema change stops running \
             commands, including the command that changes the schema",
            "give such jobs a --ttl of twice the longest schema change, or keep the locks on another server",
        )
    })
}

fn has_no_room(facts: &Facts) -> Option<Finding> {
    let (clients, limit) = (facts.number("Threads_connected"), facts.number("max_connections"));
    (limit > 0 && clients * 10 >= limit * 9).then(|| {
        Finding::warning(
            FindingId::FewConnections,
            format!("{clients} of {limit} connections are in use"),
            "each holder and each waiter needs one or two connections: without one, dlock can neither acquire nor renew a \
             lock",
            "increase 'max_connections'",
        )
    })
}

fn has_no_tables(facts: &Facts) -> Option<Finding> {
    let Facts { user, prefix, .. } = facts;
    match facts.tables {
        Tables::Ready => None,
        Tables::Denied => Some(Finding::warning(
            FindingId::TableRights,
            format!("user '{user}' lacks rights that dlock needs on the tables '{prefix}' and '{prefix}_life'"),
            "dlock cannot acquire, renew or release locks",
            "run the GRANT statements that 'dlock setup --print' ends with",
        )),
        Tables::Missing => Some(Finding::note(
            FindingId::NoTable,
            format!("there is no table '{prefix}' yet"),
            "the first lock creates it",
            "run 'dlock setup' to create it now",
        )),
        Tables::Unprepared => Some(Finding::warning(
            FindingId::CannotMakeTable,
            format!("there is no table '{prefix}', and user '{user}' may not create it"),
            "dlock cannot acquire locks",
            "let an administrator run the SQL that 'dlock setup --print' prints",
        )),
    }
}

fn is_not_encrypted(facts: &Facts) -> Option<Finding> {
    facts.is_exposed.then(|| Finding::not_encrypted("use '?ssl-mode=VERIFY_IDENTITY'"))
}
