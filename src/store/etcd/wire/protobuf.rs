//! Converts the JSON of etcd's gateway to and from protobuf, as the gateway does. So the rest of this store need not know
//! which of them a member speaks.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value};

/// A field of a message: its number, its name in JSON, and its type.
pub(in crate::store) type Field = (u64, &'static str, Type);

/// The type of a field.
#[derive(Clone, Copy)]
pub(in crate::store) enum Type {
    /// Base64 in JSON.
    Bytes,
    Text,
    Flag,
    /// A signed number, which is text in JSON.
    Signed,
    /// An unsigned number, which is text in JSON.
    Unsigned,
    /// A number that has a name in JSON.
    Named(&'static [&'static str]),
    Message(&'static [Field]),
    Many(&'static Type),
}

/// The types of encoded fields. dlock needs none that has a fixed length.
const NUMBER: u64 = 0;
const EIGHT_BYTES: u64 = 1;
const BYTES: u64 = 2;
const FOUR_BYTES: u64 = 5;

/// Encodes a message. Values that do not have the type of their field count as empty.
pub(in crate::store) fn encode(fields: &[Field], message: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (number, name, kind) in fields {
        match (message.get(name), kind) {
            (None, _) => {}
            (Some(all), Type::Many(kind)) => {
                all.as_array().into_iter().flatten().for_each(|one| put(*number, **kind, one, &mut bytes));
            }
            (Some(value), kind) => put(*number, *kind, value, &mut bytes),
        }
    }
    bytes
}

fn put(number: u64, kind: Type, value: &Value, bytes: &mut Vec<u8>) {
    let text = value.as_str().unwrap_or_default();
    let inner = match kind {
        Type::Bytes => BASE64_STANDARD.decode(text).unwrap_or_default(),
        Type::Text => text.as_bytes().to_vec(),
        Type::Message(fields) => encode(fields, value),
        _ => {
            let plain = match kind {
                Type::Flag => value.as_bool().unwrap_or_default().into(),
                Type::Named(names) => names.iter().position(|name| *name == text).map_or(0, |index| index as u64),
                _ => text.parse::<i64>().map_or(0, i64::cast_unsigned),
            };
            put_number(number << 3 | NUMBER, bytes);
            return put_number(plain, bytes);
        }
    };
    put_number(number << 3 | BYTES, bytes);
    put_number(inner.len() as u64, bytes);
    bytes.extend(inner);
}

fn put_number(mut number: u64, bytes: &mut Vec<u8>) {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            return bytes.push(low);
        }
        bytes.push(low | 0x80);
    }
}

/// Decodes a message. Returns `None` if it is malformed.
pub(in crate::store) fn decode(fields: &[Field], mut bytes: &[u8]) -> Option<Value> {
    let mut message = Map::new();
    while !bytes.is_empty() {
        let tag = take_number(&mut bytes)?;
        let (plain, inner) = match tag & 7 {
            NUMBER => (take_number(&mut bytes)?, &[][..]),
            BYTES => {
                let length = usize::try_from(take_number(&mut bytes)?).ok()?;
                let (inner, rest) = bytes.split_at_checked(length)?;
                bytes = rest;
                (0, inner)
            }
            EIGHT_BYTES | FOUR_BYTES => {
                let length = if tag & 7 == EIGHT_BYTES { 8 } else { 4 };
                bytes = bytes.get(length..)?;
                continue;
            }
            _ => return None,
        };
        match fields.iter().find(|(number, ..)| *number == tag >> 3) {
            None => {}
            Some((_, name, Type::Many(kind))) => {
                let all = message.entry(*name).or_insert_with(|| Value::Array(Vec::new()));
                all.as_array_mut()?.push(value(**kind, plain, inner)?);
            }
            Some((_, name, kind)) => drop(message.insert((*name).to_owned(), value(*kind, plain, inner)?)),
        }
    }
    Some(Value::Object(message))
}

fn value(kind: Type, plain: u64, inner: &[u8]) -> Option<Value> {
    Some(match kind {
        Type::Bytes => BASE64_STANDARD.encode(inner).into(),
        Type::Text => String::from_utf8_lossy(inner).into(),
        Type::Flag => (plain != 0).into(),
        Type::Signed => plain.cast_signed().to_string().into(),
        Type::Unsigned => plain.to_string().into(),
        Type::Named(names) => (*names.get(usize::try_from(plain).ok()?)?).into(),
        Type::Message(fields) => decode(fields, inner)?,
        Type::Many(_) => return None,
    })
}

fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Field, Type, decode, encode};
    use crate::store::etcd::wire::schema::Method;

    const ALL: &[Field] = &[
        (1, "bytes", Type::Bytes),
        (2, "text", Type::Text),
        (3, "flag", Type::Flag),
        (4, "signed", Type::Signed),
        (5, "unsigned", Type::Unsigned),
        (6, "named", Type::Named(&["A", "B"])),
        (7, "inner", Type::Message(&[(1, "text", Type::Text)])),
        (8, "many", Type::Many(&Type::Signed)),
    ];

    #[test]
    fn a_message_is_read_as_it_was_written() {
        let message = json!({
            "bytes": "AP8=", "text": "é", "flag": true, "signed": "-2", "unsigned": "7", "named": "B",
            "inner": { "text": "x" }, "many": ["1", "300"],
        });
        let bytes = encode(ALL, &message);
        assert_eq!(decode(ALL, &bytes), Some(message));
        // Fields that dlock does not know are left out.
        assert_eq!(decode(&ALL[2..3], &bytes), Some(json!({ "flag": true })));
        crate::damaged_input::check(&[&bytes], |input| drop(decode(ALL, input)));
    }

    /// The bytes are from the library of etcd.
    #[test]
    fn a_request_has_the_fields_of_etcd() {
        let method = Method::at("/v3/lease/grant").expect("a method");
        assert_eq!(method.encode(&json!({ "ID": "300", "TTL": "24" })), [0x08, 24, 0x10, 0xac, 0x02]);
        let method = Method::at("/v3/kv/txn").expect("a method");
        let compare = json!({ "key": "YQ==", "target": "MOD", "result": "EQUAL", "mod_revision": "5" });
        assert_eq!(
            method.encode(&json!({ "compare": [compare], "success": [{ "request_put": { "key": "YQ==" } }] })),
            [0x0a, 9, 0x08, 0, 0x10, 2, 0x1a, 1, b'a', 0x30, 5, 0x12, 5, 0x12, 3, 0x0a, 1, b'a']
        );
    }
}
