//! Fits keys into a column, so that no two of them look alike.

use std::collections::HashMap;

use super::text::{columns, cut_in_the_middle, width};

/// How a table shows a key.
pub(crate) struct ShownKey {
    /// The lines with the whole key, which precede its row if the column is too narrow to tell it from another key.
    pub(crate) above: Vec<String>,
    pub(crate) cell: String,
}

/// Fits the escaped keys of a table into a column of `room`, on lines of `line_width`. `mark` stands for what is cut out.
pub(crate) fn fit_keys(keys: &[&str], room: usize, line_width: usize, mark: char) -> Vec<ShownKey> {
    if let Some(cells) = shorten_keys(keys, room, mark) {
        return cells.into_iter().map(|cell| ShownKey { above: Vec::new(), cell }).collect();
    }
    let show = |key: &&str| {
        if width(key) <= room {
            ShownKey { above: Vec::new(), cell: (*key).to_owned() }
        } else {
            ShownKey { above: break_lines(key, line_width), cell: String::new() }
        }
    };
    keys.iter().map(show).collect()
}

/// Cuts keys in the middle, at the end or at the start. Returns `None` if each way makes two keys look alike.
pub(crate) fn shorten_keys(keys: &[&str], room: usize, mark: char) -> Option<Vec<String>> {
    let left = room.saturating_sub(1);
    [left / 2, left, 0].into_iter().find_map(|start| {
        let cut: Vec<String> = keys.iter().map(|key| cut_in_the_middle(key, room, start, mark)).collect();
        let mut keys_by_text = HashMap::new();
        let are_distinct = cut.iter().zip(keys).all(|(text, key)| *keys_by_text.entry(text).or_insert(key) == key);
        are_distinct.then_some(cut)
    })
}

/// Breaks a text into lines of at most `room` columns.
fn break_lines(text: &str, room: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for character in text.chars() {
        match lines.last_mut() {
            Some(line) if width(line) + columns(character) <= room => line.push(character),
            _ => lines.push(character.into()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::fit_keys;

    fn shown(keys: &[&str]) -> Vec<String> {
        fit_keys(keys, 7, 12, '~').into_iter().map(|key| [key.above.join("|"), key.cell].concat()).collect()
    }

    #[test]
    fn keys_are_cut_where_they_do_not_differ() {
        assert_eq!(shown(&["backup/eu1", "backup/us1", "backup/eu1", "db"]), ["bac~eu1", "bac~us1", "bac~eu1", "db"]);
        assert_eq!(shown(&["db/eu/backup", "db/us/backup"]), ["db/eu/~", "db/us/~"]);
        assert_eq!(shown(&["backup/eu/all", "backup/us/all"]), ["~eu/all", "~us/all"]);
        assert_eq!(shown(&["backup/eu1", "bac~eu1"]), ["backup~", "bac~eu1"]);
    }

    #[test]
    fn keys_that_no_cut_tells_apart_get_lines_of_their_own() {
        assert_eq!(
            shown(&["backup/eu/nightly", "backup/us/nightly", "db"]),
            ["backup/eu/ni|ghtly", "backup/us/ni|ghtly", "db"]
        );
    }
}
