//! The results of statements, and the rows of the two tables of a store.

use super::table::Table;
use crate::codes::log_warn_if_new;
use crate::model::{Key, LAYOUT, Record, Timestamp};
use crate::store::api::error::no_record;
use crate::store::engine::Entry;
use crate::store::net::error::RequestError;
use crate::store::{Page, Scope};

/// A row of a result. A cell is `None` for NULL.
pub(in crate::store) type Row = Vec<Option<String>>;

/// The most rows that one statement reads. With full histories, they take an eighth of the memory for an answer.
pub(in crate::store) const READ_BATCH: usize = 2000;

/// What precedes a key in the name of its overflow queue. No key has this character.
const OVERFLOW_MARK: char = '\u{1}';

/// The result of a statement.
#[derive(Debug, Default)]
pub(in crate::store) struct QueryResult {
    pub(in crate::store) rows: Vec<Row>,
    /// The number of rows that the statement has changed.
    pub(in crate::store) changed: usize,
    /// Whether PostgreSQL reports a commit. It answers the `COMMIT` of a failed transaction with a rollback.
    pub(in crate::store) has_committed: bool,
}

impl QueryResult {
    /// Returns a value of the first row.
    pub(in crate::store) fn value(&self, column: usize) -> Option<&str> {
        cell(self.rows.first()?, column)
    }

    /// Returns a number of the first row.
    pub(in crate::store) fn number(&self, column: usize) -> Option<u64> {
        self.value(column)?.parse().ok()
    }

    /// Returns whether a value of the first row is the boolean `true` of PostgreSQL.
    pub(in crate::store) fn is_true(&self, column: usize) -> bool {
        self.value(column) == Some("t")
    }

    /// Returns the first two values of each row.
    pub(in crate::store) fn into_pairs(self) -> impl Iterator<Item = (String, String)> {
        self.rows.into_iter().filter_map(|row| {
            let mut cells = row.into_iter().flatten();
            Some((cells.next()?, cells.next()?))
        })
    }
}

/// Returns the text in a column of a row, or `None` if it is NULL or missing.
pub(in crate::store) fn cell(row: &Row, column: usize) -> Option<&str> {
    row.get(column)?.as_deref()
}

/// Returns the name under which the table of the liveness has the overflow queue of a key.
pub(in crate::store) fn overflow_name(key: &Key) -> String {
    format!("{OVERFLOW_MARK}{key}")
}

/// Returns the key that a row belongs to, also one of an overflow queue.
pub(super) fn key_of(name: &str) -> Option<Key> {
    Key::parse(name.trim_start_matches(OVERFLOW_MARK)).ok()
}

/// Parses the entries of an overflow queue.
pub(in crate::store) fn entries(rows: &[Row]) -> Vec<Entry> {
    let parse = |row: &Row| {
        let [Some(entry), Some(until)] = &row[..] else { return None };
        Some((entry.clone(), Timestamp::from_micros(until.parse().ok()?)))
    };
    rows.iter().filter_map(parse).collect()
}

/// Parses the server's time in microseconds.
pub(in crate::store) fn time<S>(cell: Option<&str>) -> Result<Timestamp, RequestError<S>> {
    cell.and_then(|micros| micros.parse().ok()).map(Timestamp::from_micros).ok_or(RequestError::Protocol)
}

/// Parses the record of a key, if it has one.
pub(in crate::store) fn record<S>(
    table: &Table,
    key: &Key,
    cell: Option<&str>,
) -> Result<Option<Record>, RequestError<S>> {
    let invalid = |why| RequestError::Invalid(no_record(key, &format!(" in table '{}'", table.prefix()), &why));
    cell.map(|text| Record::decode(key, text.as_bytes()).map_err(invalid)).transpose()
}

/// Returns a condition that holds for the rows that a list needs. `record` is the text of a row's record.
///
/// It does not parse JSON, and a user's text in there has no bare quotation mark. A malformed record is listed, so that its
/// reader gets an error.
pub(in crate::store) fn is_listed(scope: Scope, record: &str) -> String {
    const FREE: &str = r#"%"holders":[],%"queue":[]%}"#;
    match scope {
        Scope::Live => format!("{record} NOT LIKE '{FREE}'"),
        Scope::Jobs => format!(r#"({record} NOT LIKE '{{"layout":{LAYOUT},{FREE}' OR {record} LIKE '%"schedule":%')"#),
        Scope::All => "TRUE".into(),
    }
}

/// Returns the name after which the next page of a table begins, or `None` if these rows are its last ones.
pub(super) fn end_of_page(rows: &[Row]) -> Option<String> {
    let last = rows.last().filter(|_| rows.len() >= READ_BATCH)?;
    cell(last, 0).map(str::to_owned)
}

/// Parses a page of rows, each with a name and the result of [`is_listed`]. Warns of names that are no keys.
pub(in crate::store) fn page(table: &Table, scope: Scope, rows: &[Row]) -> Page {
    let parse = |name: &str| {
        let warn = |why: &_| {
            log_warn_if_new!(ForeignEntry, "'{name}' in table '{}' is not a valid key: {why}", table.prefix());
        };
        Key::parse(name).inspect_err(warn).ok()
    };
    let listed = rows.iter().filter(|row| !matches!(cell(row, 1), Some("f" | "0")));
    let keys: Vec<Key> = listed.filter_map(|row| parse(cell(row, 0)?)).collect();
    Page { skipped: rows.len() - keys.len(), scope, ..Page::new(keys, end_of_page(rows)) }
}
