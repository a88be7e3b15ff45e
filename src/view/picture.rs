//! Draws what has happened to a key as a row of symbols, for `dlock history` and `dlock jobs`.

use std::collections::BTreeSet;
use std::env;

use crate::model::{Counts, Key};
use crate::output::{self, Terminal, width};

/// The width of a picture in a file or a mail.
const PLAIN_WIDTH: usize = 80;

/// What a column shows. Of several things in one column, it shows the one that is last here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    /// The store knows nothing of this time, or only a part in which nothing failed.
    Unknown,
    Idle,
    /// The rest of a `--min-hold`.
    Cooling,
    /// A wait or a refusal also covers the middle of a run that did not fail, because it could never be seen otherwise.
    Waiting,
    Paused,
    Refused,
    /// A hold of a resource: that of a script, or of a further key.
    Held,
    Succeeded,
    Running,
    /// A run that lost its lease or was unlocked.
    Lost,
    Failed,
    /// A scheduled time without a success. That is worse than a failure, which a retry may have mended.
    Missed,
}

impl Activity {
    /// Returns the worst that has happened in an hour or a day, which has this number of `missed` times.
    pub(crate) const fn of_period(counts: Counts, missed: u64) -> Self {
        match counts {
            _ if missed > 0 => Self::Missed,
            Counts { failed: 1.., .. } => Self::Failed,
            Counts { lost: 1.., .. } => Self::Lost,
            Counts { is_partial: true, .. } => Self::Unknown,
            Counts { ok: 1.., .. } => Self::Succeeded,
            Counts { held: 1.., .. } => Self::Held,
            _ => Self::Idle,
        }
    }

    /// Returns each activity with its symbol and its meaning, in the order of the legend.
    pub(crate) fn legend() -> impl Iterator<Item = (Self, char, &'static str)> {
        SYMBOLS.iter().map(|symbol| (symbol.activity, symbol.unicode, symbol.meaning))
    }
}

/// How an activity is drawn.
struct Symbol {
    activity: Activity,
    ascii: char,
    unicode: char,
    /// The parameters of "Select Graphic Rendition" (ECMA-48).
    colour: &'static str,
    meaning: &'static str,
}

/// The symbols, in the order of the legend.
#[rustfmt::skip]
const SYMBOLS: [Symbol; 12] = [
    Symbol { activity: Activity::Succeeded, ascii: '#', unicode: '█', colour: "32",   meaning: "ok" },
    Symbol { activity: Activity::Failed,    ascii: 'x', unicode: 'x', colour: "1;31", meaning: "failed" },
    Symbol { activity: Activity::Lost,      ascii: '/', unicode: '/', colour: "1;35", meaning: "lost or unlocked" },
    Symbol { activity: Activity::Missed,    ascii: '!', unicode: '!', colour: "1;31", meaning: "scheduled, no success" },
    Symbol { activity: Activity::Running,   ascii: '>', unicode: '>', colour: "1;36", meaning: "running" },
    Symbol { activity: Activity::Held,      ascii: '+', unicode: '▒', colour: "32",   meaning: "held as a resource" },
    Symbol { activity: Activity::Waiting,   ascii: '-', unicode: '─', colour: "33",   meaning: "waiting" },
    Symbol { activity: Activity::Refused,   ascii: 'o', unicode: 'o', colour: "33",   meaning: "skipped" },
    Symbol { activity: Activity::Paused,    ascii: '=', unicode: '=', colour: "34",   meaning: "paused" },
    Symbol { activity: Activity::Cooling,   ascii: '_', unicode: '_', colour: "2",    meaning: "--min-hold" },
    Symbol { activity: Activity::Idle,      ascii: '.', unicode: '·', colour: "2",    meaning: "idle" },
    Symbol { activity: Activity::Unknown,   ascii: '?', unicode: '?', colour: "2",    meaning: "not fully known" },
];

/// What the reader's screen can show.
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Style {
    pub(crate) width: usize,
    /// Whether the picture goes to a pipe or a file.
    is_plain: bool,
    has_unicode: bool,
    has_colours: bool,
    /// Whether successes stay apart from their neighbours, so that the reader can count them.
    has_gaps: bool,
}

