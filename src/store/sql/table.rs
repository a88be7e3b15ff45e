//! The names of the two tables in which a database keeps the records of a store.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};

use crate::model::hex;
use crate::store::api::error::shown;

/// The names of the tables of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) struct Table {
    prefix: String,
    /// The quotation mark around names.
    quote: char,
}

impl Table {
    /// Parses the prefix of the table names, which may begin with the name of what contains them.
    ///
    /// Each part has to satisfy `is_name`. If one does not, the error says what `rule` is.
    pub(in crate::store) fn parse(
        prefix: &str,
        quote: char,
        is_name: fn(&str) -> bool,
        rule: &str,
    ) -> Result<Self, String> {
        let parts = prefix.split('.');
        if parts.clone().count() > 2 || !parts.clone().all(is_name) {
            return Err(format!("'prefix' must be {rule}"));
        }
        if prefix.ends_with("_life") {
            return Err("'prefix' must not end with '_life', which is the suffix of the second table of a store".into());
        }
        Ok(Self { prefix: prefix.to_owned(), quote })
    }

    /// Returns the prefix as the user wrote it.
    pub(in crate::store) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the schema or the database that the prefix names, if it does.
    pub(in crate::store) fn container(&self) -> Option<&str> {
        self.prefix.split_once('.').map(|(container, _)| container)
    }

    /// Returns the quoted name of the table for records.
    pub(in crate::store) fn records(&self) -> String {
        self.quoted("")
    }

    /// Returns the quoted name of the table for the liveness of waiters.
    pub(in crate::store) fn liveness(&self) -> String {
        self.quoted("_life")
    }

    /// Returns the message for a table whose `column` is not its primary key.
    pub(in crate::store) fn no_key(&self, column: &str) -> String {
        let prefix = &self.prefix;
        format!(
            "table '{prefix}' has no primary key on '{column}', so two clients could get the same lock; if no restore is running, delete its \
             duplicate rows and run 'ALTER TABLE {prefix} ADD PRIMARY KEY ({column})'"
        )
    }

    /// Returns the right that only a deletion needs.
    pub(in crate::store) fn right_to_delete(&self) -> String {
        format!("the right DELETE on the table '{}'", self.prefix)
    }

    /// Returns the message for tables that another session keeps locked.
    pub(in crate::store) fn is_locked(&self) -> String {
        let advice = "as a dump or a change of the schema does; give dlock a database of its own";
        format!("another session keeps the table '{}' locked, {advice}", self.prefix())
    }

    fn quoted(&self, suffix: &str) -> String {
        let quote = self.quote;
        format!("{quote}{}{suffix}{quote}", self.prefix.replace('.', &format!("{quote}.{quote}")))
    }
}

/// Returns a name for a channel or a lock of the server. It is a hash of the `parts`, because other users may see it.
pub(in crate::store) fn hashed_name(parts: &[&str]) -> String {
    format!("dlock_{}", hex(&Sha256::digest(parts.join("\0"))[..16]))
}

/// Describes those of the tables with these `names` that belong to no store of dlock. Returns `None` if there are none.
pub(in crate::store) fn foreign_tables(names: &BTreeSet<String>) -> Option<String> {
    let is_of_store = |name: &str| name.ends_with("_life") || names.contains(&format!("{name}_life"));
    let mut foreign = names.iter().filter(|name| !is_of_store(name));
    let first = shown(foreign.next()?);
    Some(match foreign.count() {
        0 => format!("the table '{first}'"),
        others => format!("{} other tables, such as '{first}'", others + 1),
    })
}
