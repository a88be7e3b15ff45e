//! Draws lines that are updated in place: the progress of a waiting command, or a table that is watched.
//!
//! It uses neither the alternate screen nor a hidden cursor, so the terminal stays usable if dlock is killed. The
//! cursor is always at the beginning of the row below the drawn lines.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::table::Line;
use super::terminal::{Stream, Terminal};
use super::text::columns;

static REGION: Mutex<Region> = Mutex::new(Region { stream: Stream::Stderr, lines: Vec::new(), widths: Vec::new() });

/// The escape sequence that clears from the cursor to the end of the screen.
const CLEAR: &str = "\u{1b}[J";

/// Replaces the drawn lines with `lines`.
///
/// Lines are cut at the width of the terminal. If there are more lines than rows, the last row shows how many are
/// missing. Draws nothing if the stream is not a terminal, if another job is in its foreground, or if messages are
/// JSON.
pub(crate) fn draw(stream: Stream, lines: &[Line]) {
    let mut region = region();
    if region.stream != stream {
        region.wipe();
        region.stream = stream;
    }
    region.lines = lines.to_vec();
    region.redraw();
}

/// Draws the lines again after the size of the terminal has changed (SIGWINCH).
pub(crate) fn resized() {
    region().redraw();
}

/// Removes the drawn lines.
pub(crate) fn wipe() {
    region().wipe();
}

/// Keeps the drawn lines on the screen and draws the next ones below them.
///
/// Call this when dlock continues after a stop (SIGCONT), because the shell has written below the lines.
pub(crate) fn forget() {
    region().forget();
}

/// Writes a line to stderr, above the drawn lines.
pub(super) fn print_line(line: &str) {
    region().print_line(line);
}

fn region() -> MutexGuard<'static, Region> {
    REGION.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The lines on the screen.
struct Region {
    stream: Stream,
    /// The current lines.
    lines: Vec<Line>,
    /// The widths of the characters in each line on the screen, in columns.
    widths: Vec<Vec<usize>>,
}

impl Region {
    /// Returns the terminal to draw on. If there is none, forgets the drawn lines, because other output may follow
    /// them.
    fn terminal(&mut self) -> Option<Terminal> {
        let terminal = Terminal::of(self.stream).filter(|_| self.stream.is_foreground() && !super::format::is_json());
        if terminal.is_none() {
            self.forget();
        }
        terminal
    }

    fn redraw(&mut self) {
        if let Some(terminal) = self.terminal() {
            let text = self.erase_text(terminal) + &self.draw_text(terminal);
            self.send(&text);
        }
    }

    fn wipe(&mut self) {
        self.lines.clear();
        if let Some(terminal) = self.terminal() {
            let text = self.erase_text(terminal);
            self.send(&text);
        }
    }

    fn forget(&mut self) {
        self.widths.clear();
    }

    fn print_line(&mut self, line: &str) {
        let terminal = self.terminal().filter(|_| !self.widths.is_empty() && Terminal::of(Stream::Stderr).is_some());
        let line = match terminal {
            Some(terminal) if self.stream == Stream::Stderr => self.line_above(line, terminal),
            Some(terminal) => {
                let text = self.erase_text(terminal);
                self.send(&text);
                line.to_owned()
            }
            None => line.to_owned(),
        };
        // Ignore errors and timeouts. A closed stderr or a reader that does not read must not prevent dlock from
        // stopping a command.
        if Stream::Stderr.send(&line).is_err() {
            self.forget();
        }
        if let Some(terminal) = terminal.filter(|_| self.stream == Stream::Stdout) {
            let text = self.draw_text(terminal);
            self.send(&text);
        }
    }

    /// Writes `text` to the stream. After an error the state of the screen is unknown, so the drawn lines are
    /// forgotten.
    fn send(&mut self, text: &str) {
        if !text.is_empty() && self.stream.send(text).is_err() {
            self.forget();
        }
    }

    /// Returns the text that prints `line` above the drawn lines. It is written at once, so that no other output comes
    /// between.
    fn line_above(&mut self, line: &str, terminal: Terminal) -> String {
        format!("{}{line}\r{}", self.erase_text(terminal), self.draw_text(terminal))
    }

    /// Returns the text that removes all drawn lines. Lines that are wider than a resized terminal take several rows.
    fn erase_text(&mut self, terminal: Terminal) -> String {
        let rows: usize = self.widths.drain(..).map(|widths| rows(&widths, terminal.columns)).sum();
        if rows == 0 { String::new() } else { format!("\r\u{1b}[{rows}A{CLEAR}") }
    }

    /// Returns the text that draws the lines at the cursor.
    fn draw_text(&mut self, terminal: Terminal) -> String {
        let max_lines = terminal.rows.saturating_sub(1);
        let mut lines = self.lines.clone();
        if lines.len() > max_lines {
            lines.truncate(max_lines.saturating_sub(1));
            let missing = self.lines.len() - lines.len();
            lines.extend((max_lines > 0).then(|| Line::from(format!("… {missing} more"))));
        }
        let plain = Terminal { colours: false, ..terminal };
        self.widths = lines.iter().map(|line| line.render(Some(plain)).chars().map(columns).collect()).collect();
        // A terminal in raw mode needs the carriage return.
        lines.iter().map(|line| line.render(Some(terminal)) + "\r\n").collect()
    }
}

