//! Escapes, measures, cuts and wraps text for a terminal.

use std::fmt::Write as _;

use unicode_width::UnicodeWidthChar as _;

/// The variation selector for the emoji form of the previous character, which is two columns wide.
const EMOJI_FORM: char = '\u{fe0f}';

/// The mark at the end of text that was cut.
pub(crate) const ELLIPSIS: char = '…';

/// Returns whether a character could make text on a terminal look like something else.
///
/// These are control characters, line breaks and invisible characters. Invisible are those with the Unicode property
/// `Default_Ignorable_Code_Point`: bidi controls and marks, fillers, zero-width spaces and tag characters. Joiners
/// (U+200C, U+200D) and variation selectors are allowed, because Persian, Indic scripts and emoji need them.
pub(crate) fn is_misleading(c: char) -> bool {
    c.is_control()
        || matches!(c,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}' | '\u{180e}'
            | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{3164}'
            | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fff8}' | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d173}'..='\u{1d17a}' | '\u{e0000}'..='\u{e00ff}' | '\u{e01f0}'..='\u{e0fff}')
}

/// Escapes all characters in `text` that could mislead the user of a terminal. Use it for text from stores and users.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_misleading(c) {
            let _ = write!(escaped, "{}", c.escape_unicode());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Escapes the same characters in the strings of a JSON text (RFC 8259, section 7). The value of the JSON does not
/// change.
pub(crate) fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        // JSON already escapes the ASCII control characters in strings. Elsewhere they are whitespace.
        if is_misleading(c) && c > '~' {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(escaped, "\\u{unit:04x}");
            }
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Returns the width of a character in columns.
///
/// Terminals differ in how they show emoji sequences. This returns the largest width, because a line could wrap if the
/// result were too small.
pub(super) fn columns(c: char) -> usize {
    if c == EMOJI_FORM { 1 } else { c.width().unwrap_or(0) }
}

/// Returns the width of a text on a terminal, in columns.
pub(crate) fn width(text: &str) -> usize {
    text.chars().map(columns).sum()
}

/// Cuts `text` to `room` columns. It keeps at most `start` columns of its start, then comes the `mark`, and then its end.
pub(crate) fn cut_in_the_middle(text: &str, room: usize, start: usize, mark: char) -> String {
    if width(text) <= room {
        return text.to_owned();
    }
    let Some(room) = room.checked_sub(1) else { return String::new() };
    let start = first_columns(text.chars(), start.min(room));
    let end: String = first_columns(text.chars().rev(), room - width(&start)).chars().rev().collect();
    format!("{start}{mark}{end}")
}

fn first_columns(characters: impl Iterator<Item = char>, room: usize) -> String {
    let mut used = 0;
    let fits = |character: &char| {
        used += columns(*character);
        used <= room
    };
    characters.take_while(fits).collect()
}

/// Cuts `text` to at most `room` columns.
pub(crate) fn truncate(text: &str, room: usize) -> String {
    if width(text) <= room || room == 0 {
        return first_columns(text.chars(), room);
    }
    format!("{}{ELLIPSIS}", first_columns(text.chars(), room - 1))
}

/// Wraps `text` at spaces into lines of at most `room` columns. A longer word gets a line of its own.
pub(crate) fn wrap(text: &str, room: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    for word in text.split(' ') {
        if !line.is_empty() && width(&line) + 1 + width(word) > room {
            lines.push(std::mem::take(&mut line));
        } else if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines.push(line);
    lines
}

#[cfg(test)]
mod tests {
    use super::{escape, escape_json, truncate, width, wrap};

    #[test]
    fn misleading_characters_are_escaped() {
        assert_eq!(escape("a\u{1b}[2Jb\u{202e}\n"), "a\\u{1b}[2Jb\\u{202e}\\u{a}");
        for c in ['\u{7f}', '\u{9b}', '\u{61c}', '\u{200b}', '\u{200e}', '\u{200f}', '\u{2028}', '\u{2029}'] {
            assert_eq!(escape(&c.to_string()), c.escape_unicode().to_string());
        }
        for c in ['\u{2066}', '\u{feff}', '\u{3164}', '\u{e0041}'] {
            assert_eq!(escape(&c.to_string()), c.escape_unicode().to_string());
        }
        for plain in ["déploiement 7", "می\u{200c}خواهم", "❤\u{fe0f}", "👩\u{200d}🚀", "東京", "e\u{301}"]
        {
            assert_eq!(escape(plain), plain);
        }
    }

    #[test]
    fn escaped_json_keeps_its_value() {
        let text = "a\u{1b}\u{7f}\u{9b}\u{202e}\u{e0041}東😀\\\"";
        let json = escape_json(&serde_json::json!(text).to_string());
        assert_eq!(escape(&json), json);
        assert_eq!(serde_json::from_str::<String>(&json).expect("it is JSON"), text);
    }

    #[test]
    fn width_counts_terminal_columns() {
        assert_eq!(["", "abc", "é", "e\u{301}", "東京", "…"].map(width), [0, 3, 1, 1, 4, 1]);
        assert_eq!(["😀", "❤\u{fe0f}"].map(width), [2, 2]);
    }

    #[test]
    fn text_is_wrapped_at_spaces_without_losing_words() {
        assert_eq!(wrap("it is a text", 7), ["it is a", "text"]);
        assert_eq!(wrap("a 東京都 b", 7), ["a", "東京都", "b"], "as wide as it shows");
        assert_eq!(wrap("a longer-than-that b", 7), ["a", "longer-than-that", "b"]);
        assert_eq!(wrap("", 7), [""]);
        assert_eq!(wrap("a b", usize::MAX), ["a b"]);
    }

    #[test]
    fn text_is_cut_at_the_width_and_never_inside_a_character() {
        assert_eq!([3, 2, 1, 0].map(|room| truncate("abc", room)), ["abc", "a…", "…", ""]);
        assert_eq!([6, 5, 4, 3, 2].map(|room| truncate("東京都", room)), ["東京都", "東京…", "東…", "東…", "…"]);
        assert_eq!(truncate("e\u{301}e\u{301}e\u{301}", 2), "e\u{301}…");
    }
}
