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
        if let Some(error) = (0..FIELDS.len()).find_map(|index| step_error(&text, &fields, index)) {
            return Err(error);
        }
        let is_open = |index: usize| fields.get(index).is_some_and(|field| field.starts_with('*'));
        // For cron, a day field that begins with '*' is not given, even if it has a step.
        let cron = parse_fields(&fields, is_open(2) || is_open(4)).ok_or_else(|| syntax_error(&text, &fields))?;
        let is_every_hour = (is_open(1) || fields.len() == 1) && cron.pattern.hours.values().len() == 24;
        let expression = Self { text, cron, is_every_hour };
        if expression.first_from(DateTime::default()).is_none() {
            let text = expression.text;
            return Err(format!("the schedule '{text}' never occurs; check the day of the month and the month"));
        }
        Ok(expression)
    }

    /// Returns an error for each invalid field, or else the error of [`Self::parse`].
    pub(crate) fn errors(text: &str) -> Vec<String> {
        let Err(first) = Self::parse(text) else { return Vec::new() };
        let fields: Vec<&str> = text.split_whitespace().collect();
        let error = |index| step_error(text, &fields, index).or_else(|| field_error(text, &fields, index));
        let all: Vec<String> = (0..FIELDS.len()).filter_map(error).collect();
        if all.is_empty() || text.len() > MAX_LENGTH { vec![first] } else { all }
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

fn parse_fields(fields: &[&str], needs_both_days: bool) -> Option<Cron> {
    let mut fields: Vec<String> = fields.iter().map(ToString::to_string).collect();
    if let [_, _, _, _, weekdays] = &mut fields[..] {
        *weekdays = weekdays.split(',').map(spell_out_weekdays).collect::<Vec<_>>().join(",");
    }
    let builder = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
    builder.sloppy_ranges(true).dom_and_dow(needs_both_days).build().parse(&fields.join(" ")).ok()
}

/// Rewrites an item of the list of weekdays so that `croner` finds the days that all versions of dlock find.
fn spell_out_weekdays(item: &str) -> String {
    let (days, week) = item.split_at(item.find(['#', 'L', 'l']).unwrap_or(item.len()));
    // A final `L` means the last such day of the month, whatever stands before it: `5#2L` is `5#L`.
    let is_last = !days.is_empty() && week.ends_with(['L', 'l']) && !week.contains(['-', '/']);
    let week = if is_last { "#L" } else { week };
    match days.split_once('/') {
        // A step from one day goes on to Sunday. `croner` would end it on Saturday.
        Some((first, step)) if first.ends_with(char::is_alphanumeric) && !first.contains('-') => {
            format!("{first}-7/{step}{week}")
        }
        _ => format!("{days}{week}"),
    }
}

/// Returns why an expression is invalid.
fn syntax_error(text: &str, fields: &[&str]) -> String {
    if text.starts_with('@') {
        return format!("unknown schedule '{text}'; use @hourly, @daily, @weekly, @monthly, @yearly or five fields");
    }
    (0..FIELDS.len()).find_map(|index| field_error(text, fields, index)).unwrap_or_else(|| {
        format!(
            "the schedule '{text}' needs five fields, not {}: minute, hour, day of the month, month and weekday, as in \
             '0 3 * * *'",
            fields.len()
        )
    })
}

/// Returns an error if the field with this `index` has a step that is too long.
fn step_error(text: &str, fields: &[&str], index: usize) -> Option<String> {
    let Field { name, max_step, .. } = FIELDS[index];
    let field = fields.get(index)?;
    let mut steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
    let is_too_long = steps.any(|step| step > max_step);
    is_too_long.then(|| format!("invalid {name} '{field}' in the schedule '{text}'; use a step of at most {max_step}"))
}

/// Returns an error if there are five fields, and the one with this `index` is invalid.
fn field_error(text: &str, fields: &[&str], index: usize) -> Option<String> {
    let Field { name, values, .. } = FIELDS[index];
    let field = *fields.get(index).filter(|_| fields.len() == FIELDS.len())?;
    let mut alone = ["*"; FIELDS.len()];
    alone[index] = field;
    if parse_fields(&alone, false).is_some() {
        return None;
    }
    let remedy = if is_jenkins_hash(field) {
        "for Jenkins's 'H', write '~' or '0~29' in the minute or the hour of a line of 'dlock cron'".into()
    } else if field.contains('~') && !field.starts_with("~/") {
        "'~' works only in the minute and the hour of a line of 'dlock cron', alone or with a rising range such as '0~29'".into()
    } else {
        format!("use '*' or {values}, with lists, rising ranges and steps")
    };
    Some(format!("invalid {name} '{field}' in the schedule '{text}'; {remedy}"))
}

/// Returns whether a field has the form `H`, `H/15` or `H(0-29)`.
pub(crate) fn is_jenkins_hash(field: &str) -> bool {
    field.strip_prefix('H').is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '(', ',']))
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::Expression;

    /// Stores keep the text of a schedule, so all versions must find the same days in it. These are those of 0.6.0.
    #[test]
    fn weekdays_keep_their_meaning() {
        let cases: [(&str, &[i8]); 10] = [
            ("5/2", &[5, 7, 12, 14, 19, 21, 26, 28]),
            ("fri/2", &[5, 7, 12, 14, 19, 21, 26, 28]),
            ("1/6", &[1, 7, 8, 14, 15, 21, 22, 28]),
            ("1#1,4/3", &[1, 4, 7, 11, 14, 18, 21, 25, 28]),
            ("2/7", &[2, 9, 16, 23]),
            ("SUN/6", &[6, 7, 13, 14, 20, 21, 27, 28]),
            ("5/2#L", &[26, 28]),
            ("5L", &[26]),
            ("5LL", &[26]),
            ("5#2L", &[26]),
        ];
        for (weekday, days) in cases {
            let expression = Expression::parse(&format!("0 0 * * {weekday}")).expect(weekday);
            // This month begins on a Monday, and has four weeks.
            let is_due = |day: &i8| {
                let midnight = date(2027, 2, *day).into();
                expression.first_from(midnight) == Some(midnight)
            };
            assert_eq!((1..=28).filter(is_due).collect::<Vec<_>>(), days, "{weekday}");
        }
    }
}
