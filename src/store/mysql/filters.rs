//! Finds a filter of the replication that leaves out the tables of a store.
//!
//! The rules are those for row-based logging (MySQL reference manual, "How Servers Evaluate Replication Filtering Rules").

use std::collections::HashMap;

use super::error::RequestError;
use super::replication::if_allowed;
use super::wire::connection::Connection;
use crate::os::clock::BootInstant;
use crate::store::sql::rows::QueryResult;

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
