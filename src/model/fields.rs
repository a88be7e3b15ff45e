//! How the fields of stored data are read and written, if they may be unknown, damaged, or costly to parse.

use std::fmt;
use std::ops::Deref;
use std::sync::OnceLock;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use serde_json::value::RawValue;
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

/// A value that hardly any change of a record looks at.
///
/// It keeps its text, and parses it at the first access. Text that cannot be parsed stays as it is, and counts as the default
/// value: information for people is no reason to refuse a lock.
#[derive(Clone, Default)]
pub struct Lazy<T> {
    /// The value as JSON, if it was read.
    text: Option<Box<RawValue>>,
    value: OnceLock<Box<T>>,
}

impl<T: Default + DeserializeOwned> Deref for Lazy<T> {
    type Target = T;

    fn deref(&self) -> &T {
        let parse = |text: &RawValue| serde_json::from_str(text.get()).ok();
        self.value.get_or_init(|| self.text.as_deref().and_then(parse).unwrap_or_default())
    }
}

impl<T> Lazy<T> {
    /// Returns whether the value may contain `part` as JSON. This does not parse it.
    pub(super) fn may_contain(&self, part: &str) -> bool {
        self.text.as_ref().is_none_or(|text| text.get().contains(part))
    }
}

impl<T> From<T> for Lazy<T> {
    fn from(value: T) -> Self {
        Self { text: None, value: Box::new(value).into() }
    }
}

impl<T: Default + DeserializeOwned + PartialEq> PartialEq for Lazy<T> {
    fn eq(&self, other: &Self) -> bool {
        let [own, others] = [&self.text, &other.text].map(|text| text.as_ref().map(|text| text.get()));
        (own.is_some() && own == others) || **self == **other
    }
}

impl<T: Default + DeserializeOwned + fmt::Debug> fmt::Debug for Lazy<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl<T: Default + DeserializeOwned + Serialize> Serialize for Lazy<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.text {
            Some(text) => text.serialize(serializer),
            None => (**self).serialize(serializer),
        }
    }
}

impl<'de, T> Deserialize<'de> for Lazy<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self { text: Some(Box::deserialize(deserializer)?), value: OnceLock::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::Lazy;
    use crate::model::OwnerInfo;

    #[test]
    fn text_that_was_read_stays_as_it_is() {
        let text = r#"{"host": "h", "pid": 1, "user": "u", "newer": [1]}"#;
        let read: Lazy<OwnerInfo> = serde_json::from_str(text).expect("JSON");
        assert_eq!((read.pid, serde_json::to_string(&read).expect("JSON").as_str()), (1, text));
        assert_eq!(read, Lazy::from(OwnerInfo::clone(&read)));
        let damaged: Lazy<OwnerInfo> = serde_json::from_str("[7]").expect("JSON");
        assert_eq!(
            (&*damaged, serde_json::to_string(&damaged).expect("JSON").as_str()),
            (&OwnerInfo::default(), "[7]")
        );
    }
}
