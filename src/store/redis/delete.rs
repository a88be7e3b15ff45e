//! Deletes a key on the condition that each field of its record is still as it was read.

use super::RedisStore;
use super::error::RequestError;
use crate::model::{Key, Record};

/// The place of the record's fields in the reply to `look`.
const FIELDS: usize = 2;

impl RedisStore {
    /// See [`Store::delete_if`](crate::store::Store::delete_if).
    pub(super) fn delete_record(&self, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, RequestError> {
        let read = self.run_script(key, "look", &[], self.timeout)?;
        let Some(record) = self.current(read.read(|reply| reply.record(key))?) else { return Ok(true) };
        if !is_unused(&record) {
            return Ok(false);
        }
        let fields = read.read(|reply| reply.fields(FIELDS))?;
        let fields: Vec<&str> = fields.iter().flat_map(|(name, value)| [name.as_str(), value]).collect();
        self.run_script(key, "delete", &fields, self.timeout)?.is("deleted")
    }
}