/// Returns the number of rows that characters with these widths take on a terminal that wraps lines.
fn rows(widths: &[usize], columns: usize) -> usize {
    let (mut rows, mut used) = (1, 0);
    for width in widths {
        used += width;
        if used > columns {
            rows += 1;
            used = *width;
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use std::num::NonZero;

    use super::{Line, Region, Stream, Terminal};

    fn terminal(rows: u16, columns: u16) -> vt100::Parser {
        let size = |size| NonZero::new(size).expect("a terminal has rows and columns");
        vt100::Parser::new(size(rows), size(columns), 0)
    }

    /// A region and the emulated terminal that it draws on.
    ///
    /// The emulator does not wrap lines again when it is resized, as many terminals do. [`Seen::resize`] therefore
    /// writes the same text to a new terminal.
    struct Seen {
        region: Region,
        screen: Terminal,
        parser: vt100::Parser,
        lines: String,
    }

    impl Seen {
        fn new(rows: u16, columns: u16) -> Self {
            let region = Region { stream: Stream::Stderr, lines: Vec::new(), widths: Vec::new() };
            let screen = Terminal { columns: columns.into(), rows: rows.into(), colours: true };
            let mut parser = terminal(rows, columns);
            parser.process(b"$ dlock\r\n");
            Self { region, screen, parser, lines: String::new() }
        }

        fn draw(&mut self, lines: &[&str]) {
            self.region.lines = lines.iter().map(|line| Line::from(*line)).collect();
            let erased = self.region.erase_text(self.screen);
            self.lines = self.region.draw_text(self.screen);
            self.parser.process((erased + &self.lines).as_bytes());
        }

        fn say(&mut self, line: &str) {
            let text = self.region.line_above(&format!("{line}\n"), self.screen);
            // The terminal driver adds the carriage returns.
            self.parser.process(text.replace("\r\n", "\n").replace('\n', "\r\n").as_bytes());
        }

        fn resize(&mut self, columns: u16) {
            let mut parser = terminal(24, columns);
            parser.process(format!("$ dlock\r\n{}", self.lines).as_bytes());
            self.parser = parser;
            self.screen.columns = columns.into();
        }

        #[track_caller]
        fn shows(&self, lines: &[&str]) {
            let seen = self.parser.screen().contents();
            assert_eq!(seen.lines().collect::<Vec<_>>(), [&["$ dlock"], lines].concat());
            let below = seen.lines().count();
            assert_eq!(usize::from(self.parser.screen().cursor_position().0), below, "the cursor is below");
        }
    }

    const LONG: &str = "dlock: waiting 12s for 'deploy/production': held by web3 pid 4121 (alice) for 3m 12s, 3 ahead";

    #[test]
    fn lines_are_drawn_in_place_and_cut_to_the_width() {
        for (columns, shown) in [
            (80, "dlock: waiting 12s for 'deploy/production': held by web3 pid 4121 (alice) for …"),
            (40, "dlock: waiting 12s for 'deploy/product…"),
        ] {
            let mut seen = Seen::new(24, columns);
            seen.draw(&["one", LONG, "three"]);
            seen.shows(&["one", shown, "three"]);
            seen.draw(&[LONG]);
            seen.shows(&[shown]);
            seen.draw(&["東京".repeat(30).as_str(), "b"]);
            seen.draw(&["a", "b", "c"]);
            seen.shows(&["a", "b", "c"]);
            seen.draw(&[]);
            seen.shows(&[]);
        }
    }

    #[test]
    fn lines_beyond_the_last_row_are_counted() {
        let mut seen = Seen::new(5, 40);
        for _ in 0..3 {
            seen.draw(&["1", "2", "3", "4", "5", "6"]);
            assert_eq!(seen.parser.screen().contents(), "1\n2\n3\n… 3 more");
        }
        seen.draw(&["1", "2", "3", "4"]);
        assert_eq!(seen.parser.screen().contents(), "1\n2\n3\n4");
        for rows in 0..3 {
            seen.screen.rows = rows;
            seen.draw(&["1", "2"]);
        }
        assert_eq!(seen.parser.screen().contents(), "… 2 more");
    }

    #[test]
    fn messages_appear_above_the_drawn_lines() {
        for columns in [80, 40] {
            let mut seen = Seen::new(24, columns);
            seen.draw(&["one", "two"]);
            seen.say("dlock: cannot renew");
            seen.shows(&["dlock: cannot renew", "one", "two"]);
            seen.draw(&["three"]);
            seen.shows(&["dlock: cannot renew", "three"]);
        }
    }

    #[test]
    fn no_old_lines_remain_after_a_resize() {
        for (from, to) in [(80, 40), (40, 80), (80, 17), (79, 78)] {
            let mut seen = Seen::new(24, from);
            let wide = "東".repeat(60);
            seen.draw(&["one", LONG, &wide, "four"]);
            seen.resize(to);
            seen.draw(&["1", "2"]);
            seen.shows(&["1", "2"]);
        }
    }

    #[test]
    fn drawn_lines_are_escaped_and_only_the_header_is_bold() {
        let mut seen = Seen::new(24, 40);
        seen.draw(&["a\u{1b}[2Jb\u{202e}"]);
        seen.shows(&["a\\u{1b}[2Jb\\u{202e}"]);
        seen.region.lines = vec![Line { text: "KEY".into(), bold: true }, "k".into()];
        let text = seen.region.erase_text(seen.screen) + &seen.region.draw_text(seen.screen);
        seen.parser.process(text.as_bytes());
        let bold = |row| seen.parser.screen().cell(row, 0).is_some_and(vt100::Cell::bold);
        assert!(bold(1) && !bold(2) && !bold(0));
    }
}
