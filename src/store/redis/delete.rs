//! Deletes a key on the condition that each field of its record is still as it was read.

use super::RedisStore;
use super::error::RequestError;
use super::reply::Reply;
use crate::model::{Key, Record};
use crate::store::Cx;

impl RedisStore {
    /// See [`Store::delete_if`](crate::store::Store::delete_if).
    pub(super) fn delete_record(
        &self,
        cx: Cx,
        key: &Key,
        is_unused: &dyn Fn(&Record) -> bool,
    ) -> Result<bool, RequestError> {
        let read = self.run_script(cx, key, "look", &[])?;
        let Some(record) = self.current(read.read(|reply| reply.record(key))?) else { return Ok(true) };
        if !is_unused(&record) {
            return Ok(false);
        }
        let (_, fields) = read.read(Reply::record_fields)?;
        let fields: Vec<&str> = fields.iter().flat_map(|(name, value)| [name.as_str(), value]).collect();
        self.run_script(cx, key, "delete", &fields)?.is("deleted")
    }
}
