//! Formats tables with aligned columns that fit the width of a terminal. No two keys in a column look alike.

use std::collections::HashMap;

use super::terminal::Terminal;
use super::text::{ELLIPSIS, columns, cut_in_the_middle, escape, truncate, width};

/// The number of spaces between two columns.
const GAP: usize = 2;

/// The minimum width of an elastic column that is cut.
const MIN_ELASTIC_WIDTH: usize = 8;

/// How a column adapts to a narrow terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fit {
    /// Its cells are never cut. Use this for numbers and states.
    Fixed,
    /// Its cells may be cut. Use this for names and notes.
    Elastic,
}

/// A column of a table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Column {
    /// The title in the header.
    pub(crate) title: &'static str,
    /// How the column adapts to a narrow terminal.
    fit: Fit,
}

/// A step that makes a table narrower. It names its column by the title.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Narrowing {
    /// Omits the column.
    Drop(&'static str),
    /// Cuts the cells of the column, at most down to this width.
    Cut { title: &'static str, limit: usize },
}

/// A line of text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// The text, without a newline.
    pub(crate) text: String,
    /// Whether the line is bold on terminals with colours.
    pub(crate) bold: bool,
}

/// A table with a header.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    columns: &'static [Column],
    rows: Vec<Vec<String>>,
    narrowing: &'static [Narrowing],
    /// Whether the first column has keys.
    has_keys: bool,
}

impl Column {
    /// Creates a column whose cells are never cut.
    pub(crate) const fn fixed(title: &'static str) -> Self {
        Self { title, fit: Fit::Fixed }
    }

    /// Creates a column whose cells may be cut.
    pub(crate) const fn elastic(title: &'static str) -> Self {
        Self { title, fit: Fit::Elastic }
    }
}

impl<T: Into<String>> From<T> for Line {
    fn from(text: T) -> Self {
        Self { text: text.into(), bold: false }
    }
}

impl Line {
    /// Returns the escaped text. For a terminal it is cut to the width, and bold if requested.
    pub(super) fn render(&self, screen: Option<Terminal>) -> String {
        let text = escape(&self.text);
        match screen {
            None => text,
            Some(screen) if self.bold && screen.colours => {
                format!("\u{1b}[1m{}\u{1b}[0m", truncate(&text, screen.room()))
            }
            Some(screen) => truncate(&text, screen.room()),
        }
    }
}

impl Table {
    /// Creates a table without rows.
    pub(crate) fn new(columns: &'static [Column]) -> Self {
        Self { columns, rows: Vec::new(), narrowing: &[], has_keys: false }
    }

    /// Sets the steps that fit the table to a narrow terminal, beginning with the one that loses least.
    pub(crate) fn narrowed_by(self, narrowing: &'static [Narrowing]) -> Self {
        Self { narrowing, ..self }
    }

    /// Marks the first column as one of keys. It is the last one to be cut, and no two of its keys look alike.
    pub(crate) fn with_keys(self) -> Self {
        Self { has_keys: true, ..self }
    }

    /// Adds a row with one cell for each column.
    pub(crate) fn push(&mut self, cells: impl IntoIterator<Item = String>) {
        let cells: Vec<String> = cells.into_iter().map(|cell| escape(&cell)).collect();
        debug_assert_eq!(cells.len(), self.columns.len(), "each column has a cell");
        self.rows.push(cells);
    }

    /// Returns the table as text that ends with a newline. It is fitted to `screen`, or complete if that is `None`.
    pub(crate) fn render(&self, screen: Option<Terminal>) -> String {
        self.lines(screen).iter().map(|line| line.render(screen) + "\n").collect()
    }

    /// Returns the lines of the table. They are fitted to `screen`, or complete if that is `None`.
    pub(crate) fn lines(&self, screen: Option<Terminal>) -> Vec<Line> {
        let widths = self.widths(screen.map(|screen| screen.room()));
        let header = Line { text: align(self.columns.iter().map(|column| column.title), &widths), bold: true };
        let mut keys =
            screen.filter(|_| self.has_keys).map(|screen| self.keys(&widths, screen.room(), ELLIPSIS).into_iter());
        let mut lines = vec![header];
        for row in &self.rows {
            let key = keys.as_mut().and_then(Iterator::next);
            let cells = key.iter().map(|key| &key.cell).chain(row.iter().skip(key.iter().len()));
            let text = align(cells.map(String::as_str), &widths);
            lines.extend(key.into_iter().flat_map(|key| key.above).chain([text]).map(Line::from));
        }
        lines
    }

    /// Returns the key of each row, for columns of these `widths` on lines of `line_width`.
    pub(crate) fn keys(&self, widths: &[usize], line_width: usize, mark: char) -> Vec<ShownKey> {
        fit_keys(&self.cells(0).collect::<Vec<_>>(), widths[0].min(line_width), line_width, mark)
    }

    /// Returns the widths of the columns within `max_width`. A column that is omitted has the width 0, or none.
    ///
    /// If the steps of the table are not enough, elastic columns are cut and the last columns are omitted.
    pub(crate) fn widths(&self, max_width: Option<usize>) -> Vec<usize> {
        let natural = |column| self.cells(column).map(width).max().unwrap_or(0).max(width(self.columns[column].title));
        let natural: Vec<usize> = (0..self.columns.len()).map(natural).collect();
        let Some(max_width) = max_width else { return natural };
        let narrowed = self.narrow(&natural, max_width);
        let fits = (1..=narrowed.len()).rev().find_map(|count| self.shrink(&narrowed[..count], max_width));
        fits.unwrap_or_else(|| narrowed.into_iter().take(1).collect())
    }

