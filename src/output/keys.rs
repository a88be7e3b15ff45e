//! Fits keys into a column, so that no two of them look alike.

use std::collections::HashMap;

use super::text::{columns, cut_in_the_middle, width};

/// The columns that cut keys must be able to spare. A reader overlooks a difference in a single letter beside the cut.
const MARGIN: usize = 4;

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
    let cut_to = |room: usize, halves_at_start: usize| {
        let start = room.saturating_sub(1) * halves_at_start / 2;
        let cut: Vec<String> = keys.iter().map(|key| cut_in_the_middle(key, room, start, mark)).collect();
        let mut keys_by_text = HashMap::new();
        let are_distinct = cut.iter().zip(keys).all(|(text, key)| *keys_by_text.entry(text).or_insert(key) == key);
        are_distinct.then_some(cut)
    };
    if keys.iter().all(|key| width(key) <= room) {
        return cut_to(room, 0);
    }
    [1, 2, 0]
        .into_iter()
        .find_map(|halves| cut_to(room.saturating_sub(MARGIN), halves).and_then(|_| cut_to(room, halves)))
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
        fit_keys(keys, 11, 14, '~').into_iter().map(|key| [key.above.join("|"), key.cell].concat()).collect()
    }

    #[test]
    fn keys_are_cut_where_they_do_not_differ() {
        assert_eq!(
            shown(&["backup/db/eu1", "backup/db/us1", "backup/db/eu1"]),
            ["backu~b/eu1", "backu~b/us1", "backu~b/eu1"]
        );
        assert_eq!(shown(&["db/eu/full-backup", "db/us/full-backup", "db"]), ["db/eu/full~", "db/us/full~", "db"]);
        assert_eq!(shown(&["full-backup/eu/all", "full-backup/us/all"]), ["~kup/eu/all", "~kup/us/all"]);
    }

    #[test]
    fn keys_that_no_cut_tells_apart_get_lines_of_their_own() {
        let keys = ["backup/eu/nightly", "backup/us/nightly", "db"];
        assert_eq!(shown(&keys), ["backup/eu/nigh|tly", "backup/us/nigh|tly", "db"]);
    }
}
