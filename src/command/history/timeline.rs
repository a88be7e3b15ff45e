//! Draws a timeline: the labels of the axis, a line for each key, and a legend.

use std::collections::BTreeSet;
use std::env;
use std::ops::Range;

use super::activity::{self, Activity};
use super::axis::Axis;
use super::{Past, summary};
use crate::command::view::messages;
use crate::job::{JobState, Missed};
use crate::model::Timestamp;
use crate::output::{self, Terminal, width};

/// The width of a timeline in a file or a mail.
const PLAIN_WIDTH: usize = 80;

/// The blanks between the key, the columns and the summary.
const GAP: &str = "  ";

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
    Symbol { activity: Activity::Stopped,   ascii: '/', unicode: '/', colour: "1;35", meaning: "lost or stopped" },
    Symbol { activity: Activity::Missed,    ascii: '!', unicode: '!', colour: "1;31", meaning: "scheduled, no success" },
    Symbol { activity: Activity::Running,   ascii: '>', unicode: '>', colour: "1;36", meaning: "running" },
    Symbol { activity: Activity::Held,      ascii: '+', unicode: '▒', colour: "32",   meaning: "held, no exit code" },
    Symbol { activity: Activity::Waiting,   ascii: '-', unicode: '─', colour: "33",   meaning: "waiting" },
    Symbol { activity: Activity::Refused,   ascii: 'o', unicode: 'o', colour: "33",   meaning: "refused" },
    Symbol { activity: Activity::Paused,    ascii: '=', unicode: '=', colour: "34",   meaning: "paused" },
    Symbol { activity: Activity::Cooling,   ascii: '_', unicode: '_', colour: "2",    meaning: "--min-hold" },
    Symbol { activity: Activity::Idle,      ascii: '.', unicode: '·', colour: "2",    meaning: "idle" },
    Symbol { activity: Activity::Unknown,   ascii: '?', unicode: '?', colour: "2",    meaning: "unknown, no events" },
];

/// What the reader's screen can show.
struct Style {
    width: usize,
    has_unicode: bool,
    has_colours: bool,
}

/// Returns the timeline of these keys. The end of `time` is the present of the store.
pub(super) fn draw(pasts: &[Past], time: Range<Timestamp>, terminal: Option<Terminal>) -> String {
    let style = Style::of(terminal);
    let now = time.end;
    let keys: Vec<String> = pasts.iter().map(|past| output::escape(past.record.key.as_str())).collect();
    let missed: Vec<Option<Missed>> = pasts.iter().map(|past| Missed::of(JobState::of(past.record, now))).collect();
    let facts_of = |(past, missed): (&Past, &Option<Missed>)| {
        summary::facts(past, missed.as_ref().and_then(|missed| missed.first_from(time.start)), now)
    };
    let facts: Vec<Vec<String>> = pasts.iter().zip(&missed).map(facts_of).collect();
    let key_width = keys.iter().map(|key| width(key)).max().unwrap_or(0).min(style.width * 3 / 10);
    let room = style.width.saturating_sub(key_width + 2 * GAP.len());
    // The axis has only round units, so the summaries get what it leaves over.
    let longest = facts.iter().map(|facts| width(&facts.join(", "))).max().unwrap_or(0);
    let axis = Axis::new(&time, room - longest.min(room * 2 / 5));
    let summary_width = room.saturating_sub(axis.columns);

    let mut lines = vec![format!("{:key_width$}{GAP}{}", "", axis.labels(room + GAP.len()))];
    let mut used = BTreeSet::new();
    for (row, past) in pasts.iter().enumerate() {
        let columns = activity::columns(past, missed[row].as_ref(), &axis, now);
        used.extend(columns.iter().copied());
        let key = style.cut_in_the_middle(&keys[row], key_width);
        let blanks = " ".repeat(key_width.saturating_sub(width(&key)));
        lines.push(format!(
            "{key}{blanks}{GAP}{}{GAP}{}",
            style.paint(&columns),
            style.fit(&facts[row], summary_width)
        ));
    }
    lines.push(String::new());
    lines.extend(style.legend(&used, &axis));
    lines.iter().map(|line| line.trim_end().to_owned() + "\n").collect()
}

impl Style {
    fn of(terminal: Option<Terminal>) -> Self {
        let Some(terminal) = terminal else {
            return Self { width: PLAIN_WIDTH, has_unicode: false, has_colours: false };
        };
        let locale =
            ["LC_ALL", "LC_CTYPE", "LANG"].iter().find_map(|name| env::var(name).ok().filter(|it| !it.is_empty()));
        let has_unicode = locale.unwrap_or_default().to_lowercase().replace('-', "").contains("utf8");
        Self { width: terminal.room(), has_unicode, has_colours: terminal.colours }
    }

    fn paint(&self, columns: &[Activity]) -> String {
        let mut text = String::new();
        for same in columns.chunk_by(PartialEq::eq) {
            let Some(symbol) = SYMBOLS.iter().find(|symbol| symbol.activity == same[0]) else { continue };
            let shapes = (if self.has_unicode { symbol.unicode } else { symbol.ascii }).to_string().repeat(same.len());
            if self.has_colours {
                text.extend(["\u{1b}[", symbol.colour, "m", &shapes, "\u{1b}[0m"]);
            } else {
                text += &shapes;
            }
        }
        text
    }

    /// Returns the lines that explain the `used` symbols and the axis.
    fn legend(&self, used: &BTreeSet<Activity>, axis: &Axis) -> Vec<String> {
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
        let (start, unit) = (messages::local_time(axis.start_of(0)), messages::span(axis.unit()));
        lines.extend(output::wrap(&format!("From {start} to now; a column is {unit}."), self.width));
        lines
    }

    /// Joins as many facts as fit into `room` columns.
    fn fit(&self, facts: &[String], room: usize) -> String {
        let mut facts = facts.iter().map(|fact| output::escape(fact));
        let mut text = self.cut_in_the_middle(&facts.next().unwrap_or_default(), room);
        for fact in facts {
            if width(&text) + width(&fact) + 2 <= room {
                text = format!("{text}, {fact}");
            }
        }
        text
    }

    /// Cuts a text to `room` columns. Keys and hosts often differ only at their ends.
    fn cut_in_the_middle(&self, text: &str, room: usize) -> String {
        if width(text) <= room {
            return text.to_owned();
        }
        let Some(room) = room.checked_sub(1) else { return String::new() };
        let boundaries = || text.char_indices().map(|(index, _)| index);
        let start = boundaries().map(|index| &text[..index]).take_while(|start| width(start) <= room / 2).last();
        let start = start.unwrap_or_default();
        let end = boundaries().map(|index| &text[index..]).find(|end| width(start) + width(end) <= room);
        format!("{start}{}{}", if self.has_unicode { '…' } else { '~' }, end.unwrap_or_default())
    }
}