impl Style {
    pub(crate) fn of(terminal: Option<Terminal>) -> Self {
        let Some(terminal) = terminal else {
            return Self {
                width: PLAIN_WIDTH,
                is_plain: true,
                has_unicode: false,
                has_colours: false,
                has_gaps: false,
            };
        };
        let locale =
            ["LC_ALL", "LC_CTYPE", "LANG"].iter().find_map(|name| env::var(name).ok().filter(|it| !it.is_empty()));
        let has_unicode = locale.unwrap_or_default().to_lowercase().replace('-', "").contains("utf8");
        Self { width: terminal.room(), is_plain: false, has_unicode, has_colours: terminal.colours, has_gaps: false }
    }

    /// Widens a picture in a pipe, where no key is cut, by what its longest key has beyond half a line.
    pub(crate) fn with_keys<'a>(self, keys: impl Iterator<Item = &'a Key>) -> Self {
        if !self.is_plain {
            return self;
        }
        let longest = keys.map(|key| width(&output::escape(key.as_str()))).max().unwrap_or(0);
        Self { width: PLAIN_WIDTH + longest.saturating_sub(PLAIN_WIDTH / 2), ..self }
    }

    pub(crate) const fn with_gaps(self) -> Self {
        Self { has_gaps: true, ..self }
    }

    pub(crate) fn paint(&self, columns: &[Activity]) -> String {
        let mut text = String::new();
        for same in columns.chunk_by(PartialEq::eq) {
            let Some(symbol) = SYMBOLS.iter().find(|symbol| symbol.activity == same[0]) else { continue };
            let shape = match symbol.activity {
                _ if !self.has_unicode => symbol.ascii,
                Activity::Succeeded if self.has_gaps => '■',
                _ => symbol.unicode,
            };
            text += &self.render(&shape.to_string().repeat(same.len()), symbol.colour);
        }
        text
    }

    /// Returns a text in the colour of an activity.
    pub(crate) fn tint(&self, text: &str, activity: Activity) -> String {
        let symbol = SYMBOLS.iter().find(|symbol| symbol.activity == activity);
        self.render(text, symbol.map_or("", |symbol| symbol.colour))
    }

    pub(crate) fn bold(&self, text: &str) -> String {
        self.render(text, "1")
    }

    fn render(&self, text: &str, colour: &str) -> String {
        if self.has_colours { format!("\u{1b}[{colour}m{text}\u{1b}[0m") } else { text.to_owned() }
    }

    /// Returns the lines that explain the `used` symbols, and those of a `note`.
    pub(crate) fn legend(&self, used: &BTreeSet<Activity>, note: &str) -> Vec<String> {
        const BETWEEN: &str = "   ";
        let mut lines: Vec<String> = Vec::new();
        let mut left = 0;
        for symbol in SYMBOLS.iter().filter(|symbol| used.contains(&symbol.activity)) {
            let entry = format!("{} {}{BETWEEN}", self.paint(&[symbol.activity]), symbol.meaning);
            let needed = 2 + symbol.meaning.len();
            if let Some(line) = lines.last_mut().filter(|_| needed <= left) {
                *line += &entry;
            } else {
                lines.push(entry);
                left = self.width;
            }
            left = left.saturating_sub(needed + BETWEEN.len());
        }
        lines.extend(output::wrap(note, self.width));
        lines
    }

    /// Joins as many facts as fit into `room` columns.
    pub(crate) fn fit(&self, facts: &[String], room: usize) -> String {
        let mut facts = facts.iter().map(|fact| output::escape(fact));
        let mut text = self.cut_in_the_middle(&facts.next().unwrap_or_default(), room);
        for fact in facts {
            if width(&text) + width(&fact) + 2 <= room {
                text = format!("{text}, {fact}");
            }
        }
        text
    }

    /// Cuts a text to `room` columns. Hosts often differ only at their ends.
    pub(crate) fn cut_in_the_middle(&self, text: &str, room: usize) -> String {
        output::cut_in_the_middle(text, room, room.saturating_sub(1) / 2, self.cut_mark())
    }

    pub(crate) const fn cut_mark(&self) -> char {
        if self.has_unicode { output::ELLIPSIS } else { '~' }
    }
}
