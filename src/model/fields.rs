//! How serde reads and writes the fields that several stored types have.

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use serde_json::{Map, Value};

/// Fields that a newer version of dlock wrote. This version stores them again unchanged.
pub(super) type Unknown = Map<String, Value>;

/// Reads a flag that is set by its presence. The script of Redis only searches for its name.
pub(super) fn is_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    IgnoredAny::deserialize(deserializer).map(|_| true)
}

/// Reads a field that counts as missing if it is damaged. Such a field is no reason to refuse a lock.
pub(super) fn or_missing<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(Value::deserialize(deserializer)?).unwrap_or_default())
}

/// Writes an object with its fields in the order of their names, also the [`Unknown`] ones.
pub(super) fn sorted<S: Serializer>(object: &impl Serialize, serializer: S) -> Result<S::Ok, S::Error> {
    serde_json::to_value(object).map_err(ser::Error::custom)?.serialize(serializer)
}