    /// Returns the escaped cells of each row.
    pub(crate) fn rows(&self) -> &[Vec<String>] {
        &self.rows
    }

    fn cells(&self, column: usize) -> impl Iterator<Item = &str> {
        self.rows.iter().filter_map(move |row| row.get(column)).map(String::as_str)
    }

    /// Applies the steps of the table until it fits into `max_width`. Columns without any value are omitted first.
    fn narrow(&self, natural: &[usize], max_width: usize) -> Vec<usize> {
        let resolve = |step: &Narrowing| {
            let (title, limit) = match *step {
                Narrowing::Drop(title) => (title, 0),
                Narrowing::Cut { title, limit } => (title, limit),
            };
            Some((self.columns.iter().position(|column| column.title == title)?, limit))
        };
        let steps = self.narrowing.iter().filter_map(resolve);
        let empty = steps.clone().filter(|(column, limit)| *limit == 0 && self.cells(*column).all(|cell| cell == "-"));
        let (mut widths, mut changed) = (natural.to_vec(), Vec::new());
        for (column, limit) in empty.chain(steps) {
            if total_width(&widths) > max_width {
                widths[column] = widths[column].min(limit);
                changed.push(column);
            }
        }
        // The last step may have freed more room than needed. The columns that were cut last get it first.
        for column in changed.into_iter().rev() {
            if widths[column] > 0 {
                widths[column] = natural[column].min(widths[column] + max_width.saturating_sub(total_width(&widths)));
            }
        }
        widths
    }

    /// Makes the widest elastic columns narrower, keys last, until all fit into `max_width`. Returns `None` if that is impossible.
    fn shrink(&self, natural: &[usize], max_width: usize) -> Option<Vec<usize>> {
        let mut widths = natural.to_vec();
        while total_width(&widths) > max_width {
            let may_shrink =
                |column: &usize| self.columns[*column].fit == Fit::Elastic && widths[*column] > MIN_ELASTIC_WIDTH;
            let is_key = |column: usize| self.has_keys && column == 0;
            let widest =
                (0..widths.len()).filter(may_shrink).max_by_key(|column| (!is_key(*column), widths[*column]))?;
            widths[widest] -= 1;
        }
        Some(widths)
    }
}

/// Returns the width of a line with columns of these widths.
fn total_width(widths: &[usize]) -> usize {
    widths.iter().filter(|width| **width > 0).map(|width| width + GAP).sum::<usize>().saturating_sub(GAP)
}

/// Joins cells to a line with aligned columns, without trailing spaces.
fn align<'a>(cells: impl Iterator<Item = &'a str>, widths: &[usize]) -> String {
    let mut line = String::new();
    for (cell, max_width) in cells.zip(widths).filter(|(_, width)| **width > 0) {
        let cell = truncate(cell, *max_width);
        line.push_str(&cell);
        line.push_str(&" ".repeat(max_width - width(&cell) + GAP));
    }
    line.truncate(line.trim_end().len());
    line
}

// Fits keys into a column, so that no two of them look alike.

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
    use super::{Column, Table, fit_keys};
    use crate::output::terminal::Terminal;
    use crate::output::text::width;

    const COLUMNS: [Column; 4] =
        [Column::elastic("KEY"), Column::fixed("STATE"), Column::elastic("WHO"), Column::fixed("FENCE")];

    fn table() -> Table {
        let mut table = Table::new(&COLUMNS);
        for row in [["deploy/production/eu", "exclusive", "web3 pid 4121 (alice)", "1764"], ["東京", "free", "-", "0"]]
        {
            table.push(row.map(String::from));
        }
        table
    }

    fn at(columns: usize) -> Terminal {
        Terminal { columns, rows: 24, colours: false }
    }

    #[test]
    fn columns_are_aligned_by_their_visible_width_without_trailing_spaces() {
        let text = "\
KEY                   STATE      WHO                    FENCE
deploy/production/eu  exclusive  web3 pid 4121 (alice)  1764
東京                  free       -                      0
";
        assert_eq!(table().render(None), text);
        assert_eq!(table().render(Some(at(80))), text);
    }

    #[test]
    fn elastic_columns_are_cut_widest_first_and_fixed_ones_never() {
        let text = "\
KEY              STATE      WHO              FENCE
deploy/product…  exclusive  web3 pid 4121 …  1764
東京             free       -                0
";
        assert_eq!(table().render(Some(at(51))), text);
    }

    #[test]
    fn the_last_columns_are_dropped_if_cutting_is_not_enough() {
        let text = "\
KEY       STATE      WHO
deploy/…  exclusive  web3 pi…
東京      free       -
";
        assert_eq!(table().render(Some(at(30))), text);
        assert_eq!(table().render(Some(at(10))), "KEY\ndeploy/p…\n東京\n");
        assert_eq!(table().render(Some(at(5))), "KEY\ndep…\n東京\n");
    }

    #[test]
    fn a_table_fits_every_terminal() {
        for columns in 1..100 {
            for line in table().render(Some(at(columns))).lines() {
                assert!(width(line) < columns, "{line} at {columns}");
            }
        }
    }

    #[test]
    fn the_header_is_bold_only_on_terminals_with_colours() {
        let colours = Some(Terminal { columns: 80, rows: 24, colours: true });
        assert!(table().render(colours).starts_with("\u{1b}[1mKEY "));
        assert!(!table().render(None).contains('\u{1b}') && !table().render(Some(at(80))).contains('\u{1b}'));
    }

    #[test]
    fn cells_are_escaped() {
        let mut table = Table::new(&COLUMNS[..1]);
        table.push(["a\u{1b}[2J".into()]);
        assert_eq!(table.render(None), "KEY\na\\u{1b}[2J\n");
    }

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
