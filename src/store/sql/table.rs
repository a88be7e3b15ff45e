//! The names of the two tables in which a database keeps the records of a store.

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

    /// Returns the quoted name of the table for records.
    pub(in crate::store) fn records(&self) -> String {
        self.quoted("")
    }

    /// Returns the quoted name of the table for the liveness of waiters.
    pub(in crate::store) fn liveness(&self) -> String {
        self.quoted("_life")
    }

    fn quoted(&self, suffix: &str) -> String {
        let quote = self.quote;
        format!("{quote}{}{suffix}{quote}", self.prefix.replace('.', &format!("{quote}.{quote}")))
    }
}
