//! The fields of stored data that this version does not know.

use serde_json::{Map, Value};

/// Fields that a newer version of dlock wrote. This version stores them again unchanged.
pub(super) type Unknown = Map<String, Value>;
