//! Fits the descriptions in a record to a database whose encoding lacks some characters.

/// The beginnings of the JSON fields that only people read.
const DESCRIPTIONS: [&str; 2] = [r#""note":""#, r#""program":""#];

/// Replaces each character of a note or a program that is not ASCII by its number: `–` becomes the text `\u{2013}`.
///
/// An escape of JSON would not do, because the server decodes those whenever it looks into a record.
pub(super) fn spell_out(record: &str) -> String {
    let mut text = String::with_capacity(record.len());
    let (mut is_description, mut is_escaped) = (false, false);
    for character in record.chars() {
        if is_description && !character.is_ascii() {
            text.push('\\');
            text.extend(character.escape_unicode());
            continue;
        }
        text.push(character);
        if character == '"' && !is_escaped {
            is_description = !is_description && DESCRIPTIONS.iter().any(|field| text.ends_with(field));
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    #[test]
    fn only_descriptions_change() {
        let record = json!({ "key": "é \"note\":\"é", "note": "a \"–\" \\", "owner": "é", "program": "日" });
        let spelled: Value = serde_json::from_str(&super::spell_out(&record.to_string())).expect("JSON");
        let note = "a \"\\u{2013}\" \\";
        assert_eq!(spelled, json!({ "key": record["key"], "note": note, "owner": "é", "program": "\\u{65e5}" }));
    }
}
