//! The form of fields in the JSON of the gateway (Protocol Buffers, `ProtoJSON`).

use serde::{Deserialize, Deserializer};

/// A number of 64 bits, which is text.
pub(super) mod number {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    #[derive(Deserialize)]
    #[serde(untagged)]
    enum NumberOrText<T> {
        Text(String),
        Number(T),
    }

    pub(in crate::store) fn serialize<S: Serializer>(number: &impl Display, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(number)
    }

    pub(in crate::store) fn deserialize<'de, D: Deserializer<'de>, T>(from: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + FromStr<Err: Display>,
    {
        match NumberOrText::deserialize(from)? {
            NumberOrText::Text(text) => text.parse().map_err(D::Error::custom),
            NumberOrText::Number(number) => Ok(number),
        }
    }
}

/// Bytes, which are text in base64.
pub(super) mod bytes {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(in crate::store) fn serialize<S: Serializer>(bytes: &impl AsRef<[u8]>, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(in crate::store) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(from)?).map_err(D::Error::custom)
    }
}

/// Reads the name of a value of the enumeration `E`, and returns its number.
pub(super) fn name<'de, E: Deserialize<'de> + Into<i32>, D: Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
    E::deserialize(from).map(Into::into)
}
