//! Draws the table of `dlock jobs`: a line for each job with a symbol for each of its last days, and a legend.

use std::collections::BTreeSet;

use super::search::{Job, Run, Today, colour_of, last_days, short_host, short_span, word};
use crate::job::{Month, Standing};
use crate::model::{Key, Unit};
use crate::output::{Column, Narrowing, Table, Terminal, width};
use crate::view::lease_end::cause;
use crate::view::picture::{Activity, Style};

/// The width from which on the table shows all days that the store has.
const WIDE: usize = 130;

static TWO_WEEKS: [Column; 8] = columns("14 DAYS");
static FIVE_WEEKS: [Column; 8] = columns("35 DAYS");

/// The places of the columns that have colours.
const STATE: usize = 1;
const DAYS: usize = 5;

/// The steps that fit the table to its width. The job and its state stay.
const NARROWING: [Narrowing; 8] = [
    Narrowing::Drop("SCHEDULE"),
    Narrowing::Cut { title: "HOST", limit: 8 },
    Narrowing::Drop("TOOK"),
    Narrowing::Drop("HOST"),
    Narrowing::Drop("NEXT"),
    Narrowing::Drop("14 DAYS"),
    Narrowing::Drop("35 DAYS"),
    Narrowing::Drop("LAST RUN"),
];

const fn columns(days: &'static str) -> [Column; 8] {
    [
        Column::elastic("JOB"),
        Column::fixed("STATE"),
        Column::fixed("LAST RUN"),
        Column::elastic("HOST"),
        Column::fixed("TOOK"),
        Column::fixed(days),
        Column::fixed("NEXT"),
        Column::elastic("SCHEDULE"),
    ]
}

/// The form of the table that fits the screen.
pub(super) struct Layout {
    style: Style,
    columns: &'static [Column; 8],
    days: usize,
}

/// The line of a job.
pub(super) struct Row {
    key: Key,
    cells: Vec<String>,
    days: Vec<Activity>,
}

impl Layout {
    pub(super) fn of(terminal: Option<Terminal>) -> Self {
        let style = Style::of(terminal).with_gaps();
        let (columns, days) = if style.width < WIDE { (&TWO_WEEKS, 14) } else { (&FIVE_WEEKS, Unit::Day.kept()) };
        Self { style, columns, days }
    }

    pub(super) fn row(&self, job: &Job, today: &Today) -> Row {
        let run = job.run.as_ref();
        let cells = [
            Some(job.key.to_string()),
            Some(word(job.standing).into()),
            run.map(|run| describe(run, &today.short_time(run.began))),
            run.map(|run| short_host(&run.host).into()),
            run.and_then(|run| run.took).map(short_span),
            Some(" ".repeat(self.days)),
            job.state.next_time().map(|next| today.short_time(next)),
            job.state.schedule().map(|schedule| format!("{} {}", schedule.expression, schedule.zone)),
        ];
        let days = last_days(job, &Month::of(job.state), self.days, today.now);
        Row {
            key: job.key.clone(),
            cells: cells.map(|cell| cell.unwrap_or_else(|| "-".into())).into(),
            days: days.iter().map(|day| day.activity).collect(),
        }
    }

    /// Returns the lines of the table.
    pub(super) fn draw(self, mut rows: Vec<(Standing, Row)>) -> impl Iterator<Item = String> {
        let style = self.style.with_keys(rows.iter().map(|(_, row)| &row.key));
        let mut table = Table::new(self.columns).narrowed_by(&NARROWING).with_keys();
        for (_, row) in &mut rows {
            table.push(std::mem::take(&mut row.cells));
        }
        let widths = table.widths(Some(style.width));
        let titles = self.columns.map(|column| column.title.to_owned());
        let mut lines = vec![style.bold(&line(&style, &titles, &widths, |_, title| title))];
        let mut used = BTreeSet::new();
        let keys = table.keys(&widths, style.width, style.cut_mark());
        for (((standing, row), key), cells) in rows.iter().zip(keys).zip(table.rows()) {
            lines.extend(key.above);
            let cells = [&[key.cell], &cells[1..]].concat();
            lines.push(line(&style, &cells, &widths, |column, text| match column {
                STATE => style.tint(&text, colour_of(*standing)),
                DAYS => {
                    used.extend(row.days.iter().copied());
                    style.paint(&row.days)
                }
                _ => text,
            }));
        }
        if !used.is_empty() {
            lines.push(String::new());
            lines.extend(style.legend(&used, "A symbol is a day in UTC, and the last one is today."));
        }
        lines.into_iter().map(|line| line.trim_end().to_owned() + "\n")
    }
}

/// Joins the cells of a line. `decorate` gets each one with the number of its column, and must keep its width.
fn line(
    style: &Style,
    cells: &[String],
    widths: &[usize],
    mut decorate: impl FnMut(usize, String) -> String,
) -> String {
    let mut line = String::new();
    let mut blanks = 0;
    for (column, (cell, room)) in cells.iter().zip(widths).enumerate().filter(|(_, (_, room))| **room > 0) {
        let text = style.cut_in_the_middle(cell, *room);
        line.extend(std::iter::repeat_n(' ', blanks));
        blanks = room.saturating_sub(width(&text)) + 2;
        line += &decorate(column, text);
    }
    line
}

/// Returns when a run `began`, and how it has ended unless it has succeeded.
fn describe(run: &Run, began: &str) -> String {
    let Some(end) = &run.end else { return format!("since {began}") };
    let Some(how) = cause(end) else { return began.into() };
    // The day is enough beside the cause.
    format!("{} {how}", began.split(' ').next().unwrap_or(began))
}
