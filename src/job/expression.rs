//! Parses an expression of crontab(5), and finds its times on a clock on the wall. `croner` does most of that.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::civil::{Date, DateTime};

/// A field of an expression.
struct Field {
    name: &'static str,
    values: &'static str,
    /// The longest step that means something.
    max_step: u32,
}

const FIELDS: [Field; 5] = [
    Field { name: "minute", values: "0-59", max_step: 60 },
    Field { name: "hour", values: "0-23", max_step: 24 },
    Field { name: "day of the month", values: "1-31", max_step: 31 },
    Field { name: "month", values: "1-12 or JAN-DEC", max_step: 12 },
    Field { name: "weekday", values: "0-7 or SUN-SAT", max_step: 7 },
];

/// The longest expression in bytes. Lists of all values of all fields are shorter.
const MAX_LENGTH: usize = 500;

/// A parsed expression of crontab(5).
#[derive(Clone, Debug)]
pub(crate) struct Expression {
    pub(super) text: String,
    cron: Cron,
    pub(super) is_every_hour: bool,
}

impl Expression {
    /// Parses an expression. The error names the invalid field.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_LENGTH {
            return Err(format!("the schedule is longer than {MAX_LENGTH} bytes; use ranges and steps"));
        }
        let fields: Vec<&str> = text.split_whitespace().collect();
        let text = fields.join(" ");
        for (Field { name, max_step, .. }, field) in FIELDS.iter().zip(&fields) {
            let mut steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
            if steps.any(|step| step > *max_step) {
                return Err(format!(
                    "invalid {name} '{field}' in the schedule '{text}'; use a step of at most {max_step}"
                ));
            }
        }
        let is_open = |index: usize| fields.get(index).is_some_and(|field| field.starts_with('*'));
        // For cron, a day field that begins with '*' is not given, even if it has a step.
        let cron = parser(is_open(2) || is_open(4)).parse(&text).map_err(|_| syntax_error(&text, &fields))?;
        let is_every_hour = (is_open(1) || fields.len() == 1) && cron.pattern.hours.values().len() == 24;
        let expression = Self { text, cron, is_every_hour };
        if expression.first_from(DateTime::default()).is_none() {
            let text = expression.text;
            return Err(format!("the schedule '{text}' never occurs; check the day of the month and the month"));
        }
        Ok(expression)
    }

    /// Returns the first matching time of the wall clock that is not before `start`.
    pub(super) fn first_from(&self, start: DateTime) -> Option<DateTime> {
        self.cron.find_next_occurrence(&start, true).ok()
    }

    /// Returns whether both expressions have the same times of the day, and the same days in the four years from `start`.
    pub(super) fn equals(&self, other: &Self, start: Date) -> bool {
        let times = |of: &Self| (of.cron.pattern.minutes.values(), of.cron.pattern.hours.values(), of.is_every_hour);
        let next_day = |of: &Self, day: Date| of.first_from(day.into()).map(DateTime::date);
        let mut days = start.series(jiff::Span::new().days(1)).take(4 * 366);
        times(self) == times(other) && days.all(|day| next_day(self, day) == next_day(other, day))
    }
}

fn parser(needs_both_days: bool) -> CronParser {
    let builder = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
    builder.sloppy_ranges(true).dom_and_dow(needs_both_days).build()
}

/// Returns why an expression is invalid.
fn syntax_error(text: &str, fields: &[&str]) -> String {
    if text.starts_with('@') {
        return format!("unknown schedule '{text}'; use @hourly, @daily, @weekly, @monthly, @yearly or five fields");
    }
    let is_invalid = |index: &usize| {
        let mut alone = ["*"; FIELDS.len()];
        alone[*index] = fields[*index];
        parser(false).parse(&alone.join(" ")).is_err()
    };
    match (0..FIELDS.len()).find(|index| fields.len() == FIELDS.len() && is_invalid(index)) {
        Some(index) => {
            let Field { name, values, .. } = &FIELDS[index];
            let field = fields[index];
            format!(
                "invalid {name} '{field}' in the schedule '{text}'; use '*' or {values}, with lists, rising ranges \
                 and steps"
            )
        }
        None => format!(
            "the schedule '{text}' needs five fields, not {}: minute, hour, day of the month, month and weekday, as in \
             '0 3 * * *'",
            fields.len()
        ),
    }
}
